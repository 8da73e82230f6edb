"""Spreads the calls of an asyncio client over iterations of the event loop, so that keep-alives run between them.

An event loop runs every ready task before it reads a socket or fires a timer. Without a limit, a large `gather` would therefore
hold the loop for the CPU time of all its calls.

Invariants:
- Calls start in their order of arrival.
- While there is a backlog, `_on_next_iteration` is scheduled after all calls that have been woken.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque

SLICE_SECONDS = 0.05
"""How long calls may run in one iteration. A keep-alive takes about five iterations, and has at least 2/3 s."""
WAKEUPS_MAX = 256
"""How many new calls, and how many started ones, are woken in one iteration."""


class Turns:
    """The calls that wait for their turn on one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._new: deque[asyncio.Future[None]] = deque()
        self._started: deque[asyncio.Future[None]] = deque()
        """The calls that have their reply. Behind a backlog of new calls, they would time out."""
        self._has_backlog = False
        self._slice_ends_at = 0.0
        """The end of this iteration's slice; 0 before its first call."""
        self._has_overrun = False
        """Whether a woken call found the slice used up, and waits for the next iteration."""
        self._is_scheduled = False

    def enqueue(self, is_new: bool) -> asyncio.Future[None] | None:
        """Returns `None` if a call may run now. Otherwise the call must await the future, and then `await_slice`.

        This is no coroutine, because all calls of a burst pass here in one iteration, and each object adds to that time.
        """
        if not self._has_backlog and self._has_time():
            return None
        woken, self._has_backlog = self._loop.create_future(), True
        (self._new if is_new else self._started).append(woken)
        return woken

    async def await_slice(self) -> None:
        while not self._has_time():
            self._has_overrun = True
            await asyncio.sleep(0)

    def _has_time(self) -> bool:
        if self._slice_ends_at:
            return time.monotonic() < self._slice_ends_at
        self._slice_ends_at = time.monotonic() + SLICE_SECONDS
        self._schedule()
        return True

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._on_next_iteration)

    def _on_next_iteration(self) -> None:
        has_overrun, self._has_overrun, self._is_scheduled, self._slice_ends_at = self._has_overrun, False, False, 0.0
        self._has_backlog = bool(self._started or self._new or has_overrun)
        if self._has_backlog:
            if not has_overrun:
                _wake_oldest(self._started)
                _wake_oldest(self._new)
            self._schedule()


def _wake_oldest(calls: deque[asyncio.Future[None]]) -> None:
    count = 0
    while calls and count < WAKEUPS_MAX:
        woken = calls.popleft()
        if not woken.done():
            woken.set_result(None)
            count += 1
