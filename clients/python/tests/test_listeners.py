"""A misbehaving session listener cannot stop keep-alives or keep other listeners from being called."""

import asyncio
import queue
import sys
import threading
import unittest

from fake_node import Node, healthy
from support import (
    TIMEOUT,
    wait_for,
)

from holdfast_client import Client, Code, SessionLost, State, aio
from holdfast_client import _messages as m


class Listeners(unittest.TestCase):
    """Tests session listeners against a fake node that answers every put by reporting that the session has expired."""

    def setUp(self) -> None:
        expired = m.Error(Code.SESSION_UNKNOWN, m.Certainty.NOT_DONE, "no such session")
        self.node = Node(self, lambda request: expired if isinstance(request, m.Put) else healthy(request))

    def test_listener_that_exits_or_blocks_does_not_silence_the_others(self) -> None:
        # Regression: `sys.exit` in a listener ended the keep-alive thread, and later listeners were never called.
        states: queue.SimpleQueue[State] = queue.SimpleQueue()
        unblocked = threading.Event()
        self.addCleanup(unblocked.set)
        with Client(self.node.endpoint, timeout=TIMEOUT) as client, self.assertLogs("holdfast_client") as logs:
            session = client.session()
            session.on_change(lambda _: sys.exit(1))
            session.on_change(lambda _: unblocked.wait())
            session.on_change(states.put)
            self.assertRaises(SessionLost, session.put, "a", "1")
            self.assertIs(states.get(timeout=TIMEOUT), State.LOST)
            wait_for(lambda: logs.output, "the log record")
        self.assertIn("SystemExit", logs.output[0])

    def test_coroutine_listener_of_the_threaded_client_runs(self) -> None:
        # Regression: an async listener's coroutine was created but never awaited.
        states: queue.SimpleQueue[State] = queue.SimpleQueue()

        async def listen(state: State) -> None:
            states.put(state)

        with Client(self.node.endpoint, timeout=TIMEOUT) as client:
            session = client.session()
            session.on_change(listen)
            self.assertRaises(SessionLost, session.put, "a", "1")
            self.assertIs(states.get(timeout=TIMEOUT), State.LOST)

    def test_coroutine_listener_runs_and_may_close_the_client(self) -> None:
        # Regression: an async listener's coroutine was created but never awaited.
        async def main() -> None:
            client, heard = aio.Client(self.node.endpoint, timeout=TIMEOUT), asyncio.get_running_loop().create_future()

            async def listen(state: State) -> None:
                await client.close()
                heard.set_result(state)

            session = await client.session()
            session.on_change(listen)
            with self.assertRaises(SessionLost):
                await session.put("a", "1")
            self.assertIs(await asyncio.wait_for(heard, TIMEOUT), State.LOST)

        asyncio.run(main())
