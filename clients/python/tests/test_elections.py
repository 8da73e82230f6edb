"""Elections on a real cluster."""

import asyncio
import itertools
import threading
import unittest

from script import BROKEN, Script
from support import (
    TIMEOUT,
    ClusterTest,
    cluster,
)

from holdfast_client import (
    Code,
    HoldfastError,
    Items,
    KeyRange,
    Leader,
    LockNotAcquired,
    NotHolder,
    OutcomeUnknown,
    Put,
    Require,
    SessionLost,
    Unavailable,
    aio,
    holds,
)
from holdfast_client import _messages as m
from holdfast_client import _transactions as t
from holdfast_client._elections import LeadershipState, LeaderStream
from holdfast_client._steps import Send, Wait
from holdfast_client._types import ChangePosition, Event, Item, RangeItem

LEADS = t.Require(t.Holds(b"chief", 41))
TAKE_BACK = (LEADS, t.Delete(KeyRange.key(b"elections/chief")))
FULL = m.Error(Code.RESOURCE_EXHAUSTED, m.Certainty.NOT_DONE, "the disk is full")
DONE = m.TransactionDone(9, (t.Done(), t.Done()))


class Scripted(unittest.TestCase):
    def setUp(self) -> None:
        self.script = Script()
        session = self.script.open_session()
        self.script.core.spawned.clear()
        self.leads = LeadershipState(self.script.core, b"chief", "a", session, None)

    def test_leader_puts_the_key_under_its_token_and_deletes_it_before_the_lock_is_free(self) -> None:
        self.script.play(self.leads.enter(), [m.LockGranted(41), BROKEN, DONE])
        self.script.play(self.leads.release(None), [DONE, m.LockReleased()])
        acquire, put, again, delete, release = self.script.messages()
        self.assertEqual(acquire, m.LockAcquire(m.Origin(5, 1, 1), b"chief", 2**64 - 1))
        self.assertEqual(put, m.Transaction(m.Origin(5, 2, 2), (LEADS, t.Put(b"elections/chief", b"a", 5))))
        self.assertEqual(again, put)
        self.assertEqual(delete, m.Transaction(m.Origin(5, 3, 3), TAKE_BACK))
        self.assertEqual(release, m.LockRelease(m.Origin(5, 4, 4), b"chief", 41))

    def test_leader_that_cannot_publish_its_value_resigns_in_the_background(self) -> None:
        entering = self.leads.enter()
        with self.assertRaises(HoldfastError):
            self.script.play(entering, [m.LockGranted(41), FULL])
        (resigning,) = self.script.core.spawned
        self.script.play(resigning, [DONE, m.LockReleased()])
        self.assertRaises(RuntimeError, self.leads.held)

    def test_unanswered_resignation_continues_in_the_background(self) -> None:
        self.script.play(self.leads.enter(), [m.LockGranted(41), DONE])
        with self.assertRaises(OutcomeUnknown):
            self.script.play(self.leads.release(1.0), iter(lambda: BROKEN, None))
        deleting, resigning = self.script.core.spawned
        self.script.play(deleting, [DONE])
        # The lock is released even if deleting the key fails.
        self.script.play(resigning, [FULL, m.LockReleased()])

    def test_timed_out_proclaim_completes_before_a_later_one(self) -> None:
        self.script.play(self.leads.enter(), [m.LockGranted(41), DONE])
        with self.assertRaises(OutcomeUnknown):
            self.script.play(self.leads.proclaim("b", 1.0), iter(lambda: BROKEN, None))
        with self.assertRaises(Unavailable):
            self.script.play(self.leads.proclaim("c", 1.0), [])
        late = self.script.messages()[-1]
        (going_on,) = self.script.core.spawned
        self.script.play(going_on, [BROKEN, DONE])
        self.script.play(self.leads.proclaim("d", None), [DONE])
        *_, again, last = self.script.messages()
        self.assertEqual((again, last.origin), (late, m.Origin(5, 4, 4)))

    def test_cancelled_proclaim_continues_and_the_next_one_waits_for_it(self) -> None:
        self.script.play(self.leads.enter(), [m.LockGranted(41), DONE])
        proclaiming = self.leads.proclaim("b", None)
        self.assertIsInstance(proclaiming.send(None), Send)
        proclaiming.close()
        (going_on,) = self.script.core.spawned
        following = self.leads.proclaim("c", None)
        self.assertIsInstance(following.send(None), Wait)
        self.script.play(going_on, [DONE])
        self.assertIsInstance(following.send(None), Send)

    def test_observer_restarts_after_compaction(self) -> None:
        def page(*values: bytes) -> m.RangePage:
            return m.RangePage(9, False, tuple(RangeItem(b"elections/chief", Item(2, 9, 3, 5, value)) for value in values))

        self.script.runs_background = True
        stream = LeaderStream(self.script.core, None, "chief")
        self.script.play(stream.fetch(), [page()])
        forever = Event(10, 0, "", b"elections/chief", Item(2, 10, 3, 0, b"no leader"), None)
        self.script.play(stream.fetch(), [m.Events(ChangePosition(10), False, (forever,))])
        self.script.play(stream.fetch(), [m.Error(Code.COMPACTED, m.Certainty.NOT_DONE, "gone"), page(b"b")])
        self.assertEqual(list(stream.ready), [None, None, Leader(b"b", 5, 9)])


class Elections(ClusterTest):
    def test_candidates_lead_in_order_and_observers_see_every_change(self) -> None:
        observer = self.client.observe("chief")
        self.assertIsNone(next(observer))
        first, second = (self.client.session(ttl=TIMEOUT) for _ in range(2))
        tokens = []

        def follow() -> None:
            with second.campaign("chief", "second") as leads:
                tokens.append(leads.token)
                led.wait(TIMEOUT)
                leads.resign()

        led, following = threading.Event(), threading.Thread(target=follow)
        with first.campaign("chief", "first") as leads:
            tokens.append(leads.token)
            with self.assertRaises(LockNotAcquired), second.campaign("chief", "second", timeout=0):
                self.fail("two lead")
            following.start()
            self.wait_for_waiter("chief")
            revision = leads.proclaim("first, still")
        self.assertEqual(self.values(observer, 4), [b"first", b"first, still", None, b"second"])
        leader = next(self.client.observe("chief"))
        self.assertEqual(leader and (leader.value, leader.session, leader.revision > revision), (b"second", second.id, True))
        led.set()
        following.join()
        self.assertIsNone(next(observer))
        self.assertLess(*tokens)

    def test_leader_whose_lock_was_revoked_can_neither_proclaim_nor_write_as_leader(self) -> None:
        slow, session = self.client.session(ttl=TIMEOUT), self.client.session(ttl=TIMEOUT)
        with slow.campaign("chief", "slow") as former:
            self.client.revoke_lock("chief", former.token)
            with session.campaign("chief", "next"):
                with self.assertRaises(NotHolder):
                    former.proclaim("slow, again")
                with self.assertRaises(NotHolder):
                    slow.transaction([Require(holds(former.name, former.token)), Put("order", "go")])
                with self.assertRaises(NotHolder):
                    former.resign()
                self.assertEqual(self.values(self.client.observe("chief"), 1), [b"next"])

    def test_leader_whose_lock_was_revoked_deletes_its_key(self) -> None:
        session = self.client.session(ttl=TIMEOUT)
        with self.assertRaises(NotHolder), session.campaign("chief", "former") as former:
            self.client.revoke_lock("chief", former.token)
        self.assertEqual(self.values(self.client.observe("chief"), 1), [None])

    def test_leadership_ends_with_its_session(self) -> None:
        session = self.client.session()
        with self.assertRaises(SessionLost), session.campaign("chief", "a"):
            observer = self.client.observe("chief")
            session.close()
            self.assertEqual(self.values(observer, 1), [None])

    def values(self, observer: Items[Leader | None], count: int) -> list[bytes | None]:
        return [leader and leader.value for leader in itertools.islice(observer, count)]


class TaskElections(unittest.IsolatedAsyncioTestCase):
    async def test_cancelled_candidate_withdraws_and_cancelled_leader_resigns(self) -> None:
        async with aio.Client(cluster().endpoints, timeout=TIMEOUT) as client, await client.session() as session:

            async def lead() -> None:
                async with session.campaign("boss", "a") as leads:
                    await leads.proclaim("b")
                    await asyncio.sleep(TIMEOUT)

            leading, waiting = asyncio.create_task(lead()), asyncio.create_task(lead())
            async for leader in client.observe("boss"):
                if leader and leader.value == b"b":
                    break
            while not (await client.lock_state("boss")).waiters:
                pass
            for task in (waiting, leading):
                task.cancel()
            await asyncio.wait([waiting, leading])
            self.assertIsNone(await client.get("elections/boss"))
            while [lock async for lock in client.locks("boss")]:
                pass
