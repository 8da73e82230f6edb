"""A client's own load costs it no session, delays no control request, and takes linear time."""

import asyncio
import itertools
import subprocess
import sys
import threading
import unittest
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

from concurrency import concurrently
from fake_node import GOT, Node, silent_on
from support import (
    TIMEOUT,
    cluster,
    connect_async,
    counted_calls,
    eventually,
    linked_cluster,
    program_environment,
    wait_for,
)

from holdfast_client import Certainty, Client, Code, State, Unavailable, aio
from holdfast_client import _messages as m

MEGABYTE = b"x" * 1_000_000
STARVED_SECONDS = 1.0
"""If the machine delays the link for this long, a correct client may lose a short session. The test then repeats."""
ATTEMPTS_MAX = 5


class SlowLink(unittest.IsolatedAsyncioTestCase):
    """The asyncio client on a link of 10 Mbit/s."""

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.link = linked_cluster().link
        self.client: Any = self.connect()

    async def asyncTearDown(self) -> None:
        await self.call(self.client.close)

    def connect(self) -> Any:
        return aio.Client(self.link.endpoint, timeout=TIMEOUT)

    def call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Awaitable[Any]:
        return asyncio.create_task(method(*arguments, **options))

    async def test_lock_survives_reads_and_writes_that_saturate_the_link(self) -> None:
        # Regression: keep-alives waited behind the replies and the values on the same connection.
        for _ in range(ATTEMPTS_MAX):
            starved = self.link.starved_seconds()
            if await self.lock_survives():
                return
            self.assertGreater(self.link.starved_seconds() - starved, STARVED_SECONDS, "the lock was lost although the link had CPU time")
            self.client = self.connect()
        self.fail("the lock was lost in every attempt")

    async def lock_survives(self) -> bool:
        await self.call(self.client.put, "large", MEGABYTE)
        lock = self.client.lock("saturated", ttl=5)
        await self.call(lock.acquire)
        load = [self.call(self.client.get, "large") for _ in range(300)] + [self.call(self.client.put, "up", MEGABYTE) for _ in range(30)]
        is_lost = await self.call(lock.session.wait, State.LOST, timeout=6)
        if not is_lost:
            await self.call(lock.release)
        await self.call(self.client.close)
        await asyncio.gather(*load, return_exceptions=True)
        return not is_lost

    async def test_unexpectedly_large_replies_do_not_block_later_calls(self) -> None:
        # Regression: a small get waited until the link had carried the replies to all calls that had timed out.
        await self.call(self.client.put, "large", MEGABYTE)
        for _ in range(3):
            await asyncio.gather(*(self.call(self.client.get, "absent") for _ in range(100)))
        await asyncio.gather(*(self.call(self.client.get, "large", timeout=1) for _ in range(100)), return_exceptions=True)
        self.assertIsNone(await self.call(self.client.get, "absent"))


class SlowLinkWithThreads(SlowLink):
    def connect(self) -> Any:
        self.threads = ThreadPoolExecutor(400)
        self.addCleanup(self.threads.shutdown)
        return Client(self.link.endpoint, timeout=TIMEOUT)

    def call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Awaitable[Any]:
        return asyncio.wrap_future(self.threads.submit(method, *arguments, **options))


class Control(unittest.IsolatedAsyncioTestCase):
    async def connect(self, answer: Callable[[Any], Any]) -> aio.Client:
        asyncio.get_running_loop().set_debug(False)
        return connect_async(self, Node(self, answer).endpoint)

    def start(self, calls: Any) -> list[asyncio.Future[Any]]:
        tasks = [asyncio.ensure_future(call) for call in calls]
        self.addAsyncCleanup(cancel, tasks)
        return tasks

    async def test_lock_and_leadership_overtake_the_writes_of_their_session(self) -> None:
        # Regression: an acquire waited for a sequence number behind the session's writes.
        client = await self.connect(silent_on(m.Put))
        session = await client.session()
        writes = self.start(session.put("a", MEGABYTE[:1000]) for _ in range(2000))
        await asyncio.sleep(0)
        async with session.lock("free"), session.campaign("free too", "me"):
            pass
        self.assertFalse(any(write.done() for write in writes))
        await client.close()

    async def test_acquire_behind_a_full_window_of_waiters_fails_early_and_names_the_limit(self) -> None:
        # Regression: the acquire waited for the client's whole timeout.
        client = await self.connect(silent_on(m.LockAcquire))
        session = await client.session()
        self.start(session.lock("hot").acquire() for _ in range(1024))
        await asyncio.sleep(0)
        # Calls start in order, so the time limit below excludes the CPU time of the waiters.
        await client.get("a")
        with self.assertRaisesRegex(Unavailable, "within 1,024 of its oldest"):
            await asyncio.wait_for(session.lock("free").acquire(), TIMEOUT / 2)

    async def test_lock_uses_an_open_connection_if_the_node_accepts_no_more(self) -> None:
        node = Node(self)
        async with aio.Client(node.endpoint, timeout=TIMEOUT) as client:
            await client.get("a")
            node.defaults = {m.Hello: m.Error(Code.TOO_MANY_REQUESTS, Certainty.NOT_DONE, "too many connections")}
            async with client.lock("job", timeout=TIMEOUT) as lock:
                self.assertEqual(lock.token, 41)

    def test_threads_share_one_connection_if_the_node_accepts_no_more(self) -> None:
        # Regression: control requests and data each insisted on their own connection.
        for first in ("get", "session"):
            node = Node(self)
            with self.subTest(first=first), Client(node.endpoint, timeout=TIMEOUT / 10) as client:
                client.get("a") if first == "get" else client.session()
                node.defaults = {m.Hello: m.Error(Code.TOO_MANY_REQUESTS, Certainty.NOT_DONE, "too many connections")}
                with client.session():
                    self.assertEqual(client.get("a"), GOT.item)

    async def test_cleanups_after_many_cancellations_start_a_few_at_a_time(self) -> None:
        # Regression: all cleanups ran in one iteration of the event loop, and an unrelated session missed its keep-alives.
        client = await self.connect(silent_on(m.LockAcquire))
        session = await client.session()
        waiters = self.start(session.lock("hot").acquire() for _ in range(900))
        await asyncio.sleep(0)
        for waiter in waiters:
            waiter.cancel()
        await asyncio.sleep(0)
        self.assertLess(len(asyncio.all_tasks()), 200)

    def test_session_survives_waiters_that_use_up_the_file_descriptors(self) -> None:
        # Regression: waiting threads took every pooled connection, and the keep-alive could not open another.
        program = """
import resource, threading, holdfast_client as h
resource.setrlimit(resource.RLIMIT_NOFILE, (32, 32))
client = h.Client(timeout=30)
waiters, lock = client.session(ttl=600), client.lock("descriptors", ttl=5)
lock.acquire()
for _ in range(40):
    threading.Thread(target=waiters.lock("descriptors").acquire, daemon=True).start()
print(lock.session.wait(h.State.LOST, timeout=6))
"""
        environment = program_environment(linked_cluster().link.endpoint)
        ended = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, timeout=3 * TIMEOUT, check=False)
        self.assertEqual(ended.stdout, b"False\n", ended.stderr)


class Costs(unittest.TestCase):
    def assert_linear(self, work: Callable[[aio.Client, int], Awaitable[object]], count: int) -> None:
        node = Node(self)

        async def calls_per_item(count: int) -> float:
            async with aio.Client(node.endpoint, timeout=10 * TIMEOUT) as client:
                with counted_calls() as calls:
                    await work(client, count)
            return calls[0] / count

        self.assertLess(asyncio.run(calls_per_item(4 * count)), 2 * asyncio.run(calls_per_item(count)))

    def test_tasks_that_share_a_lock_object_cost_linear_time(self) -> None:
        # Regression: each release woke every waiting task.
        async def work(client: aio.Client, count: int) -> None:
            lock = (await client.session()).lock("shared")

            async def use() -> None:
                async with lock:
                    pass

            await asyncio.gather(*(use() for _ in range(count)))

        self.assert_linear(work, 60)

    def test_writes_that_wait_for_a_sequence_number_cost_linear_time(self) -> None:
        # Regression: each reply woke every waiting write.
        async def work(client: aio.Client, count: int) -> None:
            session = await client.session()
            await asyncio.gather(*(session.put("a", "1") for _ in range(count)))

        self.assert_linear(work, 1500)

    def test_cancelling_many_acquires_costs_linear_time(self) -> None:
        async def work(client: aio.Client, count: int) -> None:
            tasks = [asyncio.ensure_future(client.lock("hot").acquire()) for _ in range(count)]
            await asyncio.sleep(0)
            await cancel(tasks)
            await eventually(lambda: not client._runner._jobs, "the cleanup")

        self.assert_linear(work, 300)

    def test_blocking_get_makes_few_function_calls(self) -> None:
        # Regression: a get made 222 calls, and took 1.6 times the CPU time of redis-py.
        def calls_of_a_get() -> int:
            with counted_calls() as calls:
                client.get("costs")
            return calls[0]

        # On an overloaded machine, the node would never count as fast enough for the short path.
        with mock.patch("holdfast_client._queue.FAST_SECONDS", TIMEOUT), Client(cluster().endpoints, timeout=TIMEOUT) as client:
            client.put("costs", b"v" * 256)
            # A reply that the machine delays takes a slower path.
            wait_for(lambda: calls_of_a_get() <= 130, "a get with at most 130 function calls")

    def test_slow_reply_to_a_quick_get_is_still_delivered(self) -> None:
        gets, is_slow = itertools.count(), threading.Event()

        def answer(request: Any) -> Any:
            if isinstance(request, m.Get) and is_slow.is_set() and not next(gets):
                return None
            return GOT if isinstance(request, m.Get) else (m.Pong(), GOT)

        with Client(Node(self, answer).endpoint, timeout=TIMEOUT) as client:
            for _ in range(10):
                client.get("a")
            is_slow.set()
            self.assertEqual(client.get("a"), GOT.item)

    def test_client_follows_a_leader_through_many_addresses_and_forgets_the_old_ones(self) -> None:
        # Regression: the client kept every former address, and an idle socket for each.
        def answer(address: list[str], request: Any) -> Any:
            is_leader = address[0] == leader.endpoint
            return m.PutDone(9) if is_leader else m.Error(Code.NOT_LEADER, Certainty.NOT_DONE, "moved", m.Leader(2, leader.endpoint))

        def start() -> Node:
            address: list[str] = []
            node = Node(self, lambda request: answer(address, request))
            node.hangs_up = True
            address.append(node.endpoint)
            return node

        leader = start()
        with Client(leader.endpoint, timeout=TIMEOUT) as client:
            for _ in range(100):
                leader = start()
                self.assertEqual(client.put("a", "1"), 9)
            core = client._runner.core
            self.assertLessEqual(max(len(core._nodes), len(core._links)), 66)
            self.assertLessEqual(len(client._runner._pool._idle), 66)


async def cancel(tasks: list[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


load_tests = concurrently(SlowLink, SlowLinkWithThreads, Control, Costs)
