"""Races between threads, forks, interrupts and `close`. HOLDFAST_STRESS_ROUNDS repeats each test against one cluster.

Every assertion holds for any timing: sessions outlive the test, writes are exactly-once, and nothing waits for a fixed time.
"""

import asyncio
import functools
import gc
import os
import random
import signal
import sys
import threading
import time
import unittest
import warnings
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from forking import Child
from interrupting import interrupt_at
from support import (
    TIMEOUT,
    cluster,
    connect,
    in_threads,
    wait_for,
)

from holdfast_client import Client, HoldfastError, KeyRange, Put, SessionLost, aio

ROUNDS = int(os.environ.get("HOLDFAST_STRESS_ROUNDS", "1"))
THREADS = 4
TTL = 600.0


def in_rounds(test: Callable[[Stress, Client, str], None]) -> Callable[[Stress], None]:
    """Gives each round a new client and its own key prefix, and checks that the round leaves no lock behind."""

    @functools.wraps(test)
    def run(self: Stress) -> None:
        for number in range(ROUNDS):
            prefix = f"stress/{test.__name__}/{number}/"
            with Client(cluster().endpoints, timeout=TIMEOUT) as client:
                test(self, client, prefix)
            self.assertEqual(list(self.observer.locks(KeyRange.prefix(prefix))), [])

    return run


class Stress(unittest.TestCase):
    def setUp(self) -> None:
        self.observer = connect(self, cluster().endpoints)
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)
        # Ignore the warning when the garbage collector closes a socket that an interrupt has orphaned.
        warnings.filterwarnings("ignore", category=ResourceWarning)

    def wait_until_released(self, prefix: str) -> None:
        wait_for(lambda: not list(self.observer.locks(KeyRange.prefix(prefix))), f"the release of all locks under {prefix}")

    @in_rounds
    def test_threads_share_locks_and_a_session(self, client: Client, prefix: str) -> None:
        session = client.session(ttl=TTL)
        locks = [client.lock(prefix, ttl=TTL, timeout=TIMEOUT), session.lock(prefix, timeout=TIMEOUT)]
        inside = threading.Lock()

        def work() -> list[tuple[int, int]]:
            turns = []
            for lock in random.sample(locks, 2):
                with lock:
                    self.assertTrue(inside.acquire(blocking=False), "two threads hold the lock")
                    turns.append((session.add(prefix), lock.token))
                    inside.release()
            return turns

        counts, tokens = zip(*sorted(turn for turns in in_threads(THREADS, lambda _: work()) for turn in turns))
        self.assertEqual(list(counts), list(range(1, 2 * THREADS + 1)))
        self.assertEqual(list(tokens), sorted(set(tokens)))
        self.assertIsNone(client.lock_state(prefix).holder)

    @in_rounds
    def test_threads_share_iterators_without_gaps_or_duplicates(self, client: Client, prefix: str) -> None:
        session, watcher = client.session(ttl=TTL), client.watch(KeyRange.prefix(prefix))
        keys = [f"{prefix}{number}".encode() for number in range(8)]
        unwritten = list(keys)
        seen: list[bytes] = []

        def write_and_watch() -> None:
            for _ in range(len(keys) // THREADS):
                session.put(unwritten.pop(), "")
                seen.extend([event.key for event in watcher.next(timeout=random.choice([0, 0.001, 0.005]))])

        in_threads(THREADS, lambda _: write_and_watch())
        watcher.request_progress()
        seen.extend(event.key for event in watcher.next(timeout=0))
        self.assertEqual(sorted(seen), keys)
        items = client.range(KeyRange.prefix(prefix))
        self.assertEqual(sorted(key for part in in_threads(THREADS, lambda _: list(items)) for key, _ in part), keys)

    @in_rounds
    def test_fork_while_threads_use_the_client(self, client: Client, prefix: str) -> None:
        session, lock, forked = client.session(ttl=TTL), client.lock(prefix, ttl=TTL, timeout=TIMEOUT), threading.Event()

        def count() -> int:
            with lock:
                lock.session.transaction([Put(f"{prefix}ballast", b"x" * 1000)] * 5)
                return lock.session.add(prefix)

        def in_parent() -> list[int]:
            counts = [count()]
            while not forked.is_set():
                counts.append(count())
            return counts

        def in_child() -> list[int]:
            with client:
                self.assertRaises(SessionLost, session.add, prefix)
                return [count()]

        with ThreadPoolExecutor(2) as pool:
            threads = [pool.submit(in_parent) for _ in range(2)]
            try:
                children = [Child(in_child) for _ in range(2)]
            finally:
                forked.set()
            parts = [child.result() for child in children] + [thread.result() for thread in threads]
        counts = [number for part in parts for number in part]
        self.assertEqual(sorted([*counts, session.add(prefix)]), list(range(1, len(counts) + 2)))

    @in_rounds
    def test_interrupts_leak_no_lock(self, client: Client, prefix: str) -> None:
        session = client.session(ttl=TTL)
        makers: list[Callable[[str], Any]] = [functools.partial(client.lock, ttl=TTL), session.lock]

        def use() -> None:
            with random.choice(makers)(f"{prefix}{random.random()}"):
                pass

        began = time.monotonic()
        use()
        duration = time.monotonic() - began
        for _ in range(8):
            interrupt_at(random.randrange(800), use)
            self.interrupt_after(random.uniform(1e-5, duration), use)
        gc.collect()
        self.wait_until_released(prefix)
        in_threads(THREADS, lambda _: session.add(prefix))

    def interrupt_after(self, seconds: float, function: Callable[[], None]) -> None:
        is_armed = True

        def interrupt(*_: object) -> None:
            if is_armed:
                raise KeyboardInterrupt

        previous = signal.signal(signal.SIGALRM, interrupt)
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            function()
            is_armed = False
        except KeyboardInterrupt:
            pass
        finally:
            is_armed = False
            signal.setitimer(signal.ITIMER_REAL, 0)
            # Keep a handler installed. With the default action, a SIGALRM that is still pending would end the process.
            signal.signal(signal.SIGALRM, previous if callable(previous) else interrupt)

    @in_rounds
    def test_close_races_with_threads_that_acquire(self, client: Client, prefix: str) -> None:
        client.lock(prefix, ttl=TTL).acquire()
        watcher = client.watch(prefix)
        with ThreadPoolExecutor(THREADS + 2) as pool:
            try:
                calls: list[Future[Any]] = [
                    pool.submit(watcher.next),
                    *(pool.submit(client.lock(prefix, ttl=TTL).acquire) for _ in range(THREADS)),
                ]
                queued = random.randrange(THREADS + 1)
                wait_for(lambda: self.observer.lock_state(prefix).waiters >= queued, "waiters to queue")
                second_close = pool.submit(client.close)
            finally:
                client.close()
            for call in calls:
                self.assertRaisesRegex(HoldfastError, "closed", call.result, TIMEOUT)
            second_close.result(TIMEOUT)

    @in_rounds
    def test_close_races_with_tasks_that_acquire_and_are_cancelled(self, _: Client, prefix: str) -> None:
        async def main() -> None:
            async with aio.Client(cluster().endpoints, timeout=TIMEOUT) as client:
                await client.lock(prefix, ttl=TTL).acquire()
                session = await client.session(ttl=TTL)
                locks = [client.lock(prefix, ttl=TTL), client.lock(prefix, ttl=TTL), session.lock(prefix)]
                tasks = [asyncio.ensure_future(lock.acquire()) for lock in locks * 2]
                for task in random.sample(tasks, random.randrange(len(tasks))):
                    await client.get(prefix)
                    task.cancel()
            for result in await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), TIMEOUT):
                self.assertIsInstance(result, (HoldfastError, asyncio.CancelledError))

        asyncio.run(main())
