"""Many concurrent calls of the asyncio client share the event loop with its keep-alives."""

import asyncio
import itertools
import time
import unittest
from collections import Counter
from collections.abc import Iterator
from typing import Any

from fake_node import Node, healthy
from support import TIMEOUT, eventually

from holdfast_client import Put, aio
from holdfast_client import _messages as m

CALL_SECONDS = 0.005


class SlowOperations(list[Any]):
    """The operations of a transaction, which take `CALL_SECONDS` to encode."""

    def __init__(self, number: int, test: Bursts) -> None:
        super().__init__([Put(str(number), "")])
        self._number, self._test = number, test

    def __iter__(self) -> Iterator[Any]:
        self._test.started_in.setdefault(self._number, self._test.iteration)
        time.sleep(CALL_SECONDS)
        return super().__iter__()


class Bursts(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.received: list[Any] = []
        self.client = aio.Client(Node(self, self.answer).endpoint, timeout=TIMEOUT)
        self.addAsyncCleanup(self.client.close)
        self.started_in: dict[int, int] = {}
        """The iteration of the event loop in which each call started."""
        self.iteration = 0
        self.addCleanup(asyncio.create_task(self.count_iterations()).cancel)
        await self.client.get("city")

    def answer(self, request: Any) -> Any:
        self.received.append(request)
        return healthy(request)

    async def count_iterations(self) -> None:
        for self.iteration in itertools.count():
            await asyncio.sleep(0)

    def burst(self, count: int) -> list[asyncio.Task[Any]]:
        return [asyncio.create_task(self.client.transaction(SlowOperations(number, self))) for number in range(count)]

    async def test_burst_starts_in_order_over_many_iterations(self) -> None:
        # Regression: all calls of a `gather` started in one iteration, which delayed the keep-alives beyond the TTL.
        await asyncio.gather(*self.burst(300))
        self.assertEqual(list(self.started_in), list(range(300)))
        self.assertLessEqual(max(Counter(self.started_in.values()).values()) * CALL_SECONDS, 0.15)

    async def test_calls_that_are_cancelled_before_their_turn_never_start(self) -> None:
        *cancelled, last = self.burst(600)
        await asyncio.sleep(0)
        for call in cancelled:
            call.cancel()
        await last
        self.assertLess(len(self.started_in), 50)

    async def test_release_that_is_cancelled_behind_a_burst_still_takes_effect(self) -> None:
        lock = self.client.lock("job")
        await lock.acquire()
        calls, release = self.burst(50), asyncio.create_task(lock.release())
        await asyncio.sleep(0)
        release.cancel()
        await asyncio.gather(*calls)
        await eventually(lambda: any(isinstance(it, (m.LockRelease, m.SessionClose)) for it in self.received), "the lock is released")
