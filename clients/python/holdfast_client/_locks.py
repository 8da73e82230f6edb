"""Acquiring and releasing locks, without I/O. Shared by the threaded and asyncio clients."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from . import _messages as messages
from ._calls import Stream
from ._claims import Claim
from ._core import Core
from ._messages import LockStatus
from ._process import current_process
from ._sequences import Request
from ._sessions import SessionState, State, quietly
from ._steps import Flow, Signal, Undo, Wait
from ._types import Consistency, Keys, range_of
from .errors import Code, HoldfastError, LockNotAcquired, SessionLost

LABEL_BYTES_MAX = 255
REPLY_GRACE_SECONDS = 2.0
"""How long the client keeps waiting for the node's reply after the timeout of a lock acquire has passed."""
OPEN_SECONDS_MIN = 1.0
"""The minimum time that `Client.lock` allows for opening the lock's own session, even if the acquire's timeout is shorter."""


class Hold(Request):
    """One use of a lock object, from the start of the acquire to the end of the release."""

    def __init__(self, owner: object) -> None:
        self.owner = owner
        """The thread or task that started the acquire."""
        self.process = current_process()
        self.session: SessionState | None = None
        self.turn = Signal()
        """Wakes the thread or task when the previous user of the lock object has finished, or when it is the next waiter to admit."""
        self.is_releasing = False
        self.is_finished = False
        """Whether the locks were released, or a background task has taken over releasing them."""


Guard = Callable[[Callable[[], None]], object]
"""A function that takes a callback and returns a weak reference to a lock object. Dropping the object runs the callback."""


class LockState:
    """The state of a lock object, which acquires one or more locks together. It uses the caller's session or opens its own.

    Threads and tasks that share the object use it one at a time, in order of arrival. Every use ends with a call to `_finish`.
    """

    def __init__(self, core: Core, claim: Claim, session: SessionState | None, ttl: float, wait: float | None) -> None:
        self.names = claim.names
        self.session = session
        self._core = core
        self._claim = claim
        self._uses_given_session = session is not None
        self._ttl = ttl
        self._wait = wait
        """How many seconds a `with` block waits to acquire the lock; `None` for no limit."""
        self._holds: OrderedDict[Hold, None] = OrderedDict()
        """The thread or task that currently uses this lock object, followed by those waiting to use it."""

    def acquire(self, wait: float | None) -> Flow[bool]:
        if wait is None:
            # A caller that passes no timeout may ignore the result. If the lock object's default timeout expires, raise an
            # exception instead of returning False.
            yield from self.enter()
            return True
        return (yield from self._acquire(Hold(self._core.caller()), wait))

    def enter(self, guard: Guard | None = None) -> Flow[None]:
        """Acquires the locks or raises `LockNotAcquired`."""
        hold = Hold(self._core.caller())
        if not (yield from self._acquire(hold, float("inf") if self._wait is None else self._wait)):
            names = " and ".join(repr(name) for name in self.names)
            raise LockNotAcquired(f"could not acquire lock {names} within {self._wait or 0:g} s", Code.TIMEOUT)
        if guard:
            self._core.guards[hold] = guard(lambda: self._abandon(hold))

    def release(self, timeout: float | None) -> Flow[None]:
        """Releases the locks. When the call completes, other clients can acquire them.

        An error means that the locks were lost earlier, or that they may stay held for a while.
        """
        token, session, hold, until = self.held(), self.holder(), self._user(), self._core.until(timeout)
        yield Undo(lambda: self._abandon(hold))
        try:
            hold.is_releasing = True
            # Release explicitly. Closing the lock's own session would also release the lock, but would not report a revocation.
            yield from self._release(session, token, timeout)
            if not self._uses_given_session:
                yield from quietly(session.close(until - self._core.now))
        except BaseException:
            self._abandon(hold)
            raise
        self._finish(hold)

    def exit(self) -> Flow[None]:
        """Releases the locks at the end of a `with` block."""
        return self.release(None)

    def abandon_own(self) -> None:
        """Releases the locks in the background if the calling thread or task holds them."""
        hold = self._granted()
        if hold and hold.owner == self._core.caller():
            self._abandon(hold)

    def holder(self) -> SessionState:
        if self.session is None:
            raise RuntimeError("the lock has no session yet; acquire the lock first")
        return self.session

    def held(self) -> int:
        """Returns the fencing token of the current grant. Raises if this process does not hold the lock."""
        hold = self._granted()
        if hold is None or hold.token is None:
            raise RuntimeError("the lock is not held; acquire it before you read its token or release it")
        if not hold.process.is_current():
            raise self.holder().lost()
        return hold.token

    def is_held(self) -> bool:
        return self._granted() is not None

    def _user(self) -> Hold:
        return next(iter(self._holds))

    def _granted(self) -> Hold | None:
        hold = next(iter(self._holds), None)
        return hold if hold and hold.token is not None and not hold.is_releasing else None

    def _acquire(self, hold: Hold, wait: float) -> Flow[bool]:
        core = self._core
        if self._holds and not self._user().process.is_current():
            self._holds = OrderedDict()
        if self._holds and self._user().owner == hold.owner:
            raise RuntimeError("this thread or task already holds this lock object, which is not reentrant")
        until = core.now + max(0.0, wait)
        # A try-lock (a wait of 0) allows the client's normal timeout for the node's reply. Other acquires allow a short grace period.
        give_up = core.adapt(until + (min(REPLY_GRACE_SECONDS, core.timeout) if wait > 0 else core.timeout))
        yield Undo(lambda: self._abandon(hold))
        try:
            self._holds[hold] = None
            while not (may_request := self._may_request(hold, wait)) and core.now < until:
                core.check_open()
                yield Wait(until, hold.turn)
            if may_request and (yield from self._request(hold, until, give_up)):
                core.waiters.leave(self.names, hold.turn)
                return True
        except BaseException:
            self._abandon(hold)
            raise
        if self._uses_given_session:
            self._finish(hold)
        self._abandon(hold)
        return False

    def _may_request(self, hold: Hold, wait: float) -> bool:
        return self._user() is hold and (self._uses_given_session or wait <= 0 or self._core.waiters.admit(self.names, hold.turn))

    def _request(self, hold: Hold, until: float, give_up: float) -> Flow[bool]:
        """Sends the acquire request. If the lock's own session expires during the wait, queues again in a new session."""
        core = self._core
        open_until = min(core.until(None), max(until, core.now + OPEN_SECONDS_MIN) if core.now < until else give_up)
        while True:
            if not self._uses_given_session:
                self.session = yield from SessionState.open(core, self._ttl, self.names[0][:LABEL_BYTES_MAX], None, core.adapt(open_until))
            hold.session = self.holder()
            try:
                return (yield from hold.session.acquire(self._claim, hold, until, give_up))
            except SessionLost:
                if self._uses_given_session:
                    raise
                core.check_open()
                if core.now >= until:
                    raise
                hold.session.close_later()  # The cluster may still have its acquire in the lock's queue.
                open_until = give_up

    def _abandon(self, hold: Hold) -> None:
        """Ends one use of the lock object. Withdraws its acquire request or releases its locks in the background. Idempotent."""
        if hold.session and not hold.is_finished and hold.process.is_current():
            if self._uses_given_session:
                self._core.spawned.append(quietly(self._withdraw(hold.session, hold)))
            else:
                hold.session.close_later()
        self._finish(hold)

    def _finish(self, hold: Hold) -> None:
        hold.is_finished = True
        self._core.guards.pop(hold, None)
        self._core.waiters.leave(self.names, hold.turn)
        self._holds.pop(hold, None)
        if self._holds:
            self._user().turn.notify()

    def _withdraw(self, session: SessionState, hold: Hold) -> Flow[None]:
        yield from session.withdraw(self._claim, hold)
        if hold.token is not None:
            yield from self._release_in_background(session, hold.token)

    def _release(self, session: SessionState, token: int, timeout: float | None) -> Flow[None]:
        yield from session.release(self.names[0], token, timeout)

    def _release_in_background(self, session: SessionState, token: int) -> Flow[None]:
        """Releases the locks in the background. Keeps trying for as long as the session holds them."""
        while True:
            try:
                return (yield from session.release(self.names[0], token, session.ttl))
            except HoldfastError as error:
                if error.code not in (Code.TIMEOUT, Code.TOO_MANY_REQUESTS, Code.UNAUTHENTICATED) or session.state() is State.LOST:
                    raise


class LocksStream(Stream[LockStatus]):
    """The locks whose names are in a range."""

    def __init__(self, core: Core, timeout: float | None, keys: Keys) -> None:
        super().__init__(core, timeout)
        self._left = range_of(keys)
        self._more = True

    def fetch(self) -> Flow[bool]:
        if not self._more:
            return False
        locks = messages.Locks(Consistency.LINEARIZABLE, self._left, 0)
        page = yield from self._page(locks, messages.LockList)
        if not self._more or self._left is not locks.keys:
            return True  # A concurrent call has fetched this page.
        self.ready.extend(page.locks)
        self._more = page.more
        if page.more:
            self._left = self._left.after(page.locks[-1].name)
        return bool(page.locks)
