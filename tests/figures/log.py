"""The comparison of write-ahead logs."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from figures import charts
from figures.markdown import ranged, table
from figures.results import Results, Unusable

# The title and the color of each system.
SYSTEMS = {
    "holdfast": ("holdfast, event loop", "#56b4e9"),
    "Wal": ("holdfast, Wal", "#0072b2"),
    "Wal, atomic": ("holdfast, Wal, atomic", "#009e73"),
    "raft-engine": ("raft-engine", "#d55e00"),
    "okaywal": ("okaywal", "#e69f00"),
    "raw writes": ("Raw writes", "#999999"),
}
WORKLOADS = {"one writer": "One writer", "64 writers": "64 writers", "16 x 64": "16 writers × 64 entries"}
APPENDS = {"entries_per_s": "entries/s", "p99_us": "p99 in ms", "amplification": "device ÷ payload bytes"}

# The title of each log that is read, and the workload, figure and divisor of each row.
LOGS = {system: SYSTEMS[system][0] for system in ("Wal", "raft-engine", "okaywal")}
COSTS = {
    "Open 1 GiB, in ms": ("recovery", "open_us", 1e3),
    "Open and replay 1 GiB, in ms": ("recovery", "replay_us", 1e3),
    "First read after opening, in ms": ("recovery", "first_read_us", 1e3),
    "Random reads/s after opening": ("recovery", "opened_reads_per_s", 1),
    "Random reads/s after a replay, cold cache": ("recovery", "reads_per_s", 1),
    "Reads/s of neighboring entries, warm cache": ("recovery", "warm_neighbors_per_s", 1),
    "Repeated reads/s of 1,000 random entries, warm cache": ("recovery", "warm_reads_per_s", 1),
    "Device reads for 1,000 neighboring entries, in KiB": ("neighbors", "read_bytes", 2**10),
    "Disk space of a new log with one entry, in MiB": ("space", "new_bytes", 2**20),
    "Disk space per 100-byte entry, synced every 10 ms, in bytes": ("space", "paused_bytes", 1),
}

# The same for the writers of `Wal`.
WRITERS = {"Wal, 64 threads": "64 blocking writers", "Wal, 1,000 tasks": "1,000 async writers"}
ASYNC = {
    "Entries/s": ("async", "entries_per_s", 1),
    "p99 in ms": ("async", "p99_us", 1e3),
    "Peak of extra threads": ("async", "extra_threads", 1),
}


def values(results: Results, workload: str, system: str, figure: str) -> list[float]:
    """The figure of each round that has it."""
    rows: list[Any] = [row for row in results.report("log")["rows"] if (row["workload"], row["system"]) == (workload, system)]
    if not rows:
        raise Unusable(f"the results have no workload {workload!r} for {system!r}; --again measures them again")
    return [round[figure] for row in rows for round in row["rounds"] if round.get(figure) is not None]


def prepare(_directory: Path) -> Mapping[str, str]:
    return os.environ


def block(results: Results) -> str:
    def figures(corner: str, titles: Mapping[str, str], rows: Mapping[str, tuple[str, str, float]]) -> str:
        def cells(workload: str, figure: str, divisor: float) -> list[str]:
            found = (values(results, workload, system, figure) for system in titles)
            return [ranged([value / divisor for value in rounds]) if rounds else "–" for rounds in found]

        return table([corner, *titles.values()], ([label, *cells(*row)] for label, row in rows.items()))

    appends = {
        f"{label}: {unit}": (workload, figure, 1e3 if figure.endswith("_us") else 1)
        for figure, unit in APPENDS.items()
        for workload, label in WORKLOADS.items()
    }
    tables = [
        figures("256-byte entries", {system: title for system, (title, _) in SYSTEMS.items()}, appends),
        figures("Recovery, reads and space", LOGS, COSTS),
        figures("holdfast, Wal", WRITERS, ASYNC),
    ]
    return "\n\n".join(tables)


def plot(results: Results) -> str:
    panels = {
        label: {system: values(results, workload, system, "entries_per_s") for system in SYSTEMS} for workload, label in WORKLOADS.items()
    }
    return charts.bars(panels, SYSTEMS, len(panels), "Durable entries/s: median, and range of the rounds")
