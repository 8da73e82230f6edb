"""Parallel connection attempts of the threaded client. Each attempt blocks, so it runs in its own thread."""

from __future__ import annotations

import _thread
import queue
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from ._messages import Error
from ._retries import ends_race
from ._steps import Signal


class Closable(Protocol):
    def close(self) -> None: ...


def race[C: Closable](dial: Callable[[Signal | None], C | Error], delay: float, cancel: Signal | None) -> C | Error:
    """Starts another attempt after `delay`, which then doubles, until one succeeds. Closes the connections of the others.

    `dial` takes a signal that aborts the attempt.
    """
    results: queue.SimpleQueue[tuple[int, Any]] = queue.SimpleQueue()
    abort, is_over = Signal(), False

    def close_unclaimed() -> None:
        with suppress(queue.Empty):
            while is_over:
                _, result = results.get_nowait()
                if not isinstance(result, (Error, Exception)):
                    result.close()

    def run(attempt: int) -> None:
        try:
            results.put((attempt, dial(abort)))
        except Exception as problem:  # noqa: BLE001 (the caller raises it)
            results.put((attempt, problem))
        close_unclaimed()

    def start(attempt: int) -> bool:
        try:
            _thread.start_new_thread(run, (attempt,))
        except RuntimeError:  # The process cannot start a thread.
            return False
        return True

    try:
        if cancel:
            cancel.waiters.add(abort.notify)
        if (cancel and cancel.was_notified) or not start(0):
            return dial(cancel)
        latest = 0
        while True:
            try:
                attempt, result = results.get(timeout=delay * 2**latest)
            except queue.Empty:
                latest += 1
                start(latest)
                continue
            if isinstance(result, Exception):
                raise result
            if not isinstance(result, Error) or ends_race(result, attempt == 0):
                outcome: C | Error = result
                return outcome
    finally:
        is_over = True
        abort.notify()
        close_unclaimed()
        if cancel:
            cancel.waiters.discard(abort.notify)
