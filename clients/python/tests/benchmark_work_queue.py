"""Measures the guide's work queue with eight workers on three nodes. HOLDFAST names the server binary."""

import random
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack

import work_queue
from nodes import PROGRAM

# isort: split
from harness.checks import wait_until
from harness.cluster import Cluster
from harness.processes import clear_settings

from holdfast_client import Client, KeyRange

WORKERS = 8
JOBS = 96
EMPTY_JOBS = 1000
RATIO_MAX = 1.3


def seconds_for(client: Client, jobs: Sequence[str]) -> float:
    """Returns the time from the append of the jobs to the last result."""
    with client.watch(KeyRange.prefix("done/")) as results:
        began, left = time.monotonic(), len(jobs)
        client.log("jobs").append_batch(jobs)
        while left:
            events = results.next(timeout=60)
            if not events:
                raise SystemExit(f"no job has finished for 60 s, and {left} are left")
            left -= len(events)
        return time.monotonic() - began


def main() -> None:
    clear_settings()
    generator = random.Random(1)
    durations = [generator.uniform(0.1, 5) for _ in range(JOBS)]
    with Cluster(PROGRAM, 3, ["--slot-bytes=8MiB"]).running() as cluster, Client(cluster.endpoints) as client, ExitStack() as workers:
        for _ in range(WORKERS):
            worker = subprocess.Popen([sys.executable, "-B", work_queue.__file__, "10"], env={"HOLDFAST_ENDPOINTS": cluster.endpoints})
            workers.enter_context(worker)
            workers.callback(worker.terminate)
        wait_until("all workers are idle", lambda: client.lock_state("jobs").waiters == WORKERS - 1)
        seconds, ideal = seconds_for(client, [f"sleep {each}" for each in durations]), sum(durations) / WORKERS
        print(f"{JOBS} jobs of 0.1 to 5 s: {seconds:.1f} s, {seconds / ideal:.2f} times their sum divided by {WORKERS} ({ideal:.1f} s)")
        rate = EMPTY_JOBS / seconds_for(client, [f"plain {number}" for number in range(EMPTY_JOBS)])
        print(f"{EMPTY_JOBS:,} empty jobs: {rate:.0f} jobs/s")
    if seconds > RATIO_MAX * ideal:
        raise SystemExit(f"the queue exceeds the limit of {RATIO_MAX} times")


if __name__ == "__main__":
    main()
