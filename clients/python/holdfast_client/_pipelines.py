"""Pipelines and multi-gets, without I/O. Each sends a batch of any length in parts, one part at a time."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Any, NamedTuple, cast

from . import _messages as messages
from ._batches import Part
from ._calls import Expected, Writes, delete_builder, expect_of, numbers_of, transaction_builder
from ._codec import Text, new_record, to_bytes
from ._core import Core
from ._frames import Body, encode_body
from ._messages import NO_SESSION, Certainty, Error
from ._steps import Flow
from ._transactions import Add, Operation, Put, PutNumbered
from ._types import Consistency, Item, KeyRange, Keys
from .errors import Code, Compacted, HoldfastError, PipelineFailed, error_of

SNAPSHOT_ATTEMPTS = 3
"""How often a multi-get starts if compaction keeps removing the revision that it chose."""


class Snapshot(NamedTuple):
    """The result of `Client.get_many`: several keys at one revision."""

    revision: int
    items: list[Item | None]
    """The item of each key, in the order of the keys; `None` for a key that does not exist."""


class Reply(NamedTuple):
    """The message that answers a call, and how to get the call's result from it."""

    record: type
    result: Callable[[Any], Any]


GOT = Reply(messages.Got, attrgetter("item"))
PUT = Reply(messages.PutDone, attrgetter("revision"))
PUT_WITH_TTL = Reply(messages.TransactionDone, attrgetter("revision"))
DELETED = Reply(messages.Deleted, lambda reply: reply)
COMPARED = Reply(messages.Compared, lambda reply: reply)
COMMITTED = Reply(messages.TransactionDone, lambda reply: reply)
ADDED = Reply(messages.TransactionDone, lambda reply: reply.results[0].number)


class PipelineState:
    """The calls of a pipeline. Each is encoded when it is added, so an invalid argument raises before anything is sent."""

    def __init__(self, core: Core, writes: Writes) -> None:
        self._core = core
        self._writes = writes
        self.requests: list[Body] = []
        self._replies: list[Reply] = []

    def get(self, key: Text) -> None:
        self._add(new_record(messages.Get, (Consistency.LINEARIZABLE, key)), GOT)

    def put(self, key: Text, value: Text, life: int) -> None:
        if life:
            self._add(messages.Transaction(NO_SESSION, [Put(key, value, life)]), PUT_WITH_TTL)
        else:
            self._add(new_record(messages.Put, (NO_SESSION, key, value)), PUT)

    def delete(self, keys: Keys) -> None:
        self._add(delete_builder(keys)(NO_SESSION), DELETED)

    def compare_and_set(self, key: Text, expected: Expected, value: Text | None) -> None:
        self._add(messages.CompareAndSet(NO_SESSION, key, expect_of(expected), value), COMPARED)

    def add(self, key: Text, amount: int) -> None:
        self._add(messages.Transaction(NO_SESSION, [Add(key, amount)]), ADDED)

    def put_numbered(self, prefix: Text, value: Text, life: int) -> None:
        stem = to_bytes(prefix)
        reply = Reply(messages.TransactionDone, lambda done: numbers_of(stem, done).start)
        self._add(transaction_builder([PutNumbered(stem, value, life)])(NO_SESSION), reply)

    def transaction(self, operations: Sequence[Operation]) -> None:
        self._add(transaction_builder(operations)(NO_SESSION), COMMITTED)

    def run(self, timeout: float | None, raise_on_error: bool) -> Flow[list[Any]]:
        requests, replies, self.requests, self._replies = self.requests, self._replies, [], []
        results: list[Any] = []
        while len(results) < len(requests):
            part, until = Part(self._core.queues, requests, len(results)), self._core.until(timeout)
            try:
                yield from self._writes.send_part(part, until)
            except HoldfastError as error:
                part.fail(Error(error.code, Certainty.NOT_DONE, error.message))
            results += map(_result, part.results, replies[len(results) : len(results) + len(part.results)])
            if cause := part.fatal_error:
                unsent = Error(cause.code, Certainty.NOT_DONE, f"the call was not sent, because an earlier call failed: {cause.message}")
                results += [error_of(unsent)] * (len(requests) - len(results))
        if raise_on_error and (failed := [result for result in results if isinstance(result, HoldfastError)]):
            is_certain = len(failed) == len(results) and all(error.certainty is Certainty.NOT_DONE for error in failed)
            problem = f"{len(failed)} of {len(results)} calls of the pipeline failed; the first error: {failed[0]}"
            raise PipelineFailed(problem, failed[0].code, Certainty.NOT_DONE if is_certain else Certainty.UNKNOWN, results=results)
        return results

    def _add(self, message: Any, reply: Reply) -> None:
        self.requests.append(encode_body(message))
        self._replies.append(reply)


def get_many(core: Core, keys: Iterable[Text], revision: int, timeout: float | None) -> Flow[Snapshot]:
    """Reads keys at `revision`, or at the current revision if it is 0."""
    if isinstance(keys, (str, bytes, KeyRange)):
        raise TypeError(f"get_many takes a list of keys, not one {type(keys).__name__}; use get for a key and range for a KeyRange")
    # Iterate before the call starts, because the application's generator must not run inside the client.
    return _read_snapshot(core, list(keys), revision, timeout)


def _read_snapshot(core: Core, keys: list[Text], revision: int, timeout: float | None) -> Flow[Snapshot]:
    for _ in range(0 if revision else SNAPSHOT_ATTEMPTS - 1):
        try:
            return (yield from _read_at(core, keys, 0, timeout))
        except Compacted:
            pass
    return (yield from _read_at(core, keys, revision, timeout))


def _read_at(core: Core, keys: list[Text], revision: int, timeout: float | None) -> Flow[Snapshot]:
    items: list[Item | None] = []
    while len(items) < len(keys):
        count = core.queues.reads.batch_count()
        requests = [
            encode_body(new_record(messages.GetAt, (Consistency.LINEARIZABLE, revision, key)))
            for key in keys[len(items) : len(items) + count]
        ]
        part = Part(core.queues, requests, 0)
        yield from core.call(lambda: part, core.until(timeout), Part)  # noqa: B023 (called in this iteration)
        for reply in part.results:
            if type(reply) is not messages.Got:
                raise cast(HoldfastError, _result(reply, GOT))
        replies = part.results
        if not revision:
            # The replies can come from different revisions. Keep those that agree with the first, and read the others again.
            revision = replies[0].revision
            replies = list(itertools.takewhile(lambda reply: reply.revision == revision, replies))  # noqa: B023
        items += [reply.item for reply in replies]
    return Snapshot(revision, items)


def _result(answer: Any, reply: Reply) -> Any:
    if type(answer) is reply.record:
        return reply.result(answer)
    if isinstance(answer, HoldfastError):
        return answer
    problem = f"protocol error: unexpected response {type(answer).__name__} instead of {reply.record.__name__}"
    return error_of(Error(Code.INTERNAL, Certainty.UNKNOWN, problem))
