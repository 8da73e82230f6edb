"""Tests of the verdict of `scripts/costs`, and of its reading of profiles."""

import io
import tempfile
import unittest
from contextlib import redirect_stdout
from dataclasses import replace
from pathlib import Path

from harness.checks import Failure

from counts import callgrind
from counts.baseline import SERVER, Baseline, Counts, Verdict

PROFILE = """\
desc: Trigger: Client Request: 512 copied bytes
events: Ir sysCount sysTime
summary: 157 2 9

ob=/bin/holdfast
fn=node::serve
0 100
cfn=mi_malloc_aligned
calls=3 0
0 30
cob=/target/lockstep.so
cfn=epoll_wait
calls=2 0
0 27 2 9

fn=mi_malloc_aligned
0 30

fn=main
cfn=node::serve
calls=1 0
0 157 2 9

ob=/target/lockstep.so
fn=epoll_wait
0 7

ob=/lib/libc.so.6
fn=epoll_pwait
0 20 2 9

totals: 157 2 9
"""


def check(counts: Counts, baseline: Baseline = SERVER) -> set[Verdict]:
    with redirect_stdout(io.StringIO()):
        return baseline.check(counts) - {Verdict.SAME}


def changed(name: str, factor: float = 1, amount: float = 0) -> Counts:
    """The server's baseline with one changed count."""
    counts = Counts.read(SERVER.path)
    counts.numbers[name] = counts.numbers[name] * factor + amount
    return counts


class Verdicts(unittest.TestCase):
    def test_only_a_higher_or_unmatched_count_is_a_failure(self) -> None:
        self.assertEqual([verdict for verdict in Verdict if verdict.is_failure()], [Verdict.HIGHER, Verdict.UNMATCHED])

    def test_instructions_may_change_by_three_percent(self) -> None:
        for factor, expected in ((0.96, {Verdict.LOWER}), (0.98, set()), (1.02, set()), (1.04, {Verdict.HIGHER})):
            self.assertEqual(check(changed("put 1x1 leader: instructions", factor)), expected, factor)

    def test_one_more_copy_allocation_or_system_call_per_get_is_higher(self) -> None:
        for unit, amount in (("copied bytes", 256), ("allocations", 1), ("system calls", 0.1)):
            self.assertEqual(check(changed(f"get 30x33 leader: {unit}", amount=amount)), {Verdict.HIGHER}, unit)

    def test_another_compiler_excuses_instructions_but_not_allocations(self) -> None:
        for unit, expected in (("instructions", set()), ("allocations", {Verdict.HIGHER})):
            counts = replace(changed(f"get 1x1 leader: {unit}", 2), toolchain="another")
            self.assertEqual(check(counts), {Verdict.INCOMPARABLE, *expected}, unit)

    def test_missing_or_new_count_is_unmatched(self) -> None:
        fewer, more = Counts.read(SERVER.path), Counts.read(SERVER.path)
        fewer.numbers.popitem()
        more.numbers["scan 1x1 leader: instructions"] = 1
        self.assertEqual([check(fewer), check(more)], [{Verdict.UNMATCHED}] * 2)

    def test_empty_file_has_no_counts(self) -> None:
        with tempfile.NamedTemporaryFile() as file:
            self.assertEqual(Counts.read(Path(file.name)).numbers, {})

    def test_reference_is_shown_but_not_enforced(self) -> None:
        with tempfile.TemporaryDirectory() as directory, redirect_stdout(io.StringIO()) as report:
            baseline = Baseline("title", Path(directory, "counts.txt"), lambda _name, _before: 1)
            Counts({"get": 100}).write(baseline.reference("abc"))
            Counts({"get": 200}).write(baseline.path)
            self.assertEqual(baseline.check(Counts({"get": 201})), {Verdict.SAME})
        self.assertEqual(report.getvalue().split(), ["title", "now", "baseline", "abc", "get", "201", "200", "100"])


class Profiles(unittest.TestCase):
    def test_totals_exclude_inclusive_costs_and_the_preloaded_library(self) -> None:
        self.assertEqual(callgrind.totals(PROFILE), {"instructions": 150, "allocations": 3, "copied bytes": 512, "system calls": 2})

    def test_instructions_of_a_function_include_its_callees(self) -> None:
        self.assertEqual(callgrind.instructions_in(PROFILE, "serve"), 157)

    def test_unknown_allocator_is_a_failure_instead_of_a_saving(self) -> None:
        with self.assertRaisesRegex(Failure, "no allocations"):
            callgrind.totals(PROFILE.replace("mi_malloc_aligned", "malloc"))
