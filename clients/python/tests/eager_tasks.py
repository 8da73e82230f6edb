"""Runs the asyncio tests on event loops with the eager task factory: `python3 clients/python/tests/eager_tasks.py`.

An eager task starts inside `create_task`. With such tasks, producers and readers used to hang, and sessions expired.
"""

import asyncio
import importlib
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

from concurrency import ForkedSuite

CLASSES_WITH_OWN_LOOPS = ("EndOfRun", "IdleSessions", "TaskStreams")
WAITING_CLASSES = ("EveryAwaitPoint", "TaskFailover", "TaskStreams", "SlowLink", "Control")
"""Classes that mostly wait, and therefore get their own processes."""


class EagerLoop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self.set_task_factory(asyncio.eager_task_factory)


def load_tests(loader: unittest.TestLoader, *_: object) -> unittest.TestSuite:
    modules = [importlib.import_module(path.stem) for path in sorted(Path(__file__).parent.glob("test_*.py"))]
    classes: list[Any] = [kind for module in modules for kind in vars(module).values() if is_selected(kind, module.__name__)]
    suites = {kind: loader.loadTestsFromTestCase(kind) for kind in classes}
    return unittest.TestSuite(ForkedSuite(tests) if kind.__name__ in WAITING_CLASSES else tests for kind, tests in suites.items())  # type: ignore[arg-type]


def is_selected(kind: object, module: str) -> bool:
    if not isinstance(kind, type) or kind.__module__ != module:
        return False
    return issubclass(kind, unittest.IsolatedAsyncioTestCase) or kind.__name__ in CLASSES_WITH_OWN_LOOPS


async def is_eager() -> bool:
    return asyncio.get_running_loop().get_task_factory() is not None


if __name__ == "__main__":
    with mock.patch("asyncio.events.new_event_loop", EagerLoop), mock.patch("asyncio.new_event_loop", EagerLoop):
        assert asyncio.run(is_eager()), "asyncio.run no longer creates its loop with asyncio.events.new_event_loop"
        unittest.main()
