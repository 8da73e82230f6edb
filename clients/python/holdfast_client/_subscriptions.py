"""The queue of replies between a watch stream's connection and the background task that consumes the stream.

The connection appends replies, and one background task removes them. In the threaded client, the two sides run in different
threads. The queue needs no lock, because each side writes only its own byte counter and the operations of a deque are atomic.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ._frames import Body, encode_body
from ._messages import Certainty, Error, Events, WatchProgress
from ._protocol import ConnectionState
from ._steps import Signal, Wait
from ._types import Event
from .errors import Code

BUFFER_BYTES_MAX = 4 * 1024 * 1024
"""A watcher's stream is cancelled once its unread events take this much memory."""
EVENT_OVERHEAD_BYTES = 256
"""The approximate memory that an event takes besides its key and values."""

Action = Callable[[ConnectionState, float], object]
"""An operation on a connection, such as opening a watch stream. It is called with the protocol state and the current time."""


def sizes_of(events: Sequence[Event]) -> list[int]:
    """The approximate memory that each event takes, in bytes."""
    return [
        EVENT_OVERHEAD_BYTES
        + len(event.key)
        + (len(item.value) if (item := event.item) else 0)
        + (len(previous.value) if (previous := event.previous) else 0)
        for event in events
    ]


class ProgressReply(NamedTuple):
    """The reply to a watch's progress request. The wrapper distinguishes a failed progress request from a failed watch stream."""

    message: Any


class Subscription:
    """One watch stream. Its replies are `Events` and `ProgressReply` in the node's order, until an `Error` ends the stream."""

    def __init__(self, address: str, request: Body, schedule: Callable[[Action], None]) -> None:
        """Opens a watch stream with `request`. `schedule` queues an action on the stream's connection; actions run in order."""
        self.address = address
        self.arrived = Signal()
        """Wakes the watcher's background receiver when a reply arrives."""
        self.taken_sizes: Sequence[int] = ()
        """The size of each event in the reply that `take` returned last, so that the watcher need not compute them again."""
        self._schedule = schedule
        self._replies: deque[tuple[Any, Sequence[int]]] = deque()
        """Each reply with the size of each of its events in bytes."""
        self._received_bytes = 0
        self._taken_bytes = 0
        self._stream_id = 0
        schedule(lambda state, now: self._open(state, request, now))

    def peek(self) -> Any | None:
        """Returns the next reply without removing it, or `None` if there is none. Also rearms the signal that `wait` uses."""
        self.arrived.was_notified = False
        return self._replies[0][0] if self._replies else None

    def take(self) -> Any | None:
        """Removes and returns the watch stream's next reply, or returns `None` if there is none."""
        if self.peek() is None:
            return None
        reply, self.taken_sizes = self._replies.popleft()
        self._taken_bytes += sum(self.taken_sizes)
        return reply

    def wait(self, until: float, cancel: Signal | None) -> Wait:
        """Returns a `Wait` step that ends when a reply arrives, the time `until` passes or `cancel` is notified."""
        return Wait(until, latches=(self.arrived, cancel) if cancel else (self.arrived,))

    def request_progress(self) -> None:
        """Asks the node for its current revision. The reply arrives after all of the stream's events up to that revision."""
        request = encode_body(WatchProgress())
        self._schedule(lambda state, now: state.submit(request, now, lambda reply: self._append(ProgressReply(reply))))

    def cancel(self) -> None:
        """Removes the stream from the node, unless the stream has already ended."""
        self._schedule(lambda state, now: state.cancel_stream(self._stream_id, now))

    def _open(self, state: ConnectionState, request: Body, now: float) -> None:
        def receive(reply: Any) -> None:
            if self._received_bytes - self._taken_bytes < 2 * BUFFER_BYTES_MAX:
                self._append(reply)
                return
            # The watcher's background receiver normally enforces the buffer limit, but it is not keeping up. Cancel the stream here.
            state.cancel_stream(self._stream_id, state.active_at)
            self._append(Error(Code.TOO_MANY_REQUESTS, Certainty.NOT_DONE, f"{self.address}: the client fell behind its watch stream"))

        self._stream_id = state.submit(request, now, receive)

    def _append(self, reply: Any) -> None:
        sizes = sizes_of(reply.events) if isinstance(reply, Events) else ()
        self._received_bytes += sum(sizes)
        self._replies.append((reply, sizes))
        self.arrived.notify()
