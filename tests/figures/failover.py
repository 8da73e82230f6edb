"""Throughput through a failover. It needs no other system, so it is measured and published apart from the other sections."""

import os
from collections.abc import Mapping

from harness import tools

from figures import charts
from figures.commands import Command
from figures.markdown import ranged, shell, table
from figures.results import Results

COMMAND = Command("failover", "tests/figures/failover_load.py --rounds 5")
PLOT = "docs/plots/failover.svg"
FAULTS = {"crash": "Leader crashes", "hang": "Leader hangs"}


def environment() -> Mapping[str, str]:
    return {**os.environ, "HOLDFAST": str(tools.build_holdfast("--release", "--locked"))}


def block(results: Results) -> str:
    faults = results.report(COMMAND.name)["faults"]
    rows = (
        [label, ranged([round["pause_s"] * 1e3 for round in faults[name]]), f"{sum(round['errors'] for round in faults[name]):,}"]
        for name, label in FAULTS.items()
    )
    return f"{shell([COMMAND.line])}\n\n{table(['Fault', 'Pause in ms', 'Failed puts'], rows)}\n\n{results.origin()}"


def plot(results: Results) -> str:
    report = results.report(COMMAND.name)
    panels = {label: [round["puts_per_s"] for round in report["faults"][name]] for name, label in FAULTS.items()}
    caption = (
        f"Durable puts/s of {report['tasks']} Python tasks, in steps of {report['step_s'] * 1e3:g} ms: median, and range of the rounds"
    )
    return charts.timelines(panels, report["first_s"], report["step_s"], caption)
