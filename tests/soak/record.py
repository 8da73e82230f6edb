"""The results of all soak runs, by check and inputs, so that short runs add up.

The record is a file with one JSON object per run, oldest first. It is only appended to. A line that an interrupted run left incomplete,
or that has no key, is ignored.
"""

import json
import os
from contextlib import suppress
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path

from soak.inputs import Key

# The key of a run whose inputs changed before it ended.
UNKNOWN = Key("unknown")


class Result(StrEnum):
    PASSED = "passed"
    MISSED = "missed a timing target"
    FOUND = "FOUND a fault"
    STOPPED = "stopped at its time limit"
    INCOMPLETE = "incomplete"
    NOT_RUN = "not run"


# The results of a complete run without a fault.
CORRECT = (Result.PASSED, Result.MISSED)


@dataclass(frozen=True)
class Run:
    check: str
    key: Key
    result: Result
    # The value of $SEED that repeats the run, or its failure.
    seed: int
    seconds: int
    # Why the run is incomplete, or what a run that passed did not cover.
    note: str
    log: str


class Record:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.runs: list[Run] = []
        for line in path.read_text(errors="replace").splitlines() if path.exists() else []:
            with suppress(json.JSONDecodeError, KeyError):
                fields = json.loads(line)
                self.runs.append(Run(**fields | {"key": Key(fields["key"]), "result": Result(fields["result"])}))

    def add(self, run: Run) -> None:
        self.runs.append(run)
        is_torn = self.path.exists() and self.path.read_bytes()[-1:] not in (b"", b"\n")
        with self.path.open("a") as file:
            print("\n" * is_torn + json.dumps(asdict(run)), file=file, flush=True)
            os.fsync(file)

    def runs_of(self, check: str, key: Key) -> list[Run]:
        return [run for run in self.runs if (run.check, run.key) == (check, key)]

    def last_position(self, check: str) -> int:
        """The position of the check's latest run on any inputs, or -1."""
        return max((position for position, run in enumerate(self.runs) if run.check == check), default=-1)

    def fault(self, check: str, key: Key) -> Run | None:
        """The latest finding that still counts.

        On its own inputs a finding always counts, because another schedule may miss the fault. On other inputs it counts until its seed
        has passed on changed inputs.
        """
        runs = [run for run in self.runs if run.check == check]
        findings = {run.key: run for run in runs if run.result is Result.FOUND}
        unfixed: list[Run] = []
        for run in runs:
            if run.result is Result.FOUND:
                unfixed.append(run)
            elif run.result in CORRECT:
                unfixed = [found for found in unfixed if found.seed != run.seed or found.key == run.key]
        return findings.get(key) or next(reversed(unfixed), None)

    def verdict(self, check: str, key: Key) -> Run | None:
        """The run that decides a check's result: a finding, or else the latest complete run, or else the latest run."""
        runs = [run for run in self.runs_of(check, key) if run.result is not Result.FOUND]
        return self.fault(check, key) or max(reversed(runs), key=lambda run: run.result in CORRECT, default=None)
