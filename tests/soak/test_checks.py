"""Tests that the soak's list of checks agrees with the programs that it runs."""

import fnmatch
import functools
import os
import re
import shlex
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from harness.processes import ROOT, attempt, run
from interop.jobs import Results

from soak import checks, inputs
from soak.benchmarks import BENCHMARKS
from soak.checks import PACKAGES, Check, Group, usual_minutes
from soak.record import Result
from soak.runner import judge

all_checks = functools.cache(checks.all_checks)


def named(name: str) -> Check:
    (check,) = (check for check in all_checks() if check.name == name)
    return check


def release() -> list[Check]:
    return [check for check in all_checks() if check.group is Group.RELEASE]


def reads(check: Check, path: str) -> bool:
    return not any(fnmatch.fnmatch(path, pattern) for pattern in check.unread)


def summary(*failed: str) -> str:
    return Results("suite", Path("logs"), {"passed"}, set(failed)).summary() + "\n"


class Checks(unittest.TestCase):
    def test_checks_include_every_profile_and_only_existing_models(self) -> None:
        names = [check.name for check in all_checks()]
        self.assertEqual(len(names), len(set(names)))
        profiles = sum(name.startswith("simulator-") for name in names)
        self.assertIn(f"Profile); {profiles}]", Path(ROOT, "tests/src/sim/profile.rs").read_text())
        models = {name.removeprefix("model-") for name in names if name.startswith("model-")}
        configurations = {line.split("|")[0].strip() for line in Path(ROOT, "spec/configurations").read_text().splitlines()}
        self.assertTrue(models and models <= configurations, models - configurations)

    def test_every_command_of_the_load_generator_is_run(self) -> None:
        variants = re.findall(r"^    ([A-Z]\w+)[({ ]", Path(ROOT, "bench/src/cli.rs").read_text(), re.MULTILINE)
        commands = {re.sub(r"\B[A-Z]", r"-\g<0>", variant).lower() for variant in variants}
        # `scripts/figures`, `scripts/costs` and `scripts/upgrade` run these.
        elsewhere = {"compare", "cost", "degraded", "kubernetes", "restart", "scale", "steady"}
        self.assertEqual({command.split()[0] for it in BENCHMARKS.values() for command in it.commands}, commands - elsewhere)
        self.assertEqual({named(f"bench-{name}").group for name in BENCHMARKS}, {Group.TIMING})

    def test_soak_installs_every_tool_of_the_degraded_runs(self) -> None:
        """Regression test: without iptables, the soak reported a fault of the product."""
        self.assertLessEqual({"ip", "iptables", "mkfs.ext4"}, set(named("interop-degraded").tools) & set(PACKAGES))

    def test_release_fits_its_limit_and_starts_with_the_checks_of_one_build(self) -> None:
        self.assertLessEqual(usual_minutes(release()), 150)
        is_prepared = [bool(check.preparation) for check in release()]
        self.assertEqual(is_prepared, sorted(is_prepared))

    def test_release_checks_read_their_scripts_and_the_sources_but_no_document(self) -> None:
        for check in release():
            sources = ["Cargo.lock", ".cargo/config.toml", "server/core/state/src/lib.rs", "docs/unknown"]
            if not check.command.startswith(("scripts/interop", "scripts/upgrade")):
                sources.append("tests/src/sim.rs")
            sources += re.findall(r"scripts/\S+", check.command)
            paths = [*sources, "README.md", "docs/reference/cli.md", "docs/plots/a.svg"]
            self.assertEqual([path for path in paths if reads(check, path)], sources, check.name)
        self.assertTrue(reads(named("manual"), "README.md"))

    def test_each_rust_test_is_in_one_part(self) -> None:
        parts = [check.command.split("--include-ignored")[1] for check in release() if check.name.startswith("tests-")]
        filters = [(re.sub(r"--skip \S+", "", part).strip(), re.findall(r"--skip (\S+)", part)) for part in parts]
        for test in ("sim::a", "processes::recovery::model", "new::a"):
            self.assertEqual(sum(wanted in test and not any(it in test for it in skips) for wanted, skips in filters), 1, test)

    def test_rust_tests_read_every_size_variable(self) -> None:
        found = run("git", "grep", "-hoE", '"(HOLDFAST|RAFT)_[A-Z0-9_]+"', "--", "*tests*.rs", cwd=ROOT)
        self.assertLessEqual(set(checks.TEST_SIZES), set(found.replace('"', "").split()))

    def test_timing_target_hides_no_other_failure_of_its_suite(self) -> None:
        target = named("interop-etcd-e2e").missed_target
        self.assertIs(judge(1, summary("TestWatchDelayForEvent"), target)[0], Result.MISSED)
        for failed in (("TestCtlV3Lock", "TestWatchDelayForEvent"), ("TestWatchDelayForEvent", "TestWatchOrder")):
            self.assertIs(judge(1, summary(*failed), target)[0], Result.FOUND)

    def run_with_script(self, check: Check, script: str, text: str, files: dict[str, str]) -> Result:
        """Runs a check in a directory that has only `files`, and the shell commands `text` in place of its script."""
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, content in {**files, script: text, "debug/holdfast": ""}.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(content)
        (root / script).chmod(0o755)
        done = attempt("bash", "-c", f"PROGRAMS=debug; {check.command}", cwd=root)
        return judge(done.returncode, done.stdout, check.missed_target)[0]

    def test_only_durations_of_degraded_conditions_are_timing_targets(self) -> None:
        for failed, verdict, result in (
            ("stalls", "missed: terms 4, etcd API pause_ms 5001", Result.MISSED),
            ("stalls", "missed: etcd API pause_ms 5001, etcd API lost_sessions 1", Result.FOUND),
            ("stalls", "error: no leader", Result.FOUND),
            ("stalls/kazoo", "met", Result.FOUND),
        ):
            files = {"summary": summary(failed), "interop/logs/degraded/a.log": f"[1/1] stalls, holdfast, round 1: {verdict} (70 s)\n"}
            self.assertIs(self.run_with_script(named("interop-degraded"), "scripts/interop", "cat summary; false", files), result, verdict)

    def test_fuzzer_replays_its_findings(self) -> None:
        fuzzer, files = "cat fuzz/target/corpus/$2/crash-1", {"fuzz/artifacts/cluster/crash-1": ""}
        self.assertIs(self.run_with_script(named("fuzz-cluster"), "scripts/fuzz", fuzzer, files), Result.PASSED)

    def test_interrupt_reaches_only_the_main_process_of_a_power_test(self) -> None:
        """Regression test: SIGINT ended a disk server during a mount, which then hung in the kernel."""
        main = "trap 'echo TERM; kill $!; exit' TERM; trap 'echo INT' INT; sleep 60 >&- 2>&- & kill -INT -$GROUP; wait"
        command = checks.stopped_in_order(f"env --default-signal unshare --fork bash -c {shlex.quote(main)}")
        self.assertEqual(attempt("env", "--default-signal", "bash", "-c", f"export GROUP=$$; {command}", process_group=0).stdout, "TERM\n")

    def test_compiler_and_its_flags_are_inputs(self) -> None:
        with mock.patch.object(inputs, "query", return_value="1.95") as query, mock.patch.dict(os.environ):
            hashes = {inputs.toolchain()}
            query.return_value = "1.96"
            hashes.add(inputs.toolchain())
            os.environ["RUSTFLAGS"] = "--cfg other"
            self.assertEqual(len(hashes | {inputs.toolchain()}), 3)
