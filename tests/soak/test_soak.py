"""Tests of the soak's rules through its command line, in a temporary repository with shell commands as checks."""

import contextlib
import fcntl
import io
import os
import signal
import subprocess
import sys
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

from harness.checks import TIMEOUT_S, wait_until
from harness.processes import ROOT, run

from soak import cli, inputs, runner, schedule
from soak.checks import Check, Group
from soak.inputs import Key
from soak.record import Record, Result, Run

# The loop outlasts the granularity of the file system's clock.
UNDONE_EDIT = "touch target/before; until [ source -nt target/before ]; do printf new >source; done; printf old >source"
# A soak in its own process. The arguments are its repository, and the commands of the checks `first`, `second` and `third`.
PROGRAM = """
import sys
from pathlib import Path
from soak import cli, inputs, runner
from soak.checks import Check, Group
cli.PACKAGES, inputs.toolchain, runner.CLEANUP_S = {}, lambda: "toolchain", 0.02
checks = [Check(*it, 60, group=Group.RELEASE, needs_build=False) for it in zip(("first", "second", "third"), sys.argv[2:])]
sys.exit(cli.main(["release"], checks, Path(sys.argv[1]), Path(sys.argv[1], "target")))
"""


def check(name: str, command: str = "true", **fields: Any) -> Check:
    """A release check that notes its name and its seed in `target/ran`."""
    return replace(Check(name, f"echo {name} $SEED >>target/ran; {command}", 60, group=Group.RELEASE, needs_build=False), **fields)


class Repository(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.logs, self.output = self.root / "target", io.StringIO()
        self.enterContext(contextlib.redirect_stdout(self.output))
        self.enterContext(contextlib.redirect_stderr(self.output))
        # In a Git hook, these variables would point to the project's repository.
        self.enterContext(mock.patch.dict(os.environ, {it: os.environ[it] for it in os.environ if not it.startswith("GIT_")}, clear=True))
        self.enterContext(mock.patch.object(cli, "PACKAGES", {}))
        self.enterContext(mock.patch.object(schedule, "BUILD", "echo build - >>target/ran; cp source target/program"))
        self.toolchain = self.enterContext(mock.patch.object(inputs, "toolchain", return_value="toolchain"))
        self.logs.mkdir()
        self.write(".gitignore", "target")
        self.write("source", "old")
        run("git", "init", "--template=", cwd=self.root)
        run("git", "add", ".", cwd=self.root)

    def write(self, name: str, text: str = "") -> None:
        (self.root / name).write_text(text)

    def read(self, name: str) -> str:
        return (self.root / name).read_text()

    def expect(self, words: str, checks: list[Check], code: int, ran: str = "") -> list[str]:
        """Runs a soak, checks its exit code and what it ran, and returns the seeds."""
        self.write("target/ran")
        found = cli.main(words.split(), checks, self.root, self.logs)
        noted = self.read("target/ran").split()
        self.assertEqual((found, noted[::2]), (code, ran.split()), self.output.getvalue())
        return noted[1::2]

    def results(self) -> list[Result]:
        return [run.result for run in Record(self.logs / "record.jsonl").runs]


class Inputs(Repository):
    def test_document_or_commit_discards_no_pass(self) -> None:
        checks = [check("a")]
        self.expect("release", checks, 0, "a")
        self.write("README.md")
        run("git", "add", ".", cwd=self.root)
        run("git", "-c", "user.name=a", "-c", "user.email=a", "commit", "--no-gpg-sign", "--no-verify", "--message=a", cwd=self.root)
        self.expect("release", checks, 0)

    def test_any_other_change_discards_a_pass_and_brings_a_fresh_seed(self) -> None:
        checks = [check("a")]
        seeds = self.expect("release", checks, 0, "a")
        for change in (
            lambda: self.write("source", "new"),
            lambda: self.write("untracked.kind"),
            lambda: (self.root / "source").chmod(0o755),
            lambda: (self.root / "source").rename(self.root / "source2"),
            lambda: self.toolchain.configure_mock(return_value="newer"),
        ):
            change()
            seeds += self.expect("release", checks, 0, "a")
        seeds += self.expect("release", [check("a", "true --larger")], 0, "a")
        self.assertEqual(len(set(seeds)), len(seeds))

    def test_file_with_any_name_is_an_input(self) -> None:
        # Reading Git's output as text turned a carriage return into a newline, and failed on invalid UTF-8.
        self.expect("release", [check("a")], 0, "a")
        for name in (b"return\r", b"latin\xe9"):
            self.write(os.fsdecode(name))
            self.expect("release", [check("a")], 0, "a")

    def test_file_may_replace_a_tracked_directory(self) -> None:
        # Git still lists the directory's files, and reading them raised NotADirectoryError.
        run("sh", "-ec", "mkdir part; touch part/file; git add part; rm -r part; touch part", cwd=self.root)
        self.expect("release", [check("a")], 0, "a")

    def test_tree_that_git_ignores_is_refused(self) -> None:
        # A copy in an ignored directory of another repository had no inputs, so its passes survived every edit.
        self.assertEqual(cli.main(["release"], [check("a")], self.logs, self.logs), 1)
        self.assertIn("Git lists no files", self.output.getvalue())

    def test_edit_during_a_run_voids_it_even_if_it_is_undone(self) -> None:
        self.expect("release", [check("code", UNDONE_EDIT), check("document", "touch README.md")], 3, "code document")
        self.assertEqual(self.results(), [Result.INCOMPLETE, Result.PASSED])

    def test_callers_variables_cannot_shrink_a_test(self) -> None:
        os.environ["HOLDFAST_MUTANT_NAMES"] = "One"
        self.expect("release", [check("a", '[ -z "$HOLDFAST_MUTANT_NAMES" ]')], 0, "a")


class Builds(Repository):
    def test_build_runs_once_and_only_for_a_missing_check_that_fits(self) -> None:
        long = check("long", seconds=100_000, preparation="echo download - >>target/ran")
        checks = [long, check("a", needs_build=True), check("b", needs_build=True)]
        self.expect("release 60", checks, 3, "build a b")
        self.expect("release --prepare", checks, 0, "download")
        self.expect("release", checks, 0, "download long")

    def test_check_never_runs_a_stale_program(self) -> None:
        checks = [check("edit", "echo new >source", needs_build=True), check("a", "cmp source target/program", needs_build=True)]
        self.expect("release", checks, 3, "build edit build a")

    def test_nothing_runs_after_a_failed_build(self) -> None:
        (self.root / "source").unlink()
        self.expect("release", [check("a", needs_build=True), check("b")], 1, "build")


class Faults(Repository):
    def test_fault_of_the_rotation_blocks_until_its_seed_passes_on_changed_inputs(self) -> None:
        checks = [check("a", "[ -e target/lucky ]", group=Group.ROTATION)]
        self.expect("release", checks, 0)
        seeds = self.expect("rotation", checks, 1, "a")
        self.write("target/lucky")
        self.expect("a", checks, 1, "a")
        self.write("README.md")
        self.expect("release", checks, 1)
        self.write("source", "fixed")
        self.expect("release --status", checks, 1)
        self.assertEqual(self.expect("release", checks, 0, "a"), seeds)
        self.write("source", "later")
        self.expect("release", checks, 0)
        self.write("source", "old")
        self.expect("release", checks, 1)

    def test_replay_starts_at_the_seed_that_failed(self) -> None:
        checks = [check("a", 'grep fixed source || { echo "seed $((SEED + 7)) failed"; false; }')]
        [first] = self.expect("release", checks, 1, "a")
        self.write("source", "fixed")
        self.assertEqual(self.expect("release", checks, 0, "a"), [str(int(first) + 7)])

    def test_skipped_replay_clears_no_fault(self) -> None:
        self.expect("release", [check("a", "false")], 1, "a")
        self.expect("release", [check("a", "exit 77")], 1, "a")

    def test_pass_with_another_seed_clears_no_fault(self) -> None:
        record = Record(self.logs / "record.jsonl")
        record.add(found := Run("a", Key("old"), Result.FOUND, 1, 0, "", ""))
        record.add(Run("a", Key("new"), Result.PASSED, 2, 0, "", ""))
        self.assertEqual(record.fault("a", Key("new")), found)

    def test_check_that_is_killed_has_found_a_fault(self) -> None:
        self.expect("release", [check("a", "kill -KILL $$")], 1, "a")

    def test_fault_during_an_edit_counts(self) -> None:
        self.expect("release", [check("a", "echo new >source; false")], 1, "a")

    def test_undone_edit_does_not_let_a_lucky_run_clear_a_fault(self) -> None:
        checks = [check("a", f"[ -e target/lucky ] || {{ {UNDONE_EDIT}; false; }}")]
        self.expect("release", checks, 1, "a")
        self.write("target/lucky")
        self.expect("a", checks, 1, "a")

    def test_failed_test_counts_despite_a_later_stop_or_failed_download(self) -> None:
        for failure in ("test a ... FAILED", "a timed out after 180s", "error: test failed, to rerun pass `--lib`"):
            for code, end in ((None, ""), (1, "error: failed to download")):
                self.assertEqual(runner.judge(code, f"{failure}\n{end}", "")[0], Result.FOUND, (failure, end))

    def test_check_that_omits_work_has_not_passed(self) -> None:
        self.expect("release", [check("a", "echo 'skipped: no FUSE'"), check("b", "exit 77"), check("c", tools=["no-such-tool"])], 3, "a b")
        self.assertEqual(self.results(), [Result.INCOMPLETE] * 3)

    def test_missed_timing_target_is_reported_and_never_blocks(self) -> None:
        checks = [check("suite", "echo FAILED: slow; false", missed_target="slow"), check("speed", "false", group=Group.TIMING)]
        self.expect("release", checks, 0, "suite")
        self.expect("timing", checks, 0, "speed")
        self.assertRegex(self.output.getvalue(), "suite +release +missed a timing target.*\nspeed +timing +missed")
        self.expect("release", checks, 0)


class Schedule(Repository):
    def test_least_recently_run_goes_first(self) -> None:
        checks = [check(name, group=Group.ROTATION) for name in "abc"]
        self.expect("b", checks, 0, "b")
        self.expect("a", checks, 0, "a")
        self.write("source", "new")
        self.expect("rotation", checks, 0, "c b a")

    def test_name_selects_all_parts_even_if_they_have_passed(self) -> None:
        checks = [check("tests-a"), check("tests-b"), check("other")]
        self.expect("tests-a", checks, 0, "tests-a")
        self.expect("tests --missing", checks, 0, "tests-b")
        self.expect("tests", checks, 0, "tests-a tests-b")

    def test_repeated_search_takes_new_seeds_until_its_first_finding(self) -> None:
        checks = [check("a", "[ $(wc -l <target/ran) != 3 ]", is_search=True)]
        self.assertEqual(len(set(self.expect("60", checks, 1, "a a a"))), 3)

    def test_check_stopped_at_its_time_limit_has_not_passed_and_goes_last(self) -> None:
        slow = replace(check("slow"), command="[ -e target/go ] || exec sleep 600; echo slow - >>target/ran", seconds=0)
        with mock.patch.object(schedule, "GRACE_S", 0), mock.patch.object(runner, "CLEANUP_S", 0):
            self.expect("release", [slow], 3)
        self.assertEqual(self.results(), [Result.STOPPED])
        self.write("target/go")
        self.expect("release", [slow, check("other")], 0, "other slow")

    def test_checks_that_share_the_machine_run_at_once(self) -> None:
        os.mkfifo(self.logs / "pipe")
        ends = {"a": "echo >target/pipe", "b": "cat target/pipe"}
        self.expect("release", [replace(check(name, shares_machine=True), command=end) for name, end in ends.items()], 0)

    def test_torn_or_keyless_line_loses_no_other_result(self) -> None:
        checks = [check("before"), check("after")]
        self.expect("before", checks, 0, "before")
        self.write("target/record.jsonl", self.read("target/record.jsonl") + '{"check": "after", "result": "passed"}\n{"check": "to')
        self.expect("release", checks, 0, "after")
        self.expect("release", checks, 0)


class Interruptions(Repository):
    def start(self, prelude: str) -> tuple[subprocess.Popen[bytes], list[Check]]:
        """Starts a soak, and waits until its second check has left a daemon in another session."""
        daemon = "setsid --fork sh -c 'echo $$ >target/pid; exec sleep 600'"
        checks = [check("first"), check("second", f"[ -s target/pid ] || {{ {prelude}; {daemon}; sleep 600 & wait; }}"), check("third")]
        self.write("target/pid")
        command = [sys.executable, "-BSc", PROGRAM, str(self.root), *(it.command for it in checks)]
        soak = subprocess.Popen(command, cwd=ROOT / "tests", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, process_group=0)
        self.addCleanup(soak.wait, TIMEOUT_S)
        self.addCleanup(soak.terminate)
        wait_until("the daemon runs", lambda: self.read("target/pid") or soak.poll() is not None)
        return soak, checks

    def is_unlocked(self) -> bool:
        with (self.logs / "lock").open() as lock, contextlib.suppress(BlockingIOError):
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        return False

    def interrupt_and_resume(self, number: signal.Signals, code: int) -> None:
        soak, checks = self.start("trap 'echo FAILED: interrupted; exit 1' INT")
        os.killpg(soak.pid, number)
        self.assertEqual(soak.wait(TIMEOUT_S), code)
        wait_until("the lock is free", self.is_unlocked)
        self.assertFalse(Path("/proc", self.read("target/pid").strip()).exists())
        self.assertEqual(self.results(), [Result.PASSED])
        seed = self.read("target/ran").split()[-1]
        self.assertEqual(self.expect("release", checks, 0, "second third")[0], seed)

    def test_soak_resumes_after_sigint(self) -> None:
        self.interrupt_and_resume(signal.SIGINT, 130)

    def test_soak_resumes_after_sigterm(self) -> None:
        self.interrupt_and_resume(signal.SIGTERM, 130)

    def test_soak_resumes_after_sigkill(self) -> None:
        self.interrupt_and_resume(signal.SIGKILL, -signal.SIGKILL)

    def test_failure_before_an_interruption_counts(self) -> None:
        soak, checks = self.start("echo 'test a ... FAILED'")
        soak.terminate()
        soak.wait(TIMEOUT_S)
        self.expect("release", checks, 1, "third")

    def test_second_soak_runs_nothing_but_shows_the_status(self) -> None:
        _, checks = self.start("true")
        with mock.patch.object(runner, "LOCK_WAIT_S", 0):
            self.expect("release", checks, 1)
            self.expect("release --status", checks, 3)
