"""Sessions: keep-alives and deduplicated writes, without I/O. Shared by the threaded and asyncio clients."""

from __future__ import annotations

import functools
from collections import deque
from collections.abc import Callable
from enum import Enum
from typing import Any

from . import _messages as messages
from ._batches import Part, is_read
from ._calls import Writes
from ._claims import Claim
from ._codec import Text, to_bytes
from ._core import BACKOFF_SECONDS_MAX, Core
from ._messages import NO_SESSION, Certainty, Error, LockGranted, Origin
from ._process import current_process
from ._sequences import RESERVED, RESERVED_FROM_ACQUIRES, WINDOW, Request, Sequences
from ._steps import Callback, Flow, Signal, Undo, Wait
from ._traffic import Lane
from ._transactions import stores
from .errors import Code, HoldfastError, SessionLost, check, error_of

QUEUED_SECONDS = 1.0
"""An acquire that has no reply after this time, plus twice the cluster's latency, is assumed to be waiting for its lock."""
WINDOW_FULL = (
    f"request expired in the client's queue: a session's requests must stay within {WINDOW:,} of its oldest unanswered one, so "
    "this session cannot send more requests until its oldest one completes; use a separate session for long lock waits"
)
FOREVER_MS = 2**64 - 1
TTL_SECONDS_MIN = 1.0
TTL_SECONDS_MAX = 86_400.0


class State(Enum):
    """The state of a session, as the client sees it.

    - `SAFE`: keep-alives are acknowledged.
    - `JEOPARDY`: no keep-alive was acknowledged for two thirds of the TTL. The session may still recover.
    - `LOST`: no keep-alive was acknowledged for the full TTL, or the session has ended. This state is final.
    """

    SAFE = "safe"
    """Keep-alives are acknowledged."""
    JEOPARDY = "jeopardy"
    """No keep-alive was acknowledged for two thirds of the TTL. Start no new work until the session is safe again."""
    LOST = "lost"
    """The session has ended or must be assumed to have expired. Stop the work that its locks protect."""


class Listener:
    """Passes session state changes to one application callback, in order. It runs in the background, so it delays no other work."""

    def __init__(self, function: Callable[[State], object]) -> None:
        self._function = function
        self._states: deque[State] = deque()

    def notify(self, core: Core, state: State) -> None:
        self._states.append(state)
        if len(self._states) == 1:
            core.spawned.append(self._deliver())

    def _deliver(self) -> Flow[None]:
        while self._states:
            yield Callback(functools.partial(self._function, self._states[0]))
            self._states.popleft()


class SessionState(Writes):
    """A session. The cluster deduplicates its writes, so each takes effect at most once."""

    def __init__(self, core: Core, session: int, ttl: float, confirmed_at: float) -> None:
        super().__init__(core)
        self.id = session
        self.ttl = ttl
        self.reason: str | None = None
        """Why the session has ended."""
        self.listeners: list[Listener] = []
        self._process = current_process()
        """Only this process may use the session: a forked child would reuse its sequence numbers."""
        self._confirmed_at = confirmed_at
        """The time from which the session's TTL is measured: when the last acknowledged keep-alive or open request was sent."""
        self._notified_state = State.SAFE
        self._sequences = Sequences(session)
        self._has_ended = False
        """Whether the cluster has confirmed that the session no longer exists."""
        self._is_closing = False
        self._changed = Signal()
        """Wakes waiting calls when the session's `State` may have changed."""

    @classmethod
    def open(cls, core: Core, ttl: float, label: Text, timeout: float | None, until: float | None = None) -> Flow[SessionState]:
        """Opens a session and starts its keep-alives in the background. The deadline `until` replaces `timeout`."""
        check(TTL_SECONDS_MIN <= ttl <= TTL_SECONDS_MAX, f"session ttl must be between 1 and 86,400 s, got {ttl:g} s")
        open = messages.SessionOpen(core.random.getrandbits(128), round(ttl * 1000), to_bytes(label))
        until = core.until(timeout) if until is None else until
        try:
            opened, sent = yield from core.exchange(lambda: open, until, messages.SessionOpened)
            if core.now - sent >= opened.ttl_ms / 1000 * 2 / 3:
                # Slow disks have used up most of the TTL. Let it count from a keep-alive instead, which needs no disk.
                _, sent = yield from core.exchange(lambda: messages.SessionKeepAlive(opened.session), until, messages.SessionAlive)
        except GeneratorExit, KeyboardInterrupt:
            core.spawned.append(quietly(cls._close_unclaimed(core, open)))
            raise
        session = cls(core, opened.session, opened.ttl_ms / 1000, sent)
        yield Undo(session.close_later)
        core.sessions[session] = None
        if core.closed:
            yield from quietly(session.close(None))
            core.check_open()
        core.spawned.append(session._keep_alive())
        return session

    @classmethod
    def _close_unclaimed(cls, core: Core, open: messages.SessionOpen) -> Flow[None]:
        """Closes the session that a cancelled call may have opened. The same request returns the same session."""
        opened, sent = yield from core.exchange(lambda: open, core.now + core.close_timeout(), messages.SessionOpened)
        session = cls(core, opened.session, opened.ttl_ms / 1000, sent)
        core.sessions[session] = None
        session.close_later()

    def state(self) -> State:
        return self.state_at(self._core.now)

    def state_at(self, time: float) -> State:
        silence = time - self._confirmed_at
        if self.reason is not None or silence >= self.ttl or not self._process.is_current():
            return State.LOST
        return State.JEOPARDY if silence >= self.ttl * 2 / 3 else State.SAFE

    def ends_at(self) -> float:
        """The time at which the session is lost unless a keep-alive is acknowledged first."""
        return self._confirmed_at + self.ttl

    def wait(self, state: State, timeout: float | None) -> Flow[bool]:
        """Waits until the session is in `state`, is lost, or the timeout expires. Returns whether it is in `state`."""
        until = float("inf") if timeout is None else self._core.until(timeout)
        while self.state() not in (state, State.LOST) and self._core.now < until:
            # Set a timer for the session's next state change, because the keep-alive task may notice the change late.
            changes = [self._confirmed_at + self.ttl * 2 / 3, self.ends_at()]
            next_change = min(time for time in changes if time > self._core.now)
            yield Wait(min(until, next_change), self._changed)
        return self.state() is state

    def close(self, timeout: float | None) -> Flow[None]:
        """Ends the session, which releases its locks and deletes its ephemeral keys. Retries in the background after a failure."""
        if self._may_exist() and not self._core.stopped:
            try:
                self.mark_closed("it was closed")
                yield from self.send_close(self._core.until(timeout))
            except BaseException:
                self.close_later()
                raise

    def close_later(self) -> None:
        if self._may_exist():
            self.mark_closed("it was closed")
            self._core.spawned.append(self._close_until_expiry())

    def mark_closed(self, reason: str) -> None:
        """Stops all use of the session. Listeners are not called for a close that the application requested."""
        self._is_closing, self._notified_state = True, State.LOST
        self._end(reason)

    def send_close(self, until: float) -> Flow[None]:
        """Sends the close request. The session stays in `Core.sessions` until the cluster confirms the close."""
        if self._may_exist():
            try:
                yield from self._core.await_abandoned_writes(until)
                yield from self._call(lambda: messages.SessionClose(self.id), until, messages.SessionClosed)
                self._on_end_confirmed()
            except HoldfastError:
                if self._may_exist():
                    raise
        self._core.sessions.pop(self, None)

    def write[T](
        self,
        build: Callable[[Origin], Any],
        timeout: float | None,
        expected: type[T],
        on_unknown_outcome: Callable[[Flow[T]], object] | None = None,
        lane: Lane | None = None,
    ) -> Flow[T]:
        """Sends a write in this session, so that the cluster deduplicates its retries.

        If the call ends with an unknown outcome, it calls `on_unknown_outcome` with a generator that keeps retrying the write.
        """
        until, request, write = self._core.until(timeout), Request(), build(NO_SESSION)
        try:
            frees_lock = isinstance(write, messages.LockRelease) or (lane is Lane.CONTROL and _is_release(write))
            if frees_lock:
                yield from self._core.await_abandoned_writes(until)
            reserved = 0 if _is_release(write) else RESERVED_FROM_ACQUIRES if lane is Lane.CONTROL else RESERVED
            write = write._replace(origin=(yield from self._next_origin(request, until, reserved)))
            answer = yield from self._call(lambda: write, until, expected, lane=lane, awaits_login=frees_lock)
            self._sequences.free(request)
            return answer
        except BaseException as error:
            is_known = isinstance(error, HoldfastError) and error.certainty is not Certainty.UNKNOWN
            if on_unknown_outcome and not is_known and self._sequences.is_unanswered(request) and write.origin != NO_SESSION:
                on_unknown_outcome(self._repeat(request, write, expected, lane=lane))
            else:
                self._sequences.free(request)
            raise

    def send_part(self, part: Part, until: float) -> Flow[None]:
        requests = {index: Request() for index, body in enumerate(part.requests) if not is_read(body)}
        try:
            for position, (index, request) in enumerate(requests.items()):
                if position and not self._sequences.has_room(RESERVED):
                    part.truncate(index)
                    break
                part.set_origin(index, (yield from self._next_origin(request, until, RESERVED)))
            yield from self._call(lambda: part, until, Part)
            if part.fatal_error:
                self._note(part.fatal_error)
        finally:
            for request in requests.values():
                self._sequences.free(request)

    def acquire(self, claim: Claim, request: Request, until: float, give_up: float) -> Flow[bool]:
        """Requests the locks in `claim`, and returns whether they were granted.

        The request waits in the lock queue until the time `until`. The client waits for the node's reply until the time `give_up`.
        After an exception, the request may still be queued or granted: the caller must `withdraw` it or close the session.
        """
        core = self._core
        is_try = until <= core.now
        origin = yield from self._next_origin(request, min(give_up, core.until(None)), RESERVED_FROM_ACQUIRES, fails_early=True)
        if not is_try:
            request.queued_at = core.now

        def build() -> Any:
            # Send the remaining wait, at least 1 ms, because 0 means try-lock.
            return claim.message(origin, 0 if is_try else max(1, round(min((until - core.now) * 1000, FOREVER_MS))))

        answer: Any = None
        while answer is None:
            try:
                answer = yield from self._call(build, min(give_up, self.ends_at()), LockGranted, messages.LockNotAcquired)
            except HoldfastError as error:
                if self.state() is State.LOST:
                    raise self.lost() from error
                if error.code != Code.TIMEOUT or core.now >= give_up:
                    raise
        if self.state() is State.LOST:
            # A grant is worthless once the session has ended, or is being closed.
            raise self.lost()
        request.token = answer.token if isinstance(answer, LockGranted) else None
        self._sequences.free(request)
        return request.token is not None

    def withdraw(self, claim: Claim, request: Request) -> Flow[None]:
        """Cancels a lock acquire that has no reply yet. If the lock was already granted, stores the fencing token in `request`."""
        origin = request.origin
        if origin and self._sequences.is_unanswered(request):
            answer: Any = yield from self._repeat(request, claim.message(origin, 1), LockGranted, messages.LockNotAcquired)
            request.token = answer.token if isinstance(answer, LockGranted) else None

    def release(self, name: Text, token: int, timeout: float | None) -> Flow[None]:
        yield from self.write(lambda origin: messages.LockRelease(origin, name, token), timeout, messages.LockReleased)

    def lost(self) -> SessionLost:
        """The exception to raise once the session is lost."""
        if not self._process.is_current():
            problem = f"the session belongs to process {self._process.pid} and cannot be used after a fork; open one in this process"
            return SessionLost(problem, Code.SESSION_EXPIRED)
        return SessionLost(f"the session is lost: {self.reason or self._silence()}", Code.SESSION_EXPIRED)

    def _may_exist(self) -> bool:
        """Whether this process still has to close the session."""
        return not self._has_ended and self._process.is_current()

    def _close_until_expiry(self) -> Flow[None]:
        yield from quietly(self.send_close(self._core.now + self.ttl))
        if not self._core.closed:
            self._give_up()

    def _give_up(self) -> None:
        if self._may_exist():
            self._core.lost_sessions.add(self)
        self._core.sessions.pop(self, None)

    def _on_end_confirmed(self) -> None:
        self._has_ended = True
        self._core.sessions.pop(self, None)
        self._core.lost_sessions.discard(self)

    def _call[T](
        self, build: Callable[[], Any], until: float, *expected: type[T], lane: Lane | None = None, awaits_login: bool = False
    ) -> Flow[T]:
        if not self._process.is_current():
            raise self.lost()
        try:
            return (yield from self._core.call(build, until, *expected, lane=lane, awaits_login=awaits_login))
        except HoldfastError as error:
            self._note(error)
            raise

    def _repeat[T](self, request: Request, message: Any, *expected: type[T], lane: Lane | None = None) -> Flow[T]:
        """Resends a request with the same sequence number until it gets a response or the session ends."""
        try:
            while True:
                try:
                    return (yield from self._call(lambda: message, self.ends_at(), *expected, lane=lane, awaits_login=True))
                except HoldfastError as error:
                    if error.code not in (Code.TIMEOUT, Code.UNAUTHENTICATED) or self.state() is State.LOST:
                        raise
        finally:
            self._sequences.free(request)

    def _next_origin(self, request: Request, until: float, reserved: int, fails_early: bool = False) -> Flow[Origin]:
        """Waits for a sequence number. With `fails_early`, does not wait behind an acquire that is waiting for its lock."""
        core = self._core
        if self.state() is State.LOST:
            raise self.lost()
        try:
            assigned = self._sequences.take(request, reserved)
            while request.origin is None:
                blocked_at = self._sequences.blocked_since() + QUEUED_SECONDS + 2 * core.latency()
                give_up = min(until, blocked_at) if fails_early else until
                if core.now >= give_up:
                    raise error_of(Error(Code.TOO_MANY_REQUESTS, Certainty.NOT_DONE, WINDOW_FULL))
                yield Wait(min(give_up, core.now + QUEUED_SECONDS) if fails_early else give_up, assigned)
                if self.state() is State.LOST:
                    raise self.lost()
        except BaseException:
            self._sequences.free(request)
            raise
        return request.origin

    def _keep_alive(self) -> Flow[None]:
        """Sends keep-alives in the background until the session ends."""
        core, keep_alive, due = self._core, messages.SessionKeepAlive(self.id), self._confirmed_at + self.ttl / 3
        while self.state() is not State.LOST:
            if core.now < due:
                yield Wait(due, self._changed)
                continue
            next_change = self.ends_at() if self.state() is State.JEOPARDY else self._confirmed_at + self.ttl * 2 / 3
            if core.queues.has_backlog():
                # The link is saturated, so a late reply is quicker than a new connection. Pings still detect a failed node.
                if self.listeners:
                    core.spawned.append(self._notify_listeners_at(next_change))
                next_change = self.ends_at()
            try:
                _, sent = yield from core.exchange(lambda: keep_alive, next_change, messages.SessionAlive)
                # Ignore a late keep-alive reply if the session is already lost, because the application may have seen that state.
                if self.state() is not State.LOST:
                    self._confirmed_at, due = sent, sent + self.ttl / 3
            except HoldfastError as error:
                self._note(error)
                due = min(next_change, core.now + BACKOFF_SECONDS_MAX)
            self._notify_listeners()
        self._end(self._silence())
        self._notify_listeners()
        if not self._is_closing:
            self._give_up()

    def _notify_listeners_at(self, time: float) -> Flow[None]:
        while self._core.now < time and self.reason is None:
            yield Wait(time, self._changed)
        self._notify_listeners()

    def _notify_listeners(self) -> None:
        state = self.state()
        if state is not self._notified_state:
            self._notified_state = state
            self._changed.notify()
            for listener in list(self.listeners):
                listener.notify(self._core, state)

    def _note(self, error: HoldfastError) -> None:
        if error.code in (Code.SESSION_UNKNOWN, Code.SESSION_EXPIRED):
            self._end(error.message)
            self._on_end_confirmed()

    def _end(self, reason: str) -> None:
        self.reason = self.reason or reason
        self._changed.notify()
        self._sequences.wake_all()

    def _silence(self) -> str:
        return f"no keep-alive was acknowledged within the TTL of {self.ttl:g} s"


def _is_release(write: Any) -> bool:
    """Whether the write only releases a lock or deletes keys. Such a write may use the session's reserved sequence numbers."""
    if isinstance(write, messages.Transaction):
        return not any(map(stores, write.operations))
    return isinstance(write, messages.LockRelease)


def quietly(flow: Flow[object]) -> Flow[None]:
    """Runs a background cleanup and ignores client errors. Any remaining locks and keys expire with their session."""
    try:
        yield from flow
    except HoldfastError:
        pass
