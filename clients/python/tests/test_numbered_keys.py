"""Numbered keys, with threads and with asyncio."""

import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from fake_node import Node, healthy
from support import (
    TIMEOUT,
    AsyncClusterTest,
    ClusterTest,
    connect,
)

from holdfast_client import (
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
    PutNumbered,
    PutSequential,
    Require,
    holds,
    key_number,
    numbered_key,
)
from holdfast_client import _messages as m
from holdfast_client._protocol import ConnectionState

LOG = KeyRange.prefix("log/")
LARGE = b"x" * 400_000


@contextmanager
def lost_reply() -> Iterator[list[bytes]]:
    """Breaks the connection instead of delivering the first reply with a numbered key. The list gets that reply."""
    receive, lost = ConnectionState.receive, list[bytes]()

    def lose(connection: ConnectionState, data: bytes, now: float) -> None:
        if not lost and b"log/0" in data:
            lost.append(data)
            data = b""
        receive(connection, data, now)

    with mock.patch.object(ConnectionState, "receive", lose):
        yield lost


class Keys(unittest.TestCase):
    def test_only_the_prefix_with_twenty_digits_is_a_numbered_key(self) -> None:
        self.assertEqual(numbered_key("log/", 7), b"log/00000000000000000007")
        for number in (0, 7, 2**64 - 1):
            self.assertEqual(key_number(b"log/", numbered_key("log/", number)), number)
        for key in ("log/7", "log/+0000000000000000007", "log/" + "0" * 21, "log/" + "9" * 20, "bog/" + "0" * 20):
            self.assertIsNone(key_number("log/", key), key)
        for number in (-1, 2**64):
            self.assertRaises(ValueError, numbered_key, "log/", number)


class Refusals(unittest.TestCase):
    def test_invalid_numbered_put_is_refused_before_it_is_sent(self) -> None:
        node = Node(self)
        client, put = connect(self, node.endpoint), PutNumbered("log/", "a")
        invalid: list[tuple[list[Operation], str]] = [
            ([put, PutSequential("queue/", "b")], "cannot have a PutSequential"),
            ([If([], [Put("key", "b")]), put], "cannot have an If"),
            ([If([], [], [If([], [put])])], "cannot have an If"),
        ]
        for operations, problem in invalid:
            self.assertRaisesRegex(HoldfastError, problem, client.transaction, operations)
            self.assertRaisesRegex(HoldfastError, problem, client.pipeline().transaction, operations)
        self.assertRaisesRegex(HoldfastError, "at least one value", client.put_numbered_batch, "log/", [])
        self.assertRaisesRegex(TypeError, "list of values", client.put_numbered_batch, "log/", "abc")
        self.assertEqual(node.connections, 0)

    def test_reply_without_a_key_is_a_protocol_error(self) -> None:
        node = Node(self, lambda request: m.TransactionDone(9, (Done(),)) if isinstance(request, m.Append) else healthy(request))
        self.assertRaisesRegex(HoldfastError, "protocol error: a numbered put", connect(self, node.endpoint).put_numbered, "log/", "a")


class Puts(ClusterTest):
    def stored(self) -> list[tuple[bytes, bytes]]:
        return [(key, item.value) for key, item in self.client.range(LOG)]

    def test_keys_get_rising_numbers(self) -> None:
        first = self.client.put_numbered("log/", b"x" * (1 << 20))
        batch = self.client.put_numbered_batch("log/", (value for value in "bc"), ttl=600)
        self.assertGreater(batch.start, first)
        items = list(self.client.range(LOG))
        self.assertEqual([key for key, _ in items], [numbered_key("log/", number) for number in (first, *batch)])
        self.assertEqual([(len(item.value), item.expires is None) for _, item in items], [(1 << 20, True), (1, False), (1, False)])

    def test_transaction_puts_only_while_the_lock_is_held(self) -> None:
        with self.client.lock("writer") as lock:
            operations: list[Operation] = [Require(holds(lock.name, lock.token)), PutNumbered("log/", "a"), Put("state", "a")]
            results = self.client.transaction(operations).results
        self.assertRaises(NotHolder, self.client.transaction, operations)
        ((key, _),) = self.stored()
        self.assertEqual(results, (Done(), Created(key), Done()))

    def test_pipeline_sends_numbered_puts(self) -> None:
        with self.client.session(ttl=TIMEOUT) as session:
            (done,) = session.pipeline().transaction([PutNumbered("log/", LARGE), PutNumbered("log/", "b")]).run()
        self.assertEqual([(result.key, value) for result, value in zip(done.results, (LARGE, b"b"))], self.stored())

    def test_drafts_and_pipelines_continue_after_the_last_number(self) -> None:
        self.client.put_numbered_batch("log/", ["a", "b"])
        draft = self.client.draft()
        draft.get("key")
        draft.put_numbered("log/", "conflicting")
        self.client.put("key", "changed")
        self.assertFalse(draft.commit())
        draft.put_numbered("log/", "c")
        self.assertTrue(draft.commit())
        with self.client.session(ttl=TIMEOUT) as session:
            (number,) = session.pipeline().put_numbered("log/", "d").run()
        keys, values = zip(*self.stored())
        self.assertEqual((values, keys[-1]), ((b"a", b"b", b"c", b"d"), numbered_key("log/", number)))

    def test_key_above_the_next_number_blocks_numbered_puts(self) -> None:
        self.client.put(numbered_key("log/", 2**62), "misplaced")
        self.assertRaises(ConditionFailed, self.client.put_numbered, "log/", "a")

    def test_session_puts_once_although_the_reply_is_lost(self) -> None:
        with self.client.session(ttl=TIMEOUT) as session, lost_reply() as lost:
            first, second = session.put_numbered_batch("log/", ["a", "b"])
        self.assertIn(numbered_key("log/", first), lost[0])
        self.assertEqual(self.stored(), [(numbered_key("log/", first), b"a"), (numbered_key("log/", second), b"b")])

    def test_put_without_a_session_is_not_resent(self) -> None:
        with lost_reply(), self.assertRaises(OutcomeUnknown):
            self.client.put_numbered("log/", "a")
        self.assertEqual(len(self.stored()), 1)


class Tasks(AsyncClusterTest):
    async def test_session_puts_once_although_the_reply_is_lost(self) -> None:
        async with await self.client.session(ttl=TIMEOUT) as session:
            with lost_reply() as lost:
                number = await session.put_numbered("log/", "a")
        self.assertIn(numbered_key("log/", number), lost[0])
        self.assertEqual([key async for key, _ in self.client.range(LOG)], [numbered_key("log/", number)])
