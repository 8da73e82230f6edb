"""Producers: they pack messages into batches, and send several batches at once, in order and exactly once. No I/O and no clock.

Each batch advances the producer's cursor with the next sequence number, so the cluster recognizes a batch that is sent again.

Invariants:
- Calls take effect in their order of arrival, also while they wait for room.
- One worker sends up to `WINDOW` batches on one connection, so none overtakes its predecessor. It sends no new batch until all of
  them are stored, and repeats a batch only when it is the oldest.
- The application's thread only appends to the queue, so an interrupt cannot damage the numbering. The worker does the rest.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

from ._batches import Followers
from ._codec import Text, codec_of, to_bytes
from ._core import BACKOFF_SECONDS_MIN, CLOSED, Core
from ._log_batches import HEADER_BYTES_MAX, OVERHEAD_BYTES, checksum_with_batch, encode_batch, packed_bytes_max
from ._log_types import (
    AdvanceCursor,
    AppendBatch,
    CursorKind,
    Fingerprint,
    ForgetCursor,
    LogAction,
    LogOperation,
    OpenCursor,
    SaveFingerprint,
)
from ._logs import list_producers
from ._messages import NO_SESSION, Certainty, Error, LogWrite, LogWritten
from ._process import current_process
from ._resumption import Resumption
from ._sessions import quietly
from ._steps import Flow, Signal, Undo, Wait
from ._transactions import OPERATION_BYTES, Condition, Require
from ._types import KeyRange
from .errors import Code, Fenced, HoldfastError, check, copy_of, error_of

WINDOW = 5
"""How many of a cursor's last writes the cluster recognizes when they are sent again."""
BATCHES_MAX = WINDOW + 3
"""How many batches may be unfinished before `send` waits."""
BATCH_BYTES = 500 * 1024
TIMEOUT_SECONDS = 120.0
"""How long a batch is retried if the application sets no timeout."""
FULL_BACKOFF_SECONDS_MAX = 2.0
"""The longest pause before a write is repeated that was refused for lack of disk space, memory or quota."""
RETRY_SECONDS_MIN = 1.0
"""The minimum timeout of such a repetition. One that timed out would have an unknown outcome, and would hide the cause."""
POLL_SECONDS = 1.0
"""The interval at which a waiting caller checks whether it must send the batches itself, because no thread can be started."""


class Batch:
    """Messages that are stored together. Receipts keep this object, so it drops the messages once they are stored."""

    def __init__(self, values: list[bytes], size: int) -> None:
        self.values = values
        self.size = size
        """An upper bound on the encoded size."""
        self.sealed_count = 0
        """The number of messages, or 0 while the batch takes further ones."""
        self.data = b""
        """The encoded messages, which replace `values` when the batch is first sent."""
        self.write: LogWrite | None = None
        """The request, if the batch was sent in this epoch."""
        self.is_in_doubt = False
        """Whether an attempt may have stored the batch."""
        self.was_fenced = False
        self.position = 0
        """The position of the first message, once the batch is stored."""
        self.due = Signal()
        """Notified when the producer must stop lingering over this batch."""
        self.finished = Signal()

    def finish(self) -> None:
        self.values, self.data, self.write = [], b"", None
        self.finished.notify()


class ProducerState:
    """The queue and the cursor of a producer."""

    _sequence: int

    def __init__(
        self,
        core: Core,
        log: bytes,
        name: bytes,
        requirements: list[Require],
        timeout: float,
        linger: float,
        opened: LogWritten,
        checksum: int | None,
    ) -> None:
        room = opened.bytes_max - sum(map(_size_of, requirements))
        self.resumed_count = opened.number
        self.message_bytes_max = room - OVERHEAD_BYTES
        self._core = core
        self._log = log
        self._name = name
        """Empty for an unnamed producer."""
        self._checksum = checksum
        """The checksum of all messages under this name, up to the last sealed batch. `None` without a name, or if it is unknown."""
        self._has_accepted = False
        self._requirements = requirements
        self._timeout = timeout
        self._linger = linger
        """How long an idle producer waits for further messages."""
        self._batch_bytes = min(BATCH_BYTES, room)
        self._process = current_process()
        self._batches: deque[Batch] = deque()
        """The unfinished batches, oldest first."""
        self._callers: OrderedDict[Signal, None] = OrderedDict()
        """The calls that wait for room, or behind such a call, oldest first."""
        self._error: HoldfastError | None = None
        self._is_closed = False
        self._is_starting = False
        """Whether a worker was spawned and has not run yet."""
        self._worker: Signal | None = None
        """The signal that dismisses the running worker, if there is one."""
        self._begin_epoch(opened)

    @classmethod
    def open(
        cls, core: Core, log: bytes, name: Text | None, require: Iterable[Condition], timeout: float | None, linger: float = 0.0
    ) -> Flow[ProducerState]:
        check(0 <= linger < float("inf"), f"invalid linger time {linger}: expected a number of seconds that is not negative")
        check(name is None or bool(name), "a producer's name cannot be empty; omit it for an unnamed producer")
        cursor, requirements = to_bytes(name or b""), list(map(Require, require))
        for requirement in requirements:
            _size_of(requirement)  # An invalid condition must raise before the open fences the previous producer.
        return cls._open(core, log, cursor, requirements, timeout, linger)

    @classmethod
    def _open(
        cls, core: Core, log: bytes, name: bytes, requirements: list[Require], timeout: float | None, linger: float
    ) -> Flow[ProducerState]:
        opened = yield from _write(core, log, OpenCursor(CursorKind.PRODUCER, name), core.until(timeout))
        checksum = (yield from _read_checksum(core, log, name, opened.number, timeout)) if name else None
        return cls(core, log, name, requirements, TIMEOUT_SECONDS if timeout is None else timeout, linger, opened, checksum)

    def begin_resume(self) -> Resumption:
        self._check_unused()
        return Resumption(self._name, self.resumed_count, self._checksum)

    def finish_resume(self, skipped: Resumption) -> None:
        self._check_unused()
        skipped.verify()
        if self._name:
            self._checksum = skipped.checksum

    def send(self, value: bytes, timeout: float | None) -> Flow[tuple[Batch, int]]:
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
        if self._core.refuses_messages:
            raise error_of(CLOSED)
        batch = self._batches[-1] if self._batches else None
        if batch and not batch.sealed_count and batch.size + size <= self._batch_bytes:
            batch.size += size
            batch.values.append(value)
        else:
            self.stop_lingering()
            batch = Batch([value], HEADER_BYTES_MAX + size)
            self._has_accepted = True
            self._core.unflushed.add(self)
            self._batches.append(batch)
        index = len(batch.values) - 1
        if batch.size + OVERHEAD_BYTES >= self._batch_bytes:
            batch.due.notify()
        self._start_worker()
        if self._core.closed:  # A signal handler has closed the client, before or after the message was queued.
            raise error_of(CLOSED._replace(certainty=Certainty.UNKNOWN))
        if self._process.is_exiting:
            self.stop_lingering()
            yield from self._await_batch(batch, self._deadline(timeout))
        return batch, index

    def wait(self, batch: Batch, index: int, timeout: float | None) -> Flow[int]:
        """Waits until a message is stored, and returns its position."""
        yield from self._await_batch(batch, self._deadline(timeout))
        return batch.position + index

    def flush(self, timeout: float | None) -> Flow[None]:
        until = self._deadline(timeout)
        if self._callers and not (yield from self._await_turn(until, needs_room=False)):
            raise _still_sending()
        if self._batches:
            self.stop_lingering()
            yield from self._await_batch(self._batches[-1], until)
        else:
            self._report_error()

    def close(self, timeout: float | None, can_raise: bool = True) -> Flow[None]:
        """Without `can_raise`, a failure is left for the client's close to report, because another exception is propagating."""
        if not self._process.is_current():
            return
        was_closed, self._is_closed = self._is_closed, True
        if not can_raise:
            yield from self.drain(self._deadline(timeout))
            if self._error:
                return
        yield from self.flush(timeout)
        if not self._name and not was_closed:
            # All messages are stored, so a failure does not matter: the cursor expires after its TTL.
            forget = ForgetCursor(CursorKind.PRODUCER, b"", self._epoch)
            yield from quietly(_write(self._core, self._log, forget, self._core.until(timeout)))

    def abandon(self) -> None:
        """Refuses further messages. The queued ones are still sent."""
        self._is_closed = True
        self.stop_lingering()

    def drain(self, until: float) -> Flow[None]:
        """Waits until the queued messages are stored or have failed, or until the deadline. Never raises."""
        last = self._batches[-1] if self._batches else None
        self.stop_lingering()
        while last and not last.finished.was_notified and self._core.now < until:
            yield from self._pause(last.finished, until)
        if not self._batches and not self._error:
            self._core.unflushed.discard(self)  # An interrupt may have ended `send` before it queued its message.

    def stop_lingering(self) -> None:
        # A finalizer may call this while another thread removes the last batch.
        with contextlib.suppress(IndexError):
            self._batches[-1].due.notify()

    def restart_worker(self) -> None:
        self._dismiss_worker()
        self._is_starting = False
        self._start_worker()

    def stop(self) -> None:
        if self._batches:
            self._fail(self._timed_out("the client was closed before the producer was flushed"))

    def unsent_error(self) -> HoldfastError:
        cause = self._error or self._timed_out("timed out waiting for the producer")
        count, log = cause.unsent_messages, self._log.decode(errors="replace")
        outcome = "were not stored" if cause.certainty is Certainty.NOT_DONE else "may not have been stored"
        error = type(cause)(f"{count} messages for the log {log!r} {outcome}: {cause}", cause.code, cause.certainty)
        error.unsent_messages = count
        return error

    def _timed_out(self, problem: str) -> HoldfastError:
        is_in_doubt = any(batch.is_in_doubt for batch in self._batches)
        error = error_of(Error(Code.TIMEOUT, Certainty.UNKNOWN if is_in_doubt else Certainty.NOT_DONE, problem))
        error.unsent_messages = self._count_unsent()
        return error

    def _count_unsent(self) -> int:
        return sum(batch.sealed_count or len(batch.values) for batch in self._batches if not batch.position)

    def _deadline(self, timeout: float | None) -> float:
        return float("inf") if timeout is None else self._core.now + timeout

    def _check_unused(self) -> None:
        check(not self._has_accepted, "cannot resume a producer that has accepted a message; call resume before the first send")

    def _check_usable(self) -> None:
        if not self._process.is_current():
            problem = f"the producer belongs to process {self._process.pid} and cannot be used after a fork; open one in this process"
            raise Fenced(problem, Code.FENCED)
        if self._error:
            self._report_error()
        self._core.check_open()

    def _report_error(self) -> None:
        if self._error:
            self._core.unflushed.discard(self)
            raise copy_of(self._error)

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
        if not self._core.can_spawn and self._batches and not self._worker:
            yield Undo(self.restart_worker)
            yield from self._work()
        else:
            self._start_worker()  # An interrupt may have ended `send` before it did so.
            yield Wait(min(until, self._core.now + POLL_SECONDS), signal)

    def _start_worker(self) -> None:
        if not self._worker and not self._is_starting and self._batches:
            self._core.spawned.append(self._work())
            self._is_starting = True

    def _await_linger(self, batch: Batch, dismissed: Signal) -> Flow[None]:
        until = self._core.now + self._linger
        while self._core.now < until and not batch.due.was_notified and not dismissed.was_notified:
            yield Wait(until, latches=(batch.due, dismissed))
        batch.due.notify()

    def _dismiss_worker(self) -> None:
        if self._worker:
            self._worker.notify()
        self._worker = None

    def _work(self) -> Flow[None]:
        """Stores the batches, until there is none or the worker is dismissed."""
        self._is_starting = False
        if self._worker:
            return
        dismissed = self._worker = Signal()
        while self._batches and not dismissed.was_notified:
            oldest = self._batches[0]
            if oldest.position:
                self._finish_oldest()
                continue
            if self._linger and not oldest.due.was_notified:
                yield from self._await_linger(oldest, dismissed)
                continue
            try:
                yield from self._retry_while_full(lambda until: self._send_batches(until, dismissed), dismissed)
            except HoldfastError as error:
                if isinstance(error, Fenced) and not self._name and not oldest.was_fenced:
                    oldest.was_fenced = True
                    yield from self._replace_cursor(dismissed)
                else:
                    self._fail(error)
        if self._worker is dismissed:
            self._worker = None

    def _retry_while_full(self, attempt: Callable[[float], Flow[None]], dismissed: Signal) -> Flow[None]:
        """Repeats `attempt`, which takes a deadline, until the cluster has room for it or the producer's timeout expires."""
        core, pause = self._core, BACKOFF_SECONDS_MIN
        until = attempt_until = core.until(self._timeout)
        while not dismissed.was_notified:
            try:
                return (yield from attempt(attempt_until))
            except HoldfastError as error:
                if error.code != Code.RESOURCE_EXHAUSTED or core.now >= until:
                    raise
                pause = min(2 * pause, FULL_BACKOFF_SECONDS_MAX)
                delay = max(pause * (1 + core.random.random()) / 2, error.retry_after or 0.0)
            yield Wait(min(until, core.now + delay), latches=(dismissed,))
            attempt_until = max(until, core.now + RETRY_SECONDS_MIN)

    def _send_batches(self, until: float, dismissed: Signal) -> Flow[None]:
        """Sends the oldest batch, and the batches that may follow it. Raises unless the oldest is stored."""
        oldest, later = self._batches[0], self._next_followers()
        write, was_in_doubt = oldest.write or self._seal(oldest), oldest.is_in_doubt
        followers = Followers([self._seal(batch) for batch in later])
        for batch in (oldest, *later):
            batch.is_in_doubt = True
        failure: HoldfastError | None = None
        try:
            written, _ = yield from self._core.exchange(lambda: write, until, LogWritten, cancel=dismissed, followers=followers)
            oldest.position = written.number
        except HoldfastError as error:
            failure = error
        if dismissed.was_notified:
            return
        for batch, answer in zip(later, followers.answers):
            batch.position = answer.number if isinstance(answer, LogWritten) else 0
            batch.is_in_doubt = isinstance(answer, Error) and answer.certainty is not Certainty.NOT_DONE
        if failure:
            oldest.is_in_doubt = was_in_doubt or failure.certainty is not Certainty.NOT_DONE
            is_understated = was_in_doubt and failure.certainty is Certainty.NOT_DONE
            raise error_of(Error(failure.code, Certainty.UNKNOWN, failure.message)) if is_understated else failure

    def _next_followers(self) -> list[Batch]:
        """The batches that are sent behind the oldest, as far as they fit the link. The newest keeps filling, and a retry travels alone."""
        oldest, *later = itertools.islice(self._batches, WINDOW)
        room, followers = self._core.queues.writes.batch_bytes()[0] - oldest.size, list[Batch]()
        for batch in later:
            if oldest.write or room <= 0 or (batch is self._batches[-1] and batch.size < self._batch_bytes):
                break
            followers.append(batch)
            room -= batch.size
        return followers

    def _seal(self, batch: Batch) -> LogWrite:
        """Gives the next batch its sequence number, and returns its request."""
        if not batch.sealed_count:
            batch.data, batch.sealed_count, batch.values = encode_batch(batch.values), len(batch.values), []
        self._progress += batch.sealed_count
        advance = AdvanceCursor(CursorKind.PRODUCER, self._name, self._epoch, self._sequence, self._progress)
        self._sequence += 1
        actions: list[LogAction] = [advance, AppendBatch(None, batch.data)]
        if self._checksum is not None:
            self._checksum = checksum_with_batch(self._checksum, batch.data)
            actions.append(SaveFingerprint(self._name, self._progress, Fingerprint(self._checksum)))
        batch.write = LogWrite(NO_SESSION, self._requirements, [LogOperation(self._log, action) for action in actions])
        return batch.write

    def _finish_oldest(self) -> None:
        self._batches.popleft().finish()
        self._wake_first_caller()
        if not self._batches:
            self._core.unflushed.discard(self)

    def _replace_cursor(self, dismissed: Signal) -> Flow[None]:
        """Replaces an unnamed cursor that has expired. The oldest batch is certainly not stored, so no later one is either."""

        def reopen(until: float) -> Flow[None]:
            opened = yield from _write(self._core, self._log, OpenCursor(CursorKind.PRODUCER, b""), until)
            if not dismissed.was_notified:
                self._begin_epoch(opened)

        try:
            yield from self._retry_while_full(reopen, dismissed)
        except HoldfastError as error:
            if not dismissed.was_notified:
                self._fail(error_of(Error(error.code, Certainty.NOT_DONE, f"could not replace the producer's expired cursor: {error}")))

    def _begin_epoch(self, opened: LogWritten) -> None:
        self._epoch, self._progress, self._sequence = opened.revision, opened.number, 0
        for batch in self._batches:
            batch.write, batch.is_in_doubt = None, False

    def _fail(self, error: HoldfastError) -> None:
        error.unsent_messages = self._count_unsent()
        self._error = self._error or error
        self._dismiss_worker()
        while self._batches:
            self._batches.popleft().finish()
        self._wake_first_caller()


def _write(core: Core, log: bytes, action: LogAction, until: float) -> Flow[LogWritten]:
    write = LogWrite(NO_SESSION, (), [LogOperation(log, action)])
    return (yield from core.call(lambda: write, until, LogWritten))


def _read_checksum(core: Core, log: bytes, name: bytes, count: int, timeout: float | None) -> Flow[int | None]:
    """The checksum of the `count` messages that were stored under a name, or `None` if their producer has not saved it."""
    if count == 0:
        return 0
    stored = yield from list_producers(core, log, KeyRange.key(name), timeout)
    if not stored or stored[0].progress != count:
        raise Fenced(f"the producer {name.decode(errors='replace')!r} was replaced or forgotten while it was being opened", Code.FENCED)
    return stored[0].fingerprint.checksum if stored[0].fingerprint else None


def _size_of(requirement: Require) -> int:
    """An upper bound on what a requirement adds to the size of a write."""
    encoded = bytearray()
    codec_of(Require).write(encoded, requirement)
    return OPERATION_BYTES + len(encoded)


def _still_sending() -> HoldfastError:
    return error_of(Error(Code.TIMEOUT, Certainty.UNKNOWN, "timed out waiting for the producer, which keeps sending its messages"))
