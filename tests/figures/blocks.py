"""Turns the results into the blocks of the documents. Every published figure comes from here, and the prose around them has none."""

import re
from collections.abc import Collection
from statistics import median
from typing import Any

from figures import charts
from figures.commands import COMMANDS, CONDITIONS
from figures.markdown import duration, number, ranged, ratio, table
from figures.results import Results, Unusable

SYSTEMS = ["holdfast", "etcd", "zookeeper"]
# The systems of `compare`, with each API beside its original, and their colors.
APIS = {"holdfast": "#0072b2", "holdfast-etcd": "#56b4e9", "etcd": "#d55e00", "holdfast-zookeeper": "#56b4e9", "zookeeper": "#e69f00"}
README_WORK = {
    "put:1x1": "Durable puts, one client",
    "put:30x33": "Durable puts, 990 in flight",
    "get:1x1": "Gets, one client",
    "get:30x33": "Gets, 990 in flight",
}
README_CONDITIONS = ["leader-crash", "leader-hang", "flush-800ms", "slow-leader-disk", "full-leader-disk", "latency", "packet-loss"]
PYTHON_ROWS = {
    "blocking, one get at a time": "Sequential gets",
    "asyncio, gets in 100 tasks": "Gets in 100 asyncio tasks",
    "blocking, pipeline of 1,000 gets": "Gets in pipelines of 1,000",
    "blocking, pipeline of 1,000 puts": "Puts in pipelines of 1,000",
}


def titles(results: Results) -> dict[str, str]:
    setup = results.setup()
    return {
        "holdfast": "holdfast",
        "holdfast-etcd": "holdfast, etcd API",
        "holdfast-zookeeper": "holdfast, ZooKeeper API",
        "etcd": f"etcd {setup['etcd']}",
        "zookeeper": f"ZooKeeper {setup['zookeeper']}",
        "valkey": f"Valkey {setup['valkey']}",
        "nats": f"NATS JetStream {setup['nats']}",
    }


def work_label(work: str) -> str:
    operation, shape = work.split(":")
    return f"{operation.capitalize()}, {shape.replace('x', '×')}"


def errors(row: Any) -> str:
    return f", {row['errors']:,} errors" if row["errors"] else ""


def rounds(row: Any, figure: str = "ops_per_s") -> list[float]:
    """The figure of each round that has it."""
    return [sample[figure] for sample in row["rounds"] if sample[figure] is not None]


def paired_ratio(values: list[float], baselines: list[float]) -> str:
    return ratio([value / baseline for value, baseline in zip(values, baselines, strict=True)])


def p99_ms(row: Any) -> str:
    return ranged([p99 / 1e3 for p99 in rounds(row, "p99_us")])


def rate(row: Any) -> str:
    return number(row["ops_per_s"]) + errors(row)


def rate_and_p99(row: Any) -> str:
    p99 = "–" if row["p99_us"] is None else number(row["p99_us"] / 1e3)
    return f"{ranged(rounds(row))} ({p99}){errors(row)}"


def latency(microseconds: float | None) -> str:
    """A run in which no operation completed has no latency."""
    return "–" if microseconds is None else duration(microseconds / 1e6)


def by_work(results: Results, *names: str) -> dict[str, dict[str, Any]]:
    """The rows of runs of `compare`, by workload and system."""
    works: dict[str, dict[str, Any]] = {}
    for name in names:
        for row in results.report(name)["rows"]:
            works.setdefault(row["work"], {})[row["name"]] = row
    return works


def comparison(results: Results, systems: Collection[str], *names: str) -> str:
    def cells(rows: dict[str, Any]) -> list[str]:
        return [rate_and_p99(rows[system]) if system in rows else "–" for system in systems]

    for name in names:
        if skipped := set(systems) - set(results.report(name)["names"]):
            raise Unusable(f"measure `{name}` again, because it skipped {', '.join(sorted(skipped))}")
    rows = ([work_label(work), *cells(rows)] for work, rows in by_work(results, *names).items())
    disk = ranged([speed for name in names for speed in results.report(name)["disk_writes_per_s"]])
    headers = ["Operations/s (p99 in ms)", *(titles(results)[system] for system in systems)]
    return f"{table(headers, rows)}\n\nThe idle disk completed {disk} sequential durable 4 KiB writes/s."


def spread(report: Any) -> str:
    """The typical distance between the fastest and the slowest round of a comparison, relative to its result."""
    rows = (row for row in report["rows"] if row["ops_per_s"])
    return f"{median((max(rounds(row)) - min(rounds(row))) / row['ops_per_s'] for row in rows):.0%}"


def native_go(results: Results) -> str:
    report, names = results.report("native-go"), titles(results)
    systems = {"native": "Native client", "holdfast-etcd": "etcd's client", "etcd": f"etcd's client on {names['etcd']}"}
    ops = ("put", "get")
    speed = table(
        ["Operations/s (p99 in ms)", *systems.values(), "Native allocations per call"],
        (
            [work_label(f"{op}:30x33"), *(rate_and_p99(report[f"{op} {system}"]) for system in systems)]
            + [f"{report[f'{op} native']['allocations']:.1f}"]
            for op in ops
        ),
    )
    limits = {"link": "10 kB gets, 100 Mbit/s link", "cores": "Puts, cores shared with the load"}
    overloads = ((label, report[f"overload {limit}"]) for limit, label in limits.items())
    overload = table(
        ["Twice the capacity", "Successes ÷ capacity", "Goroutines", "Locks lost"],
        ([label, ranged(rounds(row, "success_share")), number(row["goroutines"]), str(row["locks_lost"])] for label, row in overloads),
    )
    return f"{speed}\n\n{overload}"


def python_client(results: Results) -> str:
    def cells(name: str) -> list[str]:
        (line,) = (line for line in results.output("python-client").splitlines() if line.startswith(f"| {name} |"))
        systems = re.findall(r"(\d+)/s \[(\d+)–(\d+)\]", line.replace(",", ""))
        if len(systems) != 2:
            raise Unusable(f"measure the section `python-client` again, because `{name}` lacks the range of a system")
        # A median and its range are formatted like three rounds.
        return [ranged(list(map(int, rates))) for rates in systems]

    rows = ([label, *cells(name)] for name, label in PYTHON_ROWS.items())
    return table(["Calls/s, one node", "holdfast", f"redis-py on {titles(results)['valkey']}"], rows)


def kubernetes_runs(results: Results) -> list[tuple[str, Any]]:
    reports = (results.report(command.name)["systems"][0] for command in COMMANDS["kubernetes"])
    return [(report["system"], run) for report in reports for run in report["runs"]]


def kubernetes(results: Results) -> str:
    rows = (
        [
            titles(results)[system],
            f"{run['nodes']:,}",
            number(run["writes_per_s"]),
            *(latency(run[name]) for name in ("write_p99_us", "event_p99_us")),
            "Met" if run["holds"] else "Missed",
        ]
        for system, run in kubernetes_runs(results)
    )
    return table(["System", "Nodes", "Writes/s", "Write p99", "Event p99", "SLOs"], rows)


def degraded_runs(results: Results) -> dict[tuple[str, str], Any]:
    runs = {(run["condition"], run["system"]): run for command in COMMANDS["degraded"] for run in results.report(command.name)["runs"]}
    if failed := [f"{condition} on {system}: {run['error']}" for (condition, system), run in runs.items() if run["error"]]:
        raise Unusable(f"measure the section `degraded` again, because runs were not completed: {'; '.join(failed)}")
    return runs


def longest_s(run: Any, *figures: str) -> float | None:
    """The highest of the figures on any API of a run of `degraded`, or None if its load measures none of them."""
    return max((api[figure] / 1e3 for api in run["apis"] for figure in figures if api[figure] is not None), default=None)


def write_pause(run: Any) -> str:
    return number(longest_s(run, "pause_ms", "resume_ms") or 0)


def degraded(results: Results) -> str:
    def cell(run: Any) -> str:
        wait = longest_s(run, "lock_pause_ms", "watch_pause_ms")
        return write_pause(run) + ("" if wait is None else f" ({number(wait)})")

    runs, names = degraded_runs(results), titles(results)
    rows = ([label, *(cell(runs[condition, system]) for system in SYSTEMS)] for condition, label in CONDITIONS.items())
    lost = {system: sum(api["lost_sessions"] for name in CONDITIONS for api in runs[name, system]["apis"]) for system in SYSTEMS}
    missed = [f"`{name}`" for name in CONDITIONS if not runs[name, "holdfast"]["met"]]
    return (
        table(["Longest pause in seconds: writes (locks and watches)", *(names[system] for system in SYSTEMS)], rows)
        + f"\n\nClients lost {lost['holdfast']} sessions on holdfast, {lost['etcd']} on etcd and {lost['zookeeper']} on ZooKeeper.\n"
        + (f"holdfast missed its target in {', '.join(missed)}." if missed else "holdfast met its target in every condition.")
    )


def strain(results: Results) -> str:
    def summary(api: str) -> list[str]:
        cases = [row for row in rows if row["api"] == api]
        # A case without a latency has not served its quiet clients.
        p99s = {row["case"]: row["quiet_p99_ms"] or float("inf") for row in cases}
        worst = max(p99s, key=lambda case: p99s[case])
        missed = [f"`{row['case']}`" for row in cases if row["misses"]]
        counts = [str(len(cases)), f"{len(missed)} ({', '.join(missed)})" if missed else "0"]
        return [f"`{api}`", *counts, duration(median(p99s.values()) / 1e3), f"{duration(p99s[worst] / 1e3)} (`{worst}`)"]

    rows = results.report("strain")["rows"]
    headers = ["Misbehaving API", "Cases", "Missed a target", "Quiet put p99, median case", "Worst case"]
    failures, sessions = (sum(row[name] for row in rows) for name in ("quiet_failures", "sessions_lost"))
    bulk = [row["quiet_p50_ms"] for row in rows if row["case"] == "bulk-writer"]
    return (
        table(headers, map(summary, dict.fromkeys(row["api"] for row in rows)))
        + f"\n\nIn total, {failures} quiet requests failed and {sessions} sessions were lost.\n"
        + f"Beside 64,000 puts in flight, the median latency of a quiet put was {number(min(bulk))} to {number(max(bulk))} ms."
    )


def restart(results: Results) -> str:
    def cells(line: str, row: Any) -> list[str]:
        keys = int(re.findall(r"--keys (\d+)", line)[0])
        label = f"{keys:,}" + (f", {titles(results)['etcd']}" if "--etcd" in line else "")
        puts = ranged(row["puts_per_s"]) if row["puts_per_s"] else "–"
        return [label, f"`{row['stop']}`", ranged(row["seconds"]), number(max(row["resident_mib_max"])), puts]

    rows = (cells(command.line, results.report(command.name)["rows"][0]) for command in COMMANDS["restart"])
    return table(["Keys", "Stop", "Restart in s", "Peak memory in MiB", "Puts/s"], rows)


def replay(results: Results) -> str:
    def column(report: Any) -> list[str]:
        rows = {row["name"]: row for row in report["rows"]}
        peak_mib = max(report["fill_resident_mib_max"], report["replay_resident_mib_max"])
        cells = (paired_ratio(rows[name]["values"], rows[name]["baselines"]) for name in ratios)
        return [ranged(rows["replay"]["values"]), ranged(report["readers_events_per_s"]), *cells, number(peak_mib)]

    ratios = {
        "replay": "One reader ÷ peak put rate",
        "quiet": "Put p99 beside four readers ÷ alone",
        "restart-clean": "Clean restart ÷ with a million changes",
        "restart-crash": "Restart after a crash ÷ with a million changes",
    }
    reports = [results.report(command.name) for command in COMMANDS["replay"]]
    labels = ["Events/s, one reader", "Four readers beside puts", *ratios.values(), "Peak memory in MiB"]
    headers = ["One node", *("{changes:,} changes of {value_bytes} B".format_map(report) for report in reports)]
    return table(headers, zip(labels, *map(column, reports), strict=True))


def require_coverage(rows: Collection[Any], section: str) -> None:
    """Checks that the event ended within every round of every row."""
    if any(row["covered"] < len(row["rounds"]) for row in rows):
        raise Unusable(f"the event outlasted a run of the section `{section}`; raise --seconds in its command")


def catch_up(results: Results) -> str:
    report = results.report("catch-up")
    without, during = report["latency"]["rows"]
    require_coverage([without, during], "catch-up")
    size, link, _ = report["rows"]
    (paused,) = results.report("catch-up-etcd")["rows"]
    return (
        f"A paused follower catches up with a million keys in {duration(paused['value'])}, and etcd's in {duration(paused['baseline'])}.\n"
        f"An empty follower replicates after it has received {number(size['value'] / size['baseline'])} times the live data.\n"
        f"A snapshot transfer takes {duration(link['baseline'])} on loopback, "
        f"and {duration(link['value'])} with 100 ms of round-trip latency.\n"
        f"At half the peak load, the put p99 is {p99_ms(during)} ms during a snapshot, and {p99_ms(without)} ms without one."
    )


def expiry(results: Results) -> str:
    report = results.report("expiry")
    require_coverage(report["rows"], "expiry")
    labels = {"nothing": "None", "expiry": "100,000 keys expire"}
    rows = ([labels[row["event"]] + errors(row), p99_ms(row), latency(row["max_us"])] for row in report["rows"])
    return table([f"Event during {number(report['peak_ops_per_s'] / 2)} puts/s", "p99 in ms", "Maximum"], rows)


def scale(results: Results) -> str:
    def point(curve: Any, at: int) -> list[Any]:
        return [row for row in curve["rows"] if row["at"] == at]

    connections, values, nodes = results.reports("scale")
    large = results.report("beyond-memory")["rows"]
    points = {
        "100 connections, one request each": point(connections, 100),
        "10,000 connections, one request each": point(connections, 10_000),
        "4 KiB values": point(values, 4096),
        "1 MiB values": point(values, 1 << 20),
        "Three nodes": point(nodes, 3),
        "Five nodes": point(nodes, 5),
        f"One node, 5 GB of values in {number(max(row['resident_mib_max'] for row in large))} MiB": large,
    }
    return table(["Operations/s (p99 in ms)", "Puts", "Gets"], ([label, *map(rate_and_p99, rows)] for label, rows in points.items()))


def features(results: Results) -> str:
    def cell(row: Any, plain: Any) -> str:
        return paired_ratio(rounds(row), rounds(plain)) + errors(row)

    def ratios(works: dict[str, dict[str, Any]], system: str, plain: str) -> list[str]:
        return [cell(rows[system], rows[plain]) for rows in works.values()]

    tls, variants = by_work(results, "tls"), by_work(results, "variants")
    rows = [
        ["TLS", *ratios(tls, "holdfast TLS", "holdfast")],
        ["Encryption at rest", *ratios(variants, "holdfast 2", "holdfast 1")],
    ]
    return table(["Throughput with ÷ without", *map(work_label, tls)], rows)


def api_titles(results: Results) -> dict[str, str]:
    return {system: titles(results)[system] for system in APIS} | {"holdfast": "holdfast, Rust client"}


def throughput_plot(results: Results) -> str:
    works = by_work(results, "apis")
    panels = {label: {system: rounds(works[work][system]) for system in APIS} for work, label in README_WORK.items()}
    systems = {system: (title, APIS[system]) for system, title in api_titles(results).items()}
    return charts.bars(panels, systems, 2, "Operations/s of three nodes on shared cores: median, and range of the rounds")


def speed_headline(results: Results) -> str:
    works = by_work(results, "apis")
    rows = ([label, *(rate(works[work][system]) for system in APIS)] for work, label in README_WORK.items())
    noise = f"Rounds typically [differ by {spread(results.report('apis'))}](docs/benchmarks.md#etcd-and-zookeeper)."
    return f"{noise}\n\n{table(['Operations/s', *api_titles(results).values()], rows)}"


def degraded_headline(results: Results) -> str:
    names, runs = titles(results), degraded_runs(results)
    return table(
        ["Longest pause of writes", *(names[system] for system in SYSTEMS)],
        ([CONDITIONS[name], *(f"{write_pause(runs[name, system])} s" for system in SYSTEMS)] for name in README_CONDITIONS),
    )


def kubernetes_headline(results: Results) -> str:
    held = max((run["nodes"] for system, run in kubernetes_runs(results) if system == "holdfast" and run["holds"]), default=None)
    if held is None:
        raise Unusable("no run of holdfast in the section `kubernetes` met its objectives; add a smaller one to its commands")
    return f"In one run, holdfast met its SLOs under the [simulated load](docs/benchmarks.md#kubernetes) of {held:,} Kubernetes nodes."
