"""Sessions and locks: the core against scripted responses, and both clients on a real cluster."""

import itertools
import unittest
from collections.abc import Callable
from typing import Any

from script import BROKEN, REFUSED, Script, advance
from support import (
    TIMEOUT,
    AsyncClusterTest,
    ClusterTest,
)

from holdfast_client import (
    Code,
    Delete,
    KeyRange,
    LockNotAcquired,
    OutcomeUnknown,
    SessionLost,
    State,
    Unavailable,
)
from holdfast_client import _messages as m
from holdfast_client._claims import Claim
from holdfast_client._locks import LockState
from holdfast_client._sequences import RESERVED, WINDOW
from holdfast_client._sessions import FOREVER_MS, Listener
from holdfast_client._steps import Send

JOB = Claim((b"job",))


class Scripted(unittest.TestCase):
    """Tests against scripted responses. Each starts with session 5, which has a TTL of 9 s and was opened at simulated time 1000."""

    def setUp(self) -> None:
        self.script = Script()
        self.core = self.script.core
        self.session = self.script.open_session()
        (self.keep_alive,) = self.core.spawned
        self.core.spawned.clear()
        self.lock = LockState(self.core, JOB, self.session, 9.0, None)

    def listen(self, function: Callable[[State], object]) -> None:
        """Registers a session listener that is called synchronously, because scripted tests run no concurrent background work."""

        class Immediate(Listener):
            def notify(self, core: object, state: State) -> None:
                function(state)

        self.session.listeners.append(Immediate(function))

    def test_write_is_sent_again_under_its_sequence_until_it_is_answered(self) -> None:
        put = self.session.put("city", "Bonn", None)
        self.assertEqual(self.script.play(put, [BROKEN, REFUSED, BROKEN, m.PutDone(9)]), 9)
        self.assertEqual(self.script.messages(), [m.Put(m.Origin(5, 1, 1), b"city", b"Bonn")] * 4)

    def test_write_is_unknown_only_when_no_answer_came_until_the_timeout(self) -> None:
        with self.assertRaises(OutcomeUnknown):
            self.script.play(self.session.put("city", "Bonn", 1.0), iter([BROKEN] + [REFUSED] * 99))

    def test_lowest_unanswered_sequence_tracks_the_oldest_call_in_flight(self) -> None:
        waiting = self.lock.acquire(None)
        self.assertIsInstance(advance(waiting), Send)
        self.script.play(self.session.put("a", "1", None), [m.PutDone(9)])
        self.script.play(self.session.put("a", "2", None), [m.PutDone(10)])
        self.assertEqual([put.origin for put in self.script.messages()], [m.Origin(5, 2, 1), m.Origin(5, 3, 1)])

    def test_write_waits_for_a_full_window_and_then_fails(self) -> None:
        waiting = self.lock.acquire(None)
        advance(waiting)
        calls = [self.session.put("a", "1", None) for _ in range(WINDOW - RESERVED - 1)]
        for call in calls:
            call.send(None)
        with self.assertRaises(Unavailable) as caught:
            self.script.play(self.session.put("a", "2", 1.0), [])
        self.assertEqual(caught.exception.code, Code.TOO_MANY_REQUESTS)
        # Deletes and releases may use reserved sequence numbers, because other clients may be waiting for them.
        self.script.play(self.session.transaction([Delete("chief")], None), [m.TransactionDone(9, ())])
        self.script.play(self.session.release(b"other", 41, None), [m.LockReleased()])

    def test_retried_acquire_sends_its_remaining_wait(self) -> None:
        self.script.play(self.lock.acquire(3.0), [self.script.after(1, BROKEN), m.LockGranted(41)])
        self.assertEqual(self.lock.held(), 41)
        first, second = self.script.messages()
        self.assertEqual((first.wait_ms, first.origin), (3000, second.origin))
        self.assertLessEqual(second.wait_ms, 2000)

    def test_abandoned_acquire_is_withdrawn_and_its_lock_released(self) -> None:
        waiting = self.lock.acquire(None)
        advance(waiting)
        waiting.close()
        (withdraw,) = self.core.spawned
        self.script.play(withdraw, [BROKEN, m.LockGranted(41), m.LockReleased()])
        origin = m.Origin(5, 1, 1)
        acquire = m.LockAcquire(origin, b"job", 1)
        self.assertEqual(self.script.messages(), [acquire, acquire, m.LockRelease(m.Origin(5, 2, 2), b"job", 41)])
        self.script.play(self.session.put("a", "1", None), [m.PutDone(9)])
        self.assertEqual(self.script.messages()[-1].origin, m.Origin(5, 3, 3))

    def test_ttl_counts_from_sending_the_acknowledged_keep_alive(self) -> None:
        states: list[tuple[float, State]] = []
        self.listen(lambda state: states.append((self.core.now - 1000, state)))

        # The keep-alive is sent at 3 s and acknowledged at 5 s, so the session is in jeopardy from 9 s and lost at 12 s.
        self.script.play(self.keep_alive, itertools.chain([self.script.after(2, m.SessionAlive(9000))], itertools.repeat(REFUSED)))
        self.assertEqual([state for _, state in states], [State.JEOPARDY, State.LOST])
        self.assertAlmostEqual(states[0][0], 9.0)
        self.assertAlmostEqual(states[1][0], 12.0)
        with self.assertRaises(SessionLost):
            self.script.play(self.session.put("a", "1", None), [])

    def test_listener_gets_every_state_in_order_without_delaying_the_keep_alive(self) -> None:
        states: list[State] = []
        self.session.listeners.append(Listener(states.append))
        self.script.play(self.keep_alive, itertools.repeat(REFUSED))
        self.assertEqual(states, [])
        (delivery,) = self.core.spawned
        self.script.play(delivery, [])
        self.assertEqual(states, [State.JEOPARDY, State.LOST])

    def test_session_in_jeopardy_becomes_safe_after_a_keep_alive(self) -> None:
        states: list[State] = []
        self.listen(states.append)

        def heard_late() -> Any:
            return m.SessionAlive(9000) if self.core.now >= 1007 else REFUSED

        def listen(state: State) -> None:
            if state is State.SAFE:
                self.session.reason = "enough"

        self.listen(listen)
        self.script.play(self.keep_alive, itertools.repeat(heard_late))
        self.assertEqual(states, [State.JEOPARDY, State.SAFE, State.LOST])

    def test_session_that_the_cluster_does_not_know_is_lost(self) -> None:
        unknown = m.Error(Code.SESSION_UNKNOWN, m.Certainty.NOT_DONE, "no session 5")
        with self.assertRaises(SessionLost):
            self.script.play(self.session.put("a", "1", None), [unknown])
        self.assertIs(self.session.state(), State.LOST)

    def test_acquire_waits_as_long_as_the_session_lives(self) -> None:
        with self.assertRaises(SessionLost):
            self.script.play(self.lock.acquire(None), iter(lambda: BROKEN, None))
        self.assertAlmostEqual(self.core.now, 1009.0)
        self.assertEqual({acquire.wait_ms for acquire in self.script.messages()}, {FOREVER_MS})


class Sessions(ClusterTest):
    def test_session_writes_and_can_be_closed(self) -> None:
        with self.client.session(ttl=50, label="a test") as session:
            self.assertEqual((session.state, session.ttl), (State.SAFE, 50))
            session.put("city", "Bonn")
            self.assertEqual(session.add("visits"), 1)
            draft = session.draft()
            draft.put("visits", str(int(draft.get("visits") or 0) + 1))
            self.assertTrue(draft.commit())
        self.assertIs(session.state, State.LOST)
        with self.assertRaises(SessionLost):
            session.put("city", "Berlin")
        self.assertEqual([item.value for _, item in self.client.range(KeyRange.all())], [b"Bonn", b"2"])

    def test_lock_excludes_and_passes_on_with_a_higher_token(self) -> None:
        with self.client.lock("job") as first:
            self.assertFalse(self.client.lock("job").acquire(timeout=0))
            with self.assertRaises(LockNotAcquired), self.client.lock("job", timeout=0.1):
                self.fail("two hold the lock")
            holder = self.client.lock_state("job").holder
            self.assertEqual(holder, (first.session.id, first.token))
            token = first.token
        with self.client.lock("job", timeout=TIMEOUT) as second:
            self.assertGreater(second.token, token)
        self.assertIsNone(self.client.lock_state("job").holder)

    def test_ephemeral_key_ends_with_its_session(self) -> None:
        with self.client.session() as session:
            session.put_ephemeral("worker/7", "10.0.0.7")
            item = self.client.get("worker/7")
            self.assertEqual(item and item.end, session.id)
        self.assertIsNone(self.client.get("worker/7"))

    def test_locks_of_one_session_end_with_it(self) -> None:
        with self.client.session() as session:
            for name in ("a", "b"):
                self.assertTrue(session.lock(name).acquire())
            with session.lock("c"):
                pass
            self.assertIsNone(self.client.lock_state("c").holder)
        self.assertIsNone(self.client.lock_state("a").holder)

    def test_lost_lock_raises_on_exit_without_masking_another_error(self) -> None:
        with self.assertRaises(SessionLost), self.client.lock("job") as lock:
            lock.session.close()
        with self.assertRaises(ZeroDivisionError), self.client.lock("job") as lock:
            lock.session.close()
            raise ZeroDivisionError


class TaskSessions(AsyncClusterTest):
    async def test_session_and_locks(self) -> None:
        async with await self.client.session(ttl=TIMEOUT) as session:
            await session.put("city", "Bonn")
            async with session.lock("job") as lock:
                self.assertFalse(await self.client.lock("job").acquire(timeout=0))
                with self.assertRaises(LockNotAcquired):
                    async with self.client.lock("job", timeout=0.1):
                        self.fail("two hold the lock")
                self.assertIs(lock.session.state, State.SAFE)
        self.assertFalse(await session.wait(State.SAFE))
