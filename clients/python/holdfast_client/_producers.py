"""Producers: they pack messages into batches, and send several batches at once, in order and exactly once. No I/O and no clock.

Each batch advances the producer's cursor with the next sequence number. The cluster therefore recognizes a batch that is sent again,
and defers one that overtakes its predecessor.

Invariants:
- Calls take effect in their order of arrival, also while they wait for room.
- Results are taken in order, and at most `WINDOW` batches are sent beyond the last result taken.
- The application's thread only appends to the queue, so an interrupt cannot damage the numbering. Background work does the rest.
"""

from __future__ import annotations

import functools
from collections import OrderedDict, deque
from collections.abc import Iterable
from typing import Optional, Union

from ._codec import Text, codec_of, to_bytes
from ._core import Core, then
from ._log_batches import HEADER_BYTES_MAX, OVERHEAD_BYTES, encode_batch, packed_bytes_max
from ._log_types import AdvanceCursor, AppendBatch, CursorKind, ForgetCursor, LogAction, LogOperation, OpenCursor
from ._messages import NO_SESSION, Certainty, Error, LogWrite, LogWritten
from ._process import current_process
from ._sessions import quietly
from ._steps import Flow, Signal, Undo, Wait
from ._transactions import OPERATION_BYTES, Condition, Require
from .errors import Code, Fenced, HoldfastError, check, copy_of, error_of

WINDOW = 5
"""How many of a cursor's last writes the cluster recognizes when they are sent again."""
BATCHES_MAX = WINDOW + 3
"""How many batches may be unfinished before `send` waits."""
BATCH_BYTES = 500 * 1024
TIMEOUT_SECONDS = 120.0
"""How long a batch is retried if the application sets no timeout."""
POLL_SECONDS = 1.0
"""The interval at which a waiting caller checks whether it must send the batches itself, because no thread can be started."""


class Batch:
    """Messages that are stored together. Receipts keep this object, so it drops the messages once they are stored."""

    def __init__(self, values: list[bytes], size: int) -> None:
        self.values = values
        self.size = size
        """An upper bound on the encoded size."""
        self.is_sealed = False
        """Whether the batch was sent, and therefore takes no further message."""
        self.was_fenced = False
        self.answer: Union[None, LogWritten, HoldfastError] = None
        self.position = 0
        """The position of the first message, once this batch and all earlier ones are stored."""
        self.finished = Signal()


class ProducerState:
    """The queue and the cursor of a producer."""

    _sequence: int
    _sent: int
    """How many batches at the front of the queue were sent in this epoch."""
    _epoch_ended: Signal
    """Cancels the requests of this epoch."""

    def __init__(self, core: Core, log: bytes, name: bytes, requirements: list[Require], timeout: float, opened: LogWritten) -> None:
        room = opened.bytes_max - sum(map(_size_of, requirements))
        self.resumed_count = opened.number
        self.message_bytes_max = room - OVERHEAD_BYTES
        self._core = core
        self._log = log
        self._name = name
        """Empty for an unnamed producer."""
        self._requirements = requirements
        self._timeout = timeout
        self._batch_bytes = min(BATCH_BYTES, room)
        self._process = current_process()
        self._batches: deque[Batch] = deque()
        """The unfinished batches, oldest first."""
        self._callers: OrderedDict[Signal, None] = OrderedDict()
        """The calls that wait for room, or behind such a call, oldest first."""
        self._error: Optional[HoldfastError] = None
        self._is_closed = False
        self._is_starting = False
        """Whether a worker was spawned and has not run yet."""
        self._begin_epoch(opened)

    @classmethod
    def open(
        cls, core: Core, log: bytes, name: Optional[Text], require: Iterable[Condition], timeout: Optional[float]
    ) -> Flow[ProducerState]:
        check(name is None or bool(name), "a producer's name cannot be empty; omit it for an unnamed producer")
        cursor, requirements = to_bytes(name or b""), list(map(Require, require))
        for requirement in requirements:
            _size_of(requirement)  # An invalid condition must raise before the open fences the previous producer.
        opening = _write(core, log, OpenCursor(CursorKind.PRODUCER, cursor), timeout)
        return then(opening, lambda opened: cls(core, log, cursor, requirements, TIMEOUT_SECONDS if timeout is None else timeout, opened))

    def send(self, value: bytes, timeout: Optional[float]) -> Flow[tuple[Batch, int]]:
        """Queues a message. Returns its batch, and its index there."""
        self._check_usable()
        if self._is_closed:
            raise HoldfastError("the producer is closed", Code.SHUTTING_DOWN)
        if len(value) > self.message_bytes_max:
            raise HoldfastError(f"message of {len(value)} bytes exceeds the limit of {self.message_bytes_max} bytes", Code.TOO_LARGE)
        size = packed_bytes_max(value)
        must_wait = self._callers or len(self._batches) >= BATCHES_MAX
        if must_wait and not (yield from self._await_turn(self._deadline(timeout), needs_room=True)):
            raise error_of(Error(Code.TIMEOUT, Certainty.NOT_DONE, "timed out waiting for room in the producer's queue"))
        batch = self._batches[-1] if self._batches else None
        if batch and not batch.is_sealed and batch.size + size <= self._batch_bytes:
            batch.size += size
            batch.values.append(value)
        else:
            batch = Batch([value], HEADER_BYTES_MAX + size)
            self._batches.append(batch)
        self._start_worker()
        return batch, len(batch.values) - 1

    def wait(self, batch: Batch, index: int, timeout: Optional[float]) -> Flow[int]:
        """Waits until a message is stored, and returns its position."""
        yield from self._await_batch(batch, self._deadline(timeout))
        return batch.position + index

    def flush(self, timeout: Optional[float]) -> Flow[None]:
        until = self._deadline(timeout)
        if self._callers and not (yield from self._await_turn(until, needs_room=False)):
            raise _still_sending()
        if self._batches:
            yield from self._await_batch(self._batches[-1], until)
        elif self._error:
            raise copy_of(self._error)

    def close(self, timeout: Optional[float]) -> Flow[None]:
        if not self._process.is_current():
            return
        was_closed, self._is_closed = self._is_closed, True
        yield from self.flush(timeout)
        if not self._name and not was_closed:
            # All messages are stored, so a failure does not matter: the cursor expires after its TTL.
            yield from quietly(_write(self._core, self._log, ForgetCursor(CursorKind.PRODUCER, b"", self._epoch), timeout))

    def abandon(self) -> None:
        """Refuses further messages. The queued ones are still sent."""
        self._is_closed = True

    def _deadline(self, timeout: Optional[float]) -> float:
        return float("inf") if timeout is None else self._core.now + timeout

    def _check_usable(self) -> None:
        if not self._process.is_current():
            problem = f"the producer belongs to process {self._process.pid} and cannot be used after a fork; open one in this process"
            raise Fenced(problem, Code.FENCED)
        if self._core.closed and not self._error and self._batches:
            certainty = Certainty.UNKNOWN if self._batches[0].is_sealed else Certainty.NOT_DONE
            self._fail(error_of(Error(Code.SHUTTING_DOWN, certainty, "the client was closed before the producer was flushed")))
        if self._error:
            raise copy_of(self._error)
        self._core.check_open()

    def _await_turn(self, until: float, needs_room: bool) -> Flow[bool]:
        """Waits behind the earlier calls. Returns `False` at the deadline."""
        caller = Signal()
        yield Undo(functools.partial(self._leave, caller))
        self._callers[caller] = None
        while True:
            self._check_usable()
            is_first = next(iter(self._callers)) is caller
            has_turn = is_first and not (needs_room and len(self._batches) >= BATCHES_MAX)
            if has_turn or self._core.now >= until:
                self._leave(caller)
                return has_turn
            if is_first:
                yield from self._pause(caller, until)
            else:
                yield Wait(until, caller)

    def _leave(self, caller: Signal) -> None:
        self._callers.pop(caller, None)
        self._wake_first_caller()

    def _wake_first_caller(self) -> None:
        if self._callers:
            next(iter(self._callers)).notify()

    def _await_batch(self, batch: Batch, until: float) -> Flow[None]:
        while not batch.position:
            self._check_usable()
            if self._core.now >= until:
                raise _still_sending()
            yield from self._pause(batch.finished, until)

    def _pause(self, signal: Signal, until: float) -> Flow[None]:
        if not self._core.can_spawn and self._next_batch():
            yield from self._work()
        else:
            self._start_worker()  # An interrupt may have ended `send` before it did so.
            yield Wait(min(until, self._core.now + POLL_SECONDS), signal)

    def _next_batch(self) -> Optional[Batch]:
        """The batch that is due. The newest one keeps filling while others are in flight."""
        if self._sent >= min(len(self._batches), WINDOW):
            return None
        batch = self._batches[self._sent]
        return batch if self._sent == 0 or batch is not self._batches[-1] or batch.size >= self._batch_bytes else None

    def _start_worker(self) -> None:
        if not self._is_starting and self._next_batch():
            self._core.spawned.append(self._work())
            self._is_starting = True

    def _work(self) -> Flow[None]:
        """Sends one batch at a time while batches are due. Several workers run concurrently."""
        self._is_starting = False
        while batch := self._next_batch():
            write, epoch_ended = self._seal(batch), self._epoch_ended
            self._start_worker()
            answer: Union[LogWritten, HoldfastError]
            try:
                until = self._core.until(self._timeout)
                answer, _ = yield from self._core.exchange(lambda: write, until, LogWritten, cancel=epoch_ended)  # noqa: B023
            except HoldfastError as error:
                answer = error
            if not epoch_ended.was_notified:
                batch.answer = answer
                yield from self._take_results()

    def _seal(self, batch: Batch) -> LogWrite:
        """Gives the next batch its sequence number, and returns its request."""
        batch.is_sealed = True
        self._progress += len(batch.values)
        advance = AdvanceCursor(CursorKind.PRODUCER, self._name, self._epoch, self._sequence, self._progress)
        self._sequence, self._sent = self._sequence + 1, self._sent + 1
        append = AppendBatch(None, encode_batch(batch.values))
        return LogWrite(NO_SESSION, self._requirements, [LogOperation(self._log, advance), LogOperation(self._log, append)])

    def _take_results(self) -> Flow[None]:
        while self._batches and (answer := self._batches[0].answer) is not None:
            batch = self._batches[0]
            if isinstance(answer, LogWritten):
                batch.position, batch.values = answer.number, []
                self._batches.popleft()
                self._sent -= 1
                batch.finished.notify()
                self._wake_first_caller()
            elif isinstance(answer, Fenced) and not self._name and not batch.was_fenced:
                batch.was_fenced = True
                yield from self._replace_cursor()
            else:
                self._fail(answer)

    def _replace_cursor(self) -> Flow[None]:
        """Replaces an unnamed cursor that has expired. The oldest batch is certainly not stored, so no later one is either."""
        self._epoch_ended.notify()
        self._sent = WINDOW  # Nothing may be sent until the new cursor is open.
        for batch in self._batches:
            batch.answer = None
        try:
            self._begin_epoch((yield from _write(self._core, self._log, OpenCursor(CursorKind.PRODUCER, b""), self._timeout)))
        except HoldfastError as error:
            self._fail(error_of(Error(error.code, Certainty.NOT_DONE, f"could not replace the producer's expired cursor: {error}")))

    def _begin_epoch(self, opened: LogWritten) -> None:
        self._epoch, self._progress, self._sequence = opened.revision, opened.number, 0
        self._sent, self._epoch_ended = 0, Signal()

    def _fail(self, error: HoldfastError) -> None:
        self._error = self._error or error
        self._epoch_ended.notify()
        while self._batches:
            batch = self._batches.popleft()
            batch.values = []
            batch.finished.notify()
        self._wake_first_caller()


def _write(core: Core, log: bytes, action: LogAction, timeout: Optional[float]) -> Flow[LogWritten]:
    write = LogWrite(NO_SESSION, (), [LogOperation(log, action)])
    return (yield from core.call(lambda: write, core.until(timeout), LogWritten))


def _size_of(requirement: Require) -> int:
    """An upper bound on what a requirement adds to the size of a write."""
    encoded = bytearray()
    codec_of(Require).write(encoded, requirement)
    return OPERATION_BYTES + len(encoded)


def _still_sending() -> HoldfastError:
    return error_of(Error(Code.TIMEOUT, Certainty.UNKNOWN, "timed out waiting for the producer, which keeps sending its messages"))
