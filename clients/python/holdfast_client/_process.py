"""The identity of the current process, for state that must not be used after a fork."""

from __future__ import annotations

import os
import threading


class Process:
    """The identity of one process, for detecting forks. Compare instances with `is`; unlike a process ID, they are never reused."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.lock = threading.RLock()
        """Guards the reset of client state after a fork. Each process creates its own lock, so a child never inherits it locked."""
        self.is_exiting = False
        """Set when the exit handler begins to flush the producers. Nothing flushes a message that is queued later."""

    def is_current(self) -> bool:
        return self is current_process()


_PROCESSES: dict[int, Process] = {}


def current_process() -> Process:
    # Look up the process by its ID, which also detects forks that bypass Python's fork hooks, such as those of uWSGI.
    pid = os.getpid()
    return _PROCESSES.get(pid) or _PROCESSES.setdefault(pid, Process(pid))


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_PROCESSES.clear)
