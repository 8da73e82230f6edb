"""Limits the waiters of one lock that have their own session. Their keep-alives would otherwise crowd out those of the holders."""

from __future__ import annotations

from collections import OrderedDict

from ._steps import Signal

ADMITTED_MAX = 1024
"""How many waiters of one client queue for the same lock in the cluster. Further ones queue in the client."""


class Waiters:
    """The waiters of all locks of a client. Each is identified by the signal that wakes it."""

    def __init__(self) -> None:
        self._locks: dict[object, tuple[set[Signal], OrderedDict[Signal, None]]] = {}
        """The admitted and the queued waiters of each lock that has any."""

    def admit(self, lock: object, waiter: Signal) -> bool:
        """Returns whether the waiter may open its session. Otherwise it keeps its place, and must ask again when it is woken."""
        admitted, queued = self._locks.setdefault(lock, (set(), OrderedDict()))
        queued[waiter] = None
        if len(admitted) >= ADMITTED_MAX or next(iter(queued)) is not waiter:
            return False
        admitted.add(waiter)
        del queued[waiter]
        self._wake_next(lock)
        return True

    def leave(self, lock: object, waiter: Signal) -> None:
        """Records that a waiter has its lock, or has given up. Idempotent."""
        if lock in self._locks:
            admitted, queued = self._locks[lock]
            admitted.discard(waiter)
            queued.pop(waiter, None)
            self._wake_next(lock)

    def _wake_next(self, lock: object) -> None:
        admitted, queued = self._locks[lock]
        if queued:
            next(iter(queued)).notify()
        elif not admitted:
            del self._locks[lock]
