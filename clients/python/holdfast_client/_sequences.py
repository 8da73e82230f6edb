"""The sequence numbers with which the cluster deduplicates a session's requests. No I/O and no clock.

Requests that find the window full get their numbers in order of arrival, and freeing a number wakes only the request that takes it.
"""

from __future__ import annotations

from collections import OrderedDict

from ._messages import Origin
from ._steps import Signal

WINDOW = 1024
"""The size of a session's deduplication window. A new sequence number must be below the oldest unanswered one plus this value."""
RESERVED = 64
"""How many of a session's sequence numbers ordinary writes leave unused.

A session can run out of numbers under load, or while it waits for a lock. It must still be able to release locks and delete keys,
because other clients may be waiting for that.
"""
RESERVED_FROM_ACQUIRES = 32
"""How many of the reserved numbers acquires leave unused. The others let acquires overtake the session's writes."""


class Request:
    """A session's request that has a sequence number. The caller creates the object first, so that it can clean up after interrupts."""

    origin: Origin | None = None
    token: int | None = None
    """The fencing token, if the request is an acquire that was granted."""
    queued_at = float("inf")
    """When the request was first sent, if it is an acquire that may wait."""


class Sequences:
    """The window of one session."""

    def __init__(self, session: int) -> None:
        self._session = session
        self._last = 0
        self._unanswered: OrderedDict[Request, int] = OrderedDict()
        """The sequence number of each request that has no response yet, in ascending order."""
        self._waiting: dict[int, OrderedDict[Request, Signal]] = {}
        """The requests that wait for a number, grouped by how many numbers they must leave unused."""

    def take(self, request: Request, reserved: int) -> Signal | None:
        """Sets the request's `origin`. If fewer than `reserved` numbers would remain, returns a signal for when it has been set."""
        if self.has_room(reserved):
            self._assign(request)
            return None
        signal = self._waiting.setdefault(reserved, OrderedDict())[request] = Signal()
        return signal

    def free(self, request: Request) -> None:
        """Frees the number of a request that will not be sent again, or ends its wait for one. Idempotent."""
        self._unanswered.pop(request, None)
        for reserved in sorted(self._waiting):
            waiting = self._waiting[reserved]
            waiting.pop(request, None)
            while waiting and self.has_room(reserved):
                first, signal = next(iter(waiting.items()))
                if first.origin is None:
                    self._assign(first)
                signal.notify()
                del waiting[first]

    def has_room(self, reserved: int) -> bool:
        return self._last + 1 < self._lowest() + WINDOW - reserved

    def is_unanswered(self, request: Request) -> bool:
        return request in self._unanswered

    def blocked_since(self) -> float:
        """When the oldest unanswered request was sent, if it is an acquire that may wait; otherwise infinity."""
        return next((request.queued_at for request in self._unanswered), float("inf"))

    def wake_all(self) -> None:
        for waiting in self._waiting.values():
            for signal in list(waiting.values()):
                signal.notify()

    def _lowest(self) -> int:
        return next(iter(self._unanswered.values()), self._last + 1)

    def _assign(self, request: Request) -> None:
        # In this order, an interrupt can skip a number but cannot use one twice.
        self._last += 1
        self._unanswered[request] = self._last
        request.origin = Origin(self._session, self._last, self._lowest())
