"""Producers, readers and consumers against scripted responses, for failures that a real cluster cannot produce on demand."""

import itertools
import unittest
import zlib
from typing import Any

from script import BROKEN, REFUSED, Script, advance

from holdfast_client import Certainty, Code, Fenced, HoldfastError, Last, LogAppend, MessagesMissed, OutcomeUnknown, Put, Unavailable
from holdfast_client import _messages as m
from holdfast_client._calls import Writes
from holdfast_client._log_batches import encode_batch
from holdfast_client._log_readers import BoundedReaderState, ConsumerState, ReaderState
from holdfast_client._log_types import (
    AtBeginning,
    AtEnd,
    AtPosition,
    AtTime,
    Fingerprint,
    LogRetention,
    LogStatus,
    NamedBatch,
    OpenAt,
    SaveFingerprint,
    StoredBatch,
    StoredProducer,
)
from holdfast_client._logs import LogState, PrefixState, list_logs
from holdfast_client._optimistic import OptimisticTxnState
from holdfast_client._producers import BATCH_BYTES, BATCHES_MAX, TIMEOUT_SECONDS, WINDOW, Batch, ProducerState
from holdfast_client._steps import Flow
from holdfast_client._types import KeyRange

FENCED = m.Error(Code.FENCED, Certainty.NOT_DONE, "fenced")
MISSED = m.Error(Code.MESSAGES_MISSED, Certainty.NOT_DONE, "missed")
FULL = m.Error(Code.RESOURCE_EXHAUSTED, Certainty.NOT_DONE, "the disk is full")


def written(number: int, revision: int = 7) -> m.LogWritten:
    return m.LogWritten(revision, number, 1 << 20)


def page(position: int, *values: bytes, more: bool = False) -> m.LogPage:
    batches = [StoredBatch(position + len(values) - 1, 0, encode_batch(values))] if values else []
    return m.LogPage(3, position, position + len(values), more, batches)


def prefix_page(start: int, end: int, token: bytes, *batches: tuple[bytes, int], more: bool = False) -> m.PrefixPage:
    """A page in which each batch, given by its log and its position, has one message."""
    return m.PrefixPage(start, end, more, token, [NamedBatch(log, position, 0, encode_batch([b""])) for log, position in batches])


class Scripted(unittest.TestCase):
    def setUp(self) -> None:
        self.script = Script()
        self.script.runs_background = True
        self.core = self.script.core
        self.log = LogState(self.core, Writes(self.core), "log")


class Producers(Scripted):
    def open(self, name: Any = None) -> ProducerState:
        producer = self.script.play(ProducerState.open(self.core, b"log", name, (), None), [written(0)])
        self.script.sent.clear()
        return producer

    def advances(self) -> list[Any]:
        """The epoch, sequence and progress of each batch that was sent."""
        return [write.log_operations[0].action[2:] for write in self.script.messages() if len(write.log_operations) > 1]

    def with_full_batches(self, count: int) -> tuple[ProducerState, list[tuple[Batch, int]]]:
        """A producer on a fast link with `count` queued batches, and their receipts."""
        producer = self.open()
        self.core.queues.writes._window_bytes = 1 << 30
        return producer, [self.script.play(producer.send(bytes(BATCH_BYTES), None), []) for _ in range(count)]

    def sequences(self) -> list[int]:
        return [sequence for _, sequence, _ in self.advances()]

    def test_lost_reply_is_followed_by_the_same_batch(self) -> None:
        producer = self.open()
        self.script.play(producer.send(b"a", None), [])
        receipt = self.script.play(producer.send(b"b", None), [])
        self.assertEqual(self.script.play(producer.wait(*receipt, None), [BROKEN, written(20)]), 21)
        self.assertEqual(self.advances(), [(7, 0, 2), (7, 0, 2)])

    def test_expired_unnamed_cursor_is_replaced(self) -> None:
        producer = self.open()
        self.script.play(producer.send(b"a", None), [])
        self.script.play(producer.flush(None), [written(20)])
        receipt = self.script.play(producer.send(b"b", None), [])
        self.assertEqual(self.script.play(producer.wait(*receipt, None), [FENCED, written(0, 9), written(30)]), 30)
        self.assertEqual(self.advances(), [(7, 0, 1), (7, 1, 2), (9, 0, 1)])

    def test_batch_that_is_fenced_after_a_lost_reply_is_in_doubt_and_not_resent(self) -> None:
        producer = self.open()
        self.script.play(producer.send(b"a", None), [])
        self.assertRaises(OutcomeUnknown, self.script.play, producer.flush(None), [BROKEN, FENCED])
        self.assertRaises(OutcomeUnknown, self.script.play, producer.send(b"b", None), [])

    def test_failed_condition_after_a_lost_reply_is_in_doubt(self) -> None:
        producer = self.open("shop")
        self.script.play(producer.send(b"a", None), [])
        not_holder = m.Error(Code.NOT_HOLDER, Certainty.NOT_DONE, "not held")
        self.assertRaises(OutcomeUnknown, self.script.play, producer.flush(None), [BROKEN, not_holder])

    def test_window_of_batches_leaves_in_order_on_one_connection(self) -> None:
        # Each batch had its own worker and connection, so batches overtook each other, and the cluster wrote each several times.
        producer, receipts = self.with_full_batches(BATCHES_MAX)
        (worker,) = self.core.spawned
        self.core.spawned.clear()
        self.assertEqual(len(advance(worker).batch), WINDOW)
        self.assertRaises(OutcomeUnknown, self.script.play, producer.wait(*receipts[1], 1), [])
        self.assertRaises(Unavailable, self.script.play, producer.send(b"a", 1), [])
        self.assertEqual(self.core.spawned, [])

    def test_later_batches_wait_until_the_oldest_is_stored(self) -> None:
        producer, receipts = self.with_full_batches(BATCHES_MAX)
        responses = [[written(1), *[BROKEN] * 4], BROKEN, *map(written, range(2, 6)), list(map(written, range(6, 9)))]
        self.script.play(producer.flush(None), responses)
        self.assertEqual(self.sequences(), [0, 1, 2, 3, 4, 1, 1, 2, 3, 4, 5, 6, 7])
        self.assertEqual([self.script.play(producer.wait(*receipt, None), []) for receipt in receipts], list(range(1, 9)))

    def test_batch_that_followed_another_into_a_lost_connection_is_in_doubt(self) -> None:
        producer, receipts = self.with_full_batches(2)
        self.assertRaises(OutcomeUnknown, self.script.play, producer.flush(None), [[written(1), BROKEN], FENCED])
        self.assertEqual(self.script.play(producer.wait(*receipts[0], None), []), 1)

    def test_full_cluster_is_retried_with_the_oldest_batch(self) -> None:
        # The first `resource_exhausted` ended the producer, and discarded its messages.
        producer, _ = self.with_full_batches(2)
        self.script.play(producer.flush(None), [[FULL, FULL], FULL, written(1), written(2)])
        self.assertEqual(self.sequences(), [0, 1, 0, 0, 1])

    def test_full_cluster_ends_the_producer_at_its_timeout(self) -> None:
        producer, began = self.with_full_batches(1)[0], self.core.now
        with self.assertRaises(HoldfastError) as raised:
            self.script.play(producer.flush(None), itertools.repeat(FULL))
        error = raised.exception
        self.assertEqual((error.code, error.certainty, error.unsent_messages), (Code.RESOURCE_EXHAUSTED, Certainty.NOT_DONE, 1))
        self.assertEqual(self.core.now - began, TIMEOUT_SECONDS)
        self.assertLess(len(self.sequences()), TIMEOUT_SECONDS + 10)

    def test_expired_cursor_is_replaced_once_the_cluster_has_room(self) -> None:
        producer, _ = self.with_full_batches(1)
        self.script.play(producer.flush(None), [FENCED, FULL, written(0, 9), written(30)])
        self.assertEqual(self.advances(), [(7, 0, 1), (9, 0, 1)])

    def test_count_without_a_fingerprint_gets_one_only_through_resume(self) -> None:
        for resumes, saved in ((False, []), (True, [SaveFingerprint(b"old", 2, Fingerprint(zlib.crc32(b"\x01a\x01b")))])):
            listed = m.LogProducerList(False, [StoredProducer(b"old", 1, None)])
            producer = self.script.play(ProducerState.open(self.core, b"log", "old", (), None), [written(1), listed])
            if resumes:
                skipped = producer.begin_resume()
                skipped.skip("a")
                producer.finish_resume(skipped)
            self.script.play(producer.send(b"b", None), [])
            self.script.play(producer.flush(None), [written(20)])
            self.assertEqual([operation.action for operation in self.script.messages()[-1].log_operations[2:]], saved)

    def test_producer_that_is_replaced_before_it_has_read_its_fingerprint_is_fenced(self) -> None:
        listed = m.LogProducerList(False, [StoredProducer(b"shop", 2, Fingerprint(5))])
        self.assertRaises(Fenced, self.script.play, ProducerState.open(self.core, b"log", "shop", (), None), [written(1), listed])

    def test_flush_sends_the_batches_itself_if_no_thread_can_start(self) -> None:
        producer = self.open()
        self.script.runs_background = self.core.can_spawn = False
        receipt = self.script.play(producer.send(b"a", None), [])
        self.assertEqual(self.script.play(producer.wait(*receipt, 5), [written(20)]), 20)

    def test_closing_the_client_fails_the_messages_that_are_queued_at_its_timeout(self) -> None:
        producer = self.open()
        self.script.play(producer.send(b"a", None), [])
        advance(self.core.spawned.pop())
        self.script.play(self.core.end(1), [])
        self.assertRaisesRegex(OutcomeUnknown, "closed before the producer was flushed", self.script.play, producer.flush(None), [])


class Readers(Scripted):
    def setUp(self) -> None:
        super().setUp()
        self.reader = ReaderState(self.core, m.LogRead(b"log", 0, AtBeginning(), False), 1000, 1000, None)

    def values(self, flow: Flow[Any], responses: list[Any]) -> list[bytes]:
        return [message.value for message in self.script.play(flow, responses)]

    def test_reader_prefetches_a_backlog_and_waits_only_at_the_end(self) -> None:
        self.assertEqual(self.values(self.reader.next(None), [page(5, b"a", more=True)]), [b"a"])
        self.script.play(self.core.spawned.pop(), [page(9, b"b")])
        self.assertEqual(self.values(self.reader.next(None), []), [b"b"])
        self.assertEqual(self.values(self.reader.next(None), [page(10), BROKEN, page(12, b"c")]), [b"c"])
        reads = [(0, (), False), (3, (6,), False), (3, (10,), True), (3, (10,), True), (3, (10,), False)]
        self.assertEqual([read[1:] for read in self.script.messages()], reads)

    def test_outage_is_reported_one_timeout_after_the_long_poll_fails(self) -> None:
        # Regression: the 30 s for which a node may hold a long poll were added to the deadline of the retries.
        self.script.play(self.reader.next(None), [page(5, b"a")])
        for held in (0.0, 20.0):
            with self.subTest(held=held):
                failed_at, responses = self.core.now + held, itertools.chain([self.script.after(held, BROKEN)], itertools.repeat(REFUSED))
                self.assertRaisesRegex(Unavailable, "timed out after 5 s", self.script.play, self.reader.next(None), responses)
                self.assertAlmostEqual(self.core.now, failed_at + self.core.timeout)

    def test_failover_late_in_a_long_poll_gets_the_whole_timeout(self) -> None:
        self.script.play(self.reader.next(None), [page(5, b"a")])
        responses = [self.script.after(29.0, BROKEN), self.script.after(4.0, REFUSED), page(6, b"b")]
        self.assertEqual(self.values(self.reader.next(None), responses), [b"b"])

    def test_try_next_does_not_trust_an_earlier_request(self) -> None:
        self.script.play(self.reader.next(None), [page(5, b"a", more=True)])
        self.assertEqual(self.values(self.reader.try_next(), [page(6), page(6, b"b")]), [b"b"])

    def test_late_long_poll_repeats_no_message(self) -> None:
        self.assertEqual(self.values(self.reader.next(0), [page(5)]), [])
        poll = self.core.spawned.pop()
        self.assertEqual(self.values(self.reader.try_next(), [page(5, b"a")]), [b"a"])
        self.script.play(poll, [page(5, b"a")])
        self.assertEqual(self.values(self.reader.try_next(), [page(6)]), [])

    def test_invalid_batch_is_reported_and_never_skipped(self) -> None:
        batches = [*page(5, b"a").batches, StoredBatch(6, 0, b"\x02")]
        self.assertEqual(self.values(self.reader.next(None), [m.LogPage(3, 5, 7, False, batches)]), [b"a"])
        for _ in range(2):
            self.assertRaisesRegex(HoldfastError, "invalid batch at position 6", self.script.play, self.reader.next(None), [])
        self.assertEqual(self.reader.position, 6)

    def test_write_waits_until_an_earlier_reader_has_found_the_end(self) -> None:
        ReaderState(self.core, m.LogRead(b"log", 0, AtEnd(), False), 1000, 1000, None).fix_end_later()
        self.script.play(LogState(self.core, Writes(self.core), "log").append(["a"], None, (), None), [page(5), written(5)])
        self.assertEqual(list(map(type, self.script.messages())), [m.LogRead, m.LogWrite])

    def test_failure_to_find_the_end_is_reported_by_the_first_read(self) -> None:
        reader = ReaderState(self.core, m.LogRead(b"log", 0, AtEnd(), False), 1000, 1000, None)
        reader.fix_end_later()
        self.script.play(self.core.spawned.pop(), [m.Error(Code.PERMISSION_DENIED, Certainty.NOT_DONE, "denied")])
        self.assertRaisesRegex(HoldfastError, "denied", self.script.play, reader.try_next(), [])

    def test_fenced_prefetch_ends_the_consumer_before_its_buffered_messages(self) -> None:
        consumer = ConsumerState(self.core, self.log, b"billing", written(5), 1, 1000, None)
        self.assertEqual(self.values(consumer.next(None), [page(5, b"a", b"b", more=True)]), [b"a"])
        self.script.play(self.core.spawned.pop(), [FENCED])
        self.assertRaises(Fenced, self.script.play, consumer.next(None), [])

    def test_commit_is_resent_after_a_lost_reply(self) -> None:
        consumer = ConsumerState(self.core, self.log, b"billing", written(5), 1000, 1000, None)
        self.script.play(consumer.commit((), {}, None, None), [BROKEN, written(0)])
        self.script.play(consumer.commit((), {}, None, None), [written(0)])
        self.assertEqual([write.log_operations[0].action.sequence for write in self.script.messages()], [0, 0, 1])


class PrefixReaders(Scripted):
    def setUp(self) -> None:
        super().setUp()
        self.reader = ReaderState(self.core, m.PrefixRead(b"p", AtBeginning()), 1000, 1000, None)

    def places(self, responses: list[Any]) -> list[tuple[bytes | None, int]]:
        return [(message.log, message.position) for message in self.script.play(self.reader.try_next(), responses)]

    def test_empty_page_with_more_does_not_end_try_next(self) -> None:
        self.assertEqual(self.places([prefix_page(1, 5, b"t", more=True), prefix_page(5, 9, b"u", (b"pa", 7))]), [(b"pa", 7)])
        self.assertEqual(self.script.messages()[1], m.PrefixRead(b"p", AtPosition(5), token=b"t"))
        self.assertEqual(self.reader.position, 9)

    def test_new_token_at_the_same_position_is_echoed(self) -> None:
        for token in (b"t", b"u", b"v"):
            self.places([prefix_page(5, 5, token)])
        self.assertEqual([read.token for read in self.script.messages()], [b"", b"t", b"u"])

    def test_skip_keeps_the_position_and_the_token_until_a_page_arrives(self) -> None:
        self.places([prefix_page(1, 5, b"t")])
        self.assertRaises(MessagesMissed, self.places, [MISSED])
        self.reader.skip_missed()
        self.assertEqual(self.reader.position, 5)
        self.assertRaises(HoldfastError, self.places, [m.Error(Code.PERMISSION_DENIED, Certainty.NOT_DONE, "denied")])
        self.places([prefix_page(5, 5, b"t")])
        self.places([prefix_page(5, 5, b"t")])
        reads = [m.PrefixRead(b"p", AtPosition(5), skip=skip, token=b"t") for skip in (False, True, True, False)]
        self.assertEqual(self.script.messages()[1:], reads)

    def test_position_never_passes_an_undelivered_message_of_a_restored_copy(self) -> None:
        self.reader = ReaderState(self.core, m.PrefixRead(b"p", AtBeginning()), 1, 1000, None)
        twins = [(log, position) for position in (7, 8) for log in (b"pa", b"pb")]
        self.assertEqual(self.places([prefix_page(1, 9, b"", *twins)]), twins[:2])
        for log, position in ((b"pa", 8), (b"pb", 9)):
            (message,) = self.script.play(self.reader.next_one(), [])
            self.assertEqual((message.log, self.reader.position), (log, position))

    def test_consumer_is_stored_in_the_log_with_an_asterisk(self) -> None:
        opening = ConsumerState.open(self.core, PrefixState(self.core, Writes(self.core), "p"), "view", AtEnd(), 1000, 1000, None)
        consumer = self.script.play(opening, [BROKEN, written(5)])
        self.script.play(consumer.try_next(), [prefix_page(5, 5, b"")])
        _, opened, read = self.script.messages()
        self.assertEqual(opened.log_operations, ((b"p*", OpenAt(b"view", 2**64 - 1)),))
        self.assertEqual(read, m.PrefixRead(b"p", AtPosition(5), consumer=m.ConsumerEpoch(b"view", 7)))


class Positions(Scripted):
    def bounded(self, responses: list[Any], before: int | None = None) -> list[int]:
        """The positions of a bounded read, which must use all responses."""
        reader = BoundedReaderState(self.core, self.log.first_read(AtBeginning()), before, None, None)

        def read_all() -> Flow[list[int]]:
            positions: list[int] = []
            while messages := (yield from reader.next_within_bounds()):
                positions += [message.position for message in messages]
            return positions

        return self.script.play(read_all(), responses)

    def test_bounded_read_ends_at_the_first_page_that_reaches_the_end(self) -> None:
        # A read that continued until an empty page would never end while a producer is busy.
        self.assertEqual(self.bounded([page(5, b"a", more=True), page(6, more=True), page(6, b"b")]), [5, 6])

    def test_bounded_read_awaits_no_page_beyond_its_bound(self) -> None:
        for before, positions in ((6, [5]), (7, [5, 6])):
            self.core.spawned.clear()
            self.assertEqual(self.bounded([page(5, b"a", b"b", more=True)], before), positions)

    def test_start_of_a_consumer_is_resolved_by_a_read(self) -> None:
        # An existing consumer ignores its start, so discarded messages must not fail the open.
        for start, answer, position in ((Last(2), page(5, b"a", b"b"), 5), (Last(0), page(7), 7), (AtTime(9), MISSED, 1)):
            self.script.play(ConsumerState.open(self.core, self.log, "billing", start, 1000, 1000, None), [answer, written(5)])
            self.assertEqual(self.script.messages()[-1].log_operations[0].action, OpenAt(b"billing", position))

    def test_commit_beyond_the_position_sends_nothing_and_keeps_the_consumer(self) -> None:
        consumer = ConsumerState(self.core, self.log, b"billing", written(5), 1000, 1000, None)
        for position in (-1, 6):
            self.assertRaisesRegex(HoldfastError, "only reached 5", self.script.play, consumer.commit((), {}, position, None), [])
        self.script.play(consumer.commit([LogAppend("b", ["2"]), Put("k", "")], {"a": ["1"]}, 4, None), [written(0)])
        (write,) = self.script.messages()
        self.assertEqual(([log for log, _ in write.log_operations], write.operations), ([b"log", b"a", b"b"], (Put(b"k", b""),)))
        self.assertEqual((write.log_operations[0].action[3:], consumer.position), ((0, 4), 5))


class Requests(Scripted):
    def test_append_is_resent_only_in_a_session(self) -> None:
        plain = LogState(self.core, Writes(self.core), "log")
        self.assertRaises(OutcomeUnknown, self.script.play, plain.append(["a"], None, (), None), [BROKEN])
        self.script.runs_background = False
        in_session = LogState(self.core, self.script.open_session(), "log")
        self.assertEqual(self.script.play(in_session.append(["a"], None, (), None), [BROKEN, written(4)]), range(4, 5))

    def test_listing_continues_after_the_last_name(self) -> None:
        first, second = (LogStatus(name, 0, 0, 0, 0, LogRetention(), False, 0, ()) for name in (b"a", b"b"))
        logs = self.script.play(list_logs(self.core, KeyRange.all(), None), [m.LogStatuses(True, [first]), m.LogStatuses(False, [second])])
        self.assertEqual((logs, self.script.messages()[1].names.start), ([first, second], b"a\0"))

    def test_listing_of_producers_continues_after_the_last_name(self) -> None:
        pages = [m.LogProducerList(more, [StoredProducer(name, 3, None)]) for more, name in ((True, b"a"), (False, b"b"))]
        producers = self.script.play(LogState(self.core, Writes(self.core), "log").producers(None), pages)
        self.assertEqual((producers, self.script.messages()[1].names.start), ([(b"a", 3), (b"b", 3)], b"a\0"))

    def test_draft_with_a_numbered_key_is_not_resent_after_a_lost_reply(self) -> None:
        draft = OptimisticTxnState(self.core, Writes(self.core), None)
        draft.put_numbered("log/", "a", 0)
        self.assertRaises(OutcomeUnknown, self.script.play, draft.commit(), [BROKEN])
        self.assertRaisesRegex(OutcomeUnknown, "twice", self.script.play, draft.commit(), [])
