"""A session never looks safer than it is, and a successful close means that the cluster has ended it."""

import asyncio
import signal
import subprocess
import sys
import unittest
import warnings
from typing import Any

from concurrency import concurrently
from fake_node import Node, healthy
from script import REFUSED, Script, advance
from support import (
    TIMEOUT,
    cluster,
    connect,
    program_environment,
    wait_for,
)

from holdfast_client import Client, Code, Consistency, SessionLost, State, Unavailable, aio
from holdfast_client import _messages as m
from holdfast_client._calls import Reads
from holdfast_client._sessions import Listener

TTL = 3.0


class WithoutKeepAlives(unittest.TestCase):
    """Once another client has the lock, its former holder reports `LOST`, although none of its background work has run."""

    def setUp(self) -> None:
        self.other = connect(self, cluster().endpoints)
        self.client = aio.Client(cluster().endpoints, timeout=TIMEOUT)
        self.addCleanup(lambda: asyncio.run(self.client.close()))
        warnings.filterwarnings("ignore", category=ResourceWarning)

    def test_closed_event_loop(self) -> None:
        lock = self.client.lock("closed loop", ttl=TTL)
        asyncio.run(lock.acquire())
        self.other.lock("closed loop").acquire()
        self.assertIs(lock.session.state, State.LOST)
        self.assertFalse(asyncio.run(lock.session.wait(State.SAFE)))

    def test_blocked_event_loop(self) -> None:
        async def main() -> None:
            async with self.client.lock("blocked loop", ttl=TTL) as lock:
                self.other.lock("blocked loop").acquire()
                self.assertIs(lock.session.state, State.LOST)

        self.assertRaises(SessionLost, asyncio.run, main())

    def test_stopped_process(self) -> None:
        program = """
import os, signal, holdfast_client as h
lock = h.Client(timeout=30).lock("stopped process", ttl=3)
lock.acquire()
print("acquired", flush=True)
os.kill(os.getpid(), signal.SIGSTOP)
print(lock.session.state.value)
"""
        with subprocess.Popen([sys.executable, "-c", program], env=program_environment(), stdout=subprocess.PIPE) as holder:
            self.addCleanup(holder.kill)
            assert holder.stdout
            holder.stdout.readline()
            try:
                self.other.lock("stopped process").acquire(timeout=TIMEOUT)
            finally:
                holder.send_signal(signal.SIGCONT)
            self.assertEqual(holder.stdout.read(), b"lost\n")


class SaturatedLink(unittest.TestCase):
    def test_keep_alive_waits_for_its_reply_until_the_session_ends(self) -> None:
        # Regression: the client dropped the connection when the session entered jeopardy, and reconnecting used up the rest of the TTL.
        script = Script()
        core = script.core
        session = script.open_session()
        states: list[State] = []
        session.listeners.append(Listener(states.append))
        load = [Reads(core).get("a", 0, Consistency.LINEARIZABLE, 60) for _ in range(10)]
        for call in load:
            advance(call)
        keep_alive = core.spawned.pop()
        core.now += 3
        self.assertEqual(advance(keep_alive).until, session.ends_at())
        while core.spawned:
            script.play(core.spawned.pop(), [])
        self.assertEqual((states, core.now), ([State.JEOPARDY], session.ends_at() - 3))


class ClosingALostSession(unittest.TestCase):
    """A new leader restarts the TTL, so the cluster can still have a session that the client has given up."""

    def setUp(self) -> None:
        self.script = Script()
        self.session = self.script.open_session()

    def lose(self) -> None:
        self.script.play(self.script.core.spawned.pop(), iter(lambda: REFUSED, None))
        self.assertNotIn(m.SessionClose, map(type, self.script.messages()))

    def test_close_reaches_the_cluster(self) -> None:
        # Regression: `close` returned without a request, and the locks stayed held.
        self.lose()
        self.script.play(self.session.close(None), [m.SessionClosed(True)])
        self.script.play(self.session.close(None), [])

    def test_close_fails_if_the_cluster_is_unreachable(self) -> None:
        self.lose()
        self.assertRaises(Unavailable, self.script.play, self.session.close(None), iter(lambda: REFUSED, None))

    def test_closing_the_client_closes_it(self) -> None:
        self.lose()
        self.script.play(self.script.core.end(None), [m.SessionClosed(True)])

    def test_no_request_is_needed_after_the_cluster_reported_its_end(self) -> None:
        self.script.play(self.script.core.spawned.pop(), [m.Error(Code.SESSION_UNKNOWN, m.Certainty.NOT_DONE, "no session 5")])
        self.script.play(self.session.close(None), [])

    def test_leaving_the_block_of_a_lost_lock_closes_its_session(self) -> None:
        requests: list[Any] = []

        def answer(request: Any) -> Any:
            requests.append(request)
            return healthy(request)

        node = Node(self, answer)
        with Client(node.endpoint, timeout=TIMEOUT) as client:
            with self.assertRaises(SessionLost), client.lock("job") as lock:
                lock.session._state._confirmed_at -= 600
            wait_for(lambda: any(isinstance(request, m.SessionClose) for request in requests), "the close")


load_tests = concurrently(WithoutKeepAlives)
