"""Flushes the producers of a program that exits. Also closes its sessions, so that its locks do not stay held for their TTL."""

from __future__ import annotations

import atexit
import functools
import sys
import threading
import weakref
from typing import Any

from ._core import Core
from ._process import Process, current_process
from ._runner import UNFLUSHED, BaseRunner
from ._steps import Flow

EXIT_SECONDS_MAX = 5.0
"""The longest delay that an unreachable cluster adds to the exit, per client, unless a normal exit has messages to flush."""
FLUSH_FAILED = 120
"""The interpreter's exit code if it cannot flush a standard stream."""

RUNNERS: weakref.WeakSet[BaseRunner] = weakref.WeakSet()
"""The runners whose sessions are closed at exit."""


class FailingStream:
    """A standard stream whose last flush fails, so that the exit code is `FLUSH_FAILED`.

    An exit handler has no other way to set the code, except `os._exit`, which would skip the application's remaining cleanup.
    """

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        self._stream.flush()
        if sys.is_finalizing():
            raise OSError("a producer has unsent messages")


def flush_at_child_exit() -> None:
    """Makes a child of `multiprocessing` flush its producers. A forked one ends with `os._exit`, which runs no exit handler."""
    if "multiprocessing.util" in sys.modules and sys.modules["multiprocessing.process"].parent_process():
        _register_finalizer(current_process())


@functools.cache
def _register_finalizer(_: Process) -> None:
    def flush() -> None:
        if not _flush_producers():
            sys.exit(FLUSH_FAILED)

    # The lowest priority runs last, so that the exception skips no other finalizer.
    sys.modules["multiprocessing.util"].Finalize(None, flush, exitpriority=-sys.maxsize)


# This exit handler is registered on import, so it runs after handlers that the application registers later. It does not close the
# clients, so they stay usable in any remaining handlers.
@atexit.register
def _on_exit() -> None:
    _flush_producers()
    if _has_crashed() or _has_daemon_threads():
        return
    for runner in list(RUNNERS):
        if runner.process.is_current() and runner.core.sessions and not runner.core.stopped:
            runner.run_at_exit(runner.core.close_sessions("the interpreter is exiting", min(runner.core.close_timeout(), EXIT_SECONDS_MAX)))


def _flush_producers() -> bool:
    """Returns whether all messages are stored. Otherwise reports them on the standard error stream and in the exit code."""
    current_process().is_exiting = True
    runners = [runner for runner in list(UNFLUSHED) if runner.process.is_current()]
    try:
        for runner in runners:
            runner.run_at_exit(_drain(runner.core))
    finally:
        errors = [error for runner in runners if (error := runner.call(runner.core.unflushed.error))]
        UNFLUSHED.difference_update(runners)
        if errors and not _has_crashed():
            sys.stderr = FailingStream(sys.stderr)
        for error in errors:
            # The application's logging configuration must not hide the loss.
            print(f"holdfast_client: at exit, {error}", file=sys.stderr)
    return not errors


def _drain(core: Core) -> Flow[None]:
    yield from core.unflushed.drain(core.now + EXIT_SECONDS_MAX if _has_crashed() else float("inf"))


def _has_crashed() -> bool:
    """Whether the program ends with an uncaught exception. Its locks must then expire as after a crash, with their lock delay."""
    return hasattr(sys, "last_value") and not hasattr(sys, "ps1")


def _has_daemon_threads() -> bool:
    """Whether the application has a daemon thread. Such a thread runs during exit handlers and may still rely on a lock."""
    # Ignore dummy threads. The client's own threads appear in `threading.enumerate` only as dummies, if at all.
    return any(thread.daemon and not thread.name.startswith("Dummy-") for thread in threading.enumerate())
