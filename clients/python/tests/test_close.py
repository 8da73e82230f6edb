"""Closing a client, explicitly and at interpreter exit."""

import itertools
import subprocess
import sys
import time
import unittest
from typing import Any
from unittest import mock

from fake_node import Node
from support import (
    TIMEOUT,
    ClusterTest,
    program_environment,
    wait_for,
)

from holdfast_client import Client, KeyRange
from holdfast_client import _messages as m


class Close(unittest.TestCase):
    """Tests closing against a fake node that takes `delay` seconds to close a session, or never replies if `delay` is negative."""

    def setUp(self) -> None:
        self.ids, self.delay = itertools.count(1), 0.0
        self.sent: list[int] = []
        self.closed: set[int] = set()
        self.node = Node(self, self.answer)

    def answer(self, request: Any) -> Any:
        if isinstance(request, m.SessionOpen):
            return m.SessionOpened(next(self.ids), 1, 600_000)
        if isinstance(request, m.SessionClose):
            delay = self.delay
            self.sent.append(request.session)
            if delay < 0:
                return None
            time.sleep(delay)  # The latency of a slow cluster.
            self.closed.add(request.session)
            return m.SessionClosed(True)
        return m.LockNotAcquired() if isinstance(request, m.LockAcquire) else m.Pong()

    def test_close_ends_all_sessions_however_long_they_take_together(self) -> None:
        # Regression: sessions were closed one at a time within one second in total, and the rest stayed open.
        self.delay = 0.05
        with Client(self.node.endpoint, timeout=TIMEOUT) as client:
            sessions = {client.session().id for _ in range(40)}
        self.assertEqual(self.closed, sessions)

    def test_close_completes_a_close_that_began_in_the_background(self) -> None:
        # Regression: a session that was closing in the background counted as closed, and its request was cut off.
        self.delay = -1
        with Client(self.node.endpoint, timeout=TIMEOUT) as client:
            self.assertFalse(client.lock("job").acquire(timeout=0))
            wait_for(lambda: self.sent, "the background close")
            self.delay = 0
        self.assertEqual(self.closed, {1})

    def test_close_warns_about_sessions_that_it_leaves_open(self) -> None:
        self.delay = -1
        client = Client(self.node.endpoint, timeout=TIMEOUT)
        client.session()
        with self.assertLogs("holdfast_client", "WARNING") as logs:
            client.close(timeout=0.05)
        self.assertIn("could not close 1 sessions", logs.output[0])


class Exit(ClusterTest):
    def run_program(self, program: str) -> str:
        """Runs a Python program and returns its standard error."""
        prelude = "import atexit, threading, holdfast_client as h\nh._exit.EXIT_SECONDS_MAX = h._protocol.DEAD_SECONDS = 30\n"
        command = [sys.executable, "-c", prelude + program]
        return subprocess.run(command, env=program_environment(), capture_output=True, text=True, timeout=3 * TIMEOUT, check=False).stderr

    def held(self, prefix: str) -> list[bytes]:
        """Returns the names of the held locks under `prefix`, and revokes those locks so that later tests can acquire them."""
        locks = list(self.client.locks(KeyRange.prefix(prefix)))
        for lock in locks:
            self.client.revoke_lock(lock.name, lock.claims[0].token)
        return [lock.name for lock in locks]

    def test_normal_exit_releases_locks_unless_the_client_opted_out(self) -> None:
        errors = self.run_program("""
import asyncio
from holdfast_client import aio
h.Client(timeout=30).lock("exit/threads", ttl=600).acquire()
h.Client(timeout=30, close_at_exit=False).lock("exit/opted out", ttl=600).acquire()
client = aio.Client(timeout=30)
asyncio.run(client.lock("exit/asyncio", ttl=600).acquire())
""")
        self.assertEqual((errors, self.held("exit/")), ("", [b"exit/opted out"]))

    def test_locks_stay_held_after_a_crash_and_while_a_daemon_thread_runs(self) -> None:
        for ending in ("1 / 0", "threading.Thread(target=threading.Event().wait, daemon=True).start()"):
            with self.subTest(ending):
                self.run_program(f'h.Client(timeout=30).lock("unsafe exit", ttl=600).acquire()\n{ending}')
                self.assertEqual(self.held("unsafe exit"), [b"unsafe exit"])

    def test_exit_handler_can_lock_and_write(self) -> None:
        errors = self.run_program("""
@atexit.register
def say_goodbye():
    with h.Client(timeout=30).lock("handler", ttl=600) as lock:
        lock.session.put("handler", "bye")
""")
        self.assertEqual((errors, self.held("handler"), self.client.count("handler")), ("", [], 1))

    def test_calls_work_while_no_thread_can_be_started(self) -> None:
        # Regression: resolving a host name raised RuntimeError.
        def refuse(*_: object) -> None:
            raise RuntimeError("can't create new thread at interpreter shutdown")

        self.client.put("no threads", "1")
        watcher = self.client.watch("no threads")
        node = Node(self)
        with mock.patch("_thread.start_new_thread", refuse), self.assertLogs("holdfast_client", "WARNING"):
            with Client(node.endpoint.replace("127.0.0.1", "localhost"), timeout=TIMEOUT) as client:
                self.assertEqual(client.put("a", "b"), 9)
            with self.client.lock("no threads", ttl=600) as lock:
                revision = lock.session.put("no threads", "2")
            self.assertEqual(next(watcher).revision, revision)
