"""Every call of the asyncio client can be cancelled at every await point. HOLDFAST_SEED varies the moment within each await."""

import asyncio
import itertools
import os
import threading
import unittest
from collections.abc import Callable, Coroutine, Generator
from random import Random
from typing import Any

from concurrency import concurrently
from fake_node import Node, healthy
from support import (
    TIMEOUT,
    connect_async,
    eventually,
    linked_cluster,
)

from holdfast_client import KeyRange, Put, State, aio
from holdfast_client import _messages as m

SEED = int(os.environ.get("HOLDFAST_SEED", "1"))
TTL = 600.0


class CancelledAt(Coroutine[Any, Any, Any]):
    """Wraps a coroutine, and cancels its task at one suspension: at once, after a delay, or when the awaited result is ready."""

    def __init__(self, inner: Coroutine[Any, Any, Any], point: int, random: Random) -> None:
        self.suspensions = 0
        self._inner, self._point, self._random = inner, point, random

    def send(self, value: Any) -> Any:
        awaited, task, loop = self._inner.send(value), asyncio.current_task(), asyncio.get_running_loop()
        self.suspensions += 1
        if task and self.suspensions == self._point:
            moment = self._random.randrange(3)
            if moment == 0 or awaited is None:
                loop.call_soon(task.cancel)
            else:
                awaited.add_done_callback(lambda _: task.cancel())
            if moment == 1:
                loop.call_later(self._random.uniform(0, 0.001), task.cancel)
        return awaited

    def throw(self, *exception: Any) -> Any:
        return self._inner.throw(*exception)

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, None, Any]:
        raise NotImplementedError("run it as a task")


class EveryAwaitPoint(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.random = Random(SEED)
        self.client, self.other = (connect_async(self, linked_cluster().link.endpoint) for _ in range(2))
        await self.client.delete(KeyRange.all())

    async def cancel_everywhere(self, call: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        for _ in range(3):
            for point in itertools.count(1):
                wrapped = CancelledAt(call(), point, self.random)
                task = asyncio.ensure_future(wrapped)
                await asyncio.wait([task])
                if wrapped.suspensions < point:
                    task.result()
                    break
                self.assertTrue(task.cancelled(), f"seed {SEED}: the cancellation at await {point} was swallowed")

    def count_sessions(self) -> int:
        return int(linked_cluster().cli("status")[0]["sessions"])

    async def assert_idle(self, sessions: int = 0) -> None:
        """Checks that the client keeps nothing but the keep-alives of its sessions."""
        runner = self.client._runner
        await eventually(lambda: len(runner._jobs) == sessions, "the background work to end")
        queues = vars(runner.core.queues).values()
        await eventually(lambda: not any(queue._sent or queue._waiting for queue in queues), "the queues to empty")
        self.assertEqual((len(runner.core.sessions), len(runner.core.closing.waiters)), (sessions, sessions))

    async def test_reads_and_writes(self) -> None:
        session = await self.client.session(ttl=TTL)

        async def use(writer: Any) -> None:
            revision = await writer.put("a", "1")
            await writer.compare_and_set("a", None, "2", ttl=TTL)
            await writer.transaction([Put("b", "1")])
            await writer.add("n")
            await writer.fence_advance("fence", 1)
            await writer.delete("b")
            await writer.pipeline().put("c", "1").get("a").add("n").run()
            draft = writer.draft()
            await draft.range(KeyRange.prefix("a"))
            draft.put("d", await draft.get("a") or "")
            await draft.commit()
            await self.client.get("a")
            await self.client.get_many(["a", "b"] * 10)
            await self.client.count(KeyRange.all())
            await self.client.commit_offset("reader", 0)
            await self.client.readers()
            await self.client.compact(revision)

        await self.cancel_everywhere(lambda: use(self.client))
        await self.cancel_everywhere(lambda: use(session))
        await self.assert_idle(sessions=1)
        self.assertFalse(session._state._sequences._unanswered)

    async def test_sessions_locks_and_elections(self) -> None:
        # Regression: a session whose opening was cancelled stayed in the cluster for its TTL.
        sessions = self.count_sessions()
        shared, holder = await self.client.session(ttl=TTL), await self.other.session(ttl=TTL)
        await holder.lock("busy").acquire()

        async def use() -> None:
            async with await self.client.session(ttl=TTL) as session:
                await session.put_ephemeral("ephemeral", "1")
                await session.wait(State.LOST, timeout=0.001)
            async with self.client.lock("own", ttl=TTL):
                await self.client.lock_state("own")
            async with shared.lock("one", "two"):
                pass
            async with shared.campaign("election", "a") as leadership:
                await leadership.proclaim("b")
                await leadership.resign()
            await shared.lock("busy").acquire(timeout=0.005)
            await self.client.lock("busy", ttl=TTL).acquire(timeout=0.005)

        await self.cancel_everywhere(use)
        await self.assert_idle(sessions=1)
        self.assertLessEqual(self.count_sessions(), sessions + 2)
        self.assertEqual([(lock.name, lock.waiters) async for lock in self.other.locks(KeyRange.all())], [(b"busy", 0)])
        self.assertEqual(await self.other.count(KeyRange.all()), 0)

    async def test_iterators_skip_and_repeat_nothing(self) -> None:
        watchers = [await self.client.watch(KeyRange.prefix("w/")), self.client.mirror(KeyRange.prefix("w/"))]
        seen: list[list[bytes]] = [[], []]
        numbers = itertools.count()

        async def use() -> None:
            await asyncio.shield(self.other.put(f"w/{next(numbers):04}", ""))
            for watcher, keys in zip(watchers, seen):
                await watcher.request_progress()
                keys += [event.key for event in await watcher.next(timeout=0.002)]
            async with await self.client.watch("other"):
                await self.client.observe("election").__anext__()
            for items in (self.client.range(KeyRange.all()), self.client.history("w/0000"), self.client.locks(KeyRange.all())):
                async for _ in items:
                    pass

        await self.cancel_everywhere(use)
        written = [key async for key, _ in self.other.range(KeyRange.prefix("w/"))]
        for watcher, keys in zip(watchers, seen):
            while len(keys) < len(written):
                keys += [event.key for event in await watcher.next(timeout=0.1)]
            self.assertEqual(sorted(keys), written)
            await watcher.close()
        await self.assert_idle()

    async def test_connecting_and_closing(self) -> None:
        # Regression: a cancelled close left the client's sessions and connections open.
        clients = []

        async def use() -> None:
            clients.append(aio.Client(linked_cluster().link.endpoint, timeout=TIMEOUT))
            async with clients[-1] as client:
                await client.get("a")
                await client.session(ttl=TTL)
                await client.session(ttl=TTL)

        await self.cancel_everywhere(use)
        await eventually(lambda: all(client._runner.core.stopped for client in clients), "the clients to close")
        await eventually(lambda: not any(client._runner._connections._all() for client in clients), "the connections to close")
        self.assertEqual([client for client in clients if client._runner.core.sessions], [])


class Progress(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.client = connect_async(self, linked_cluster().link.endpoint)

    async def test_iterators_progress_although_every_wait_is_cancelled(self) -> None:
        # Regression: each cancellation discarded the request for the first page, so a mirror never started.
        await self.client.put("page/a", b"x" * 300_000)
        keys = KeyRange.prefix("page/")
        for fetch in (self.client.mirror(keys).next, self.client.range(keys).__anext__, self.client.history("page/a", limit=1).__anext__):
            carried = linked_cluster().link.down.carried_bytes
            while True:
                call: asyncio.Future[Any] = asyncio.ensure_future(fetch())
                if (await asyncio.wait([call], timeout=0.02))[0]:
                    break
                call.cancel()
                self.assertLess(linked_cluster().link.down.carried_bytes - carried, 600_000)
            self.assertTrue(call.result())

    async def test_cancelled_write_that_was_not_sent_is_discarded(self) -> None:
        # Regression: the connection sent the requests of cancelled calls.
        await self.client.put("unsent", "0")
        calls = [asyncio.ensure_future(self.client.add("unsent")) for _ in range(200)]
        if asyncio.get_running_loop().get_task_factory() is None:  # Eager tasks have already started.
            await asyncio.sleep(0)
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
        self.assertEqual(await self.client.add("unsent"), 1)

    async def test_release_and_close_wait_for_a_cancelled_write_in_flight(self) -> None:
        # Regression: they overtook the write on another connection, so it took effect under the next holder of the lock.
        seen: list[type] = []
        may_reply = threading.Event()

        def answer(request: Any) -> Any:
            seen.append(type(request))
            if isinstance(request, m.Put):
                may_reply.wait(TIMEOUT)
            return healthy(request)

        node = Node(self, answer)
        async with aio.Client(node.endpoint, timeout=TIMEOUT) as client:
            lock, session = client.lock("job"), await client.session()
            await lock.acquire()
            put = asyncio.ensure_future(client.put("a", "stale"))
            await eventually(lambda: m.Put in seen, "the put")
            put.cancel()
            await asyncio.wait([put])
            ending = asyncio.gather(lock.release(), session.close())
            await client.session()  # A later request on the control connection.
            early = {m.LockRelease, m.SessionClose}.intersection(seen)
            await client.session()
            early |= {m.LockRelease, m.SessionClose}.intersection(seen)
            may_reply.set()
            await ending
            self.assertEqual(early, set())

    async def test_cancelled_discovery_is_repeated(self) -> None:
        # Regression: the client never learned the other nodes' addresses, so it could not fail over.
        statuses: list[Any] = []

        def answer(request: Any) -> Any:
            if not isinstance(request, m.Status):
                return healthy(request)
            statuses.append(request)
            return None if len(statuses) == 1 else m.Error(500, m.Certainty.NOT_DONE, "no status")

        node = Node(self, answer)
        node.defaults = {m.Hello: node.defaults[m.Hello]}
        async with aio.Client(node.endpoint, timeout=TIMEOUT) as client:
            call = asyncio.ensure_future(client.get("a"))
            await eventually(lambda: statuses, "the status request")
            call.cancel()
            await asyncio.wait([call])
            await client.get("a")
        self.assertEqual(len(statuses), 2)


load_tests = concurrently(EveryAwaitPoint)
