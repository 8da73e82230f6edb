"""Turns the results of the clusters into tables, sentences and plots. A figure without a result appears as a dash."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any

from figures import charts
from figures.charts import Bar
from figures.commands import DEGRADED, FAILOVERS, KAFKA, KUBERNETES, LASTING_FAULTS, LIBRARIES, RAW, RESTARTS, SCALE
from figures.markdown import listed, middle, number, paragraphs, ranged, table
from figures.results import Results

SYSTEMS = {"holdfast": "holdfast", "etcd": "etcd", "zookeeper": "ZooKeeper"}

# The names under which kafka.py reports each row for holdfast, and for Kafka without and with a sync.
LOG_ROWS = {
    "Appends/s": ("appends, Rust", "appends, Kafka without a sync", "appends, Kafka with a sync"),
    "Reads/s, warm cache": ("warm reads, holdfast", "warm reads, Kafka", ""),
    "Reads/s, cold cache": ("cold reads, holdfast", "cold reads, Kafka", ""),
    "Median latency to a reader, in ms": ("tail p50, holdfast", "tail p50, Kafka without a sync", "tail p50, Kafka with a sync"),
    "p99 latency to a reader, in ms": ("tail p99, holdfast", "tail p99, Kafka without a sync", "tail p99, Kafka with a sync"),
}

# The command and the system of `compare` behind each row.
CLIENTS = {
    Bar("holdfast, Rust client", "holdfast", "Client libraries"): (LIBRARIES, "holdfast"),
    Bar("holdfast, etcd's Go client", "holdfast", "Client libraries"): (LIBRARIES, "holdfast-etcd"),
    Bar("etcd, etcd's Go client", "etcd", "Client libraries"): (LIBRARIES, "etcd"),
    Bar("holdfast, native API", "holdfast", "Raw connections"): (RAW, "holdfast"),
    Bar("holdfast, etcd API", "holdfast", "Raw connections"): (RAW, "holdfast-etcd"),
    Bar("etcd", "etcd", "Raw connections"): (RAW, "etcd"),
    Bar("holdfast, ZooKeeper API", "holdfast", "Raw connections"): (RAW, "holdfast-zookeeper"),
    Bar("ZooKeeper", "zookeeper", "Raw connections"): (RAW, "zookeeper"),
}
WORK = {
    "put:1x1": "Puts, 1×1",
    "put:30x33": "Puts, 30×33",
    "get:1x1": "Gets, 1×1",
    "get:30x33": "Gets, 30×33",
    "lock:30x33": "Locks, 30×33",
}
PLOTTED_WORK = {
    "put:1x1": "Durable puts/s, one request at a time",
    "put:30x33": "Durable puts/s, 990 requests in flight",
    "get:1x1": "Gets/s, one request at a time",
    "get:30x33": "Gets/s, 990 requests in flight",
}

CONDITIONS = FAILOVERS | LASTING_FAULTS
README_CONDITIONS = ["leader-crash", "leader-hang", "slow-leader-disk", "packet-loss"]
WRITE_PAUSES = ("pause_ms", "resume_ms")

AXES = {"connections": "Connections", "value-bytes": "Value size", "nodes": "Nodes"}
OPERATIONS = {"put": "Puts", "get": "Gets"}


def setup(results: Results) -> str:
    text = (
        "All figures come from commit {commit}, on one machine with {cores} {processor} cores, {memory} of memory, "
        "Linux {linux} and {file_system}.\n"
        "The other systems are raft-engine {raft-engine}, okaywal {okaywal}, Kafka {kafka}, etcd {etcd} and ZooKeeper {zookeeper}."
    ).format_map(results.setup())
    disk = [rate for report in results.reports(LIBRARIES, RAW) for rate in report["disk_writes_per_s"]]
    return text + (f"\nThe idle disk completed {ranged(disk)} sequential durable 4 KiB writes/s." if disk else "")


def rounds(rows: Iterable[Any], figure: str, divisor: float = 1) -> list[float]:
    """The figure of each round that has it. A round in which no operation completed has no latency."""
    return [sample[figure] / divisor for row in rows for sample in row["rounds"] if sample[figure] is not None]


def failed_requests(rows: Mapping[str, Sequence[Any]]) -> str:
    """A sentence about the errors of the rows, which are grouped by their label."""
    counts = {label: sum(row["errors"] for row in group) for label, group in rows.items()}
    failed = [f"{count:,} ({label})" for label, count in counts.items() if count]
    return f"These numbers of requests failed: {listed(failed)}." if failed else ""


def log_rounds(results: Results, name: str) -> list[float]:
    return [value for report in results.reports(KAFKA) for value in report.get(name, [])]


def logs(results: Results) -> str:
    rows = ([label, *(ranged(log_rounds(results, name)) for name in names)] for label, names in LOG_ROWS.items())
    return table(["One log with three replicas", "holdfast", "Kafka without a sync", "Kafka with a sync"], rows)


def compared(results: Results, client: Bar, work: str) -> list[Any]:
    command, name = CLIENTS[client]
    return [row for report in results.reports(command) for row in report["rows"] if (row["name"], row["work"]) == (name, work)]


def keys_and_locks(results: Results) -> str:
    def figures(corner: str, figure: str, divisor: float) -> str:
        rows = []
        for group in dict.fromkeys(client.group for client in CLIENTS):
            rows.append([f"*{group}*", *("" for _ in WORK)])
            for client in (client for client in CLIENTS if client.group == group):
                rows.append([client.title, *(ranged(rounds(compared(results, client, work), figure, divisor)) for work in WORK)])
        return table([corner, *WORK.values()], rows)

    return paragraphs(
        figures("Operations/s", "ops_per_s", 1),
        figures("p99 latency in ms", "p99_us", 1e3),
        failed_requests(
            {f"{client.title}: {label}": compared(results, client, work) for client in CLIENTS for work, label in WORK.items()}
        ),
    )


def throughput_plot(results: Results) -> str:
    panels = {
        label: {client: rounds(compared(results, client, work), "ops_per_s") for client in CLIENTS} for work, label in PLOTTED_WORK.items()
    }
    caption = (
        "Three nodes and the load share {cores} cores. The bars show the median and the range of the rounds; each panel has its own scale."
    )
    return charts.bars(panels, 2, caption.format_map(results.setup()))


def fault_runs(results: Results) -> list[Any]:
    return [run for report in results.reports(*DEGRADED) for run in report["runs"]]


def pauses(results: Results, corner: str, conditions: Iterable[str], figures: Sequence[str], cell: Callable[[list[float]], str]) -> str:
    """A table of the highest of `figures` on any API. A run that was not completed has no API, and is left out."""
    runs = fault_runs(results)

    def seconds(condition: str, system: str) -> list[float]:
        selected = (run for run in runs if (run["condition"], run["system"]) == (condition, system))
        measured = ([api[figure] for api in run["apis"] for figure in figures if api[figure] is not None] for run in selected)
        return [max(milliseconds) / 1e3 for milliseconds in measured if milliseconds]

    rows = ([CONDITIONS[condition], *(cell(seconds(condition, system)) for system in SYSTEMS)] for condition in conditions)
    return table([corner, *SYSTEMS.values()], rows)


def failures(results: Results) -> str:
    lost = Counter[str]()
    for run in fault_runs(results):
        lost[run["system"]] += sum(api["lost_sessions"] for api in run["apis"])
    sessions = [f"{count} on {SYSTEMS[system]}" for system, count in lost.items()]
    return paragraphs(
        pauses(results, "Longest pause of writes, in seconds", CONDITIONS, WRITE_PAUSES, ranged),
        pauses(results, "Longest wait for a lock or an event, in seconds", LASTING_FAULTS, ("lock_pause_ms", "watch_pause_ms"), ranged),
        f"The number of sessions that clients lost in all rounds was {listed(sessions)}." if sessions else "",
    )


def failures_headline(results: Results) -> str:
    return pauses(results, "Longest pause of writes, in seconds", README_CONDITIONS, WRITE_PAUSES, middle)


def kubernetes_runs(results: Results) -> list[tuple[str, Any]]:
    """Each run with its system, by ascending size."""
    systems = (system for report in results.reports(*KUBERNETES) for system in report["systems"])
    return sorted(((system["system"], run) for system in systems for run in system["runs"]), key=lambda pair: pair[1]["nodes"])


def kubernetes_sizes(results: Results, name: str) -> dict[int, list[Any]]:
    """The runs of a system, by ascending size."""
    runs = (run for system, run in kubernetes_runs(results) if system == name)
    return {nodes: list(group) for nodes, group in groupby(runs, key=lambda run: run["nodes"])}


def kubernetes(results: Results) -> str:
    rows = (
        [
            title,
            f"{nodes:,}",
            ranged([run["writes_per_s"] for run in runs]),
            # A run that ends before its first sample reports a latency of 0.
            *(ranged([run[name] / 1e3 for run in runs if run[name]]) for name in ("write_p99_us", "event_p99_us", "progress_p99_us")),
            f"Met in {sum(run['holds'] for run in runs)} of {len(runs)} runs",
        ]
        for system, title in SYSTEMS.items()
        for nodes, runs in kubernetes_sizes(results, system).items()
    )
    return table(["System", "Kubernetes nodes", "Writes/s", "Write p99 in ms", "Event p99 in ms", "List wait p99 in ms", "SLOs"], rows)


def kubernetes_headline(results: Results) -> str:
    """Judges each size by the majority of its runs. It names the missed sizes too, because the sizes are too far apart to show a limit."""

    def outcome(name: str, objectives: str) -> str:
        holds = {nodes: 2 * sum(run["holds"] for run in runs) > len(runs) for nodes, runs in kubernetes_sizes(results, name).items()}
        met = max((nodes for nodes in holds if holds[nodes]), default=0)
        smaller, larger = [nodes for nodes in holds if nodes < met and not holds[nodes]], [nodes for nodes in holds if nodes > met]
        missed = " or ".join(f"{nodes:,}" for nodes in [*smaller, *larger[:1]])
        if met:
            return f"{name} met {objectives} with {met:,} nodes" + (f" but not with {missed}" if missed else "")
        return f"{name} missed {objectives} with {missed} nodes" if missed else f"{name} was not measured"

    load = "[simulated Kubernetes load](docs/benchmarks.md#kubernetes)"
    return f"In the majority of runs with a {load}, {outcome('holdfast', 'the latency objectives')}, and {outcome('etcd', 'them')}."


def point_label(axis: str, at: int) -> str:
    units = {1 << 20: " MiB", 1 << 10: " KiB", 1: " B"} if axis == "value-bytes" else {1: ""}
    return next(f"{at // size:,}{unit}" for size, unit in units.items() if at % size == 0)


def scale_points(results: Results, axis: str) -> dict[str, dict[str, list[Any]]]:
    """The rows of all runs, by the label of their point and by operation."""
    rows = [row for report in results.reports(SCALE[axis]) for row in report["rows"]]
    return {
        point_label(axis, at): {op: [row for row in rows if row["at"] == at and row["work"].startswith(f"{op}:")] for op in OPERATIONS}
        for at in sorted({row["at"] for row in rows})
    }


def scale(results: Results) -> str:
    def cells(rows: Mapping[str, Sequence[Any]]) -> list[str]:
        return [ranged(rounds(rows[op], *figure)) for figure in (("ops_per_s", 1), ("p99_us", 1e3)) for op in OPERATIONS]

    points = {f"{title}: {label}": rows for axis, title in AXES.items() for label, rows in scale_points(results, axis).items()}
    restarts = (
        [f"{keys:,}", ranged(row["seconds"]), ranged(row["puts_per_s"]), number(max(row["resident_mib_max"]))]
        for keys, command in RESTARTS.items()
        for report in results.reports(command)
        for row in report["rows"]
    )
    return paragraphs(
        table(
            ["Parameter", "Puts/s", "Gets/s", "Put p99 in ms", "Get p99 in ms"], ([label, *cells(rows)] for label, rows in points.items())
        ),
        failed_requests({f"{label}, {op}s": rows[op] for label, rows in points.items() for op in OPERATIONS}),
        table(["Keys on one node", "Restart in seconds", "Puts/s before the crash", "Peak memory in MiB"], restarts),
    )


def scale_plot(results: Results, axis: str) -> str:
    def lines(figure: str, divisor: float) -> dict[str, list[list[float]]]:
        return {title: [rounds(rows[op], figure, divisor) for rows in points.values()] for op, title in OPERATIONS.items()}

    points = scale_points(results, axis)
    panels = {"Operations/s": lines("ops_per_s", 1), "p99 latency in ms": lines("p99_us", 1e3)}
    return charts.curves(panels, AXES[axis], list(points), "holdfast: the median and the range of the rounds, on logarithmic scales.")


def warnings(results: Results) -> list[str]:
    """Problems within the reports, which the tables do not show."""
    incomplete = (f"{run['condition']} on {run['system']} lacks a round: {run['error']}" for run in fault_runs(results) if run["error"])
    wrong = (
        f"{system} with {run['nodes']} Kubernetes nodes: {error}" for system, run in kubernetes_runs(results) for error in run["errors"]
    )
    uncompacted = (
        f"{system} with {run['nodes']} Kubernetes nodes met the SLOs in a run that ended before its compaction"
        for system, run in kubernetes_runs(results)
        if run["holds"] and not run["compactions"]
    )
    skipped = (note for report in results.reports(LIBRARIES, RAW) for note in report["notes"] if " is skipped: " in note)
    return [*incomplete, *wrong, *uncompacted, *skipped]
