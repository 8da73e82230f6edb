"""Watches: the core against scripted responses, and both clients on a real cluster."""

import unittest
from itertools import chain, repeat

from script import BROKEN, REFUSED, Script, advance
from support import (
    TIMEOUT,
    ClusterTest,
    cluster,
)

from holdfast_client import (
    ChangePosition,
    Compacted,
    ConditionFailed,
    Event,
    EventKind,
    Item,
    KeyRange,
    Unavailable,
    aio,
)
from holdfast_client import _messages as m
from holdfast_client._frames import encode_body
from holdfast_client._steps import Flow, Send, Unreachable, Wait
from holdfast_client._types import RangeItem
from holdfast_client._watches import WatchStream
from holdfast_client.errors import Code

ITEM = Item(2, 9, 3, 0, b"Bonn")


def event(revision: int) -> Event:
    return Event(revision, 0, "", b"k", ITEM, None)


class Scripted(unittest.TestCase):
    def setUp(self) -> None:
        self.script = Script()
        self.script.runs_background = True
        watch = m.Watch("k", None, EventKind.ANY, False, False, False)
        self.stream = self.script.play(WatchStream(self.script.core, None, watch).open(), [BROKEN, m.Events(ChangePosition(4), False, ())])

    def asked_after(self) -> list[ChangePosition | None]:
        return [watch.after for watch in self.script.messages()]

    def test_each_request_resumes_from_the_last_response(self) -> None:
        self.script.play(self.stream.fetch(), [BROKEN, REFUSED, m.Events(ChangePosition(6, 2), True, (event(6), event(7)))])
        self.stream.ready.clear()
        self.script.play(self.stream.fetch(), [m.Events(ChangePosition(9), False, (event(9),))])
        self.assertEqual(self.asked_after(), [None, None, *[ChangePosition(4)] * 3, ChangePosition(6, 2)])

    def test_position_tracks_consumed_events(self) -> None:
        self.script.play(self.stream.fetch(), [m.Events(ChangePosition(9), False, (event(6), event(6), event(8)))])
        places = [self.stream.upto()]
        while self.stream.ready:
            self.stream.ready.popleft()
            places.append(self.stream.upto())
        self.assertEqual(places, [ChangePosition(5), ChangePosition(5), ChangePosition(7), ChangePosition(9)])

    def test_watch_resumes_after_a_reported_outage(self) -> None:
        with self.assertRaises(Unavailable):
            self.script.play(self.stream.fetch(), iter(lambda: BROKEN, None))
        self.script.play(self.stream.fetch(), [m.Events(ChangePosition(6), False, (event(6),))])
        self.assertEqual(list(self.stream.ready), [event(6)])
        self.assertEqual(set(self.asked_after()), {None, ChangePosition(4)})

    def start_poll(self) -> Flow[None]:
        """Starts a background request from revision 4 and returns it. The `next` call that started it times out at revision 8."""
        waiting = self.stream.next(2.0)
        advance(waiting)
        poll = self.script.core.spawned.pop()
        self.assertIsInstance(advance(poll), Send)
        self.assertEqual(self.script.play(waiting, [m.Events(ChangePosition(8), False, ())]), [])
        return poll

    def answer(self, poll: Flow[None], reply: m.Events) -> None:
        """Delivers `reply` to a background request that got no stream. Checks that the poll ends if the reply has events, and continues otherwise."""
        if reply.events:
            self.assertRaises(StopIteration, poll.send, reply)
        else:
            self.assertIsInstance(advance(poll, reply), Wait)
            self.assertIsInstance(advance(poll), Send)

    def test_timeout_without_events_advances_the_position(self) -> None:
        self.start_poll()
        self.assertEqual(self.stream.upto(), ChangePosition(8))

    def test_progress_that_arrives_after_a_timeout_is_kept(self) -> None:
        # Regression: a timeout dropped the request, and with it the node's progress report.
        self.answer(self.start_poll(), m.Events(ChangePosition(20), False, ()))
        self.assertEqual(self.stream.upto(), ChangePosition(20))

    def test_late_reply_never_moves_the_position_back(self) -> None:
        self.answer(self.start_poll(), m.Events(ChangePosition(6), False, ()))
        self.assertEqual(self.stream.upto(), ChangePosition(8))

    def test_event_in_two_overlapping_replies_is_delivered_once(self) -> None:
        poll, reply = self.start_poll(), m.Events(ChangePosition(9), False, (event(9),))
        self.assertEqual(self.script.play(self.stream.next(0), [reply]), [event(9)])
        self.answer(poll, reply)
        self.assertFalse(self.stream.ready)

    def test_reply_that_overlaps_the_position_delivers_only_the_later_events(self) -> None:
        poll = self.start_poll()
        self.script.play(self.stream.next(0), [m.Events(ChangePosition(9), False, (event(9),))])
        self.answer(poll, m.Events(ChangePosition(10), False, (event(9), event(10))))
        self.assertEqual(list(self.stream.ready), [event(10)])

    def test_reply_that_overlaps_a_position_inside_a_revision_is_discarded(self) -> None:
        poll = self.start_poll()
        self.script.play(self.stream.next(0), [m.Events(ChangePosition(8, 1), True, (event(9),))])
        self.answer(poll, m.Events(ChangePosition(9), False, (event(9), event(9))))
        self.assertEqual((list(self.stream.ready), self.stream.upto()), ([], ChangePosition(8, 1)))

    def test_time_spent_connecting_counts_against_the_timeout(self) -> None:
        core, unreachable = self.script.core, Unreachable(*REFUSED)
        until = core.until(None)
        with self.assertRaises(Unavailable):
            self.script.play(self.stream.fetch(), chain([self.script.after(3.0, unreachable)], repeat(REFUSED)))
        self.assertAlmostEqual(core.now, until)

    def test_request_that_is_compacted_late_is_retried_from_the_current_position(self) -> None:
        poll = self.start_poll()
        retry = advance(poll, m.Error(Code.COMPACTED, m.Certainty.NOT_DONE, "compacted"))
        self.assertIsInstance(retry, Send)
        self.assertEqual(retry.request, encode_body(m.Watch("k", ChangePosition(8), EventKind.ANY, False, False, False)))

    def test_mirror_delivers_current_keys_and_then_changes(self) -> None:
        stream = WatchStream(self.script.core, None, m.Watch(KeyRange.all(), None, EventKind.ANY, False, False, False)).mirror()
        first, second = RangeItem(b"a", ITEM), RangeItem(b"b", ITEM)
        self.assertEqual(len(self.script.play(stream.next(None), [m.RangePage(12, True, (first,))])), 1)
        self.assertIsNone(stream.upto())
        self.assertEqual(len(self.script.play(stream.next(None), [m.RangePage(12, False, (second,))])), 1)
        self.assertEqual(stream.upto(), ChangePosition(12))
        self.script.play(stream.next(None), [m.Events(ChangePosition(13), False, (event(13),))])
        self.assertEqual(self.script.messages()[-1].after, ChangePosition(12))


class Watches(ClusterTest):
    def test_watch_delivers_changes_after_its_start(self) -> None:
        self.client.put("job/0", "before")
        watcher = self.client.watch(KeyRange.prefix("job/"), previous=True)
        first = self.client.put("job/1", "a")
        self.client.put("other", "x")
        second = self.client.delete("job/1").revision
        events = [next(watcher), next(watcher)]
        told = [(event.revision, event.key, event.item and event.item.value, event.previous and event.previous.value) for event in events]
        self.assertEqual(told, [(first, b"job/1", b"a", None), (second, b"job/1", None, b"a")])
        self.assertEqual(watcher.upto, ChangePosition(second))
        self.assertEqual(watcher.next(timeout=0.1), [])

    def test_progress_reaches_the_newest_revision(self) -> None:
        watcher = self.client.watch("quiet")
        for _ in range(3):
            revision = self.client.put("other", "x")
            self.assertEqual((watcher.request_progress(), watcher.upto), (revision, ChangePosition(revision)))
            self.assertEqual(watcher.next(timeout=0.05), [])

    def test_watch_can_be_filtered_and_begin_in_the_past(self) -> None:
        before = self.client.put("a", "1")
        self.client.put("a", "2")
        deleted = self.client.delete("a").revision
        self.assertEqual([event.revision for event in self.client.watch("a", after=before, kind=EventKind.DELETED).next()], [deleted])
        (event,) = self.client.watch("a", after=before, kind=EventKind.SET, keys_only=True).next()
        self.assertEqual(event.item and event.item.value, b"")
        self.client.compact(deleted)
        with self.assertRaises(Compacted):
            self.client.watch("a", after=before - 1)

    def test_consumer_offset_is_stored_and_removed(self) -> None:
        revision = self.client.put("a", "1")
        self.client.commit_offset("index", revision)
        self.assertEqual(self.client.readers(), [(b"index", revision)])
        self.client.commit_offset("index", 0)
        self.assertEqual(self.client.readers(), [])

    def test_compact_refuses_to_discard_what_a_consumer_needs(self) -> None:
        # A compaction discarded the changes that a stopped backup agent had not read.
        read, unread, *_, last = [self.client.put("a", str(number)) for number in range(5)]
        self.client.commit_offset("index", read)
        self.addCleanup(self.client.commit_offset, "index", 0)
        self.assertEqual(self.client.compact(unread), unread)
        self.assertRaisesRegex(ConditionFailed, f"'index' still needs the changes from revision {unread}", self.client.compact, unread + 1)
        self.assertEqual(self.client.compact(last - 1, force=True), last - 1)
        self.assertEqual(self.client.compact(last), last)


class TaskWatches(unittest.IsolatedAsyncioTestCase):
    async def test_watch_and_mirror_deliver_events_in_order(self) -> None:
        async with aio.Client(cluster().endpoints, timeout=TIMEOUT) as client:
            watcher = await client.watch("city")
            revisions = [await client.put("city", str(number)) for number in range(3)]
            self.assertEqual([(await watcher.__anext__()).revision for _ in range(3)], revisions)
            self.assertEqual(await watcher.next(timeout=0.1), [])
            revisions.append(await client.put("city", "again"))
            async for event in client.mirror("city"):
                self.assertEqual(event.revision, revisions[-1])
                break
            self.assertEqual([event.revision for event in await watcher.next()], revisions[-1:])
