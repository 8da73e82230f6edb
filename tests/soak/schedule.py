"""Decides which checks to run in the time available, builds what they need, runs them, and records their results."""

import itertools
import re
import shutil
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.checks import CANNOT_RUN, Failure

from soak.checks import BUILD, CONCURRENCY, Check, Group
from soak.inputs import Snapshot, digest
from soak.record import CORRECT, UNKNOWN, Record, Result, Run
from soak.runner import Runner, excerpt, judge

# A check is stopped after this multiple of its usual time, plus the grace. Each earlier stop on the same inputs doubles the limit.
SLOWDOWN_MAX = 3
GRACE_S = 120
# How long a check may continue after the soak's own time limit.
OVERTIME_S = 60
# One run uses fewer consecutive seeds than this.
SEEDS_PER_RUN = 1_000_000
FAILED_SEED = re.compile(r"^seed (\d+) failed", re.MULTILINE)


def missing(record: Record, tree: Snapshot, checks: Sequence[Check]) -> list[Check]:
    """The checks without a verdict on their inputs. Those already tried come last, so that they block no others."""

    def is_missing(check: Check) -> bool:
        run = record.verdict(check.name, key := tree.key(check))
        return run is None or (run.key != key if run.result is Result.FOUND else run.result not in CORRECT)

    return sorted(filter(is_missing, checks), key=lambda check: len(record.runs_of(check.name, tree.key(check))))


class Soak:
    """One invocation. `seconds` may be infinite."""

    def __init__(self, record: Record, logs: Path, runner: Runner, seconds: float) -> None:
        self.record, self.logs, self.runner = record, logs, runner
        self.end = time.monotonic() + seconds
        # The working tree at the start of each build that has ended, by command.
        self.built: dict[str, Snapshot] = {}
        self.has_failed_step = False
        self.building, self.recording = threading.Lock(), threading.Lock()

    def left(self) -> float:
        return -1 if self.runner.is_interrupted else self.end - time.monotonic()

    def set_up(self, name: str, command: str, limit_s: float) -> int | None:
        """Runs a step that is not a check. Returns its exit code, or None if it was stopped."""
        log, begun = self.logs / f"prepare-{name}.log", time.monotonic()
        print(f"preparing {name}", flush=True)
        code, _ = self.runner.execute(command, log, limit_s)
        outcome = "done" if code == 0 else f"{'stopped' if code is None else 'failed'}, see {log}"
        print(f"{'preparing ' + name:50} {time.monotonic() - begun:5.0f} s  {outcome}", flush=True)
        self.has_failed_step |= code != 0
        return code

    def build(self, check: Check) -> Snapshot | None:
        """Brings the check's programs up to date. Returns the working tree from which they were built, or None if a build was stopped."""
        # A preparation may run beside another check, whose nodes must not time out.
        steps = [("build", BUILD)] * check.needs_build + [(check.name, f"nice env {check.preparation}")] * bool(check.preparation)
        with self.building:
            tree = Snapshot(self.runner.root)
            for name, command in steps:
                if command in self.built and tree.is_untouched_since(self.built[command], check):
                    continue
                if self.left() <= 0 or (code := self.set_up(name, command, self.left())) is None:
                    return None
                # A check repeats a preparation that has failed, and so reports whether the cause is a fault.
                if code != 0 and command == BUILD:
                    self.runner.interrupt()
                    raise Failure(f"`{BUILD}` failed")
                self.built[command] = tree
            return tree

    def run_all(self, checks: Sequence[Check]) -> None:
        for shares_machine, batch in itertools.groupby(checks, lambda check: check.shares_machine):
            with ThreadPoolExecutor(CONCURRENCY if shares_machine else 1) as pool:
                list(pool.map(self.run, batch))

    def repeat_searches(self, checks: Sequence[Check]) -> None:
        """Spends the remaining time on new seeds for the searches without a fault."""
        tree = Snapshot(self.runner.root)
        searches = [check for check in checks if check.is_search and not self.record.fault(check.name, tree.key(check))]
        while searches:
            check = min(searches, key=lambda check: self.record.last_position(check.name))
            if self.run(check) is not Result.PASSED:
                searches.remove(check)

    def run(self, check: Check) -> Result:
        """Runs a check if it usually fits in the remaining time, both before and after its builds."""
        if check.seconds > self.left() or not (tree := self.build(check)) or check.seconds > self.left():
            return Result.NOT_RUN
        key = tree.key(check)
        earlier, fault = self.record.runs_of(check.name, key), self.record.fault(check.name, key)
        # Only a complete run moves on to a new seed, so that no interruption or hang can hide a fault.
        seed = fault.seed if fault else int(digest(check.name, key, sum(run.result in CORRECT for run in earlier))[:10], 16)
        path, begun = self.logs / f"{check.name}-{key[:8]}-{len(self.record.runs)}.log", time.monotonic()
        command = f"export SEED={seed}; {check.command}"
        if tools := [tool for tool in check.tools if not shutil.which(tool)]:
            command = f"echo 'skipped: {', '.join(tools)} not installed'; exit {CANNOT_RUN}"
        stops = sum(run.result is Result.STOPPED for run in earlier)
        code, log = self.runner.execute(command, path, min((SLOWDOWN_MAX * check.seconds + GRACE_S) * 2**stops, self.left() + OVERTIME_S))
        result, note = judge(code, log, check.missed_target)
        if result is Result.STOPPED and self.runner.is_interrupted:
            return Result.NOT_RUN
        if result is Result.FOUND and check.group is Group.TIMING:
            result = Result.MISSED
        if result is Result.FOUND and not fault:
            # A search that is limited by time might not reach the failed seed again from its first one.
            seed = next((failed for failed in map(int, FAILED_SEED.findall(log)) if 0 <= failed - seed < SEEDS_PER_RUN), seed)
        after = Snapshot(self.runner.root)
        # An edit that was undone voids a pass. A fault keeps its key, so that only a real change can clear it.
        if not (after.key(check) == key if result is Result.FOUND else after.is_untouched_since(tree, check)):
            key, note = UNKNOWN, "its inputs changed while it ran"
            result = result if result is Result.FOUND else Result.INCOMPLETE
        run = Run(check.name, key, result, seed, round(time.monotonic() - begun), note, str(path))
        details = log.splitlines()[-60:] if check.group is Group.TIMING else excerpt(log) if result is Result.FOUND else []
        with self.recording:
            self.record.add(run)
            print(f"{check.name:50} {run.seconds:5} s  {describe(run)}", *details, sep="\n", flush=True)
        return result


def describe(run: Run) -> str:
    seed = f" with seed {run.seed}" if run.result is Result.FOUND else ""
    note = f": {run.note[:200]}" if run.note else ""
    return f"{run.result}{seed}{note}" + ("" if run.result is Result.PASSED else f", see {run.log}")
