"""Pipelines and multi-gets."""

import asyncio
import itertools
import logging
import threading
import unittest
from collections.abc import Callable
from typing import Any
from unittest import mock

from fake_node import GOT, Node, healthy
from support import (
    TIMEOUT,
    ClusterTest,
    cluster,
    connect,
)

from holdfast_client import (
    Certainty,
    Client,
    Code,
    Compacted,
    NotACounter,
    OutcomeUnknown,
    PipelineFailed,
    Put,
    SessionLost,
    Unavailable,
    aio,
)
from holdfast_client import _messages as m


class Batches(ClusterTest):
    def test_each_call_has_its_own_result(self) -> None:
        for writer in (self.client, self.client.session(ttl=600)):
            self.client.transaction([Put("text", "Bonn"), Put("old", "1"), Put("n", "4"), Put("swap", "a")])
            pipeline = writer.pipeline().get("text").get("absent").put("new", bytearray(b"1")).put("brief", "1", ttl=600)  # type: ignore[arg-type]
            pipeline.delete("old").compare_and_set("swap", "b", "c").add("n").transaction([Put("t", "1")])
            pipeline.add("text").put("huge", b"x" * (2 << 20))
            with self.assertRaisesRegex(PipelineFailed, "2 of 10 calls") as caught:
                pipeline.run()
            text, absent, new, brief, deleted, compared, added, done, not_a_counter, too_large = caught.exception.results
            self.assertEqual((type(text.value), text.value, absent), (bytes, b"Bonn", None))
            self.assertEqual((deleted.deleted, compared.swapped, added), (1, False, 5))
            stored = self.client.get_many(["new", "brief", "t"]).items
            self.assertEqual([item and item.mod_revision for item in stored], [new, brief, done.revision])
            self.assertEqual([item and bool(item.expires) for item in stored], [False, True, False])
            self.assertEqual((type(not_a_counter), too_large.code, too_large.certainty), (NotACounter, Code.TOO_LARGE, Certainty.NOT_DONE))
            self.assertEqual((len(pipeline), pipeline.run()), (0, []))

    def test_batches_exceed_the_limits_of_a_connection_a_session_and_a_page(self) -> None:
        keys = [f"many/{number:04}" for number in range(5000)]
        values = [key.encode() * (50_000 if number % 500 == 0 else 1) for number, key in enumerate(keys)]

        def fill(pipeline: Any) -> Any:
            for key, value in zip(keys, values):
                pipeline.put(key, value).add("count")
            return pipeline

        async def with_asyncio() -> Any:
            async with aio.Client(cluster().endpoints, timeout=TIMEOUT) as client:
                await fill(client.pipeline()).run()
                return await client.get_many(iter(keys))

        counts = fill(self.client.session(ttl=600).pipeline()).run()[1::2]
        self.assertEqual(sorted(counts), list(range(1, len(keys) + 1)))
        for snapshot in (self.client.get_many(keys), asyncio.run(with_asyncio())):
            self.assertTrue([item and item.value for item in snapshot.items] == values)

    def test_multi_get_reads_one_revision_during_writes(self) -> None:
        done = threading.Event()

        def write() -> None:
            while not done.is_set():
                self.client.add("moving")

        writer = threading.Thread(target=write)
        self.client.add("moving")
        writer.start()
        try:
            for _ in range(5):
                revision, items = self.client.get_many(["moving"] * 3000)
                self.assertEqual(set(items), {self.client.get("moving", revision=revision)})
        finally:
            done.set()
            writer.join()

    def test_multi_get_reads_a_past_revision_until_it_is_compacted(self) -> None:
        first, second = self.client.put("a", "1"), self.client.put("b", "2")
        self.assertEqual([item and item.value for item in self.client.get_many(["a", "b"], revision=first).items], [b"1", None])
        self.client.compact(second)
        self.assertRaises(Compacted, self.client.get_many, ["a"], revision=first)
        self.assertEqual(self.client.get_many([]), (0, []))

    def test_invalid_arguments_raise_before_anything_is_sent(self) -> None:
        self.assertRaisesRegex(TypeError, "list of keys", self.client.get_many, "abc")
        pipeline = self.client.pipeline()
        self.assertRaisesRegex(TypeError, "not int", pipeline.put, "a", 1)
        self.assertEqual(len(pipeline), 0)

    def test_pipeline_of_a_lost_session_fails_as_not_done(self) -> None:
        session = self.client.session()
        session.close()
        (error,) = session.pipeline().put("a", "1").run(raise_on_error=False)
        self.assertEqual((type(error), error.certainty), (SessionLost, Certainty.NOT_DONE))


class Failures(unittest.TestCase):
    def connect(self, answer: Callable[[Any], Any]) -> Client:
        node = Node(self, lambda request: answer(request) if isinstance(request, (m.Get, m.GetAt, m.Put)) else healthy(request))
        return connect(self, node.endpoint)

    def test_only_calls_that_are_safe_to_repeat_are_retried(self) -> None:
        sent: list[Any] = []

        def answer(request: Any) -> Any:
            sent.append(request)
            if sent.count(request) == 1 and request.key != b"good":
                return m.Error(Code.UNAVAILABLE, Certainty.NOT_DONE if request.key == b"refused" else Certainty.UNKNOWN, "try again")
            return GOT if isinstance(request, m.Get) else m.PutDone(9)

        client = self.connect(answer)
        for writer, lost_result, requests in ((client, OutcomeUnknown, 6), (client.session(), int, 7)):
            sent.clear()
            results = writer.pipeline().put("good", "").put("refused", "").put("lost", "").get("read").run(raise_on_error=False)
            self.assertEqual(([type(result) for result in results], len(sent)), ([int, int, lost_result, type(GOT.item)], requests))

    def test_timeout_leaves_sent_calls_unknown_and_the_rest_not_done(self) -> None:
        received = itertools.count()

        def stay_silent(request: Any) -> None:
            next(received)

        client = self.connect(stay_silent)
        for writer in (client, client.session()):
            pipeline = writer.pipeline()
            for _ in range(3000):
                pipeline.put("a", "1")
            kinds = [type(error) for error in pipeline.run(timeout=0.5, raise_on_error=False)]
            self.assertEqual(kinds[1024:], [Unavailable] * (3000 - 1024))
            self.assertGreaterEqual(kinds.count(OutcomeUnknown), next(received) - 1 if writer is client else 0)
        # A close would wait for the replies to these writes, and then log a warning.
        with mock.patch.object(logging.getLogger("holdfast_client"), "disabled", True):
            client.close(timeout=0)

    def test_multi_get_starts_again_if_its_revision_is_compacted(self) -> None:
        revisions = itertools.count(1)

        def answer(request: Any) -> Any:
            if request.revision == 1:
                return m.Error(Code.COMPACTED, Certainty.NOT_DONE, "compacted")
            return m.Got(request.revision or next(revisions), None)

        self.assertGreater(self.connect(answer).get_many(["a", "b"]).revision, 1)
