"""Key-value operations of clients and sessions. Each is a generator that yields its I/O to the threaded or asyncio runner."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, cast

from . import _messages as messages
from ._batches import Part
from ._codec import Text, new_record
from ._core import Core, then
from ._messages import NO_SESSION, Certainty, Compared, Deleted, Expect, LockReply, Origin, TransactionDone
from ._resumable import Resumable
from ._steps import Flow
from ._transactions import (
    Add,
    Added,
    Advance,
    Condition,
    Created,
    Delete,
    If,
    LogAppend,
    ModRevision,
    Operation,
    Put,
    PutNumbered,
    PutSequential,
    Require,
    Value,
    flatten,
    puts_numbered,
)
from ._types import Consistency, ConsumerOffset, Item, KeyChange, KeyRange, Keys, OpenRange, Order, RangeItem, key_number, range_of
from .errors import Code, ConditionFailed, HoldfastError, check

Expected = int | str | bytes | None
"""The state that a compare-and-set expects of a key: `None` (absent), a `mod_revision` or a value."""


class Reads:
    """Reads, and the other requests that need no session."""

    def __init__(self, core: Core) -> None:
        self._core = core

    def get(self, key: Text, revision: int, consistency: Consistency, timeout: float | None) -> Flow[Item | None]:
        get = get_request(key, revision, consistency)
        got, _ = yield from self._core.exchange(lambda: get, self._core.until(timeout), messages.Got)
        return got.item

    def count(self, keys: Keys, revision: int, consistency: Consistency, timeout: float | None) -> Flow[int]:
        count = messages.Count(consistency, revision, keys)
        return (yield from self._core.call(lambda: count, self._core.until(timeout), messages.Counted)).keys

    def lock_state(self, name: Text, timeout: float | None) -> Flow[LockReply]:
        query = messages.LockQuery(Consistency.LINEARIZABLE, name)
        return (yield from self._core.call(lambda: query, self._core.until(timeout), LockReply))

    def revoke_lock(self, name: Text, token: int, timeout: float | None) -> Flow[None]:
        revoke = messages.LockRelease(NO_SESSION, name, token)
        yield from self._core.call(lambda: revoke, self._core.until(timeout), messages.LockReleased)

    def compact(self, revision: int, force: bool, timeout: float | None) -> Flow[int]:
        if not force:
            yield from self._check_readers(revision, timeout)
        compact = messages.Compact(revision)
        return (yield from self._core.call(lambda: compact, self._core.until(timeout), messages.Compacted)).revision

    def commit_offset(self, reader: Text, revision: int, timeout: float | None) -> Flow[None]:
        place = messages.KeepPlace(reader, revision)
        yield from self._core.call(lambda: place, self._core.until(timeout), messages.PlaceKept)

    def readers(self, timeout: float | None) -> Flow[list[ConsumerOffset]]:
        readers = messages.Readers(Consistency.LINEARIZABLE)
        return list((yield from self._core.call(lambda: readers, self._core.until(timeout), messages.ReaderList)).readers)

    def _check_readers(self, revision: int, timeout: float | None) -> Flow[None]:
        """Raises if a change feed consumer needs a retained revision below `revision`."""
        try:
            readers = yield from self.readers(timeout)
        except HoldfastError as error:
            if error.code == Code.PERMISSION_DENIED:
                return  # The compaction is refused too, with a more exact message.
            raise
        # The first change has the revision 2.
        behind = sorted((needed, reader.name) for reader in readers if (needed := max(reader.revision + 1, 2)) < revision)
        if not behind:
            return
        listed = yield from self._core.call(messages.Figures, self._core.until(timeout), messages.FigureList)
        retained = dict(listed.figures).get("feed_revision", 0)
        for needed, name in behind:
            if needed >= retained:
                problem = f"the change feed consumer {name.decode(errors='replace')!r} still needs the changes from revision {needed} on"
                advice = "compact up to there, or pass force=True to discard them"
                raise ConditionFailed(f"cannot compact to revision {revision}: {problem}; {advice}", Code.CONDITION_FAILED)


class Writes:
    """Writes without a session. `SessionState` overrides `write` to add deduplication."""

    def __init__(self, core: Core) -> None:
        self._core = core

    def write[T](self, build: Callable[[Origin], Any], timeout: float | None, expected: type[T]) -> Flow[T]:
        write = build(NO_SESSION)
        answer, _ = yield from self._core.exchange(lambda: write, self._core.until(timeout), expected)
        return answer

    def send_part(self, part: Part, until: float) -> Flow[None]:
        """Sends a part of a pipeline, until each request has a result. Raises if the requests that remain have failed."""
        yield from self._core.exchange(lambda: part, until, Part)

    def put(self, key: Text, value: Text, timeout: float | None, life: int = 0) -> Flow[int]:
        if life:
            return (yield from self.transaction([Put(key, value, life)], timeout)).revision
        return (yield from self.write(lambda origin: messages.Put(origin, key, value), timeout, messages.PutDone)).revision

    def delete(self, keys: Keys, timeout: float | None) -> Flow[Deleted]:
        return self.write(delete_builder(keys), timeout, Deleted)

    def compare_and_set(self, key: Text, expected: Expected, value: Text | None, timeout: float | None, life: int = 0) -> Flow[Compared]:
        if life:
            check(value is not None, "compare_and_set cannot set a ttl when it deletes the key; pass a value or omit ttl")
            return (yield from self._compare_and_put(expected, Put(key, cast(Text, value), life), timeout))
        expect = expect_of(expected)
        return (yield from self.write(lambda origin: messages.CompareAndSet(origin, key, expect, value), timeout, Compared))

    def _compare_and_put(self, expected: Expected, put: Put, timeout: float | None) -> Flow[Compared]:
        """Performs a compare-and-set as a transaction, because the protocol's compare-and-set request carries no TTL."""
        until = self._core.until(timeout)
        try:
            done = yield from self.transaction([Require(_condition(put.key, expected)), put], timeout)
        except ConditionFailed:
            got = yield from self._core.call(lambda: messages.Get(Consistency.LINEARIZABLE, put.key), until, messages.Got)
            return Compared(got.revision, False, got.item.mod_revision if got.item else 0)
        return Compared(done.revision, True, done.revision)

    def transaction(self, operations: Sequence[Operation], timeout: float | None) -> Flow[TransactionDone]:
        return self.write(transaction_builder(operations), timeout, TransactionDone)

    def put_numbered(self, prefix: Text, value: Text, timeout: float | None, life: int) -> Flow[int]:
        return then(self.put_numbered_batch(prefix, [value], timeout, life), lambda numbers: numbers.start)

    def put_numbered_batch(self, prefix: Text, values: Iterable[Text], timeout: float | None, life: int) -> Flow[range]:
        if isinstance(values, (str, bytes, bytearray, memoryview)):
            raise TypeError(f"put_numbered_batch takes a list of values, not one {type(values).__name__}; use put_numbered for one value")
        # Iterate before the call starts, because the application's generator must not run inside the client.
        puts = [PutNumbered(prefix, value, life) for value in values]
        check(bool(puts), "put_numbered_batch needs at least one value")
        return then(self.transaction(puts, timeout), lambda done: numbers_of(prefix, done))

    def add(self, key: Text, amount: int, timeout: float | None) -> Flow[int]:
        (result,) = (yield from self.transaction([Add(key, amount)], timeout)).results
        return cast(Added, result).number

    def fence_advance(self, register: Text, token: int, timeout: float | None) -> Flow[None]:
        yield from self.transaction([Advance(register, token)], timeout)


def delete_builder(keys: Keys) -> Callable[[Origin], Any]:
    """Returns a function that builds the request of a delete."""
    _check_deletable(keys)
    return lambda origin: messages.DeleteRange(origin, keys) if isinstance(keys, KeyRange) else messages.Delete(origin, keys)


def check_deletes(operations: Iterable[Operation]) -> None:
    for operation in flatten(operations):
        if isinstance(operation, Delete):
            _check_deletable(operation.keys)


def _check_deletable(keys: Keys) -> None:
    """Refuses a range whose end was omitted. In other libraries, a range with only a start is one key."""
    if isinstance(keys, KeyRange) and keys.end is None and not isinstance(keys, OpenRange):
        if keys.start:
            advice = "pass the key itself to delete one key, or KeyRange.starting_at(key) to delete it and all later keys"
        else:
            advice = "its start or prefix is empty too; pass KeyRange.all() to delete all keys"
        raise HoldfastError(f"cannot delete {keys!r}, which has no end: {advice}", Code.BAD_REQUEST)


def transaction_builder(operations: Sequence[Operation]) -> Callable[[Origin], Any]:
    """Returns a function that builds the request of a transaction. A transaction with a `PutNumbered` has a request kind of its own."""
    given = tuple(operations)
    check_deletes(given)
    if not puts_numbered(given):
        return lambda origin: messages.Transaction(origin, given)
    kinds = set(map(type, given))
    check(If not in kinds, "a transaction with a PutNumbered cannot have an If; use a Require")
    check(LogAppend not in kinds, "a transaction with a PutNumbered cannot have a LogAppend")
    check(PutSequential not in kinds, "a transaction with a PutNumbered cannot have a PutSequential; use PutNumbered for both")
    sent = [PutSequential(*operation) if isinstance(operation, PutNumbered) else operation for operation in given]
    return lambda origin: messages.Append(origin, sent)


def numbers_of(prefix: Text, done: TransactionDone) -> range:
    result = done.results[0] if done.results else None
    first = key_number(prefix, result.key) if isinstance(result, Created) else None
    if first is None:
        raise HoldfastError(f"protocol error: a numbered put returned {result!r} instead of its key", Code.INTERNAL, Certainty.DONE)
    return range(first, first + len(done.results))


def get_request(key: Text, revision: int, consistency: Consistency) -> Any:
    return messages.GetAt(consistency, revision, key) if revision else new_record(messages.Get, (consistency, key))


def expect_of(expected: Expected) -> Expect:
    if expected is None:
        return messages.Absent()
    return messages.ChangedAt(expected) if isinstance(expected, int) else messages.HasValue(expected)


def _condition(key: Text, expected: Expected) -> Condition:
    if expected is None or isinstance(expected, int):
        return ModRevision(key) == (expected or 0)
    return Value(key) == expected


class Stream[T]:
    """A paginated result. The threaded and asyncio clients wrap it in an iterator."""

    def __init__(self, core: Core, timeout: float | None) -> None:
        self.ready: deque[T] = deque()
        """The fetched items. An iterating thread removes the first one without the client's mutex, so the deque can shrink at any time."""
        self.revision = 0
        """The revision being read; 0 before the first page if the caller specified none."""
        self._core = core
        self._timeout = timeout
        self._resumable = Resumable(core)

    def pop(self) -> list[T]:
        """Removes the next fetched item and returns it in a one-element list. Returns an empty list if no item is ready."""
        try:
            return [self.ready.popleft()]
        except IndexError:
            return []

    def fetch(self) -> Flow[bool]:
        """Fetches the next page into `ready`. Returns `False` if there are no more items.

        After an error, calling it again resumes without skipping an item.
        """
        raise NotImplementedError

    def _page[S](self, request: Any, expected: type[S]) -> Flow[S]:
        """Requests a page. If the caller is cancelled, the next call for the same page continues the request."""
        core, timeout = self._core, self._timeout
        return self._resumable.run(request, lambda: core.call(lambda: request, core.until(timeout), expected))


class RangeStream(Stream[RangeItem]):
    """The keys of a range. All pages are read at one revision, however long the iteration takes."""

    def __init__(self, core: Core, timeout: float | None, scan: messages.Scan) -> None:
        super().__init__(core, timeout)
        self.revision = scan.revision
        self._scan = scan
        self._keys = range_of(scan.keys)
        self._left = scan.limit
        self.more = True
        """Whether there may be another page."""

    def fetch(self) -> Flow[bool]:
        if not self.more:
            return False
        scan = self._scan._replace(revision=self.revision, keys=self._keys, limit=self._left)
        page = yield from self._page(scan, messages.RangePage)
        if not self.more or self._keys is not scan.keys:
            return True  # A concurrent call has fetched this page.
        self.revision = page.revision
        self.ready.extend(page.items)
        self.more = page.more and len(page.items) != self._left
        self._left -= min(self._left, len(page.items))
        if self.more:
            last = page.items[-1].key
            self._keys = self._keys.after(last) if scan.order is Order.ASCENDING else self._keys.before(last)
        return bool(page.items)


class HistoryStream(Stream[KeyChange]):
    """The retained versions of a key, newest first."""

    def __init__(self, core: Core, timeout: float | None, history: messages.History) -> None:
        super().__init__(core, timeout)
        self._history = history
        self._left = history.limit
        self._more = True

    def fetch(self) -> Flow[bool]:
        if not self._more:
            return False
        history = self._history._replace(limit=self._left)
        page = yield from self._page(history, messages.HistoryPage)
        if not self._more or self._history.before != history.before:
            return True  # A concurrent call has fetched this page.
        self.revision = page.revision
        self.ready.extend(page.changes)
        self._more = page.more and len(page.changes) != self._left
        self._left -= min(self._left, len(page.changes))
        if self._more:
            self._history = history._replace(before=page.changes[-1].revision)
        return bool(page.changes)
