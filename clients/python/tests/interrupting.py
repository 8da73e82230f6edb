"""Raises `KeyboardInterrupt` at a chosen line of the client, as a signal handler does at a random one."""

import os
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

FILES = {
    "_client.py",
    "_elections.py",
    "_locks.py",
    "_queue.py",
    "_sequences.py",
    "_core.py",
    "_runner.py",
    "_sessions.py",
    "_sockets.py",
    "_steps.py",
    "_threads.py",
}


def interrupt_at(line: int, function: Callable[[], object]) -> bool:
    """Calls `function`, and raises `KeyboardInterrupt` in it after about `line` executed lines. Returns whether it was interrupted."""
    remaining = line

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal remaining
        if os.path.basename(frame.f_code.co_filename) not in FILES:
            return None
        remaining -= event == "line"
        if remaining < 0:
            raise KeyboardInterrupt
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    except KeyboardInterrupt:
        pass
    finally:
        sys.settrace(previous)
    return remaining < 0
