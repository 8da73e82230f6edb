"""The interface between the client's logic and its runners.

A call is a `Flow`: a generator that yields a step and receives the result of that step. Flows do no I/O and read no clock.
A runner carries out the steps, and never lets two flows of one client execute at the same time.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple

from ._frames import Body
from ._links import Link
from ._messages import Error
from ._queue import Ticket
from ._traffic import Lane

REDIAL_SECONDS_MIN = 0.2
REDIAL_SECONDS_MAX = 1.0
"""The bounds on how long the first connection attempt runs alone, if an address may have several nodes."""


class Signal:
    """A notification that some state has changed. It wakes only the calls that wait on it, so other calls need not be polled."""

    def __init__(self) -> None:
        self.waiters: set[Callable[[], object]] = set()
        self.was_notified = False

    def notify(self) -> None:
        """Wakes all waiters. Takes no lock, so it is safe in a finalizer, and an interrupt here cannot block other threads."""
        self.was_notified = True
        for wake in list(self.waiters):
            wake()


class Send(NamedTuple):
    """Asks the runner to send one request to one node, without retries. The result is the node's reply or an `Error`."""

    address: str
    request: Body
    until: float
    cancel: Signal | None = None
    """A signal that the caller notifies when it no longer needs the reply."""
    stream: Body | None = None
    """A request that opens a watch stream. It replaces `request`, and the result is then a `Subscription`.

    The threaded runner sends `request` instead if it has no thread or file descriptor left for a stream connection.
    """
    link: Link | None = None
    connect_until: float = float("inf")
    """An earlier deadline than `until` for connecting to the node."""
    connect_seconds: float = 0.0
    """Replaces the usual limit on each phase of connecting, if it is longer."""
    lane: Lane = Lane.DATA
    ticket: Ticket | None = None
    """The request's place in its queue. The runner records the size of the reply there."""
    batch: Sequence[Body] = ()
    """Requests that replace `request`. The result is then a list with a reply or an `Error` for each, or one `Error` if none was sent."""
    stays_until: float = 0.0
    """Until this time, the request waits for its reply even on a silent connection, because it cannot be repeated."""

    def redial_seconds(self) -> float | None:
        """How long to wait for a handshake before a parallel attempt starts, in case the first has reached a dead node; `None` for never."""
        may_differ = self.link and self.link.may_have_several_nodes()
        return min(max(REDIAL_SECONDS_MIN, self.connect_seconds), REDIAL_SECONDS_MAX) if may_differ else None


class Unreachable(Error):
    """The error for a request that was not sent, because the client could not connect to the node."""


class Rejected(Unreachable):
    """The node responded to the handshake with an error."""


class Wait(NamedTuple):
    """Asks the runner to wait until the deadline or the signal. The wait may end early, so the caller must recheck its condition."""

    until: float
    signal: Signal | None = None
    latches: tuple[Signal, ...] = ()
    """Further signals that end the wait, even if they were notified before the wait began. Any thread or finalizer may notify them."""


class Callback(NamedTuple):
    """Asks the runner to call an application function. The runner awaits the result if necessary, and logs any exception."""

    function: Callable[[], object]


class Undo(NamedTuple):
    """Asks the runner to call `function` if the current call ends with any exception. The function must be idempotent.

    The runner resumes the call immediately, so no other call runs in between. The `except` blocks of a call are not enough for
    cleanup: `KeyboardInterrupt` can also arrive inside such a block, or after the generator has returned.
    """

    function: Callable[[], object]


Step = Send | Wait | Callback | Undo
type Flow[T] = Generator[Step, Any, T]
