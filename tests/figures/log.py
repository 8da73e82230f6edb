"""The comparison of write-ahead logs."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from figures import charts
from figures.markdown import ranged, table
from figures.results import Results

# The title and the color of each system.
SYSTEMS = {
    "holdfast": ("holdfast, event loop", "#56b4e9"),
    "Wal": ("holdfast, Wal", "#0072b2"),
    "raft-engine": ("raft-engine", "#d55e00"),
    "okaywal": ("okaywal", "#e69f00"),
    "raw writes": ("Raw writes", "#999999"),
}
WORKLOADS = {"one writer": "One writer", "64 writers": "64 writers", "16 x 64": "16 writers × 64 entries"}


def values(results: Results, workload: str, system: str, figure: str) -> list[float]:
    """The figure of each round that has it."""
    rows: list[Any] = [row for row in results.report("log")["rows"] if (row["workload"], row["system"]) == (workload, system)]
    return [round[figure] for row in rows for round in row["rounds"] if round.get(figure) is not None]


def prepare(_directory: Path) -> Mapping[str, str]:
    return os.environ


def block(results: Results) -> str:
    def row(label: str, workload: str, figure: str) -> list[str]:
        found = (values(results, workload, system, figure) for system in SYSTEMS)
        divisor = 1e3 if figure.endswith("_us") else 1
        return [label, *(ranged([value / divisor for value in rounds]) if rounds else "–" for rounds in found)]

    figures = {"entries_per_s": "entries/s", "p99_us": "p99 in ms", "amplification": "device ÷ payload bytes"}
    rows = [row(f"{label}: {unit}", workload, figure) for figure, unit in figures.items() for workload, label in WORKLOADS.items()]
    reads = {"open_us": "Open 1 GiB, in ms", "replay_us": "Open and replay 1 GiB, in ms", "reads_per_s": "Random reads/s"}
    rows += [row(label, "recovery", figure) for figure, label in reads.items()]
    headers = ["256-byte entries", *(title for title, _ in SYSTEMS.values())]
    return table(headers, rows)


def plot(results: Results) -> str:
    panels = {
        label: {system: values(results, workload, system, "entries_per_s") for system in SYSTEMS} for workload, label in WORKLOADS.items()
    }
    return charts.bars(panels, SYSTEMS, len(panels), "Durable entries/s: median, and range of the rounds")
