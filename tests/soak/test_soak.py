"""Tests of the soak's record and schedule, with shell commands as checks."""

import contextlib
import io
import math
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from harness.processes import ROOT

from soak import schedule
from soak.checks import PACKAGES, Check, all_checks
from soak.record import MODIFIED, Record, Result
from soak.schedule import Soak

FIRST, SECOND = "00000000000a", "00000000000b"


class Soaks(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))

    def soak(self, commit: str = FIRST, seconds: float = math.inf) -> Soak:
        return Soak(Record(self.directory / "record"), self.directory, lambda: commit, seconds)

    def test_short_runs_add_up(self) -> None:
        short, long = Check("short", "true", 1), Check("long", "true", 10_000)
        soak = self.soak(seconds=5_000)
        soak.run_all(soak.missing([long, short]))
        self.assertEqual(self.soak().missing([long, short]), [long])
        self.soak().run_all([long])
        self.assertEqual(self.soak().missing([long, short]), [])

    def test_pass_counts_only_for_its_commit(self) -> None:
        check = Check("check", "true", 1)
        self.soak().run(check)
        self.soak(SECOND + MODIFIED).run(check)
        for commit in (SECOND, SECOND + MODIFIED):
            self.assertEqual(self.soak(commit).missing([check]), [check])
        self.assertEqual(self.soak(SECOND).record.last_passed("check"), FIRST)

    def test_pass_does_not_count_if_the_tree_changed_meanwhile(self) -> None:
        check = Check("check", "true", 1)
        Soak(Record(self.directory / "record"), self.directory, iter([FIRST, SECOND]).__next__, math.inf).run(check)
        self.assertIsNone(self.soak().record.last_passed("check"))

    def test_check_stopped_at_its_time_limit_has_not_passed_and_goes_last(self) -> None:
        slow, other = Check("slow", "sleep 600", 0), Check("other", "true", 1)
        with mock.patch.object(schedule, "GRACE_S", 0.05):
            self.assertIs(self.soak().run(slow), Result.STOPPED)
        self.assertEqual(self.soak().missing([slow, other]), [other, slow])

    def test_check_that_omits_work_has_not_passed(self) -> None:
        for check in (Check("a", "echo 'skipped: no FUSE'", 1), Check("b", "exit 77", 1), Check("c", "true", 1, ["no-such-tool"])):
            self.assertIs(self.soak().run(check), Result.INCOMPLETE)
            self.assertEqual(self.soak().missing([check]), [check])

    def test_later_pass_with_another_seed_does_not_hide_a_finding(self) -> None:
        check = Check("search", f"[ $SEED != {int(FIRST, 16)} ]", 1)
        self.assertEqual([self.soak().run(check) for _ in range(2)], [Result.FOUND, Result.PASSED])
        self.assertIs(self.soak().record.result("search", FIRST), Result.FOUND)

    def test_repeated_search_ends_at_its_first_finding(self) -> None:
        check = Check("search", f"[ $SEED -lt {3 * schedule.SEEDS_PER_RUN} ]", 1, is_search=True)
        soak = self.soak()
        soak.run(check)
        soak.repeat_searches([check])
        self.assertEqual([run.result for run in soak.runs], [Result.PASSED] * 3 + [Result.FOUND])

    def test_torn_line_loses_no_other_result(self) -> None:
        checks = [Check("before", "true", 1), Check("after", "true", 1)]
        self.soak().run(checks[0])
        with (self.directory / "record").open("a") as record:
            record.write('{"check": "to')
        self.soak().run(checks[1])
        self.assertEqual(self.soak().missing(checks), [])

    def test_checks_include_every_profile_and_only_existing_models(self) -> None:
        names = [check.name for check in all_checks()]
        self.assertEqual(len(names), len(set(names)))
        profiles = sum(name.startswith("simulator-") for name in names)
        self.assertIn(f"Profile); {profiles}]", Path(ROOT, "tests/src/sim/profile.rs").read_text())
        models = {name.removeprefix("model-") for name in names if name.startswith("model-")}
        configurations = {line.split("|")[0].strip() for line in Path(ROOT, "spec/configurations").read_text().splitlines()}
        self.assertTrue(models and models <= configurations, models - configurations)

    def test_soak_installs_every_tool_of_the_degraded_runs(self) -> None:
        """Regression test: without iptables, the soak reported a fault of the product."""
        (check,) = (check for check in all_checks() if check.name == "interop-degraded")
        self.assertLessEqual({"ip", "iptables", "mkfs.ext4"}, set(check.tools) & set(PACKAGES))
