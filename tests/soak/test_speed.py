"""Tests of the decision whether a build is slower than a release."""

import unittest
from typing import Any

from soak.speed import CPU_RATIO_MAX, THROUGHPUT_RATIO_MIN, WORKLOADS, regressions


def report(cpu: float | None = 1.0, throughput: float | None = 1.0, errors: int = 0) -> Any:
    """A report in which only the last workload differs from the release."""
    rows: list[dict[str, object]] = []
    for work in WORKLOADS:
        rows.append({"work": work, "name": "new", "errors": 0, "server_cpu_ratio": None, "ops_ratio": None})
        rows.append({"work": work, "name": "old", "errors": 0, "server_cpu_ratio": 1.0, "ops_ratio": 1.0})
    rows[-2]["errors"] = errors
    rows[-1].update(server_cpu_ratio=cpu, ops_ratio=throughput)
    return {"names": ["new", "old"], "rows": rows}


class Regressions(unittest.TestCase):
    def assert_misses(self, given: Any, text: str) -> None:
        (miss,) = regressions(given)
        self.assertRegex(miss, f"^{WORKLOADS[-1]} .*{text}")

    def test_faster_build_and_build_at_the_limits_pass(self) -> None:
        for given in (report(0.5, 2.0), report(CPU_RATIO_MAX, THROUGHPUT_RATIO_MIN)):
            self.assertEqual(list(regressions(given)), [])

    def test_gain_in_one_figure_does_not_excuse_a_loss_in_the_other(self) -> None:
        self.assert_misses(report(CPU_RATIO_MAX + 0.01, 2.0), "CPU time")
        self.assert_misses(report(0.5, THROUGHPUT_RATIO_MIN - 0.01), "throughput")

    def test_failed_requests_are_a_miss(self) -> None:
        self.assert_misses(report(errors=3), "3 errors on the build")

    def test_missing_figure_or_row_is_a_miss(self) -> None:
        incomplete = report()
        incomplete["rows"].pop()
        for given in (report(cpu=None), report(throughput=None), incomplete):
            self.assert_misses(given, "not measured")
