"""Watches, which deliver events in order, without gaps or duplicates.

A background task receives the events, and callers only wait for that task. If a caller times out or is cancelled, the watch stays
open on the node and no progress report is lost. After a reconnect, the task opens a new stream from the watcher's position.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from . import _messages as messages
from ._calls import RangeStream, Stream
from ._codec import new_record
from ._core import Core
from ._messages import Certainty, Error, Events
from ._process import current_process
from ._steps import Flow, Signal, Wait
from ._subscriptions import BUFFER_BYTES_MAX, ProgressReply, Subscription, sizes_of
from ._traffic import Lane
from ._types import EVERYTHING, ChangePosition, Consistency, Event, Order
from .errors import Code, Compacted, HoldfastError

STREAM_SILENCE_SECONDS = 32.0
"""The longest time between two messages on a healthy watch stream, excluding network delay."""
POLL_SECONDS = 0.1
"""The interval at which a watch polls its node if the process cannot start a background task or a stream for it."""


class ProgressRequest:
    """A request for the current revision on a watch stream. Callers that ask before the request is sent share its result."""

    def __init__(self) -> None:
        self.is_done = False
        self.revision: int | None = None
        """The reported revision; `None` if the request failed."""


class Receiver:
    """One run of the background task that receives a watcher's events."""

    def __init__(self) -> None:
        self.process = current_process()
        self.is_done = False
        self.error: HoldfastError | None = None
        self.subscription: Subscription | None = None
        """The open stream, if any."""
        self.progress: ProgressRequest | None = None
        """The progress request that the background receiver has yet to send on the watch stream."""


class WatchStream(Stream[Event]):
    """The events of a watch. Each request resumes from the previous response's position, so any node can serve it."""

    def __init__(self, core: Core, timeout: float | None, watch: messages.Watch) -> None:
        super().__init__(core, timeout)
        self._watch = watch
        self._before = watch.after
        """The position before the first event in `ready`."""
        self._keys: RangeStream | None = None
        """The range read of the existing keys, which `Client.mirror` delivers before any change. `None` if no such read is pending."""
        self._sizes: deque[int] = deque()
        """The size of each event in `ready`, preceded by those of consumed events. Delivery is faster if it leaves them here."""
        self._sizes_sum = 0
        self._progress_target: int | None = None
        """A revision that `request_progress` has reported but the watch has not reached yet. `next` catches up to it without waiting."""
        self._receiver: Receiver | None = None
        self._changed = Signal()
        self._closed = Signal()

    def open(self) -> Flow[WatchStream]:
        """Opens the watch by fetching its start position from a node. Every change after that position is delivered."""
        yield from self._read(self._core.until(self._timeout), awaits_login=False)
        return self

    def mirror(self) -> WatchStream:
        """Makes the watch deliver the existing keys of its range as put events, before any changes."""
        scan = messages.Scan(Consistency.LINEARIZABLE, 0, self._watch.keys, Order.ASCENDING, 0, self._watch.keys_only, EVERYTHING)
        self._keys = RangeStream(self._core, self._timeout, scan)
        return self

    def close(self) -> None:
        """Cancels the watch's stream, and wakes the waiting callers. Safe to call from a finalizer."""
        self._closed.notify()
        self._changed.notify()

    def upto(self) -> ChangePosition | None:
        """The position up to which all events were consumed. `None` while `Client.mirror` is still delivering the existing keys."""
        try:
            unread = self.ready[0]
        except IndexError:
            return None if self._keys else self._watch.after
        # Report the position before the first unread revision. If that revision was partly consumed, a resumed watch repeats some
        # events but skips none.
        return None if self._before is None else max(self._before, ChangePosition(unread.revision - 1))

    def pop(self) -> list[Event]:
        if not (taken := super().pop()):
            self._check_progress_target()
        return taken

    def fetch(self) -> Flow[bool]:
        if self._keys and not self._closed.was_notified:
            yield from self._read_keys(self._keys)
        else:
            yield from self._wait(float("inf"))
        return not self._closed.was_notified

    def next(self, wait: float | None) -> Flow[list[Event]]:
        """Returns the next batch of events.

        The batch is empty if `wait` seconds pass without a change, or if `Client.mirror` finds no existing keys. It is also empty
        if the watch reaches the revision from `request_progress` without further events.
        """
        until = float("inf") if wait is None else self._core.now + wait
        while True:
            while self._keys and not self.ready and not self._closed.was_notified:
                if (yield from self._read_keys(self._keys)):
                    return self._take_all()
            if self._progress_target is not None and not self.ready and not self._keys:
                yield from self._catch_up(self._progress_target, self._core.until(self._timeout))
                self._check_open()
                return self._take_all()
            if not self._keys:
                yield from self._wait(until)
                if not self.ready and not self._closed.was_notified:
                    yield from self._refresh()
            self._check_open()
            # Before the deadline, the batch is empty only if an iterating thread has taken its events.
            if (events := self._take_all()) or self._core.now >= until:
                return events

    def request_progress(self, timeout: float | None) -> Flow[int]:
        """Returns the cluster's current revision (linearizable). Also fetches the events up to that revision, if the buffer has room."""
        self._check_open()
        until = self._core.until(self._timeout if timeout is None else timeout)
        revision = yield from self._stream_progress(until)
        if revision is None:
            self._check_open()
            # Send a watch request without a start position. The node responds with its current position.
            probe = self._watch._replace(after=None)
            reply, _ = yield from self._core.exchange(lambda: probe, until, Events, cancel=self._closed, awaits_login=not self._keys)
            revision = reply.upto.revision
            if not self._keys:
                yield from self._catch_up(revision, until)
        self._check_open()
        if not self._has_received(revision):
            self._progress_target = max(revision, self._progress_target or 0)
        return revision

    def _check_open(self) -> None:
        if self._closed.was_notified:
            raise HoldfastError("the watcher is closed", Code.SHUTTING_DOWN)

    def _is_full(self) -> bool:
        self._drop_consumed_sizes()
        return self._sizes_sum >= BUFFER_BYTES_MAX

    def _drop_consumed_sizes(self) -> None:
        if not self.ready:
            self._sizes.clear()
            self._sizes_sum = 0
        for _ in range(len(self._sizes) - len(self.ready)):
            self._sizes_sum -= self._sizes.popleft()

    def _has_received(self, revision: int) -> bool:
        return self._watch.after is not None and self._watch.after.revision >= revision

    def _check_progress_target(self) -> None:
        if self._progress_target is not None and self._has_received(self._progress_target):
            self._progress_target = None

    def _take_all(self) -> list[Event]:
        self._check_progress_target()
        # Copying and then clearing the deque would repeat an event that an iterating thread takes in between.
        events: list[Event] = []
        with suppress(IndexError):
            events.extend(iter(self.ready.popleft, None))
        return events

    def _running(self) -> Receiver | None:
        receiver = self._receiver
        return receiver if receiver and not receiver.is_done and receiver.process.is_current() else None

    def _wait(self, until: float) -> Flow[None]:
        """Waits until events are ready, the deadline has passed or the watch is closed."""
        core = self._core
        while not self.ready and not self._closed.was_notified and core.now < until:
            core.check_open()
            receiver = self._running()
            if receiver is None:
                receiver = Receiver()
                core.spawned.append(self._receive(receiver))
                self._receiver = receiver
                # Yield once, so that the runner tries to start the background receiver and updates `can_spawn`.
                yield Wait(core.now)
            elif core.can_spawn:
                yield Wait(until, self._changed)
            else:
                yield Wait(min(until, core.now + POLL_SECONDS), self._changed)
                yield from self._read(core.until(self._timeout))
            if receiver.error and not self.ready and not self._closed.was_notified:
                raise receiver.error

    def _refresh(self) -> Flow[None]:
        """Fetches the watch's current position from a node, after a wait for events has timed out."""
        until = self._core.until(self._timeout)
        if (yield from self._stream_progress(until)) is None and not self.ready and not self._closed.was_notified:
            try:
                yield from self._read(until)
            except Compacted:
                # The background receiver's stream may have been opened before the compaction, and may still be valid. Report the
                # error only if no receiver is running.
                if not self._running():
                    raise

    def _catch_up(self, revision: int, until: float) -> Flow[None]:
        """Fetches events without a stream, until the watch reaches `revision` or its buffer is full."""
        core = self._core
        while not self._has_received(revision) and not self._is_full() and not self._closed.was_notified:
            try:
                yield from self._resumable.run(self._watch.after, lambda: self._read(until))
            except Compacted:
                # The watch's background request may still be valid: its node reports progress shortly after a compaction. If that
                # request is running, wait and retry.
                if not self._running():
                    raise
                yield Wait(min(until, core.now + POLL_SECONDS), self._changed)

    def _stream_progress(self, until: float) -> Flow[int | None]:
        """Asks for the current revision on the open watch stream. Returns `None` if there is no stream or the request fails."""
        core, receiver = self._core, self._running()
        subscription = receiver.subscription if receiver else None
        if receiver is None or subscription is None:
            return None
        request = receiver.progress = receiver.progress or ProgressRequest()
        subscription.arrived.notify()
        # Wait only half of the remaining time, so that another node can be tried if this one does not reply.
        until = core.now + (until - core.now) / 2
        while not request.is_done and receiver.subscription is subscription and not self._closed.was_notified and core.now < until:
            core.check_open()
            yield Wait(until, self._changed)
        return request.revision

    def _receive(self, receiver: Receiver) -> Flow[None]:
        """Receives events in the background. Ends when the buffer is full or a poll has returned events; `_wait` restarts it."""
        core, failures = self._core, 0
        try:
            while not self._closed.was_notified and not self._is_full():
                reply, after = yield from self._request(core.until(self._timeout), as_stream=True)
                if isinstance(reply, Events):
                    self._apply(reply, after)
                    # The runner could not open a stream. Keep polling until there are events, so that the position keeps up with
                    # compaction even if the application does not call `next` for a long time.
                    if reply.events:
                        return
                    yield Wait(core.now + POLL_SECONDS, self._closed)
                    continue
                receiver.subscription = reply
                error, frames = yield from self._consume(receiver, reply, after)
                receiver.subscription = receiver.progress = None
                reply.cancel()
                self._changed.notify()
                if error:
                    # Retry after any stream error. If the error is permanent, the next request raises it.
                    failures = 1 if frames > 1 else failures + 1
                    yield from core.fail_over(reply.address, error, failures)
        except HoldfastError as error:
            receiver.error = error
        finally:
            receiver.is_done = True
            self._changed.notify()

    def _consume(self, receiver: Receiver, subscription: Subscription, after: ChangePosition | None) -> Flow[tuple[Error | None, int]]:
        """Buffers the events of a watch stream that began at `after`. Returns the stream's error, if any, and the number of batches."""
        core, frames = self._core, 0
        until = core.until(self._timeout) + STREAM_SILENCE_SECONDS
        progress: ProgressRequest | None = None
        while not self._closed.was_notified and not core.closed and not self._is_full():
            if receiver.progress and not progress:
                progress, receiver.progress = receiver.progress, None
                subscription.request_progress()
            reply = subscription.take()
            if isinstance(reply, Events):
                if not self._apply(reply, after, subscription.taken_sizes):
                    break
                after, frames, until = reply.upto, frames + 1, core.until(self._timeout) + STREAM_SILENCE_SECONDS
            elif isinstance(reply, ProgressReply) and progress:
                if isinstance(reply.message, messages.WatchProgressed):
                    progress.revision = reply.message.revision
                    self._apply(Events(ChangePosition(reply.message.revision), False, ()), after)
                progress.is_done, progress = True, None
                self._changed.notify()
            elif isinstance(reply, Error):
                return reply, frames
            elif reply is not None:
                problem = f"{subscription.address}: protocol error: unexpected response {type(reply).__name__} on a watch stream"
                return Error(Code.INTERNAL, Certainty.NOT_DONE, problem), frames
            elif core.now >= until:
                # The watch stream has timed out. Pings cannot detect this case, in which the node is alive but no longer serves the stream.
                return Error(Code.TIMEOUT, Certainty.NOT_DONE, f"{subscription.address}: the watch stream went silent"), frames
            else:
                yield subscription.wait(until, self._closed)
        return None, frames

    def _read(self, until: float, awaits_login: bool = True) -> Flow[None]:
        """Fetches the available events with one request, and buffers them."""
        reply, after = yield from self._request(until, as_stream=False, awaits_login=awaits_login)
        assert isinstance(reply, Events)
        self._apply(reply, after)

    def _request(
        self, until: float, as_stream: bool, awaits_login: bool = True
    ) -> Flow[tuple[Events | Subscription, ChangePosition | None]]:
        """Requests events from the watch's current position. Returns the reply and the position that the request used."""
        after = self._watch.after

        def build() -> messages.Watch:
            nonlocal after
            watch = self._watch
            after = watch.after
            return watch

        expected: tuple[type[Events | Subscription], ...] = (Events, Subscription)
        lane = Lane.WATCH if as_stream else None
        while True:
            try:
                reply, _ = yield from self._core.exchange(
                    build, until, *expected, lane=lane, cancel=self._closed, as_stream=as_stream, awaits_login=awaits_login
                )
                return reply, after
            except Compacted:
                # Report the compaction only if the watch's position is unchanged. A concurrent request may have advanced it beyond
                # the compaction.
                if self._watch.after == after:
                    raise

    def _apply(self, reply: Events, after: ChangePosition | None, sizes: Sequence[int] = ()) -> bool:
        """Buffers a reply's events and advances the watch. `after` is the request's position. Returns `False` if a retry is needed.

        `sizes` are those of the reply's events, if the caller has them.
        """
        position, events = self._watch.after, reply.events
        if position is not None and position != after:
            # A concurrent request has advanced the watch's position, so some or all of this reply's events are duplicates.
            if reply.upto <= position:
                return True
            if position.changes and events:
                # The position is inside a revision, and its count includes changes to unwatched keys. The duplicate events cannot
                # be identified, so the caller must request them again.
                return False
            events, sizes = [event for event in events if event.revision > position.revision], ()
        upto = reply.upto if position is None else max(position, reply.upto)
        if not self.ready:
            self._before = position
        self._enqueue(events, sizes)
        self._watch, self.revision = self._watch._replace(after=upto), upto.revision
        self._changed.notify()
        return True

    def _enqueue(self, events: Sequence[Event], sizes: Sequence[int] = ()) -> None:
        self._drop_consumed_sizes()
        sizes = sizes or sizes_of(events)
        self._sizes.extend(sizes)
        self._sizes_sum += sum(sizes)
        self.ready.extend(events)

    def _read_keys(self, keys: RangeStream) -> Flow[bool]:
        """Reads one page of the existing keys for `Client.mirror`, as put events. Returns whether this call read the last page."""
        yield from keys.fetch()
        if self._keys is not keys:
            return False
        self._enqueue([new_record(Event, (item.mod_revision, 0, "", key, item, None)) for key, item in keys.ready])
        keys.ready.clear()
        self.revision = keys.revision
        if not keys.more:
            self._watch, self._keys = self._watch._replace(after=ChangePosition(keys.revision)), None
        return not keys.more
