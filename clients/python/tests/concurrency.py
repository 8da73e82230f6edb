"""Runs test classes that mostly wait in forked processes, beside the other tests.

A module opts in with `load_tests = concurrently(CLASS, ...)`. A class or test that is named on the command line still runs in the main process.
"""

import multiprocessing
import pickle
import tempfile
import unittest
from collections.abc import Callable, Iterable
from typing import Any

from support import CLUSTERS


def concurrently(*forked: type[unittest.TestCase]) -> Callable[..., unittest.TestSuite]:
    """A `load_tests` function that gives each of these classes its own process, and so its own clusters."""

    def load_tests(_: unittest.TestLoader, classes: Iterable[Any], __: object) -> unittest.TestSuite:
        return unittest.TestSuite(ForkedSuite(tests) if any(type(test) in forked for test in tests) else tests for tests in classes)

    return load_tests


class ForkedSuite(unittest.TestSuite):
    """Starts its tests at once, while the process has no threads or clusters yet. `run` only reports their results."""

    def __init__(self, tests: Iterable[unittest.TestCase]) -> None:
        self._cases = list(tests)
        super().__init__(self._cases)
        self._report = tempfile.TemporaryFile()  # noqa: SIM115 (`run` closes it)
        self._child = multiprocessing.get_context("fork").Process(target=self._run_in_child)
        self._child.start()

    def _run_in_child(self) -> None:
        with CLUSTERS:
            result = super().run(unittest.TestResult())
        failures = [(name_of(test), text) for test, text in result.failures + result.errors]
        pickle.dump((failures, {name_of(test): reason for test, reason in result.skipped}), self._report)
        self._report.flush()

    def run(self, result: unittest.TestResult, debug: bool = False) -> unittest.TestResult:
        self._child.join()
        with self._report as report:
            report.seek(0)
            code = self._child.exitcode
            failures, skips = pickle.load(report) if code == 0 else ([("", f"the test process exited with {code}")], {})
        names = {test.id() for test in self._cases}
        for test in self._cases:
            result.startTest(test)
            # A failure outside the tests, such as in `setUpClass`, counts against all of them.
            if texts := [text for name, text in failures if name == test.id() or name not in names]:
                error: Any = (AssertionError, AssertionError("\n".join(texts)), None)
                result.addFailure(test, error)
            elif reasons := [reason for name, reason in skips.items() if name == test.id() or name not in names]:
                result.addSkip(test, reasons[0])
            else:
                result.addSuccess(test)
            result.stopTest(test)
        return result


def name_of(test: Any) -> str:
    """The ID of a test, or of the test to which a subtest belongs."""
    return str(getattr(test, "test_case", test).id())
