"""The tables and the plot of the write-ahead logs."""

from collections.abc import Mapping

from figures import charts
from figures.charts import Bar
from figures.commands import WAL
from figures.markdown import paragraphs, ranged, table
from figures.results import Results

SYSTEMS = {
    "holdfast": Bar("holdfast, event loop", "holdfast"),
    "Wal": Bar("holdfast, Wal", "holdfast"),
    "Wal, atomic": Bar("holdfast, Wal, atomic", "holdfast"),
    "raft-engine": Bar("raft-engine", "raft-engine"),
    "okaywal": Bar("okaywal", "okaywal"),
    "raw writes": Bar("Raw writes", "disk"),
}
WORKLOADS = {"one writer": "One writer", "64 writers": "64 writers", "16 x 64": "16 writers × 64 entries"}
# The workload, figure and divisor of each row.
COSTS = {
    "Time to open 1 GiB, in ms": ("recovery", "open_us", 1e3),
    "Time to open and replay 1 GiB, in ms": ("recovery", "replay_us", 1e3),
    "Time of the first read after opening, in ms": ("recovery", "first_read_us", 1e3),
    "Random reads/s after opening": ("recovery", "opened_reads_per_s", 1),
    "Time to open 1 GiB with a preload, in ms": ("recovery", "preload_us", 1e3),
    "Random reads/s after a preload": ("recovery", "preloaded_reads_per_s", 1),
    "Random reads/s after a replay, cold cache": ("recovery", "reads_per_s", 1),
    "Reads/s of neighboring entries, warm cache": ("recovery", "warm_neighbors_per_s", 1),
    "Repeated reads/s of 1,000 random entries, warm cache": ("recovery", "warm_reads_per_s", 1),
    "Disk space of a new log with one entry, in MiB": ("space", "new_bytes", 2**20),
    "Disk space per 100-byte entry, synced every 10 ms, in bytes": ("space", "paused_bytes", 1),
    "Device flushes per vote": ("flushes", "per_vote", 1),
    "Device flushes per consumed and trimmed job": ("flushes", "per_job", 1),
}


def values(results: Results, system: str, workload: str, figure: str, divisor: float = 1) -> list[float]:
    """The figure of each round that has it."""
    rows = (row for report in results.reports(WAL) for row in report["rows"] if (row["workload"], row["system"]) == (workload, system))
    return [sample[figure] / divisor for row in rows for sample in row["rounds"] if sample.get(figure) is not None]


def block(results: Results) -> str:
    def appends(corner: str, systems: Mapping[str, Bar], figure: str, divisor: float) -> str:
        rows = (
            [bar.title, *(ranged(values(results, system, workload, figure, divisor)) for workload in WORKLOADS)]
            for system, bar in systems.items()
        )
        return table([corner, *WORKLOADS.values()], rows)

    logs, readable = {system: bar for system, bar in SYSTEMS.items() if bar.system != "disk"}, ("Wal", "raft-engine", "okaywal")
    costs = ([label, *(ranged(values(results, system, *row)) for system in readable)] for label, row in COSTS.items())
    return paragraphs(
        appends("Durable entries/s", SYSTEMS, "entries_per_s", 1),
        appends("p99 latency in ms", logs, "p99_us", 1e3),
        table(["Recovery, reads and space", *(SYSTEMS[system].title for system in readable)], costs),
    )


def plot(results: Results) -> str:
    panels = {
        label: {bar: values(results, system, workload, "entries_per_s") for system, bar in SYSTEMS.items()}
        for workload, label in WORKLOADS.items()
    }
    return charts.bars(
        panels, len(panels), "Durable 256-byte entries/s: the median and the range of the rounds. Each panel has its own scale."
    )
