"""The interface between the client's logic and its runners.

A call is a `Flow`: a generator that yields a step and receives the result of that step. Flows do no I/O and read no clock.
A runner carries out the steps, and never lets two flows of one client execute at the same time.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Callable, NamedTuple, Optional, TypeVar, Union

from ._frames import Body
from ._messages import Error

T = TypeVar("T")


class Signal:
    """Wakes only the calls that wait for one piece of state, so that the runner need not poll every waiting call."""

    def __init__(self) -> None:
        self.waiters: set[Callable[[], object]] = set()
        self.was_notified = False

    def notify(self) -> None:
        """Wakes all waiters. Takes no lock, so it is safe in a finalizer, and an interrupt here cannot block other threads."""
        self.was_notified = True
        for wake in list(self.waiters):
            wake()


class Send(NamedTuple):
    """Sends one request to one node, once. The result is the reply, or an `Error` in its place."""

    address: str
    request: Body
    until: float
    cancel: Optional[Signal] = None
    """Notified when the reply is no longer needed."""
    stream: Optional[Body] = None
    """Sent instead of `request` if the connection supports watch streams. The result is then a `Subscription`."""


class Unreachable(Error):
    """The result of a `Send` for which no connection could be established."""


class Rejected(Unreachable):
    """The node responded to the handshake with an error."""


class Wait(NamedTuple):
    """Asks the runner to wait until the deadline or the signal. The wait may end early, so the caller must recheck its condition."""

    until: float
    signal: Optional[Signal] = None
    latches: tuple[Signal, ...] = ()
    """Signals that other threads or finalizers may notify at any time. They also end the wait if they were notified before it began."""


class Callback(NamedTuple):
    """Calls a function of the application, awaits its result if necessary, and logs its exceptions."""

    function: Callable[[], object]


class Undo(NamedTuple):
    """Registers an idempotent cleanup that the runner calls if the call ends with any exception. No other flow runs meanwhile.

    A flow's own handlers are not enough: an asynchronous exception such as `KeyboardInterrupt` can also arrive inside a handler,
    or after the flow has returned.
    """

    function: Callable[[], object]


Step = Union[Send, Wait, Callback, Undo]
Flow = Generator[Step, Any, T]
