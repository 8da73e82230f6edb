"""The results of all soak runs, by check and commit, so that short runs add up to a whole soak.

The record is a file with one JSON object per run. It is only appended to, and a line that an interrupted run left incomplete is ignored.
"""

import json
from contextlib import suppress
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path

# Appended to the commit if the working tree differs from it. Such a run says nothing about the commit.
MODIFIED = "+changes"


class Result(StrEnum):
    PASSED = "passed"
    FOUND = "FOUND a fault"
    STOPPED = "stopped at its time limit"
    INCOMPLETE = "incomplete"
    NOT_RUN = "not run"


@dataclass(frozen=True)
class Run:
    check: str
    commit: str
    result: Result
    seed: int
    seconds: int
    # Why the run is incomplete, or what a run that passed did not cover.
    note: str
    log: str


class Record:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.runs: list[Run] = []
        for line in path.read_text().splitlines() if path.exists() else []:
            with suppress(json.JSONDecodeError):
                fields = json.loads(line)
                self.runs.append(Run(**fields | {"result": Result(fields["result"])}))

    def add(self, run: Run) -> None:
        self.runs.append(run)
        is_torn = self.path.exists() and self.path.read_bytes()[-1:] not in (b"", b"\n")
        with self.path.open("a") as file:
            file.write("\n" * is_torn + json.dumps(asdict(run)) + "\n")

    def runs_of(self, check: str, commit: str) -> list[Run]:
        return [run for run in self.runs if (run.check, run.commit) == (check, commit)]

    def verdict(self, check: str, commit: str) -> Run | None:
        """The run that decides a check's result. A finding outweighs any pass, because another seed or schedule may miss the fault."""
        runs = [] if commit.endswith(MODIFIED) else self.runs_of(check, commit)
        rank = {Result.FOUND: 2, Result.PASSED: 1}
        return max(reversed(runs), key=lambda run: rank.get(run.result, 0), default=None)

    def result(self, check: str, commit: str) -> Result:
        run = self.verdict(check, commit)
        return run.result if run else Result.NOT_RUN

    def last_passed(self, check: str) -> str | None:
        """The commit on which a check most recently passed."""
        commits = (run.commit for run in reversed(self.runs) if run.check == check)
        return next((commit for commit in commits if self.result(check, commit) is Result.PASSED), None)
