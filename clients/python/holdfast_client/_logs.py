"""The single requests of logs: appends, listings and administration. Producers and readers have their own modules."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Final

from ._calls import Writes, check_deletes
from ._codec import Text, to_bytes
from ._core import Core, then
from ._log_batches import encode_batch, list_of_messages
from ._log_types import (
    POSITION_MAX,
    Appendable,
    AppendBatch,
    AtBeginning,
    AtEnd,
    AtPosition,
    Limit,
    LogAction,
    LogOperation,
    LogStart,
    LogStatus,
    MoveConsumer,
    ProducerStatus,
    ReadStart,
    StoredProducer,
    read_start_of,
)
from ._messages import (
    LogDescriptions,
    LogList,
    LogPage,
    LogProducerList,
    LogProducers,
    LogRead,
    LogStatuses,
    LogWrite,
    LogWritten,
    PrefixRead,
)
from ._steps import Flow
from ._transactions import Add, Advance, Delete, LogAppend, Operation, Put, Require
from ._types import KeyRange, Keys, range_of
from .errors import check


class Keep(Enum):
    """The default of a retention limit, which leaves the limit unchanged."""

    KEEP = "keep"


KEEP: Final = Keep.KEEP


class LogState:
    """A log's name, with the client or the session that sends its writes."""

    def __init__(self, core: Core, writes: Writes, name: Text) -> None:
        self.name = to_bytes(name)
        self._core = core
        self._writes = writes

    def first_read(self, start: ReadStart) -> LogRead | PrefixRead:
        return LogRead(self.name, 0, start, False)

    def append(
        self, values: Iterable[Appendable], after: int | None, operations: Iterable[Operation], timeout: float | None
    ) -> Flow[range]:
        # Iterate before the call starts, because the application's generator must not run inside the client.
        batch = list_of_messages(values)
        check(bool(batch), "append_batch needs at least one message")
        write = self._write(AppendBatch(after, encode_batch(batch)), operations, timeout)
        return then(write, lambda written: range(written.number, written.number + len(batch)))

    def status(self, timeout: float | None) -> Flow[LogStatus | None]:
        return next(iter((yield from list_logs(self._core, self.name, timeout))), None)

    def producers(self, timeout: float | None) -> Flow[list[ProducerStatus]]:
        stored = yield from list_producers(self._core, self.name, KeyRange.all(), timeout)
        return [ProducerStatus(producer.name, producer.progress) for producer in stored]

    def retain(self, age: float | None | Keep, size_bytes: int | None | Keep, timeout: float | None) -> Flow[None]:
        check(age is not KEEP or size_bytes is not KEEP, "retain needs age or size_bytes; pass None to remove a limit")
        # The protocol's 0 means no limit, which is the opposite of what a caller who passes 0 expects.
        if age is not KEEP and age is not None:
            check(0.001 <= age < POSITION_MAX // 1000, f"age must be at least 0.001 s, or None for no limit, got {age}")
        if size_bytes is not KEEP and size_bytes is not None:
            check(size_bytes >= 1, f"size_bytes must be at least 1, or None for no limit, got {size_bytes}")
        return self.apply(
            Limit(None if age is KEEP else round((age or 0) * 1000), None if size_bytes is KEEP else size_bytes or 0), timeout
        )

    def position_of(self, start: ReadStart, timeout: float | None) -> Flow[int]:
        """The number that stands for a start in a write of a consumer's position."""
        read = self.first_read(start)
        if isinstance(start, AtPosition):
            return start.position
        if isinstance(start, (AtBeginning, AtEnd)):
            return 0 if isinstance(start, AtBeginning) else POSITION_MAX
        page = yield from self._core.call(lambda: read, self._core.until(timeout), LogPage)
        return page.start if page.batches else page.next

    def move_consumer(self, name: Text, to: LogStart, timeout: float | None) -> Flow[None]:
        position = yield from self.position_of(read_start_of(to), timeout)
        yield from self.apply(MoveConsumer(name, position), timeout)

    def apply(self, action: LogAction, timeout: float | None) -> Flow[None]:
        yield from self._write(action, (), timeout)

    def _write(self, action: LogAction, operations: Iterable[Operation], timeout: float | None) -> Flow[LogWritten]:
        on_keys, appends = split_operations(operations)
        on_logs = [LogOperation(self.name, action), *appends]
        return self._writes.write(lambda origin: LogWrite(origin, on_keys, on_logs), timeout, LogWritten)


class PrefixState(LogState):
    """All logs under a prefix. Its `name` is that of the empty log that stores the prefix's consumers."""

    def __init__(self, core: Core, writes: Writes, prefix: Text) -> None:
        self.prefix = to_bytes(prefix)
        super().__init__(core, writes, self.prefix + b"*")

    def first_read(self, start: ReadStart) -> PrefixRead:
        check(isinstance(start, (AtBeginning, AtPosition, AtEnd)), 'a start in a prefix must be a position, "beginning" or "end"')
        return PrefixRead(self.prefix, start)


def list_logs(core: Core, names: Keys, timeout: float | None) -> Flow[list[LogStatus]]:
    logs: list[LogStatus] = []
    unread = range_of(names)
    expected: tuple[type[LogDescriptions | LogStatuses], ...] = (LogDescriptions, LogStatuses)
    while True:
        page = yield from core.call(lambda: LogList(unread), core.until(timeout), *expected)  # noqa: B023 (called in this iteration)
        logs += page.logs
        if not page.more:
            return logs
        unread = unread.after(page.logs[-1].name)


def list_producers(core: Core, log: bytes, names: KeyRange, timeout: float | None) -> Flow[list[StoredProducer]]:
    producers: list[StoredProducer] = []
    while True:
        page = yield from core.call(lambda: LogProducers(log, names), core.until(timeout), LogProducerList)  # noqa: B023 (as above)
        producers += page.producers
        if not page.more:
            return producers
        names = names.after(page.producers[-1].name)


def split_operations(operations: Iterable[Operation]) -> tuple[list[Operation], list[LogOperation]]:
    """Checks that transaction operations may be part of a write of logs. Returns those on keys, and the appends as log operations."""
    on_keys: list[Operation] = []
    appends: list[LogOperation] = []
    for operation in operations:
        if isinstance(operation, LogAppend):
            appends.append(LogOperation(operation.log, AppendBatch(operation.after, operation.batch)))
            continue
        problem = f"a write of a log can have Require, Put, Delete, Add, Advance and LogAppend, but not {type(operation).__name__}"
        check(isinstance(operation, (Require, Put, Delete, Add, Advance)), problem)
        on_keys.append(operation)
    check_deletes(on_keys)
    return on_keys, appends
