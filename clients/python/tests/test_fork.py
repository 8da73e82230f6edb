"""A forked child gets its own connections, and never uses or closes the sessions of its parent."""

import asyncio
import http.client
import os
import socket
import subprocess
import sys
import tempfile
import threading
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from forking import Child
from support import (
    TIMEOUT,
    ClusterTest,
    cluster,
    extra,
    program_environment,
)

from holdfast_client import Client, SessionLost, State, aio

APPLICATION = """
import os
from holdfast_client import Client, SessionLost

client = Client(timeout=30)
inherited = client.session(ttl=600)
master = client.lock("gunicorn/master", ttl=600)
master.acquire()
shared = client.lock("gunicorn/job", ttl=600)

def application(environ, start_response):
    try:
        inherited.add("gunicorn/inherited")
        body = "accepted"
    except SessionLost:
        with shared:
            body = f"{shared.session.add('gunicorn/hits')} {shared.token} {os.getpid()}"
    start_response("200 OK", [])
    return [body.encode()]
"""


class Fork(ClusterTest):
    def test_inherited_session_refuses_every_use(self) -> None:
        # Regression: forked children reused the session's sequence numbers, so they shared an exclusive lock and lost writes.
        session = self.client.session(ttl=TIMEOUT)
        draft = session.draft()
        draft.put("fork/draft", "1")
        uses: dict[str, Callable[[], object]] = {
            "add": lambda: session.add("fork/hits"),
            "lock": lambda: session.lock("fork/job").acquire(timeout=0),
            "campaign": lambda: session.campaign("fork/chief", "a").__enter__().token,
            "commit": draft.commit,
        }
        for name, use in uses.items():
            with self.subTest(name), self.assertRaisesRegex(SessionLost, "fork"):
                Child(use).result()
        self.assertIs(Child(lambda: session.state).result(), State.LOST)
        session.put("fork/parent", "still works")

    def test_child_does_not_hold_the_lock_of_its_parent(self) -> None:
        # Regression: a child could use the parent's token and release the parent's lock.
        with self.client.lock("fork/held", ttl=TIMEOUT) as lock:
            for use in (lambda: lock.token, lock.release):
                self.assertRaisesRegex(SessionLost, "fork", Child(use).result)
            self.assertFalse(Child(lambda: lock.acquire(timeout=0)).result())
            self.assertEqual(self.client.lock_state("fork/held").holder, (lock.session.id, lock.token))

    def test_close_in_a_child_leaves_the_parents_sessions_and_connections_alone(self) -> None:
        # Regression: the child's close ended the parent's session and shut down the parent's sockets.
        with ThreadPoolExecutor(1) as pool, self.client.lock("fork/close", ttl=TIMEOUT) as lock:
            waiter = pool.submit(self.client.lock("fork/close", ttl=TIMEOUT).acquire)
            self.wait_for_waiter("fork/close")
            connections = list(self.client._runner._pool._busy)
            for close in (self.client.close, lock.session.close):
                Child(close).result()
            self.assertEqual(self.client.lock_state("fork/close").holder, (lock.session.id, lock.token))
            self.assertFalse([connection for connection in connections if connection.state.ended])
        self.assertTrue(waiter.result())

    def test_child_works_although_a_thread_was_inside_the_client_at_the_fork(self) -> None:
        # Regression: the child inherited the client's mutex in its locked state, and hung.
        inside, forked = threading.Event(), threading.Event()

        class SlowText(str):
            def encode(self, encoding: str = "utf-8", errors: str = "strict") -> bytes:
                inside.set()
                forked.wait(TIMEOUT)
                return b"slow"

        with ThreadPoolExecutor(1) as pool:
            pool.submit(self.client.get, SlowText())
            self.assertTrue(inside.wait(TIMEOUT))
            child = Child(lambda: self.client.get("fork/absent"))
            forked.set()
            self.assertIsNone(child.result())

    def test_watcher_continues_in_both_processes(self) -> None:
        watcher = self.client.watch("fork/watched")
        watcher.next(timeout=0.05)
        child = Child(lambda: next(watcher).revision)
        revision = self.client.put("fork/watched", "1")
        self.assertEqual((child.result(), next(watcher).revision), (revision, revision))

    def test_asyncio_client_works_in_a_child_and_leaves_the_parent_alone(self) -> None:
        # Regression: the child used the parent's transport.
        client, loop = aio.Client(cluster().endpoints, timeout=TIMEOUT), asyncio.new_event_loop()
        self.addCleanup(loop.close)
        self.addCleanup(lambda: loop.run_until_complete(client.close()))
        lock = client.lock("fork/asyncio", ttl=TIMEOUT)
        loop.run_until_complete(lock.acquire())

        async def in_child() -> bool:
            async with client:
                return await client.lock("fork/asyncio").acquire(timeout=0)

        self.assertFalse(Child(lambda: asyncio.run(in_child())).result())
        loop.run_until_complete(lock.release())


class Gunicorn(unittest.TestCase):
    def test_preloaded_workers_lose_no_write_and_share_no_lock(self) -> None:
        # Regression: with a session at module level, 12 acknowledged additions left the counter at 3.
        extra("gunicorn")
        with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as listener:
            with open(os.path.join(directory, "application.py"), "w") as file:
                file.write(APPLICATION)
            # Each worker exits normally after four requests, so its exit handlers run and the master forks again.
            command = [sys.executable, "-m", "gunicorn", "--preload", "--workers=3", "--max-requests=4"]
            command += [f"--bind=fd://{listener.fileno()}", "application:application"]
            environment = {**program_environment(), "HOME": directory, "XDG_RUNTIME_DIR": directory}
            with open(os.path.join(directory, "log"), "w+") as log:
                server = subprocess.Popen(command, cwd=directory, env=environment, pass_fds=[listener.fileno()], stderr=log)
                port = listener.getsockname()[1]
                listener.close()
                try:
                    self.check_workers(port)
                except BaseException:
                    log.seek(0)
                    print(log.read(), file=sys.stderr)
                    raise
                finally:
                    server.terminate()
                    server.wait()

    def check_workers(self, port: int) -> None:
        def request(_: int) -> list[str]:
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=2 * TIMEOUT)
            try:
                connection.request("GET", "/")
                return connection.getresponse().read().decode().split()
            finally:
                connection.close()

        with ThreadPoolExecutor(4) as pool:
            replies = list(pool.map(request, range(12)))
        self.assertNotIn(["accepted"], replies)
        hits, tokens, workers = (set(column) for column in zip(*replies))
        self.assertEqual((len(hits), len(tokens)), (12, 12))
        self.assertGreaterEqual(len(workers), 3)
        with Client(cluster().endpoints, timeout=TIMEOUT) as client:
            self.assertIsNotNone(client.lock_state("gunicorn/master").holder)
