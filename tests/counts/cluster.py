"""Counts allocations and system calls of nodes that run at full speed, with `holdfast-bench cost`."""

import collections
import json
import subprocess
import tempfile

from harness.processes import ROOT
from harness.tools import Unavailable

from counts.baseline import Counts

LISTED_KEYS = 1_000
# The workload of each etcd call, and the number by which its allocations are divided.
ETCD_CALLS = {"get": ("get:30x33", 1), "put": ("put:30x33", 1), "Txn": ("txn:30x33", 1), "listed key": ("range:1x1", LISTED_KEYS)}


def count(holdfast: str, bench: str) -> Counts:
    command = [bench, "cost", "--holdfast", holdfast]
    return Counts(etcd_allocations(command) | lone_put_system_calls(command))


def cluster_counts(command: list[str], count: str, *options: str) -> list[dict[str, float]]:
    """Returns the count per operation for each workload, by process."""
    with tempfile.TemporaryDirectory(dir=ROOT, prefix="costs.") as directory:
        common = ["--json", "--seconds=1", "--settle=0", f"--dir={directory}", f"--count={count}"]
        report = json.loads(subprocess.run([*command, *common, *options], check=True, stdout=subprocess.PIPE).stdout)
    for note in report["notes"]:
        if note.startswith("Cannot count"):
            raise Unavailable(note)
    cases: list[dict[str, float]] = []
    for case in report["cases"]:
        cases.append(collections.defaultdict(float))
        for thread in case["threads"]:
            cases[-1][thread["process"]] += thread[count.replace("-", "_")] or 0
    return cases


def etcd_allocations(command: list[str]) -> dict[str, float]:
    work = ",".join(work for work, _ in ETCD_CALLS.values())
    cases = cluster_counts(command, "allocations", "--api=etcd", "--nodes=1", f"--work={work}", f"--range-limit={LISTED_KEYS}")
    return {
        f"allocations per etcd {name}": case["leader"] / keys for (name, (_, keys)), case in zip(ETCD_CALLS.items(), cases, strict=True)
    }


def lone_put_system_calls(command: list[str]) -> dict[str, float]:
    [case] = cluster_counts(command, "system-calls", "--nodes=3", "--work=put:1x1", "--keys=1000")
    follower = max(calls for process, calls in case.items() if process.startswith("follower"))
    return {"system calls per lone put, leader": case["leader"], "system calls per lone put, follower": follower}
