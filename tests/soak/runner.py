"""Runs one command of the soak within a time limit, and decides its result from the exit code and the output."""

import fcntl
import os
import re
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from harness.checks import CANNOT_RUN, TIMEOUT_S, wait_until
from harness.processes import TARGET

from soak.record import Result

SUPERVISOR = Path(__file__).with_name("supervisor.py")
# How long the processes of a command may clean up after each signal.
CLEANUP_S = 5.0
# How long a soak waits for the lock, which the supervisors of a killed soak hold until they have cleaned up.
LOCK_WAIT_S = 3 * CLEANUP_S
# With these variables, the caller's environment could shrink a test, or make it rewrite its expected output.
TEST_VARIABLES = re.compile(r"(HOLDFAST|RAFT|PROPTEST)_\w+|SCENARIO|UPDATE|LIMIT")
# The lines with which a check reports that it omitted a part of its work.
OMISSION = re.compile(r"^skipped: (.*)", re.MULTILINE)
# The lines with which a complete check reports a rare case that its seeds did not reach.
GAP = re.compile(r"^coverage gap: (.*)", re.MULTILINE)
# A Rust test, a seed or a fuzz target has failed, whatever else the log says.
FAULT = re.compile(r"^test .* FAILED$|^error: test failed|^[\w:]+ timed out after \d+s$|^seed \d+ failed|^finding: ", re.MULTILINE)
# Another failure in the log of a check that was stopped before it could exit.
FAILURE = re.compile(r"^(?:--- )?(?:FAIL|FAILED|ERROR): |  EXPECTED ", re.MULTILINE)
# How cargo, pip, micromamba and apt report a package that they cannot get.
DOWNLOAD_FAILURE = re.compile(
    r"^error: failed to (?:download|update|query)|^ERROR: No matching distribution|^critical libmamba|^E: (?:Failed to fetch|Unable to)",
    re.MULTILINE,
)
# The two ways in which the search for deliberate bugs fails. Only the first is a fault in the product.
SEED_FAILS_WITHOUT_BUG = "this seed fails without"
BUG_UNDETECTED = "mutants not caught: ["
EXCERPT = re.compile(r"panicked at|timed out after|^seed .* failed|^replay|^finding: |FAILED|^FAIL: |EXPECTED|ERROR: |^error")


class Runner:
    """Runs commands in the directory `root`. Only one runner can hold the file `lock`, because checks share their builds and logs."""

    def __init__(self, root: Path, lock: Path) -> None:
        self.root = root
        self.is_interrupted = False
        self.lock = os.open(lock, os.O_RDONLY | os.O_CREAT, 0o644)
        wait_until(f"another soak releases {lock}", self._try_lock, LOCK_WAIT_S)

    def interrupt(self) -> None:
        """Stops the commands of all threads."""
        self.is_interrupted = True

    def close(self) -> None:
        os.close(self.lock)

    def execute(self, command: str, log: Path, limit_s: float) -> tuple[int | None, str]:
        """The exit code of a shell command, or None if it was stopped, and its output without the errors that stopping it causes."""
        programs, deadline = TARGET / "debug", time.monotonic() + limit_s
        env = {name: value for name, value in os.environ.items() if not TEST_VARIABLES.fullmatch(name)}
        env.update(CARGO_TERM_COLOR="never", HOLDFAST=f"{programs}/holdfast", PROGRAMS=str(programs), PYTHONDONTWRITEBYTECODE="1")
        arguments = [sys.executable, "-IS", str(SUPERVISOR), str(CLEANUP_S), command]
        with log.open("w") as file:
            process = subprocess.Popen(
                arguments, cwd=self.root, env=env, stdin=subprocess.PIPE, stdout=file, stderr=file, pass_fds=[self.lock], process_group=0
            )
        try:
            while process.poll() is None and time.monotonic() < deadline and not self.is_interrupted:
                time.sleep(0.01)
            # A signal that ends the supervisor comes from outside, and says nothing about the command.
            code = None if process.returncode is None or process.returncode < 0 else process.returncode
            return code, log.read_text(errors="replace")
        finally:
            # This closes the supervisor's standard input.
            process.communicate(timeout=TIMEOUT_S)

    def _try_lock(self) -> bool:
        with suppress(BlockingIOError):
            fcntl.flock(self.lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        return False


def judge(code: int | None, log: str, missed_target: str) -> tuple[Result, str]:
    """The result of a run, and a note about it. `missed_target` is that of `Check`."""
    omissions = "; ".join(OMISSION.findall(log))
    if code == 0:
        return (Result.INCOMPLETE, omissions) if omissions else (Result.PASSED, "; ".join(GAP.findall(log)))
    if SEED_FAILS_WITHOUT_BUG in log:
        return Result.FOUND, ""
    if BUG_UNDETECTED in log:
        return Result.INCOMPLETE, "the simulator missed a deliberate bug"
    if FAULT.search(log):
        return Result.FOUND, ""
    if DOWNLOAD_FAILURE.search(log):
        return Result.INCOMPLETE, "a download failed"
    if missed_target and (miss := re.search(missed_target + r"\n?\Z", log)):
        return (Result.INCOMPLETE, omissions) if omissions or code is None else (Result.MISSED, miss[0].strip())
    if FAILURE.search(log):
        return Result.FOUND, ""
    if code is None:
        return Result.STOPPED, ""
    if code == CANNOT_RUN:
        return Result.INCOMPLETE, omissions or "cannot run on this machine"
    return Result.FOUND, ""


def excerpt(log: str) -> list[str]:
    """The lines of a log that describe a finding."""
    return list(filter(EXCERPT.search, log.splitlines()))[:20]
