"""Appends and record readers, with threads and with asyncio."""

import asyncio
import itertools
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

from fake_node import DEFAULT_RESPONSES, WELCOME, Node, healthy
from script import Script
from support import (
    TIMEOUT,
    AsyncClusterTest,
    ClusterTest,
    connect,
    eventually,
    in_threads,
    wait_for,
)

from holdfast_client import (
    Append,
    Certainty,
    Code,
    Compacted,
    ConditionFailed,
    Created,
    Done,
    HoldfastError,
    If,
    KeyRange,
    NotHolder,
    Operation,
    OutcomeUnknown,
    Put,
    PutSequential,
    Record,
    Records,
    Require,
    aio,
    holds,
    record_key,
    record_position,
)
from holdfast_client import _messages as m
from holdfast_client._protocol import ConnectionState
from holdfast_client._records import RecordStream
from holdfast_client._steps import Flow, Wait
from holdfast_client._types import Item, RangeItem
from holdfast_client._watches import WatchStream

LOG = KeyRange.prefix("log/")
LARGE = b"x" * 400_000
"""A page holds two records of this size."""


@contextmanager
def lost_reply() -> Iterator[list[bytes]]:
    """Breaks the connection instead of delivering the first reply with a record's key. The list gets that reply."""
    receive, lost = ConnectionState.receive, list[bytes]()

    def lose(connection: ConnectionState, data: bytes, now: float) -> None:
        if not lost and b"log/0" in data:
            lost.append(data)
            data = b""
        receive(connection, data, now)

    with mock.patch.object(ConnectionState, "receive", lose):
        yield lost


def take(records: Records, count: int) -> list[int]:
    return [record.position for record in itertools.islice(records, count)]


def is_waiting(records: Records | aio.Records) -> bool:
    watch = records._state._watch
    return bool(watch and watch._receiver and watch._receiver.subscription)


class Keys(unittest.TestCase):
    def test_only_the_prefix_with_twenty_digits_is_a_record(self) -> None:
        self.assertEqual(record_key("log/", 7), b"log/00000000000000000007")
        for position in (0, 7, 2**64 - 1):
            self.assertEqual(record_position(b"log/", record_key("log/", position)), position)
        for key in ("log/7", "log/+0000000000000000007", "log/" + "0" * 21, "log/" + "9" * 20, "bog/" + "0" * 20):
            self.assertIsNone(record_position("log/", key), key)
        for position in (-1, 2**64):
            self.assertRaises(ValueError, record_key, "log/", position)


class Refusals(unittest.TestCase):
    def test_invalid_append_is_refused_before_it_is_sent(self) -> None:
        node = Node(self)
        client, record = connect(self, node.endpoint), Append("log/", "a")
        invalid: list[tuple[list[Operation], str]] = [
            ([record, PutSequential("queue/", "b")], "cannot have a PutSequential"),
            ([If([], [Put("key", "b")]), record], "cannot have an If"),
            ([If([], [], [If([], [record])])], "cannot have an If"),
        ]
        for operations, problem in invalid:
            self.assertRaisesRegex(HoldfastError, problem, client.transaction, operations)
            self.assertRaisesRegex(HoldfastError, problem, client.pipeline().transaction, operations)
        self.assertRaisesRegex(HoldfastError, "at least one value", client.append_batch, "log/", [])
        self.assertRaisesRegex(TypeError, "list of values", client.append_batch, "log/", "abc")
        self.assertEqual(node.connections, 0)

    def test_append_to_an_older_leader_names_the_versions(self) -> None:
        node = Node(self)
        node.defaults = {**DEFAULT_RESPONSES, m.Hello: WELCOME._replace(version=8)}
        # An upgraded follower redirects the client to the older leader.
        follower = Node(self, lambda _: m.Error(Code.NOT_LEADER, Certainty.NOT_DONE, "node 1 leads", m.Leader(1, node.endpoint)))
        follower.defaults = {**DEFAULT_RESPONSES, m.Hello: WELCOME._replace(version=9, node=2)}
        client = connect(self, f"{follower.endpoint},{node.endpoint}")
        with self.assertRaisesRegex(HoldfastError, "Append needs protocol version 9, but the node supports 8") as raised:
            client.append("log/", "a")
        self.assertEqual((raised.exception.code, raised.exception.certainty), (Code.UNSUPPORTED_VERSION, Certainty.NOT_DONE))
        self.assertEqual(client.put("key", "value"), 9)

    def test_reply_without_a_record_key_is_a_protocol_error(self) -> None:
        node = Node(self, lambda request: m.TransactionDone(9, (Done(),)) if isinstance(request, m.Append) else healthy(request))
        node.defaults = {**DEFAULT_RESPONSES, m.Hello: WELCOME._replace(version=9)}
        self.assertRaisesRegex(HoldfastError, "protocol error: an append", connect(self, node.endpoint).append, "log/", "a")


class ReaderStates(unittest.TestCase):
    """Each test has a reader from position 5, and suspends its calls to choose the order in which their responses arrive."""

    def setUp(self) -> None:
        self.script = Script()
        self.reader = RecordStream(self.script.core, None, "log/", 5)

    def page(self, position: int, more: bool) -> m.RangePage:
        return m.RangePage(revision=9, more=more, items=(RangeItem(record_key("log/", position), Item(9, 9, 1, 0, b"")),))

    def read(self, position: int, more: bool) -> None:
        records = self.script.play(self.reader.next(None), [self.page(position, more)])
        self.assertEqual([record.position for record in records], [position])

    def suspend_in(self, owner: type, method: str) -> Flow[list[Record]]:
        """Starts a call that waits in `method`. The test then supplies the method's result or exception."""

        def wait(*_: object) -> Flow[object]:
            return (yield Wait(0))

        call = self.reader.next(None)
        with mock.patch.object(owner, method, wait):
            next(call)
        return call

    def test_pages_cover_exactly_the_unread_records(self) -> None:
        self.read(5, more=True)
        self.read(6, more=False)
        first = KeyRange(record_key("log/", 5), b"log/:")
        self.assertEqual([scan.keys for scan in self.script.messages()], [first, first.after(record_key("log/", 5))])

    def test_late_page_of_a_concurrent_call_is_ignored(self) -> None:
        for more in (True, False):
            self.setUp()
            late = self.suspend_in(RecordStream, "_page")
            self.read(5, more)
            watch = self.reader._watch
            late.send(self.page(5, more=False))
            self.assertIs(self.reader._watch, watch)

    def test_only_the_current_watch_can_fail_a_call(self) -> None:
        self.read(5, more=False)
        failing, compacted, late = (self.suspend_in(WatchStream, "wait_for_events") for _ in range(3))
        self.assertRaisesRegex(HoldfastError, "denied", failing.throw, HoldfastError("denied", Code.PERMISSION_DENIED))
        compacted.throw(Compacted("too old"))
        # The compacted call has closed the watch. The late call continues with the next page.
        self.assertIsNotNone(late.throw(HoldfastError("closed", Code.SHUTTING_DOWN)))


class Appends(ClusterTest):
    def stored(self) -> list[tuple[bytes, bytes]]:
        return [(key, item.value) for key, item in self.client.range(LOG)]

    def test_records_are_keys_at_rising_positions(self) -> None:
        first = self.client.append("log/", b"x" * (1 << 20))
        batch = self.client.append_batch("log/", (value for value in "bc"), ttl=600)
        self.assertGreater(batch.start, first)
        items = list(self.client.range(LOG))
        self.assertEqual([key for key, _ in items], [record_key("log/", position) for position in (first, *batch)])
        self.assertEqual([(len(item.value), item.expires is None) for _, item in items], [(1 << 20, True), (1, False), (1, False)])

    def test_transaction_appends_only_while_the_lock_is_held(self) -> None:
        with self.client.lock("writer") as lock:
            operations: list[Operation] = [Require(holds(lock.name, lock.token)), Append("log/", "a"), Put("state", "a")]
            results = self.client.transaction(operations).results
        self.assertRaises(NotHolder, self.client.transaction, operations)
        ((key, _),) = self.stored()
        self.assertEqual(results, (Done(), Created(key), Done()))

    def test_pipeline_sends_appends(self) -> None:
        with self.client.session(ttl=TIMEOUT) as session:
            (done,) = session.pipeline().transaction([Append("log/", LARGE), Append("log/", "b")]).run()
        self.assertEqual([(result.key, value) for result, value in zip(done.results, (LARGE, b"b"))], self.stored())

    def test_record_key_above_the_next_position_blocks_appends(self) -> None:
        self.client.put(record_key("log/", 2**62), "misplaced")
        self.assertRaises(ConditionFailed, self.client.append, "log/", "a")

    def test_session_appends_once_although_the_reply_is_lost(self) -> None:
        with self.client.session(ttl=TIMEOUT) as session, lost_reply() as lost:
            first, second = session.append_batch("log/", ["a", "b"])
        self.assertIn(record_key("log/", first), lost[0])
        self.assertEqual(self.stored(), [(record_key("log/", first), b"a"), (record_key("log/", second), b"b")])

    def test_append_without_a_session_is_not_resent(self) -> None:
        with lost_reply(), self.assertRaises(OutcomeUnknown):
            self.client.append("log/", "a")
        self.assertEqual(len(self.stored()), 1)


class Readers(ClusterTest):
    def test_reader_starts_at_a_position_and_then_follows(self) -> None:
        _, second, third = self.client.append_batch("log/", ["a", "b", "c"])
        revision = self.client.put("other", "") - 1
        with self.client.records("log/", second) as records:
            self.assertEqual(next(records), Record(second, record_key("log/", second), b"b", revision))
            self.assertEqual(records.position, third)
            self.assertEqual([record.value for record in records.next()], [b"c"])
            self.assertEqual(records.next(timeout=0), [])
            later = self.client.append("log/", "d")
            self.assertEqual(records.next(timeout=0), [Record(later, record_key("log/", later), b"d", revision + 2)])
            self.assertEqual(records.position, later + 1)

    def test_reader_misses_no_record_between_its_last_page_and_its_watch(self) -> None:
        stored = self.client.append("log/", "a")
        with self.client.records("log/") as records:
            self.assertEqual(take(records, 1), [stored])
            for position in [self.client.append("log/", value) for value in "bc"]:
                self.assertEqual(take(records, 1), [position])

    def test_reader_skips_other_keys_deletions_and_rewritten_records(self) -> None:
        with self.client.records("log/") as records:
            for _ in ("stored", "followed"):
                position = self.client.append("log/", "a")
                self.client.put(record_key("log/", position) + b"/note", "")
                self.client.put("log/1", "")
                self.assertEqual(take(records, 1), [position])
                self.client.put(record_key("log/", position), "rewritten")
                self.client.delete(record_key("log/", position))
            last = self.client.append("log/", "b")
            self.assertEqual(take(records, 1), [last])

    def compact(self) -> None:
        """Discards the history of all earlier writes."""
        revision = self.client.put("other", "")
        self.client.compact(revision)
        self.assertRaises(Compacted, self.client.watch, LOG, after=revision - 2)

    def test_compaction_between_pages_loses_nothing(self) -> None:
        positions = [self.client.append("log/", LARGE) for _ in range(5)]
        with self.client.records("log/") as records:
            read = [record.position for record in records.next()]
            self.assertLess(len(read), len(positions))
            positions.append(self.client.append("log/", "late"))
            self.compact()
            self.assertEqual(read + take(records, len(positions) - len(read)), positions)

    def test_reader_behind_compaction_reads_the_stored_records_again(self) -> None:
        first = self.client.append("log/", "a")
        with self.client.records("log/") as records:
            # The reader opens its watch only when it needs the next record, which is after the compaction.
            self.assertEqual(take(records, 1), [first])
            missed = self.client.append_batch("log/", ["b", "c"])
            self.compact()
            self.assertEqual(take(records, 2), list(missed))
            last = self.client.append("log/", "d")
            self.assertEqual(take(records, 1), [last])

    def test_threads_that_share_a_reader_get_each_record_once(self) -> None:
        stored = [self.client.append("log/", LARGE) for _ in range(4)]
        with self.client.records("log/") as records, ThreadPoolExecutor(1) as pool:
            self.assertEqual(sorted(in_threads(4, lambda _: next(records).position)), stored)
            waiting = pool.submit(in_threads, 4, lambda _: next(records).position)
            wait_for(lambda: is_waiting(records), "the watch")
            batch = self.client.append_batch("log/", ["a", "b", "c", "d"])
            self.assertEqual(sorted(waiting.result(TIMEOUT)), list(batch))

    def test_close_ends_a_waiting_iteration(self) -> None:
        records = self.client.records("log/")
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(take, records, 1)
            wait_for(lambda: is_waiting(records), "the watch")
            records.close()
            self.assertEqual(waiting.result(TIMEOUT), [])
        self.assertRaisesRegex(HoldfastError, "closed", records.next)


class Tasks(AsyncClusterTest):
    async def test_session_appends_once_although_the_reply_is_lost(self) -> None:
        async with await self.client.session(ttl=TIMEOUT) as session:
            with lost_reply() as lost:
                position = await session.append("log/", "a")
        self.assertIn(record_key("log/", position), lost[0])
        self.assertEqual([key async for key, _ in self.client.range(LOG)], [record_key("log/", position)])

    async def test_reader_continues_after_compaction_and_cancellation(self) -> None:
        first = await self.client.append("log/", "a")
        async with self.client.records("log/") as records:
            self.assertEqual((await records.__anext__()).position, first)
            missed = await self.client.append_batch("log/", ["b", "c"])
            await self.client.compact(await self.client.put("other", ""))
            self.assertEqual([record.position for record in await records.next()], list(missed))
            waiting = asyncio.create_task(records.next())
            await eventually(lambda: is_waiting(records), "the watch")
            waiting.cancel()
            last = await self.client.append("log/", "d")
            self.assertEqual((await records.__anext__()).position, last)
        self.assertEqual([record async for record in records], [])
