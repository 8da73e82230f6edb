"""Requests that outlive a cancelled caller, so that an iterator makes progress however often its caller is cancelled."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ._core import Core
from ._process import current_process
from ._steps import Flow, Signal, Wait


class _Run:
    def __init__(self, key: object) -> None:
        self.key = key
        self.process = current_process()
        self.done = Signal()
        self.result: Any = None
        self.error: Exception | None = None


class Resumable:
    """Runs one request at a time in the background, and keeps its outcome until a caller takes it."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._run: _Run | None = None

    def run[T](self, key: object, start: Callable[[], Flow[T]]) -> Flow[T]:
        """Returns the outcome of `start()`. Joins the previous request instead if it has an equal `key` and no caller has taken it."""
        core, run = self._core, self._run
        if not core.has_cancellation:
            return (yield from start())
        core.check_open()
        if run is None or run.key != key or not run.process.is_current():
            run = self._run = _Run(key)
            core.spawned.append(_complete(run, start()))
        while not run.done.was_notified:
            core.check_open()
            yield Wait(float("inf"), run.done)
        if self._run is run:
            self._run = None
        if run.error:
            raise run.error
        result: T = run.result
        return result


def _complete(run: _Run, flow: Flow[object]) -> Flow[None]:
    try:
        run.result = yield from flow
    except Exception as error:  # noqa: BLE001 (the caller raises it)
        run.error = error
    run.done.notify()
