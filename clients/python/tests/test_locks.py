"""Locks of every kind on a real cluster."""

import asyncio
import threading
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from concurrency import concurrently
from script import BROKEN, Script, advance
from support import (
    TIMEOUT,
    ClusterTest,
    cluster,
    wait_for,
)

from holdfast_client import Client, Code, HoldfastError, KeyRange, Lock, LockNotAcquired, NotHolder, TokenPassed, aio
from holdfast_client import _messages as m
from holdfast_client._claims import Claim
from holdfast_client._locks import LocksStream
from holdfast_client._sequences import Request
from holdfast_client._sessions import SessionState


class Scripted(unittest.TestCase):
    def setUp(self) -> None:
        self.script = Script()
        self.session = self.script.open_session()

    def test_only_a_plain_lock_is_sent_as_lock_acquire(self) -> None:
        for claim, sent in (
            (Claim.of(("a",), False, 1, 0), m.LockAcquire(m.Origin(5, 1, 1), b"a", 0)),
            (Claim.of(("a", "b"), False, 1, 0), m.LockClaim(m.Origin(5, 2, 2), (b"a", b"b"), 0, 0, 0)),
            (Claim.of(("a",), True, 1, 0), m.LockClaim(m.Origin(5, 3, 3), (b"a",), 1, 0, 0)),
            (Claim.of(("a",), False, 3, 1.5), m.LockClaim(m.Origin(5, 4, 4), (b"a",), 3, 1500, 0)),
        ):
            with self.subTest(claim):
                self.script.play(self.session.acquire(claim, Request(), 0, float("inf")), [BROKEN, m.LockGranted(41)])
                self.assertEqual(self.script.messages()[-2:], [sent, sent])

    def test_next_page_of_locks_starts_after_the_last_name(self) -> None:
        stream = LocksStream(self.script.core, None, KeyRange.prefix("j"))
        first, second = (m.LockStatus(name, 0, 0, 0, ()) for name in (b"j1", b"j2"))
        self.script.play(stream.fetch(), [m.LockList(9, True, (first,))])
        self.script.play(stream.fetch(), [BROKEN, m.LockList(9, False, (second,))])
        self.assertFalse(self.script.play(stream.fetch(), []))
        self.assertEqual(list(stream.ready), [first, second])
        self.assertEqual([locks.keys for locks in self.script.messages()], [(b"j", b"k"), (b"j1\0", b"k"), (b"j1\0", b"k")])


class Locks(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.session = self.client.session(ttl=TIMEOUT, label="worker 3")

    def holders(self, name: str) -> int:
        return sum(lock.holders for lock in self.client.locks(name))

    def test_shared_and_exclusive_locks_exclude_each_other(self) -> None:
        with self.client.lock("report", shared=True), self.session.lock("report", shared=True):
            self.assertEqual(self.holders("report"), 2)
            self.assertFalse(self.session.lock("report").acquire(timeout=0))
        with self.session.lock("report"):
            self.assertFalse(self.client.lock("report", shared=True).acquire(timeout=0))

    def test_several_locks_are_acquired_atomically(self) -> None:
        with self.client.lock("to"):
            with self.assertRaises(LockNotAcquired), self.session.lock("from", "to", timeout=0.1):
                self.fail("two hold the lock")
            self.assertEqual(self.holders("from"), 0)
        with self.client.lock("to", "from") as both:
            self.assertEqual(both.names, (b"to", b"from"))
            self.assertEqual([self.client.lock_state(name).holder for name in both.names], [(both.session.id, both.token)] * 2)
        self.assertEqual([self.holders(name) for name in ("from", "to")], [0, 0])

    def test_lock_delay_blocks_acquires_after_the_holder_expires(self) -> None:
        dying = self.client.session(ttl=5)
        self.assertTrue(dying.lock("oven", delay=TIMEOUT).acquire())
        dying._state.reason = "keep-alives have stopped"
        wait_for(lambda: not self.holders("oven"), "the expiry of the holder")
        (oven,) = self.client.locks("oven")
        self.assertGreater(oven.closed_until_ms, 0)
        self.assertFalse(self.session.lock("oven").acquire(timeout=0.1))

    def test_lock_listing_shows_holders_and_waiters(self) -> None:
        with self.session.lock("job/1") as held, self.session.lock("job/2", "job/3", limit=3):
            waiting = threading.Thread(target=lambda: self.client.lock("job/1").acquire())
            waiting.start()
            self.wait_for_waiter("job/1")
            locks = list(self.client.locks(KeyRange.prefix("job/")))
            self.assertEqual(
                [(lock.name, lock.holders, lock.waiters) for lock in locks], [(b"job/1", 1, 1), (b"job/2", 1, 0), (b"job/3", 1, 0)]
            )
            holder, waiter = locks[0].claims
            self.assertEqual((holder.session, holder.label, holder.token), (self.session.id, b"worker 3", held.token))
            self.assertEqual((waiter.label, waiter.token), (b"job/1", 0))
            self.assertEqual([lock.claims[0].mode for lock in locks], [0, 3, 3])
        waiting.join()

    def test_revoked_lock_is_freed_and_its_release_raises_not_holder(self) -> None:
        for lock in (self.client.lock("stuck"), self.session.lock("stuck", "other")):
            with self.subTest(lock.names), self.assertRaises(NotHolder), lock:
                self.client.revoke_lock("stuck", lock.token)
                self.assertEqual(self.holders("stuck"), 0)
        self.assertEqual(self.holders("other"), 0)

    def test_fencing_register_rejects_a_stale_token(self) -> None:
        for writer in (self.client, self.session):
            with writer.lock("printer") as lock:
                writer.fence_advance("printer/seen", lock.token)
                with self.assertRaises(TokenPassed):
                    writer.fence_advance("printer/seen", lock.token - 1)

    def test_invalid_requests_are_rejected_with_a_code_and_a_reason(self) -> None:
        def lose(lock: Lock) -> Lock:
            lock.acquire()
            self.client.revoke_lock(lock.name, lock.token)
            return lock

        def end_unnoticed() -> None:
            session = self.client.session()
            self.client._runner.run(self.client._runner.core.call(lambda: m.SessionClose(session.id), float("inf"), m.SessionClosed))
            session.lock("a").acquire()

        closed = self.client.session()
        closed.close()
        self.session.lock("three", limit=3).acquire()
        faults: dict[str, tuple[Callable[[], object], Code, str]] = {
            "closed session": (closed.lock("a").acquire, Code.SESSION_EXPIRED, "the session is lost"),
            "ended session": (end_unnoticed, Code.SESSION_EXPIRED, "no such session"),
            "unknown token": (lambda: self.client.revoke_lock("three", 1 << 40), Code.NOT_HOLDER, "token"),
            "release of what another may hold": (lose(self.session.lock("b")).release, Code.NOT_HOLDER, "does not hold"),
            "another limit": (self.client.lock("three", limit=4).acquire, Code.LIMIT_DIFFERS, "another limit"),
            "no limit": (self.client.lock("three").acquire, Code.LIMIT_DIFFERS, "another limit"),
            "limit 0": (lambda: self.client.lock("a", limit=0), Code.BAD_REQUEST, "got 0"),
            "limit 100,001": (lambda: self.client.lock("a", limit=100_001), Code.BAD_REQUEST, "got 100001"),
            "limit of sharers": (lambda: self.client.lock("a", limit=3, shared=True), Code.BAD_REQUEST, "cannot be combined with limit=3"),
            "negative delay": (lambda: self.client.lock("a", delay=-1), Code.BAD_REQUEST, "got -1 s"),
            "delay of days": (lambda: self.client.lock("a", delay=1e6), Code.BAD_REQUEST, "got 1e\\+06 s"),
            "name twice": (self.client.lock("a", "b", "a").acquire, Code.BAD_REQUEST, '"a" is named twice'),
            "no name": (self.client.lock("").acquire, Code.BAD_REQUEST, "at least one byte"),
            "101 names": (self.client.lock(*map(str, range(101))).acquire, Code.TOO_LARGE, "limit of 100"),
            "short life": (lambda: self.client.session(ttl=0.5), Code.BAD_REQUEST, "got 0.5 s"),
            "negative life": (lambda: self.client.lock("a", ttl=-1).acquire(), Code.BAD_REQUEST, "got -1 s"),
            "long life": (lambda: self.client.session(ttl=86_401), Code.BAD_REQUEST, "got 86401 s"),
        }
        for name, (fault, code, reason) in faults.items():
            with self.subTest(name):
                with self.assertRaisesRegex(HoldfastError, reason) as caught:
                    fault()
                self.assertEqual((caught.exception.code, caught.exception.certainty), (code, m.Certainty.NOT_DONE))


class SharedObjects(ClusterTest):
    def setUp(self) -> None:
        self.pool = ThreadPoolExecutor(2)
        self.addCleanup(self.pool.shutdown, wait=False)
        super().setUp()

    def test_two_threads_take_turns_with_one_lock_object(self) -> None:
        # Regression: the second thread overwrote the session of the first, and the lock stayed held.
        lock = self.client.lock("turns", timeout=TIMEOUT, ttl=TIMEOUT)

        def work() -> int:
            with lock:
                return lock.token

        with self.client.lock("turns", ttl=TIMEOUT):
            first = self.pool.submit(work)
            self.wait_for_waiter("turns")
            second = self.pool.submit(work)
            self.assertFalse(lock.acquire(timeout=0.05))
        self.assertLess(first.result(TIMEOUT), second.result(TIMEOUT))
        self.assertEqual(list(self.client.locks("turns")), [])

    def test_lock_is_not_reentrant_and_stays_held_after_the_refusal(self) -> None:
        with self.client.lock("once", ttl=TIMEOUT) as lock:
            self.assertRaises(RuntimeError, lock.acquire)
            self.assertEqual(self.client.lock_state("once").holder, (lock.session.id, lock.token))

    def test_end_of_a_block_after_resigning_leaves_the_next_leader_alone(self) -> None:
        leadership = self.client.session(ttl=TIMEOUT).campaign("shared", "a")
        with leadership:
            leadership.resign()
            self.pool.submit(leadership.__enter__).result(TIMEOUT)
        self.assertIsNotNone(self.client.lock_state("shared").holder)

    def test_acquired_lock_stays_held_without_its_object(self) -> None:
        self.client.lock("kept", ttl=TIMEOUT).acquire()
        self.assertFalse(self.client.lock("kept").acquire(timeout=0.1))


class Timeouts(unittest.TestCase):
    def test_silent_node_leaves_time_to_open_the_session_at_another(self) -> None:
        # Regression: the first attempt to open the lock's session used the whole timeout of the acquire.
        script = Script()
        opening = SessionState.open(script.core, 9.0, "test", 1.0)
        first = advance(opening)
        self.assertEqual(first.until, script.core.now + 0.5)
        script.core.now = first.until
        advance(opening, m.Error(Code.TIMEOUT, m.Certainty.NOT_DONE, "no answer in time"))
        self.assertNotEqual(advance(opening).address, first.address)

    def test_infinite_and_huge_timeouts_are_accepted(self) -> None:
        # Regression: an infinite timeout raised OverflowError.
        with Client(cluster().endpoints, timeout=TIMEOUT) as client:
            for timeout in (float("inf"), 1e30):
                self.assertTrue(client.lock(f"patient/{timeout}").acquire(timeout=timeout))

    def test_acquire_without_a_timeout_uses_that_of_the_lock(self) -> None:
        with Client(cluster().endpoints, timeout=TIMEOUT) as client, client.lock("busy", ttl=TIMEOUT):
            self.assertRaises(LockNotAcquired, client.lock("busy", timeout=0.05).acquire)


class TaskLocks(unittest.IsolatedAsyncioTestCase):
    async def test_tasks_take_turns_with_one_lock_object(self) -> None:
        # Regression: concurrent tasks overwrote each other's session, and the lock stayed held.
        async with aio.Client(cluster().endpoints, timeout=TIMEOUT) as client:
            lock = client.lock("task turns", timeout=TIMEOUT, ttl=TIMEOUT)

            async def work() -> int:
                async with lock:
                    await asyncio.sleep(0)
                    return lock.token

            tokens = await asyncio.gather(*(work() for _ in range(4)))
            self.assertEqual(tokens, sorted(set(tokens)))

    async def test_cancelled_acquire_of_several_locks_leaves_all_queues(self) -> None:
        async with aio.Client(cluster().endpoints, timeout=TIMEOUT) as client, await client.session() as session:
            async with client.lock("from", limit=2), client.lock("from", limit=2):
                waiting = asyncio.create_task(session.lock("to", "from", limit=2, delay=5).acquire())
                while not [lock async for lock in client.locks("from") if lock.waiters]:
                    pass
                waiting.cancel()
                while [lock async for lock in client.locks(KeyRange.all()) if lock.waiters]:
                    pass
            shared = session.lock("to", "from", shared=True)
            self.assertTrue(await shared.acquire(timeout=0))
            await client.revoke_lock("to", shared.token)
            with self.assertRaises(NotHolder):
                await shared.release()


load_tests = concurrently(Locks)
