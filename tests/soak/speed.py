"""Decides from a report of `holdfast-bench compare` whether a build is slower than the previous release."""

from collections.abc import Iterator
from typing import Any

APIS = ["native", "etcd", "zookeeper"]
WORKLOADS = ["put:30x33", "get:30x33"]
# The limits of build ÷ release. Throughput depends on the disk and the scheduler, so it is noisier than CPU time.
CPU_RATIO_MAX = 1.10
THROUGHPUT_RATIO_MIN = 0.85


def regressions(report: Any) -> Iterator[str]:
    """The limits that the report's first system misses against its second. A figure that was not measured is a miss."""
    rows = {(row["work"], row["name"]): row for row in report["rows"]}
    for work in WORKLOADS:
        build, release = (rows.get((work, name), {}) for name in report["names"])
        # The release's row has the ratios.
        cpu, throughput = release.get("server_cpu_ratio"), release.get("ops_ratio")
        if cpu is None or throughput is None:
            yield f"{work} was not measured"
            continue
        if cpu > CPU_RATIO_MAX:
            yield f"{work} takes {cpu:.3f} times the release's server CPU time; the limit is {CPU_RATIO_MAX:.2f}"
        if throughput < THROUGHPUT_RATIO_MIN:
            yield f"{work} has {throughput:.3f} times the release's throughput; the limit is {THROUGHPUT_RATIO_MIN:.2f}"
        for name, row in (("the build", build), ("the release", release)):
            if row["errors"]:
                yield f"{work} had {row['errors']} errors on {name}"


def describe(report: Any) -> Iterator[str]:
    """A line for each row, with the CPU time of its busiest threads."""
    for row in report["rows"]:
        total = row.get("server_cpu_us", 0)
        times = sorted(row["server_cpu_us_by_thread"].items(), key=lambda thread: -thread[1])
        threads = ", ".join(f"{name} {us:.2f}" for name, us in times if us >= total / 100)
        system = "build" if row["name"] == report["names"][0] else "release"
        yield f"{row['work']}, {system}: {row['ops_per_s']:,.0f} ops/s, {total:.2f} µs of server CPU each ({threads})"
        if row["server_cpu_ratio"] and row["ops_ratio"] and row["p99_ratio"]:
            yield "{work}, build ÷ release: CPU time {server_cpu_ratio:.2f}, throughput {ops_ratio:.2f}, p99 {p99_ratio:.2f}".format_map(
                row
            )
