"""Watches: events in order, without gaps or duplicates.

The long poll runs in the background and callers only wait for it. A caller that times out or is cancelled therefore leaves the
request outstanding, and the progress that the node reports in its reply is never lost.
"""

from __future__ import annotations

from typing import Optional

from . import _messages as messages
from ._calls import RangeStream, Stream
from ._core import Core
from ._process import current_process
from ._steps import Flow, Signal, Wait
from ._types import EVERYTHING, ChangePosition, Consistency, Event, Order
from .errors import Code, Compacted, HoldfastError

WAIT_SECONDS = 30.0
"""The longest time for which a node holds a long poll."""
POLL_SECONDS = 0.1
"""The polling interval while no background thread can be started."""


class LongPoll:
    """One outstanding request."""

    def __init__(self) -> None:
        self.process = current_process()
        self.is_done = False
        self.error: Optional[HoldfastError] = None


class WatchStream(Stream[Event]):
    """The events of a watch. Each request resumes from the previous response's position, so any node can serve it."""

    def __init__(self, core: Core, timeout: Optional[float], watch: messages.Watch) -> None:
        super().__init__(core, timeout)
        self._watch = watch
        self._before = watch.after
        """The position before the first event in `ready`."""
        self._keys: Optional[RangeStream] = None
        """The initial keys that a mirror must deliver before any change."""
        self._batches = 0
        """The number of replies with events so far. A reply is stale if this number changed while its request was outstanding."""
        self._poll: Optional[LongPoll] = None
        self._changed = Signal()
        self._closed = Signal()

    def open(self) -> Flow[WatchStream]:
        """Fixes the watch's start position, so that every later change is delivered."""
        yield from self._read(wait=False)
        return self

    def mirror(self) -> WatchStream:
        """Makes the watch deliver the current keys first."""
        scan = messages.Scan(Consistency.LINEARIZABLE, 0, self._watch.keys, Order.ASCENDING, 0, self._watch.keys_only, EVERYTHING)
        self._keys = RangeStream(self._core, self._timeout, scan)
        return self

    def close(self) -> None:
        """Cancels the long poll and wakes the callers. Safe in a finalizer."""
        self._closed.notify()
        self._changed.notify()

    def upto(self) -> Optional[ChangePosition]:
        """The position up to which all events were consumed; `None` while a mirror delivers its initial keys."""
        if not self.ready or self._before is None:
            return None if self.ready or self._keys else self._watch.after
        # Some events of the next revision may have been consumed. Redelivering them is better than skipping the rest.
        return max(self._before, ChangePosition(self.ready[0].revision - 1))

    def fetch(self) -> Flow[bool]:
        if self._keys and not self._closed.was_notified:
            yield from self._read_keys(self._keys)
        else:
            yield from self._wait(float("inf"))
        return not self._closed.was_notified

    def next(self, wait: Optional[float]) -> Flow[list[Event]]:
        """Returns the next batch of events. It is empty after `wait` seconds without a change, or if a mirror starts with no
        keys.
        """
        until = float("inf") if wait is None else self._core.now + wait
        while self._keys and not self.ready and not self._closed.was_notified:
            if (yield from self._read_keys(self._keys)):
                return self._take_all()
        yield from self._wait(until)
        if not self.ready and not self._closed.was_notified:
            try:
                yield from self._read(wait=False)
            except Compacted:
                # The node may have accepted the outstanding request before the compaction. Its reply decides.
                if not self._outstanding():
                    raise
        if self._closed.was_notified:
            raise HoldfastError("the watcher is closed", Code.SHUTTING_DOWN)
        return self._take_all()

    def _take_all(self) -> list[Event]:
        events = list(self.ready)
        self.ready.clear()
        return events

    def _outstanding(self) -> Optional[LongPoll]:
        poll = self._poll
        return poll if poll and not poll.is_done and poll.process.is_current() else None

    def _wait(self, until: float) -> Flow[None]:
        """Waits until events are ready, the deadline has passed or the watch is closed."""
        core = self._core
        while not self.ready and not self._closed.was_notified and core.now < until:
            core.check_open()
            poll = self._outstanding()
            if poll is None:
                poll = LongPoll()
                core.spawned.append(self._run(poll))
                self._poll = poll
                # The runner now tries to start the flow, and updates `can_spawn`.
                yield Wait(core.now)
            elif core.can_spawn:
                yield Wait(until, self._changed)
            else:
                yield Wait(min(until, core.now + POLL_SECONDS), self._changed)
                yield from self._read(wait=False)
            if poll.error and not self.ready and not self._closed.was_notified:
                raise poll.error

    def _run(self, poll: LongPoll) -> Flow[None]:
        try:
            # A reply without events only reports progress, and the application may not call `next` for a long time.
            batches = self._batches
            while self._batches == batches and not self._closed.was_notified:
                yield from self._read(wait=True)
        except HoldfastError as error:
            poll.error = error
        finally:
            poll.is_done = True
            self._changed.notify()

    def _read(self, wait: bool) -> Flow[None]:
        """Sends one request from the current position and applies the reply."""
        until = self._core.until(self._timeout) + (WAIT_SECONDS if wait else 0.0)
        after, batches = self._watch.after, self._batches

        def build() -> messages.Watch:
            nonlocal after, batches, wait
            # Only the first attempt waits: a second node would wait beyond the deadline.
            watch, wait = self._watch._replace(wait=wait), False
            after, batches = watch.after, self._batches
            return watch

        while True:
            try:
                answer, _ = yield from self._core.exchange(build, until, messages.Events, cancel=self._closed)
                break
            except Compacted:
                # A concurrent request may have advanced the position beyond the compaction.
                if self._watch.after == after:
                    raise
        if self._batches == batches:
            self._apply(answer)

    def _apply(self, answer: messages.Events) -> None:
        position = self._watch.after
        upto = answer.upto if position is None else max(position, answer.upto)
        if not self.ready:
            self._before = position
        self._batches += bool(answer.events)
        self.ready.extend(answer.events)
        self._watch, self.revision = self._watch._replace(after=upto), upto.revision
        self._changed.notify()

    def _read_keys(self, keys: RangeStream) -> Flow[bool]:
        """Reads one page of a mirror's keys. Returns whether this call completed them."""
        yield from keys.fetch()
        if self._keys is not keys:
            return False
        self.ready.extend([Event(item.mod_revision, 0, "", key, item, None) for key, item in keys.ready])
        keys.ready.clear()
        self.revision = keys.revision
        if not keys.more:
            self._watch, self._keys = self._watch._replace(after=ChangePosition(keys.revision)), None
        return not keys.more
