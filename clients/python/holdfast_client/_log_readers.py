"""Readers and consumers of a log, or of all logs under a prefix. No I/O and no clock.

Requests run in the background and put their pages into the reader's buffer, so a caller can time out or be cancelled without losing
anything. A reader has at most one ordinary read and one long poll outstanding. A page counts only if the reader is still where
its request started.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any

from ._codec import Malformed, Text, to_bytes
from ._core import Core
from ._frames import encode_body
from ._log_batches import decode_batch, encode_batch, list_of_messages
from ._log_types import (
    UNRESOLVED,
    AdvanceCursor,
    Appendable,
    AppendBatch,
    AtBeginning,
    AtEnd,
    AtPosition,
    CursorKind,
    LogOperation,
    Message,
    NamedBatch,
    OpenAt,
    OpenCursor,
    ReadStart,
    StoredBatch,
)
from ._logs import LogState, split_operations
from ._messages import NO_SESSION, Certainty, Error, LogConsume, LogPage, LogRead, LogWrite, LogWritten, PrefixPage, PrefixRead
from ._process import current_process
from ._steps import Flow, Signal, Undo, Wait
from ._traffic import Lane
from ._transactions import Operation
from ._watches import POLL_SECONDS
from .errors import Code, Fenced, HoldfastError, MessagesMissed, check, copy_of, error_of

WAIT_SECONDS = 30.0
"""The longest time for which a node holds a long poll."""
MESSAGES_MAX = 1000
BYTES_MAX = 256 * 1024
"""The default limits on one delivery. They leave room for the results of its messages in one commit."""

Read = LogRead | PrefixRead
Page = LogPage | PrefixPage


class Fetch:
    """One request for a page."""

    def __init__(self, read: Read, wait: bool) -> None:
        self.read = read
        self.wait = wait
        self.process = current_process()
        self.cancel = Signal()
        self.is_started = False
        self.done = Signal()
        self.is_awaited = False
        """Whether a caller has waited for the page. Otherwise it is a prefetch, whose failure is not reported."""
        self.is_caught_up = False
        """Whether the log had no message for the reader."""

    def is_outstanding(self) -> bool:
        return not self.done.was_notified and self.process.is_current()


class ReaderState:
    """The position and the buffer of a reader."""

    _error: HoldfastError | None
    """The failure of a request, until a caller takes it."""

    def __init__(self, core: Core, read: Read, messages_max: int, bytes_max: int, timeout: float | None) -> None:
        check_limits(messages_max, bytes_max)
        self._core = core
        self._page_kind: type[Any] = LogPage if isinstance(read, LogRead) else PrefixPage
        self._messages_max = messages_max
        self._bytes_max = bytes_max
        self._timeout = timeout
        self._ready: deque[Message] = deque()
        self._batches: deque[tuple[int, StoredBatch | NamedBatch]] = deque()
        """The batches that are not decoded yet, each with the start of its page."""
        self._decoded: object = None
        """The entry of `_batches` that was decoded last."""
        self._page_batches = 0
        """The number of batches in the last page."""
        self._fetches: dict[bool, Fetch] = {}
        """The last ordinary read (`False`) and the last long poll (`True`)."""
        self._failure: HoldfastError | None = None
        """The error that all later calls raise: a consumer was fenced, or its commit has failed."""
        self._changed = Signal()
        self._closed = Signal()
        self._begin(read)

    def close(self) -> None:
        """Cancels the requests, and wakes the waiting callers. Safe to call from a finalizer."""
        self._closed.notify()
        for fetch in list(self._fetches.values()):
            if fetch.is_outstanding():
                fetch.cancel.notify()

    def fix_end(self) -> Flow[None]:
        """Waits until a reader from the end knows where that is."""
        while self._lacks_end():
            self._check_usable()
            self._check_open()
            self._raise_error()
            yield from self._pause(self._fetch(wait=False), float("inf"))

    def fix_end_later(self) -> None:
        """Starts `fix_end` in the background. The client's later writes wait for that, and the first read reports a failure."""
        fetch = self._fetch(wait=False)
        fetch.is_awaited = True
        self._core.end_reads[fetch.done] = None

    def next(self, wait: float | None) -> Flow[list[Message]]:
        """Returns the next messages, or none if `wait` seconds pass without a new one."""
        yield from self._wait(float("inf") if wait is None else self._core.now + wait)
        self._check_open()
        return self._take(self._messages_max)

    def next_one(self) -> Flow[list[Message]]:
        """Returns a list with the next message, or an empty list if the reader is closed."""
        yield from self._wait(float("inf"))
        return [] if self._closed.was_notified else self._take(1, is_strict=True)

    def try_next(self) -> Flow[list[Message]]:
        self._check_usable()
        self._check_open()
        # Only a request that starts after this call proves that the reader has caught up.
        earlier = self._fetches.get(False)
        if not self._lacks_end():
            self._error = None
        while not self._fill():
            self._raise_error()
            fetch = self._fetch(wait=False)
            while not fetch.done.was_notified and not self._fill():
                yield from self._pause(fetch, float("inf"))
                self._check_usable()
                self._check_open()
            if fetch.is_caught_up and fetch is not earlier:
                break
        return self._take(self._messages_max)

    def skip_missed(self) -> None:
        if self._has_missed:
            self._begin(self._read.skipping_missed())

    def _begin(self, read: Read) -> None:
        start = read.start
        self.position = start.position if isinstance(start, AtPosition) else 0 if isinstance(start, AtBeginning) else UNRESOLVED
        """The position from which a new reader continues after the delivered messages."""
        self._read = read
        """The request for the next page. Compare it by identity, because starts of different kinds can be equal tuples."""
        self._next = 0
        """The position after the last page; 0 before the first."""
        self._has_more = True
        self._has_prefetched = False
        self._has_missed = False
        self._error = None

    def _lacks_end(self) -> bool:
        return isinstance(self._read.start, AtEnd)

    def _check_open(self) -> None:
        if self._closed.was_notified:
            raise HoldfastError("the log reader is closed", Code.SHUTTING_DOWN)

    def _check_usable(self) -> None:
        if self._failure:
            raise copy_of(self._failure)
        self._core.check_open()

    def _raise_error(self) -> None:
        error, self._error = self._error, None
        if error:
            self._has_missed = isinstance(error, MessagesMissed)
            raise error

    def _wait(self, until: float) -> Flow[None]:
        """Waits until a message is ready or the reader is closed. `until` limits only the wait for new messages."""
        while not self._closed.was_notified:
            self._check_usable()
            if self._fill():
                return
            self._raise_error()
            fetch = self._fetch(wait=not self._has_more)
            if fetch.wait and self._core.now >= until:
                return
            yield from self._pause(fetch, until if fetch.wait else float("inf"))

    def _pause(self, fetch: Fetch, until: float) -> Flow[None]:
        fetch.is_awaited = True
        if fetch.is_started:
            yield Wait(until, self._changed, (self._closed,))
            return
        yield Wait(min(until, self._core.now + POLL_SECONDS), self._changed, (self._closed,))
        if not self._core.can_spawn and not fetch.is_started:
            # No thread can be started. A long poll in the caller's thread would exceed its timeout.
            fetch.wait = False
            yield from self._run(fetch)

    def _fill(self) -> bool:
        """Decodes batches until a message is ready. Returns whether one is."""
        while not self._ready and self._batches:
            first, batch = entry = self._batches[0]
            # The position skips the delivered messages if an interrupt has left their batch in the buffer. It must not apply to other
            # batches, because a restored log can have the same positions as another log under the prefix.
            if entry is self._decoded:
                first = max(first, self.position)
            self._decoded = entry
            try:
                self._ready.extend(decode_batch(batch, first))
            except Malformed as fault:
                log = batch.log if isinstance(batch, NamedBatch) else self._read[0]
                problem = f"protocol error: invalid batch at position {batch.position} of the log {log!r}: {fault}"
                raise HoldfastError(problem, Code.BAD_FRAME) from None
            self._batches.popleft()
        return bool(self._ready)

    def _take(self, count_max: int, is_strict: bool = False) -> list[Message]:
        taken: list[Message] = []
        room = self._bytes_max
        while len(taken) < count_max and (self._ready or self._refill()):
            room -= len(self._ready[0].value)
            if room < 0 and taken:
                break
            taken.append(self._ready.popleft())
            self.position = taken[-1].position + 1
        # Restored copies of a log have equal positions. A commit between two such messages must not skip the second.
        while taken and (self._ready or self._refill()) and self._ready[0].position < self.position:
            if is_strict:
                self.position = self._ready[0].position
            else:
                taken.append(self._ready.popleft())
        if not self._ready and not self._batches:
            self.position = self._next or self.position
        if taken and self._has_more and len(self._batches) <= self._page_batches and not self._has_prefetched:
            self._has_prefetched = True
            self._fetch(wait=False)
        return taken

    def _refill(self) -> bool:
        """Like `_fill`, but leaves an invalid batch to the next call, so that the messages before it are delivered."""
        try:
            return self._fill()
        except HoldfastError:
            return False

    def _fetch(self, wait: bool) -> Fetch:
        """Returns the outstanding request of this kind, or starts one."""
        fetch = self._fetches.get(wait)
        if fetch is None or not fetch.is_outstanding():
            fetch = Fetch(self._read, wait)
            self._core.spawned.append(self._run(fetch))
            self._fetches[wait] = fetch
        return fetch

    def _run(self, fetch: Fetch) -> Flow[None]:
        if fetch.is_started:
            return
        fetch.is_started = True
        # Only the first attempt is a long poll. A retry that waited again at another node would exceed the deadline.
        attempts, retry = iter([self._request(fetch.read._replace(wait=fetch.wait))]), self._request(fetch.read)
        lane, hold = (Lane.WATCH, WAIT_SECONDS) if fetch.wait else (None, 0.0)
        answer: None | Page | HoldfastError = None
        try:
            self._check_open()
            until = self._core.until(self._timeout)
            answer, _ = yield from self._core.exchange(
                lambda: next(attempts, retry), until, self._page_kind, lane=lane, cancel=fetch.cancel, hold_seconds=hold
            )
        except HoldfastError as error:
            answer = error
        finally:
            self._core.end_reads.pop(fetch.done, None)
            fetch.done.notify()
        if isinstance(answer, Fenced):
            self._end(answer)
        elif fetch.read is self._read and isinstance(answer, Page):
            fetch.is_caught_up = not answer.batches and not answer.more
            self._add(answer)
        elif fetch.read is self._read and isinstance(answer, HoldfastError) and fetch.is_awaited:
            self._error = answer
        self._changed.notify()

    def _request(self, read: Read) -> Read | LogConsume:
        return read

    def _end(self, error: HoldfastError) -> None:
        self._failure = self._failure or error
        self._changed.notify()

    def _add(self, page: Any) -> None:
        if not self._ready and not self._batches:
            self.position = page.start if page.batches else page.next
        self._batches.extend((page.start, batch) for batch in page.batches)
        if (following := self._read.after(page)) != self._read or not self._next:
            self._read = following
        self._next, self._has_more, self._page_batches = page.next, page.more, len(page.batches)
        self._error, self._has_missed, self._has_prefetched = None, False, False


class BoundedReaderState(ReaderState):
    """A reader that ends before a position or a time, or at the end that the logs have when it first catches up."""

    def __init__(self, core: Core, read: Read, before: int | None, until_ms: int | None, timeout: float | None) -> None:
        super().__init__(core, read, MESSAGES_MAX, BYTES_MAX, timeout)
        self._before = float("inf") if before is None else before
        self._until_ms = float("inf") if until_ms is None else until_ms
        self._has_ended = False

    def next_within_bounds(self) -> Flow[list[Message]]:
        """Returns the next messages, or none once the reader has ended."""
        while not self._has_ended and not self._fill():
            self._check_usable()
            if not self._has_more or (self._next and self._next >= self._before):
                return []
            self._raise_error()
            yield from self._pause(self._fetch(wait=False), float("inf"))
        if self._has_ended:
            return []
        taken = self._take(self._messages_max)
        within = list(itertools.takewhile(lambda message: message.position < self._before and message.time_ms < self._until_ms, taken))
        self._has_ended = len(within) < len(taken)
        return within


class ConsumerState(ReaderState):
    """A reader whose position the cluster stores in a cursor."""

    def __init__(
        self, core: Core, log: LogState, name: bytes, opened: LogWritten, messages_max: int, bytes_max: int, timeout: float | None
    ) -> None:
        super().__init__(core, log.first_read(AtPosition(opened.number)), messages_max, bytes_max, timeout)
        self._log = log.name
        self._name = name
        self._epoch = opened.revision
        self._sequence = 0
        self._process = current_process()
        self._is_committing = False

    @classmethod
    def open(
        cls, core: Core, log: LogState, name: Text, start: ReadStart, messages_max: int, bytes_max: int, timeout: float | None
    ) -> Flow[ConsumerState]:
        check_limits(messages_max, bytes_max)  # Invalid limits must raise before the open fences the previous consumer.
        cursor = to_bytes(name)
        try:
            position = yield from log.position_of(start, timeout)
        except MessagesMissed:
            position = 1  # Only a new consumer misses those messages, and this position reports them to it.
        action = OpenAt(cursor, position) if position else OpenCursor(CursorKind.CONSUMER, cursor)
        write = LogWrite(NO_SESSION, (), [LogOperation(log.name, action)])
        opened = yield from core.call(lambda: write, core.until(timeout), LogWritten)
        return cls(core, log, cursor, opened, messages_max, bytes_max, timeout)

    def commit(
        self, operations: Iterable[Operation], appends: Mapping[Text, Iterable[Appendable]], position: int | None, timeout: float | None
    ) -> Flow[None]:
        # Iterate before the call starts, because the application's generator must not run inside the client.
        batches = {log: list_of_messages(values) for log, values in appends.items()}
        actions = [LogOperation(log, AppendBatch(None, encode_batch(values))) for log, values in batches.items() if values]
        on_keys, on_logs = split_operations(operations)
        return self._commit(on_keys, actions + on_logs, position, timeout)

    def _commit(self, operations: list[Operation], appends: list[LogOperation], position: int | None, timeout: float | None) -> Flow[None]:
        self._check_usable()
        self._check_open()
        if self._is_committing:
            raise RuntimeError("another commit of this consumer is in progress")
        position = self.position if position is None else position
        check(0 <= position <= self.position, f"cannot commit the position {position}: the consumer has only reached {self.position}")
        advance = AdvanceCursor(CursorKind.CONSUMER, self._name, self._epoch, self._sequence, position)
        write = LogWrite(NO_SESSION, operations, [LogOperation(self._log, advance), *appends])
        encode_body(write)  # An invalid argument must not count as a commit with an unknown outcome.
        yield Undo(lambda: self._end(error_of(Error(Code.SHUTTING_DOWN, Certainty.UNKNOWN, "a commit was cancelled; reopen the consumer"))))
        self._is_committing = True
        try:
            yield from self._core.call(lambda: write, self._core.until(self._timeout if timeout is None else timeout), LogWritten)
        except HoldfastError as error:
            self._end(error)
            raise
        self._sequence, self._is_committing = self._sequence + 1, False

    def _request(self, read: Read) -> Read | LogConsume:
        return read.by_consumer(self._name, self._epoch)

    def _check_usable(self) -> None:
        if not self._process.is_current():
            problem = f"the consumer belongs to process {self._process.pid} and cannot be used after a fork; open one in this process"
            raise Fenced(problem, Code.FENCED)
        super()._check_usable()


def check_limits(messages_max: int, bytes_max: int) -> None:
    check(messages_max >= 1 and bytes_max >= 1, f"messages_max and bytes_max must be at least 1, got {messages_max} and {bytes_max}")
