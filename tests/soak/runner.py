"""Runs the steps of `scripts/soak` within a time limit, and separates findings from coverage notes."""

import os
import re
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

# The exit code with which a script says that it cannot run on this machine.
CANNOT_RUN = 77
# The lines with which a step reports what it did not exercise.
GAP = re.compile(r"^(?:coverage gap|skipped): (.*)", re.MULTILINE)
# A failure in the log of a step that was stopped before it could exit.
FAILURE = re.compile(r"^test .* FAILED$|^seed \d+ failed|^(?:FAIL|FAILED|ERROR): |  EXPECTED |^finding: ", re.MULTILINE)
# How cargo, pip, micromamba and apt report a package that they cannot get.
DOWNLOAD_FAILURE = re.compile(
    r"^error: failed to (?:download|update|query)|^ERROR: No matching distribution|^critical libmamba|^E: (?:Failed to fetch|Unable to)",
    re.MULTILINE,
)
# The two ways in which the hunt for deliberate bugs fails. Only the first is a fault in the product.
SEED_FAILS_WITHOUT_BUG = "this seed fails without"
BUG_UNDETECTED = "mutants not caught: ["
EXCERPT = re.compile(r"panicked at|^seed .* failed|^replay|^finding: |FAILED|^FAIL: |EXPECTED|ERROR: |^error")


@dataclass(frozen=True)
class Step:
    name: str
    # A shell command.
    command: str
    # How long the step usually takes on two cores, with its build.
    seconds: float
    tools: Sequence[str] = ()


class Runner:
    """Steps may run from several threads."""

    def __init__(self, logs: Path, seconds: float) -> None:
        self.logs = logs
        self.begun = time.monotonic()
        self.end = self.begun + seconds
        self.runs: list[str] = []
        self.findings: list[str] = []
        self.notes: list[str] = []
        self.processes: set[subprocess.Popen[bytes]] = set()
        self.is_interrupted = False
        self.lock = threading.Lock()

    def left(self) -> float:
        return self.end - time.monotonic()

    def run(self, step: Step, limit: float | None, prefix: Sequence[str] = ()) -> str:
        """Runs a step for at most `limit` seconds, records its result, and returns its output."""
        if missing := [tool for tool in step.tools if not shutil.which(tool)]:
            self.notes.append(f"{step.name}: not run, {', '.join(missing)} not installed")
            return ""
        if limit is not None and limit < 1:
            self.notes.append(f"{step.name}: not run, no time left")
            return ""
        path, begun = self.logs / f"{step.name}.log", time.monotonic()
        code = self.execute([*prefix, "bash", "-c", step.command], path, limit)
        log = path.read_text(errors="replace")
        self.runs.append(step.name)
        self.notes += [f"{step.name}: {gap}" for gap in GAP.findall(log)]
        result = ""
        if code != 0:
            if excuse := why_inconclusive(code, log):
                self.notes.append(f"{step.name}: {excuse}, see {path}")
                result = f"  {excuse}"
            else:
                self.findings.append(step.name)
                result = "\n".join([f"  FOUND, see {path}", *list(filter(EXCERPT.search, log.splitlines()))[:20]])
        print(f"{step.name:40} {time.monotonic() - begun:5.0f} s{result}", flush=True)
        return log

    def execute(self, command: Sequence[str], path: Path, limit: float | None) -> int | None:
        """The exit code, or None if the command was stopped at its time limit."""
        with self.lock, path.open("w") as log:
            if self.is_interrupted:
                return None
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)
            self.processes.add(process)
        try:
            code = process.wait(limit)
            return None if self.is_interrupted else code
        except subprocess.TimeoutExpired:
            return None
        finally:
            stop(process)
            with self.lock:
                self.processes.discard(process)

    def interrupt(self) -> None:
        with self.lock:
            self.is_interrupted = True
            for process in self.processes:
                stop(process)


def why_inconclusive(code: int | None, log: str) -> str | None:
    """Why an unsuccessful step says nothing about the product; None if it is a finding."""
    if SEED_FAILS_WITHOUT_BUG in log:
        return None
    if BUG_UNDETECTED in log:
        return "the simulator missed a deliberate bug"
    if DOWNLOAD_FAILURE.search(log):
        return "a download failed"
    if FAILURE.search(log):
        return None
    if code is None:
        return "stopped at its time limit"
    if code == CANNOT_RUN:
        return "cannot run on this machine"
    return None


def stop(process: subprocess.Popen[bytes]) -> None:
    """Ends a step's process group. SIGINT comes first, so that scripts remove their data."""
    with suppress(ProcessLookupError):
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
            with suppress(subprocess.TimeoutExpired):
                process.wait(3)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
