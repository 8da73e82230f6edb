"""The asyncio client against a real cluster."""

import asyncio
import unittest

from support import (
    cluster,
    connect_async,
)

import holdfast_client
from holdfast_client import KeyRange, Order, Put, aio


class Tasks(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.client = connect_async(self, cluster().address(3))
        await self.client.delete(KeyRange.all())

    async def test_keys_are_written_and_read(self) -> None:
        first = await self.client.put("city", "Bonn")
        self.assertTrue(await self.client.compare_and_set("city", "Bonn", "Berlin"))
        item = await self.client.get("city", revision=first)
        self.assertEqual(item and item.value, b"Bonn")
        self.assertEqual([change.revision async for change in self.client.history("city", limit=2)], [first + 1, first])
        self.assertEqual(await self.client.add("visits"), 1)
        self.assertEqual(await self.client.count(KeyRange.all()), 2)

    async def test_range_of_many_pages_shows_one_revision(self) -> None:
        keys = [b"page/%d" % number for number in range(8)]
        await self.client.transaction([Put(key, b"x" * 100_000) for key in keys])
        await self.client.transaction([Put(key, b"x" * 100_000) for key in keys])
        await asyncio.gather(*(self.client.put(key, b"x" * 300_000) for key in keys))
        pages = self.client.range(KeyRange.all(), order=Order.DESCENDING)
        first, _ = await pages.__anext__()
        await self.client.delete(KeyRange.all())
        self.assertEqual([first, *[key async for key, _ in pages]], keys[::-1])

    async def test_hundreds_of_tasks_share_a_client(self) -> None:
        await asyncio.gather(*(self.client.put(f"{number:04}", str(number)) for number in range(300)))
        self.assertEqual(await self.client.count(KeyRange.all()), 300)
        status = cluster().cli("status")
        self.assertLess(sum(node["connections"] for node in status), 20)

    async def test_cancelled_call_does_not_affect_other_calls(self) -> None:
        calls = [asyncio.create_task(self.client.put(f"k{number}", "v")) for number in range(40)]
        await self.client.get("k")
        for call in calls[::2]:
            call.cancel()
        done = await asyncio.gather(*calls, return_exceptions=True)
        self.assertTrue(all(isinstance(revision, int) for revision in done[1::2]), done)
        self.assertIsNotNone(await self.client.get("k1"))

    async def test_optimistic_txns_of_many_tasks_lose_no_update(self) -> None:
        async def count() -> None:
            draft = self.client.draft()
            while True:
                draft.put("sum", str(int(await draft.get("sum") or 0) + 1))
                if await draft.commit():
                    return

        await asyncio.gather(*(count() for _ in range(10)))
        item = await self.client.get("sum")
        self.assertEqual(item and item.value, b"10")

    def test_both_clients_have_the_same_methods(self) -> None:
        logs = ("Consumer", "Log", "LogPrefix", "LogReader", "Producer", "Receipt")
        for name in ("Client", "Items", "Leadership", "Lock", "OptimisticTxn", "Pipeline", "Session", *logs):
            threads, tasks = ({method for method in dir(getattr(module, name)) if method[0] != "_"} for module in (holdfast_client, aio))
            self.assertEqual(threads, tasks)
