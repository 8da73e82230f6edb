"""Closes the sessions of a program that exits normally, so that its locks do not stay held for their TTL."""

from __future__ import annotations

import atexit
import sys
import threading
import weakref

from ._queue import Queues
from ._runner import BaseRunner
from ._threads import Runner

EXIT_SECONDS_MAX = 5.0
"""The longest delay that an unreachable cluster adds to the exit, per client."""

RUNNERS: weakref.WeakSet[BaseRunner] = weakref.WeakSet()


# This exit handler is registered on import, so it runs after handlers that the application registers later. It closes only the
# sessions, so the clients stay usable in any remaining handlers.
@atexit.register
def _close_sessions() -> None:
    if _has_crashed() or _has_daemon_threads():
        return
    for runner in list(RUNNERS):
        if runner.process.is_current() and runner.core.sessions and not runner.core.stopped:
            # Use a blocking runner, because the event loop of an asyncio client has ended by now.
            blocking = runner if isinstance(runner, Runner) else Runner(runner.core, runner.name, runner.credentials)
            if blocking is not runner:
                runner.core.queues = Queues()  # The requests in flight on that loop never finish.
            blocking.run(runner.core.close_sessions("the interpreter is exiting", min(runner.core.close_timeout(), EXIT_SECONDS_MAX)))


def _has_crashed() -> bool:
    """Whether the program ends with an uncaught exception. Its locks must then expire as after a crash, with their lock delay."""
    return hasattr(sys, "last_value") and not hasattr(sys, "ps1")


def _has_daemon_threads() -> bool:
    """Whether the application has a daemon thread. Such a thread runs during exit handlers and may still rely on a lock."""
    # Ignore dummy threads. The client's own threads appear in `threading.enumerate` only as dummies, if at all.
    return any(thread.daemon and not thread.name.startswith("Dummy-") for thread in threading.enumerate())
