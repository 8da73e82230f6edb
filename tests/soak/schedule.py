"""Decides which checks to run in the time available, runs them, and records their results."""

import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from harness.checks import CANNOT_RUN

from soak import runner
from soak.checks import Check
from soak.record import MODIFIED, Record, Result, Run

# A check is stopped after this multiple of its usual time, plus the grace. Each earlier stop on the commit doubles the limit.
SLOWDOWN_MAX = 3
GRACE_S = 60
# The distance between the first seeds of two runs, which is more than one run uses.
SEEDS_PER_RUN = 1_000_000


class Soak:
    """One invocation. `current_commit` describes the working tree now, and `seconds` may be infinite."""

    def __init__(self, record: Record, logs: Path, current_commit: Callable[[], str], seconds: float) -> None:
        self.record, self.logs, self.current_commit = record, logs, current_commit
        self.commit = current_commit()
        self.end = time.monotonic() + seconds
        self.runs: list[Run] = []

    def left(self) -> float:
        return self.end - time.monotonic()

    def missing(self, checks: Sequence[Check]) -> list[Check]:
        """The checks without a verdict on this commit, shortest first. Those already tried come last, so that they block no others."""
        missing = [check for check in checks if self.record.result(check.name, self.commit) not in (Result.PASSED, Result.FOUND)]
        return sorted(missing, key=lambda check: (len(self.record.runs_of(check.name, self.commit)), check.seconds))

    def run_all(self, checks: Sequence[Check]) -> None:
        """Runs each check that usually fits in the remaining time."""
        for check in checks:
            if check.seconds <= self.left():
                self.run(check)

    def repeat_searches(self, checks: Sequence[Check]) -> None:
        """Spends the remaining time on new seeds for the searches that have passed."""
        searches = [check for check in checks if check.is_search and self.record.result(check.name, self.commit) is Result.PASSED]
        while searches := [check for check in searches if check.seconds <= self.left()]:
            check = min(searches, key=lambda check: len(self.record.runs_of(check.name, self.commit)))
            if self.run(check) is not Result.PASSED:
                searches.remove(check)

    def run(self, check: Check) -> Result:
        earlier = self.record.runs_of(check.name, self.commit)
        seed = int(self.commit[:12], 16) + SEEDS_PER_RUN * len(earlier)
        path, begun = self.logs / f"{self.commit}-{check.name}-{len(earlier) + 1}.log", time.monotonic()
        if tools := [tool for tool in check.tools if not shutil.which(tool)]:
            path.write_text(f"skipped: {', '.join(tools)} not installed\n")
            code: int | None = CANNOT_RUN
        else:
            stops = sum(run.result is Result.STOPPED for run in earlier)
            limit = min((SLOWDOWN_MAX * check.seconds + GRACE_S) * 2**stops, self.left() + GRACE_S)
            code = runner.execute(f"export SEED={seed}; {check.command}", path, limit)
        log = path.read_text(errors="replace")
        result, note = runner.judge(code, log)
        # Once the working tree has changed, the binaries and scripts no longer belong to one commit.
        if self.current_commit() != self.commit:
            self.commit = self.commit.removesuffix(MODIFIED) + MODIFIED
        run = Run(check.name, self.commit, result, seed, round(time.monotonic() - begun), note, str(path))
        self.record.add(run)
        self.runs.append(run)
        print(f"{check.name:36} {run.seconds:5} s  {describe(run)}", flush=True)
        if result is Result.FOUND:
            print(*runner.excerpt(log), sep="\n", flush=True)
        return result


def describe(run: Run) -> str:
    note = f": {run.note[:200]}" if run.note else ""
    return f"{run.result}{note}" + ("" if run.result is Result.PASSED else f", see {run.log}")
