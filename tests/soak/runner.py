"""Runs one command of the soak within a time limit, and decides its result from the exit code and the output."""

import os
import re
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from harness.checks import CANNOT_RUN

from soak.record import Result

# The lines with which a check reports that it omitted a part of its work.
OMISSION = re.compile(r"^skipped: (.*)", re.MULTILINE)
# The lines with which a complete check reports a rare case that its seeds did not reach.
GAP = re.compile(r"^coverage gap: (.*)", re.MULTILINE)
# A failure in the log of a check that was stopped before it could exit.
FAILURE = re.compile(r"^test .* FAILED$|^seed \d+ failed|^(?:--- )?(?:FAIL|FAILED|ERROR): |  EXPECTED |^finding: ", re.MULTILINE)
# How cargo, pip, micromamba and apt report a package that they cannot get.
DOWNLOAD_FAILURE = re.compile(
    r"^error: failed to (?:download|update|query)|^ERROR: No matching distribution|^critical libmamba|^E: (?:Failed to fetch|Unable to)",
    re.MULTILINE,
)
# The two ways in which the search for deliberate bugs fails. Only the first is a fault in the product.
SEED_FAILS_WITHOUT_BUG = "this seed fails without"
BUG_UNDETECTED = "mutants not caught: ["
EXCERPT = re.compile(r"panicked at|^seed .* failed|^replay|^finding: |FAILED|^FAIL: |EXPECTED|ERROR: |^error")


def execute(command: str, log: Path, limit: float | None) -> int | None:
    """The exit code of a shell command, or None if it was stopped after `limit` seconds."""
    with log.open("w") as file:
        process = subprocess.Popen(["bash", "-c", command], stdin=subprocess.DEVNULL, stdout=file, stderr=file, process_group=0)
    try:
        return process.wait(limit)
    except subprocess.TimeoutExpired:
        return None
    finally:
        stop(process)


def judge(code: int | None, log: str) -> tuple[Result, str]:
    """The result of a run, and a note about it."""
    omissions = "; ".join(OMISSION.findall(log))
    if code == 0:
        return (Result.INCOMPLETE, omissions) if omissions else (Result.PASSED, "; ".join(GAP.findall(log)))
    if SEED_FAILS_WITHOUT_BUG in log:
        return Result.FOUND, ""
    if BUG_UNDETECTED in log:
        return Result.INCOMPLETE, "the simulator missed a deliberate bug"
    if DOWNLOAD_FAILURE.search(log):
        return Result.INCOMPLETE, "a download failed"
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


def stop(process: subprocess.Popen[bytes]) -> None:
    """Ends a command's process group. SIGINT comes first, so that scripts remove their data."""
    with suppress(ProcessLookupError):
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                process.wait(3)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
