"""A lock release must not overtake a write that has timed out, which would then take effect under the lock's next holder."""

import asyncio
import threading
import unittest
from typing import Any

from fake_node import Node, healthy
from support import (
    TIMEOUT,
)

from holdfast_client import Client, OutcomeUnknown, aio
from holdfast_client import _messages as m

PUT_TIMEOUT = 0.5


class ReleaseOrder(unittest.TestCase):
    def setUp(self) -> None:
        self.executed: list[type] = []
        self.released, self.written = threading.Event(), threading.Event()
        self.node = Node(self, self.answer)

    def answer(self, request: Any) -> Any:
        if isinstance(request, m.Put):
            self.released.wait(3 * PUT_TIMEOUT)
            self.executed.append(m.Put)
            self.written.set()
        elif isinstance(request, (m.LockRelease, m.SessionClose)):
            self.executed.append(type(request))
            self.released.set()
        return healthy(request)

    def assert_put_was_first(self) -> None:
        self.assertTrue(self.written.wait(TIMEOUT))
        self.assertIs(self.executed[0], m.Put)

    def test_release_waits_with_threads(self) -> None:
        # Regression: the timeout closed the write's connection, so the client could not wait for the reply.
        with Client(self.node.endpoint, timeout=TIMEOUT) as client, client.lock("job"), self.assertRaises(OutcomeUnknown):
            client.put("a", "stale", timeout=PUT_TIMEOUT)
        self.assert_put_was_first()

    def test_release_waits_with_asyncio(self) -> None:
        # Regression: the client closed a connection that had been silent since the write.
        async def run() -> None:
            async with aio.Client(self.node.endpoint, timeout=TIMEOUT) as client, client.lock("job"):
                await client.get("a")
                with self.assertRaises(OutcomeUnknown):
                    await client.put("a", "stale", timeout=PUT_TIMEOUT)

        asyncio.run(run())
        self.assert_put_was_first()
