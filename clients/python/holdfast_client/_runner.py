"""The base class of the threaded and asyncio runners, which execute a client's calls and do their I/O."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from ._core import Core
from ._credentials import Credentials
from ._platform import now
from ._process import current_process
from ._steps import Callback, Flow, Send, Signal, Undo, Wait

Cleanups = list[Callable[[], object]]

LISTENER_FAILED = "a session listener raised an exception"

UNFLUSHED: set[BaseRunner] = set()
"""The runners whose producers have unsent messages. The exit handler needs them, even if the application has dropped its client."""


class BaseRunner:
    """Executes one client's calls. Each call is a generator that yields I/O steps. Subclasses resume only one generator at a time."""

    def __init__(self, core: Core, name: str, credentials: Credentials) -> None:
        self.core = core
        self.name = name
        self.credentials = credentials
        self.process = current_process()
        """The process that owns the connections, the sessions and the background work."""
        # The reference is weak, so that dropping a client closes its sockets without waiting for the garbage collector.
        reference = weakref.ref(self)

        def on_silence(address: str) -> None:
            if runner := reference():
                runner._look_for_leader(address)

        def on_unflushed(has_messages: bool) -> None:
            if runner := reference():
                (UNFLUSHED.add if has_messages else UNFLUSHED.discard)(runner)

        core.on_silence, core.unflushed.on_change = on_silence, on_unflushed

    def call[T](self, function: Callable[[], T]) -> T:
        """Runs `function` with exclusive access to the client's shared state, and returns its result."""
        return function()

    def run_at_exit(self, flow: Flow[None]) -> None:
        """Runs a generator to completion in an exit handler, where no event loop is available."""
        raise NotImplementedError

    def _look_for_leader(self, silent: str) -> None:
        def start() -> None:
            self.core.look_for_leader(silent)
            self._start_spawned()

        self.call(start)

    def _check_process(self) -> None:
        """Gives a forked child its own state before it uses the client."""
        process = current_process()
        if self.process is not process:
            with process.lock:
                if self.process is not process:
                    self.core.reset_after_fork()
                    self._reset_after_fork()
                    self.process = process

    def _reset_after_fork(self) -> None:
        """Replaces the inherited connections and background work, without any effect on the parent."""
        raise NotImplementedError

    def _start_spawned(self) -> None:
        """Starts the background work, such as keep-alives, that is queued in `Core.spawned`."""
        raise NotImplementedError

    def _advance(self, flow: Flow[Any], outcome: Any, cleanups: Cleanups) -> Send | Wait | Callback:
        """Resumes a call's generator and returns its next I/O or wait step. Raises `StopIteration` with the result when the call ends."""
        self.core.now = now()
        try:
            step = flow.send(outcome)
            while isinstance(step, Undo):
                cleanups.append(step.function)
                step = flow.send(None)
            return step
        finally:
            if self.core.spawned:
                self._start_spawned()

    def _abort(self, flow: Flow[Any], cleanups: Cleanups) -> None:
        """Cleans up after a call that failed, was cancelled or was interrupted."""
        self.core.now = now()
        flow.close()
        for cleanup in cleanups:
            cleanup()
        self._start_spawned()

    def _subscribe(self, wait: Wait, wake: Callable[[], object]) -> None:
        for signal in self._signals_of(wait):
            signal.waiters.add(wake)
        if any(latch.was_notified for latch in wait.latches):
            wake()

    def _unsubscribe(self, wait: Wait, wake: Callable[[], object]) -> None:
        for signal in self._signals_of(wait):
            signal.waiters.discard(wake)

    def _signals_of(self, wait: Wait) -> list[Signal]:
        return [signal for signal in (self.core.closing, wait.signal, *wait.latches) if signal]
