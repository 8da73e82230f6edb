"""Stores counts, and compares them with their baselines."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from harness.processes import ROOT

# The permitted change of each count of the server: a share of the baseline, and at least an absolute amount.
SERVER_TOLERANCES = {"instructions": (0.03, 0), "allocations": (0.03, 0.1), "copied bytes": (0.05, 0), "system calls": (0.03, 0.02)}
# These counts are comparable only if the compiler and the architecture are the same.
TOOLCHAIN_UNITS = ("instructions", "copied bytes")


class Verdict(Enum):
    SAME = ""
    HIGHER = "HIGHER"
    LOWER = "lower"
    UNMATCHED = "UNMATCHED"
    INCOMPARABLE = "other toolchain"

    def is_failure(self) -> bool:
        return self in (Verdict.HIGHER, Verdict.UNMATCHED)


@dataclass
class Counts:
    """A file of counts has an optional line with the toolchain, and then lines with a name, a tab and a number."""

    numbers: dict[str, float]
    toolchain: str = ""

    @staticmethod
    def read(path: Path) -> Counts:
        rows = [line.split("\t") for line in path.read_text().splitlines()]
        toolchain = rows.pop(0)[0] if rows and len(rows[0]) == 1 else ""
        return Counts({name: float(number) for name, number in rows}, toolchain)

    def write(self, path: Path) -> None:
        lines = [self.toolchain, *(f"{name}\t{show(number)}" for name, number in self.numbers.items())]
        path.write_text("".join(f"{line}\n" for line in lines if line))


@dataclass
class Baseline:
    """The file NAME.txt. Each NAME-COMMIT.txt beside it is a fixed reference, which is shown but not enforced."""

    title: str
    path: Path
    # The permitted change of a count, given its name and its baseline.
    tolerance: Callable[[str, float], float]

    def check(self, counts: Counts) -> set[Verdict]:
        """Prints each count beside its baseline and the references, and returns the verdicts."""
        before = Counts.read(self.path)
        columns = {"now": counts, "baseline": before, **self._references()}
        verdicts = {name: self._judge(name, counts, before) for name in counts.numbers | before.numbers}
        print(f"{self.title:40}", *(f"{heading:>9}" for heading in columns))
        for name, verdict in verdicts.items():
            cells = (f"{show(column.numbers[name]) if name in column.numbers else '-':>9}" for column in columns.values())
            print(f"{name:40} {' '.join(cells)}  {verdict.value}".rstrip())
        for heading, column in columns.items():
            if column.toolchain != counts.toolchain:
                print(f"the column {heading} is from {column.toolchain}; these counts are from {counts.toolchain}")
        return set(verdicts.values())

    def reference(self, commit: str) -> Path:
        return self.path.with_name(f"{self.path.stem}-{commit}.txt")

    def _references(self) -> Mapping[str, Counts]:
        paths = sorted(self.path.parent.glob(self.reference("*").name))
        return {path.stem.removeprefix(f"{self.path.stem}-"): Counts.read(path) for path in paths}

    def _judge(self, name: str, counts: Counts, before: Counts) -> Verdict:
        if counts.toolchain != before.toolchain and name.endswith(TOOLCHAIN_UNITS):
            return Verdict.INCOMPARABLE
        if name not in counts.numbers or name not in before.numbers:
            return Verdict.UNMATCHED
        change = counts.numbers[name] - before.numbers[name]
        if abs(change) <= self.tolerance(name, before.numbers[name]):
            return Verdict.SAME
        return Verdict.HIGHER if change > 0 else Verdict.LOWER


def show(number: float) -> str:
    return f"{number:.2f}" if number < 100 else f"{number:.0f}"


def server_tolerance(name: str, before: float) -> float:
    share, amount = SERVER_TOLERANCES[name.partition(": ")[2]]
    return max(before * share, amount)


SERVER = Baseline("costs per request on three nodes", ROOT / "bench/requests.txt", server_tolerance)
# Timing decides how many calls share the allocations of one socket read or write.
CLIENT = Baseline("allocations per call in the Rust client", ROOT / "bench/allocations.txt", lambda _name, _before: 0.1)
# Timing decides the size of a server's batches. A count near zero may rise by the absolute amount.
CLUSTER = Baseline("costs of nodes at full speed", ROOT / "bench/cluster.txt", lambda _name, before: max(before * 0.1, 0.05))
