"""The clients' guarantees hold while the leader is killed."""

import asyncio
import threading
import unittest
from collections.abc import Callable

from concurrency import concurrently
from support import (
    TIMEOUT,
    ClusterTest,
    connect,
    failover_cluster,
    kill_leader,
)

from holdfast_client import KeyRange, OutcomeUnknown, Put, State, aio, key_number

WRITERS = 4
WRITES = 20
"""Writes per writer. The leader is killed after a third of all writes."""


class Failover(ClusterTest):
    def setUp(self) -> None:
        self.client = connect(self, failover_cluster().endpoints)
        with self.client.session(ttl=TIMEOUT) as session:
            session.delete(KeyRange.all())

    def kill_leader(self) -> None:
        kill_leader(self)

    def stop_leader(self) -> None:
        leader = failover_cluster().leader()
        failover_cluster().stop(leader)
        self.addCleanup(failover_cluster().launch, leader)

    def write_while(self, leader_ends: Callable[[], None], write: Callable[[str], None]) -> None:
        """Runs writer threads with distinct keys, and stops the leader while they are writing."""
        third = threading.Semaphore(0)

        def run(writer: int) -> None:
            for number in range(WRITES):
                write(f"{writer}/{number}")
                third.release()

        writers = [threading.Thread(target=run, args=(writer,)) for writer in range(WRITERS)]
        for thread in writers:
            thread.start()
        for _ in range(WRITERS * WRITES // 3):
            self.assertTrue(third.acquire(timeout=TIMEOUT))
        leader_ends()
        for thread in writers:
            thread.join()

    def test_session_writes_apply_exactly_once(self) -> None:
        with self.client.session(ttl=TIMEOUT) as session:

            def write(name: str) -> None:
                session.add("sum")
                session.put(name, name)

            self.write_while(self.kill_leader, write)
            names = [key for key, _ in self.client.range(KeyRange.all(), keys_only=True)]
            self.assertEqual(len(names), WRITERS * WRITES + 1)
            total = self.client.get("sum")
            self.assertEqual(total and total.value, b"%d" % (WRITERS * WRITES))

    def test_numbered_puts_in_a_session_apply_once_and_a_watcher_sees_them_in_order(self) -> None:
        stored: dict[int, bytes] = {}
        with self.client.session(ttl=TIMEOUT) as session, self.client.watch(KeyRange.prefix("log/")) as watcher:
            # After its first event, the watch is open when the leader dies.
            first = session.put_numbered("log/", "first")
            self.assertEqual(key_number("log/", next(watcher).key), first)

            def write(name: str) -> None:
                stored[session.put_numbered("log/", name)] = name.encode()

            self.write_while(self.kill_leader, write)
            self.assertEqual(len(stored), WRITERS * WRITES)
            stored[session.put_numbered("log/", "last")] = b"last"
            events = [next(watcher) for _ in stored]
        self.assertEqual([(key_number("log/", event.key), event.item and event.item.value) for event in events], sorted(stored.items()))
        self.assertEqual([event.revision for event in events], sorted({event.revision for event in events}))

    def test_writes_without_a_session_report_their_certainty(self) -> None:
        for leader_ends in (self.kill_leader, self.stop_leader):
            with self.subTest(leader_ends.__name__):
                self.check_certainty(leader_ends)
                self.doCleanups()
                self.setUp()

    def check_certainty(self, leader_ends: Callable[[], None]) -> None:
        acknowledged, unknown = set(), set()

        def write(name: str) -> None:
            try:
                self.client.add(name)
                acknowledged.add(name.encode())
            except OutcomeUnknown:
                unknown.add(name.encode())

        self.write_while(leader_ends, write)
        found = {key: item.value for key, item in self.client.range(KeyRange.all())}
        self.assertEqual(set(found.values()), {b"1"})
        self.assertLessEqual(acknowledged, set(found))
        self.assertLessEqual(set(found), acknowledged | unknown)
        self.assertGreater(len(acknowledged), WRITERS * WRITES // 2)

    def test_lock_stays_held(self) -> None:
        with self.client.lock("job", ttl=TIMEOUT) as lock:
            self.kill_leader()
            self.assertFalse(self.client.lock("job").acquire(timeout=0))
            self.assertEqual(self.client.lock_state("job").holder, (lock.session.id, lock.token))
            self.assertIs(lock.session.state, State.SAFE)

    def test_waiter_stays_queued(self) -> None:
        held, got = self.client.lock("job", ttl=TIMEOUT), threading.Event()
        held.acquire()

        def wait() -> None:
            with self.client.lock("job", ttl=TIMEOUT):
                got.set()

        waiter = threading.Thread(target=wait)
        waiter.start()
        self.wait_for_waiter("job")
        self.kill_leader()
        self.wait_for_waiter("job")
        self.assertFalse(got.is_set())
        held.release()
        waiter.join()
        self.assertTrue(got.is_set())

    def test_watch_loses_and_doubles_no_event(self) -> None:
        count, told = 100, threading.Semaphore(0)
        watcher = self.client.watch(KeyRange.prefix("n/"))
        seen: list[tuple[int, bytes]] = []

        def watch() -> None:
            while len(seen) < count:
                event = next(watcher)
                seen.append((event.revision, event.key))
                told.release()

        watching = threading.Thread(target=watch, daemon=True)
        watching.start()
        written = []
        with self.client.session(ttl=TIMEOUT) as session:
            for number in range(count):
                if number == count // 2:
                    self.assertTrue(told.acquire(timeout=TIMEOUT))
                    kill_leader(self)
                key = b"n/%03d" % number
                written.append((session.transaction([Put(key, "")]).revision, key))
        watching.join(TIMEOUT)
        self.assertEqual(seen, written)

    def test_session_without_a_quorum_is_lost_and_notifies_listeners(self) -> None:
        states, lost = [], threading.Event()

        def note(state: State) -> None:
            states.append(state)
            if state is State.LOST:
                lost.set()

        session = self.client.session(ttl=5)
        session.on_change(note)
        failover_cluster().kill(1, 2)
        self.addCleanup(failover_cluster().launch, 1, 2)
        self.assertTrue(session.wait(State.LOST, timeout=TIMEOUT))
        self.assertTrue(lost.wait(TIMEOUT))
        self.assertIs(states[-1], State.LOST)


class TaskFailover(unittest.IsolatedAsyncioTestCase):
    async def test_session_writes_apply_exactly_once(self) -> None:
        async with aio.Client(failover_cluster().endpoints, timeout=TIMEOUT) as client, await client.session(ttl=TIMEOUT) as session:
            await session.delete(KeyRange.all())
            writes = [asyncio.create_task(session.add("sum")) for _ in range(200)]
            await writes[50]
            kill_leader(self)
            self.assertEqual(sorted(await asyncio.gather(*writes)), list(range(1, 201)))


load_tests = concurrently(Failover, TaskFailover)
