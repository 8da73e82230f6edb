"""Measures the recovery point, the cost of following, and the time and memory of a restore. All backups are encrypted.

usage: recovery.py MINIO BENCH DIRECTORY SCALE recovery-point|follow-cost|restore-time

The data is kept in DIRECTORY, which should be on a disk. The goals for speed and memory are enforced only at scale 1 and above.
"""

import hashlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.checks import check, require
from harness.processes import Process, run
from harness.worker import Worker
from holdfast_client import Client

from interop.backup.servers import S3, URL, Follower, Nodes, holdfast, use_new_key

EVERY_S, LOSS_ALLOWANCE_S = 10, 2
RATE, COST_MAX, ROUNDS, ROUND_S = 50_000, 0.15, 5, 20
KEYS, CHANGES, VALUE_BYTES = 1_000_000, 10_000_000, 100
RESTORE_S_MAX, RESTORE_MIB_MAX = 60, 512


@dataclass(frozen=True)
class Setup:
    store: S3
    bench: Path
    root: Path
    scale: float

    def put_load(self, nodes: Nodes, seconds: float, *flags: str) -> Any:
        load = ["--op=put", "--connections=30", "--inflight=33", f"--value-bytes={VALUE_BYTES}", f"--seconds={seconds}", "--timeout=60"]
        return json.loads(run(self.bench, "run", nodes.flag, *load, *flags, "--json", timeout_s=None))

    def require_goal(self, is_met: bool, problem: str) -> None:
        require(is_met or self.scale < 1, problem)


def recovery_point(setup: Setup) -> None:
    """Destroys the nodes and the follower together, just before an upload is due."""
    every_s = max(2, round(EVERY_S * setup.scale))
    nodes, acknowledged = Nodes(3, root=setup.root), list[float]()
    client = Client(nodes.endpoints)

    def write() -> None:
        client.put("counter", str(len(acknowledged)))
        acknowledged.append(time.monotonic())

    writer = Worker("the writer", write, 0.002)
    follower = Follower(nodes, f"--every={every_s}s")
    for _ in range(2):
        follower.wait_for(nodes.revision() + 1)
    time.sleep(every_s - 0.5)
    follower.kill()
    nodes.destroy()
    writer.cancel()
    begun, target = time.monotonic(), Nodes(3, root=setup.root)
    run("holdfast", "backup", "restore", URL, target.flag)
    restored = int(run("holdfast", "get", "counter", target.flag))
    lost_s = acknowledged[-1] - acknowledged[min(restored, len(acknowledged) - 1)]
    print(f"result: {lost_s:.1f} s of writes lost with --every {every_s}s, new cluster restored in {time.monotonic() - begun:.1f} s")
    require(lost_s <= every_s + LOSS_ALLOWANCE_S, f"{lost_s:.1f} s of writes were lost")


def follow_cost(setup: Setup) -> None:
    """Compares the put throughput with and without a follower in alternating rounds, and then follows a fixed rate."""
    nodes, seconds = Nodes(3, root=setup.root), max(2, ROUND_S * setup.scale)
    setup.put_load(nodes, seconds)

    def followed(name: str, *flags: str) -> tuple[float, float]:
        """Returns the throughput, and the time from the end of the load until all of it is restorable."""
        url = f"{URL}-{name}"
        follower = Follower(nodes, "--every=2s", url=url)
        follower.wait_for(nodes.revision())
        rate, ended = setup.put_load(nodes, seconds, *flags)["ops_per_s"], time.monotonic()
        follower.wait_for(nodes.revision())
        lag_s = time.monotonic() - ended
        follower.stop()
        require(not holdfast("backup", "list", url)["clusters"][0]["gaps"], f"the follower fell behind {rate:.0f} changes/s")
        for object_name in setup.store.names(f"-{name}/"):
            setup.store.request("DELETE", f"/{object_name}")
        return rate, lag_s

    rates: dict[bool, list[float]] = {False: [], True: []}
    for number in range(max(2, round(ROUNDS * setup.scale))):
        for is_followed in (False, True) if number % 2 == 0 else (True, False):
            rates[is_followed].append(followed(str(number))[0] if is_followed else setup.put_load(nodes, seconds)["ops_per_s"])
        print(f"round {number}: {rates[False][-1]:.0f} puts/s alone, {rates[True][-1]:.0f} followed")
    cost = 1 - statistics.median(with_follower / alone for alone, with_follower in zip(rates[False], rates[True], strict=True))
    alone, with_follower = statistics.median(rates[False]), statistics.median(rates[True])
    # A closed loop cannot be held at `RATE`, so the cost is scaled from the rate that it reached.
    cost_at_rate = cost * RATE / with_follower
    print(f"result: {alone:,.0f} puts/s alone, {with_follower:,.0f} followed, cost {cost:.1%}, or {cost_at_rate:.1%} per {RATE:,}/s")
    rate, lag_s = followed("fixed", f"--rate={round(RATE * setup.scale)}")
    print(f"result: {rate:,.0f} changes/s restorable {lag_s:.1f} s after the load with --every 2s")
    setup.require_goal(rate >= 0.98 * RATE and lag_s <= 2 + LOSS_ALLOWANCE_S, f"{RATE} changes/s were not followed")
    setup.require_goal(cost_at_rate <= COST_MAX, f"following {RATE} changes/s costs {cost_at_rate:.1%} of the throughput")


def restore_time(setup: Setup) -> None:
    """Restores one base and all changes after it into three nodes."""
    keys, changes = round(KEYS * setup.scale), round(CHANGES * setup.scale)
    source = Nodes(1, root=setup.root)
    run(setup.bench, "fill", source.flag, f"--keys={keys}", f"--value-bytes={VALUE_BYTES}", timeout_s=None)
    follower = Follower(source, "--every=2s", "--keep=forever")
    follower.wait_for(first := source.revision())
    while (remaining := first + changes - source.revision()) > 0:
        # The rate is limited, so that the follower has no gap on a busy machine.
        setup.put_load(source, min(10, max(1, remaining / RATE)), f"--keys={keys}", f"--rate={RATE}", "--warmup=0", f"--seed={remaining}")
    follower.wait_for(last := source.revision())
    follower.stop()
    expected = digest(source)
    source.destroy()
    # The follower has taken newer bases, which would spare the restore most of the changes.
    for name in setup.store.names("/base/")[1:]:
        setup.store.request("DELETE", f"/{name}")
    target, begun = Nodes(3, root=setup.root), time.monotonic()
    process = Process("restore", "env", f"TMPDIR={setup.root}", "holdfast", "backup", "restore", URL, f"--revision={last}", target.flag)
    _, status, usage = os.wait4(process.pid, 0)
    seconds, mib = time.monotonic() - begun, usage.ru_maxrss >> 10
    require(status == 0, "the restore failed")
    require(digest(target) == expected, "the restored keys differ")
    print(f"result: {keys:,} keys and {last - first:,} changes restored in {seconds:.1f} s with {mib} MiB")
    setup.require_goal(seconds <= RESTORE_S_MAX * setup.scale and mib <= RESTORE_MIB_MAX, "the restore missed its goal")


def digest(nodes: Nodes) -> str:
    """A hash of all keys and values. It streams them, because a child's peak memory includes that of this process."""
    with subprocess.Popen(["holdfast", "range", nodes.flag, "--timeout=60s"], stdout=subprocess.PIPE) as process:
        hashed = hashlib.sha256()
        for line in process.stdout or ():
            hashed.update(line)
    require(process.returncode == 0, "cannot read the keys")
    return hashed.hexdigest()


SCENARIOS: dict[str, Callable[[Setup], None]] = {"recovery-point": recovery_point, "follow-cost": follow_cost, "restore-time": restore_time}


def main() -> None:
    minio, bench, directory, scale, name = sys.argv[1:]
    with tempfile.TemporaryDirectory(prefix="data-", dir=directory, ignore_cleanup_errors=True) as root, check(name):
        use_new_key()
        SCENARIOS[name](Setup(S3(Path(minio), Path(root)), Path(bench), Path(root), float(scale)))


if __name__ == "__main__":
    main()
