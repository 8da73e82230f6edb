"""Throughput through a failover."""

import os
from collections.abc import Mapping
from pathlib import Path

from harness import tools

from figures import charts
from figures.markdown import ranged, table
from figures.results import Results

FAULTS = {"crash": "Leader crashes", "hang": "Leader hangs"}


def prepare(_directory: Path) -> Mapping[str, str]:
    return {**os.environ, "HOLDFAST": str(tools.build_holdfast("--release", "--locked"))}


def block(results: Results) -> str:
    faults = results.report("failover")["faults"]
    rows = (
        [label, ranged([round["pause_s"] * 1e3 for round in faults[name]]), f"{sum(round['errors'] for round in faults[name]):,}"]
        for name, label in FAULTS.items()
    )
    return table(["Fault", "Pause in ms", "Failed puts"], rows)


def plot(results: Results) -> str:
    report = results.report("failover")
    panels = {label: [round["puts_per_s"] for round in report["faults"][name]] for name, label in FAULTS.items()}
    caption = (
        f"Durable puts/s of {report['tasks']} Python tasks, in steps of {report['step_s'] * 1e3:g} ms: median, and range of the rounds"
    )
    return charts.timelines(panels, report["first_s"], report["step_s"], caption)
