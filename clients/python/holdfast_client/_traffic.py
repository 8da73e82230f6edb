"""Classifies requests, so that control traffic never waits behind bulk traffic. Each lane has its own connections."""

from __future__ import annotations

from enum import IntEnum

from . import _messages as messages


class Lane(IntEnum):
    """A class of requests that may share a connection."""

    DATA = 0
    """Reads and writes. Only these requests pass through a `RequestQueue`."""
    CONTROL = 1
    """Small requests that open, renew or close a session, or that release a lock or update a leadership."""
    ACQUIRE = 2
    """Lock acquires, which may wait for hours."""
    WATCH = 3
    """Watch streams, and the long polls of log readers."""


LANES: dict[type, Lane] = {
    messages.SessionOpen: Lane.CONTROL,
    messages.SessionKeepAlive: Lane.CONTROL,
    messages.SessionClose: Lane.CONTROL,
    messages.LockRelease: Lane.CONTROL,
    messages.LockAcquire: Lane.ACQUIRE,
    messages.LockClaim: Lane.ACQUIRE,
}
"""The lanes of the requests that are not data, whatever their content."""

CONTROL_BYTES_MAX = 16 * 1024
"""The size above which a control request counts as data. A leader can proclaim a value of any size."""

STATE_READS = frozenset(
    {
        messages.Get,
        messages.GetAt,
        messages.Scan,
        messages.Count,
        messages.History,
        messages.Watch,
        messages.Readers,
        messages.LockQuery,
        messages.Locks,
        messages.LogRead,
        messages.LogList,
        messages.LogConsume,
        messages.LogProducers,
        messages.PrefixRead,
    }
)
"""The requests that read the replicated state, which any node can serve."""

READS = STATE_READS | {messages.Status, messages.Members, messages.Figures}
"""The requests that change nothing."""
