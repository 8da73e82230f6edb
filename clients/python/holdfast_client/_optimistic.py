"""Optimistic transactions. They read at one revision, and commit their writes only if the keys read are unchanged."""

from __future__ import annotations

from . import _messages as messages
from ._calls import RangeStream, Writes
from ._codec import Text, to_bytes
from ._core import BACKOFF_SECONDS_MAX, BACKOFF_SECONDS_MIN, Core
from ._messages import Certainty, Error
from ._steps import Flow, Wait
from ._transactions import Condition, Delete, LogAppend, ModRevision, Operation, Put, PutNumbered, Require
from ._types import EVERYTHING, Consistency, Keys, Order, range_of
from .errors import Code, Compacted, ConditionFailed, HoldfastError, error_of


class OptimisticTxnState:
    """The state of an optimistic transaction, shared by the threaded and asyncio clients.

    After an exception, the application may retry either the failed call or its whole read-modify-write loop. In both cases, the
    transaction must never apply a change twice or drop it silently.
    """

    _revision: int
    """The revision of all reads; 0 before the first read."""
    _is_invalidated: bool
    """Whether a failed read discarded the buffered writes. If so, the next commit fails, because the transaction may be incomplete."""

    def __init__(self, core: Core, writes: Writes, timeout: float | None) -> None:
        self._core = core
        self._writes = writes
        self._timeout = timeout
        self._until: float | None = None
        """The deadline for retrying conflicts; `None` before the first read."""
        self._tries = 0
        self._retry_operations: list[Operation] = []
        """The operations of the last commit, if it raised. They are resent if the application commits again without a read or write."""
        self._may_have_applied = False
        """Whether an earlier commit attempt with `_retry_operations` may have taken effect."""
        self._begin()

    def get(self, key: Text) -> Flow[bytes | None]:
        self._retry_operations = []
        key = to_bytes(key)
        if key in self._written:
            return self._value_written(key)
        self._retry_deadline()
        get = messages.GetAt(Consistency.LINEARIZABLE, self._revision, key)
        got = yield from self._checked(self._core.call(lambda: get, self._core.until(self._timeout), messages.Got))
        self._revision = got.revision
        self._read(ModRevision(key) == (got.item.mod_revision if got.item else 0))
        return got.item.value if got.item else None

    def range(self, keys: Keys) -> Flow[dict[bytes, bytes]]:
        self._retry_operations = []
        keys = range_of(keys)
        self._retry_deadline()
        scan = messages.Scan(Consistency.LINEARIZABLE, self._revision, keys, Order.ASCENDING, 0, False, EVERYTHING)
        stream = RangeStream(self._core, self._timeout, scan)
        while (yield from self._checked(stream.fetch())):
            pass
        self._revision = stream.revision
        # Require at commit that no key in the range is new or modified. The per-key conditions below detect deleted keys.
        self._read(ModRevision(keys) < self._revision + 1)
        for key, item in stream.ready:
            self._read(ModRevision(key) == item.mod_revision)
        found: dict[bytes, bytes | None] = {key: item.value for key, item in stream.ready}
        found.update((key, self._value_written(key)) for key in self._written if keys.contains(key))
        return {key: value for key, value in sorted(found.items()) if value is not None}

    def write(self, key: Text, value: Text | None, life: int = 0) -> None:
        """Buffers a put, or a delete if `value` is `None`."""
        self._retry_operations = []
        key = to_bytes(key)
        self._written[key] = Delete(key) if value is None else Put(key, to_bytes(value), life)

    def put_numbered(self, prefix: Text, value: Text, life: int) -> None:
        self.add(PutNumbered(to_bytes(prefix), to_bytes(value), life))

    def add(self, addition: PutNumbered | LogAppend) -> None:
        """Buffers a write that the transaction's reads do not see."""
        self._retry_operations = []
        self._additions.append(addition)

    def commit(self) -> Flow[bool]:
        until, is_invalidated = self._retry_deadline(), self._is_invalidated
        if (self._written or self._additions) and not is_invalidated:
            # Check the read set with `Require` instead of `If`. An `If` has a result, which the node would have to reconstruct from
            # history when the commit is retried.
            self._retry_operations = [*map(Require, self._seen), *self._written.values(), *self._additions]
            self._may_have_applied = False
        self._begin()
        is_stored = not is_invalidated and (yield from self._store(self._retry_operations))
        self._retry_operations = []
        if not is_stored:
            yield from self._back_off(until)
            return False
        self._until, self._tries = None, 0
        return True

    def _store(self, operations: list[Operation]) -> Flow[bool]:
        if not operations:
            return True
        if self._may_have_applied and any(isinstance(operation, (PutNumbered, LogAppend)) for operation in operations):
            # Such a write need not change what the transaction has read, so the conditions cannot detect the earlier attempt.
            problem = "an earlier commit got no response, and is not resent because it could store its numbered keys or messages twice"
            raise error_of(Error(Code.TIMEOUT, Certainty.UNKNOWN, problem))
        may_have_applied_before, self._may_have_applied = self._may_have_applied, True
        try:
            yield from self._writes.transaction(operations, self._timeout)
        except HoldfastError as error:
            if error.certainty is Certainty.DONE:
                return True
            self._may_have_applied = may_have_applied_before or error.certainty is Certainty.UNKNOWN
            if isinstance(error, ConditionFailed) and not may_have_applied_before:
                return False
            self._until = None
            if may_have_applied_before and error.certainty is Certainty.NOT_DONE:
                # The outcome stays unknown even after a conflict, because the earlier commit attempt may have caused the conflict.
                raise error_of(
                    Error(error.code, Certainty.UNKNOWN, f"an earlier commit got no response, and its retry failed: {error}")
                ) from error
            raise
        return True

    def _checked[T](self, read: Flow[T]) -> Flow[T]:
        """Runs a read. If the read fails, discards any buffered writes, so that a restarted transaction does not see them."""
        try:
            return (yield from read)
        except BaseException as error:
            self._until = None
            if self._written or self._additions or isinstance(error, Compacted):
                self._begin()
                self._is_invalidated = True
            raise

    def _value_written(self, key: bytes) -> bytes | None:
        write = self._written[key]
        return to_bytes(write.value) if isinstance(write, Put) else None

    def _begin(self) -> None:
        self._revision = 0
        self._seen: dict[Condition, None] = {}
        self._written: dict[bytes, Operation] = {}
        self._additions: list[PutNumbered | LogAppend] = []
        self._is_invalidated = False

    def _back_off(self, until: float) -> Flow[None]:
        self._tries += 1
        pause = min(BACKOFF_SECONDS_MAX, BACKOFF_SECONDS_MIN * 2 ** min(self._tries, 10)) * self._core.random.random()
        yield Wait(min(until, self._core.now + pause))
        if self._core.now >= until:
            self._until, tries, self._tries = None, self._tries, 0
            timeout = self._core.timeout if self._timeout is None else self._timeout
            problem = f"the draft conflicted with other writes in all {tries} attempts within {timeout:.3g} s"
            raise error_of(Error(Code.CONDITION_FAILED, Certainty.NOT_DONE, problem))

    def _read(self, condition: Condition) -> None:
        self._seen[condition] = None

    def _retry_deadline(self) -> float:
        """Returns the deadline for retrying conflicts, and sets it on first use.

        The deadline never interrupts a call, because that would leave the outcome of a commit unknown.
        """
        if self._until is None:
            self._until = self._core.until(self._timeout)
        return self._until
