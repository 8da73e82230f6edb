"""Leader election, built from a lock and a key with the same name (docs/reference/protocol.md, section 6)."""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from typing import NamedTuple

from . import _messages as messages
from ._calls import Stream
from ._claims import Claim
from ._codec import Text, to_bytes
from ._core import Core
from ._links import AdaptiveDeadline
from ._locks import Guard, LockState
from ._messages import Certainty, Error, Origin
from ._sessions import SessionState, State, quietly
from ._steps import Flow, Signal, Wait
from ._traffic import Lane
from ._transactions import Delete, ModRevision, Operation, Put, Require, holds
from ._types import TIMED, Event, EventKind
from ._watches import WatchStream
from .errors import Code, Compacted, NotHolder, error_of

KEY_PREFIX = b"elections/"
"""The prefix of an election's key, which keeps elections from overwriting application keys."""


class Leader(NamedTuple):
    """The leader of an election, as reported by `Client.observe`."""

    value: bytes
    """The value that the leader published with `campaign` or `proclaim`."""
    session: int
    """The ID of the leader's session."""
    revision: int
    """The revision at which the leader published the value."""


class LeadershipState(LockState):
    """The state of an election candidate. The leader holds the election's lock and publishes its value in the election key."""

    def __init__(self, core: Core, name: bytes, value: Text, session: SessionState, wait: float | None) -> None:
        super().__init__(core, Claim((name,)), session, session.ttl, wait)
        self._value = value
        self._revision = 0
        """The revision of this leader's last update of the election key."""
        self._is_update_pending = False
        """Whether the last update of the election key has an unknown outcome and is being retried in the background."""
        self._update_done = Signal()
        self._resigned: set[object] = set()
        """The threads or tasks that resigned before the end of their `with` block."""

    def enter(self, guard: Guard | None = None) -> Flow[None]:
        yield from super().enter(guard)
        self._resigned.discard(self._core.caller())
        try:
            yield from self.proclaim(self._value, None)
        except BaseException:
            self.abandon_own()
            raise

    def resign(self, timeout: float | None) -> Flow[None]:
        self.held()
        self._resigned.add(self._user().owner)
        yield from self.release(timeout)

    def exit(self) -> Flow[None]:
        # Skip the release if the calling thread or task has already resigned. Another one may now be the leader through this
        # object.
        if self._core.caller() in self._resigned:
            self._resigned.discard(self._core.caller())
        elif self._granted():
            yield from self.release(None)

    def proclaim(self, value: Text, timeout: float | None) -> Flow[int]:
        name, session = self.names[0], self.holder()
        put: list[Operation] = [Require(holds(name, self.held())), Put(KEY_PREFIX + name, value, session.id)]
        return (yield from self._change(session, put, timeout))

    def _release(self, session: SessionState, token: int, timeout: float | None) -> Flow[None]:
        # Delete the key before releasing the lock, so that the key cannot outlive the leadership.
        # After an error, the caller releases the lock in the background.
        yield from self._delete_key(session, token, timeout)
        yield from super()._release(session, token, timeout)

    def _release_in_background(self, session: SessionState, token: int) -> Flow[None]:
        # Release the lock even if deleting the election key fails. A stale key is better than an election that no candidate can win.
        yield from quietly(self._delete_key(session, token, session.ttl))
        yield from super()._release_in_background(session, token)

    def _delete_key(self, session: SessionState, token: int, timeout: float | None) -> Flow[None]:
        """Deletes the election key if this candidate still leads, or if its lock was revoked but the key is unchanged."""
        name, key = self.names[0], KEY_PREFIX + self.names[0]
        try:
            yield from self._change(session, [Require(holds(name, token)), Delete(key)], timeout)
        except NotHolder:
            # This condition needs the permission to read the key, which a candidate may lack.
            yield from quietly(self._change(session, [Require(ModRevision(key) == self._revision), Delete(key)], timeout))

    def _change(self, session: SessionState, change: Sequence[Operation], timeout: float | None) -> Flow[int]:
        """Updates the election key. First waits for the previous update, so that the older update cannot overwrite this one."""
        until = self._core.until(timeout)
        while self._is_update_pending and self._core.now < until and session.state() is not State.LOST:
            yield Wait(until, self._update_done)
        if session.state() is State.LOST:
            raise session.lost()
        if self._is_update_pending:
            problem = "the previous update of the election key is still in flight; retry later"
            raise error_of(Error(Code.TIMEOUT, Certainty.NOT_DONE, problem))

        def build(origin: Origin) -> messages.Transaction:
            return messages.Transaction(origin, change)

        left = None if isinstance(until, AdaptiveDeadline) else until - self._core.now
        done = yield from session.write(build, left, messages.TransactionDone, self._finish_in_background, Lane.CONTROL)
        self._revision = done.revision
        return done.revision

    def _finish_in_background(self, change: Flow[messages.TransactionDone]) -> None:
        def finish() -> Flow[None]:
            try:
                self._revision = (yield from change).revision
            finally:
                self._is_update_pending = False
                self._update_done.notify()

        self._core.spawned.append(quietly(finish()))
        self._is_update_pending = True


class LeaderStream(Stream[Leader | None]):
    """The successive leaders of an election, with `None` while there is no leader."""

    def __init__(self, core: Core, timeout: float | None, name: Text) -> None:
        super().__init__(core, timeout)
        self._watch = messages.Watch(KEY_PREFIX + to_bytes(name), None, EventKind.ANY, False, False, False)
        self._events = self._begin()

    def fetch(self) -> Flow[bool]:
        try:
            events = yield from self._events.next(None)
        except Compacted:
            # The caller fell so far behind that the events were compacted. Restart from the current leader.
            self._close_events()
            self._events = self._begin()
            events = yield from self._events.next(None)
        self.revision = self._events.revision
        # An empty batch means that the election key did not exist when the watch began, so there is no leader.
        self.ready.extend([_leader(event) for event in events] or [None])
        return True

    def _begin(self) -> WatchStream:
        events = WatchStream(self._core, self._timeout, self._watch).mirror()
        # Cancel the watch on the node when the application drops this observer.
        self._close_events = weakref.finalize(self, events.close)
        self._close_events.atexit = False
        return events


def _leader(event: Event) -> Leader | None:
    """Returns the new leader from a watch event on the election key, or `None` if the key was deleted or has no session."""
    if event.item is None or not 0 < event.item.end < TIMED:
        return None
    return Leader(event.item.value, event.item.end, event.revision)
