#!/usr/bin/env python3
"""Kills or stops the leader of three new nodes while the Python client puts keys, and prints the rates and pauses as one JSON object.

The PATH needs holdfast (or set $HOLDFAST); `scripts/figures failover` builds it.
"""

import argparse
import asyncio
import json
import os
import signal
import sys
import time
from collections import Counter
from itertools import pairwise
from pathlib import Path

sys.path[:1] = [str(Path(__file__).resolve().parents[2] / directory) for directory in ("tests", "clients/python")]
sys.dont_write_bytecode = True
from harness.checks import exit_on_failure
from harness.cluster import Cluster
from holdfast_client import HoldfastError, aio

FAULTS = {"crash": signal.SIGKILL, "hang": signal.SIGSTOP}
TASKS = 64
VALUE = b"v" * 256
WARMUP_S = 0.5
# The measured period, relative to the fault, and the interval of one rate.
FIRST_S, LAST_S, STEP_S = -1.0, 1.5, 0.025


async def measure(cluster: Cluster, fault: signal.Signals) -> dict[str, object]:
    """One round. The puts are in a session, so that the client retries those that the fault interrupts."""
    leader = cluster.processes[cluster.leader()]
    acknowledged: list[float] = []
    errors, end = 0, float("inf")

    async def put(session: aio.Session, key: str) -> None:
        nonlocal errors
        while time.monotonic() < end:
            try:
                await session.put(key, VALUE)
                acknowledged.append(time.monotonic())
            except HoldfastError:
                errors += 1

    async with aio.Client(cluster.endpoints) as client, await client.session() as session:
        tasks = [asyncio.create_task(put(session, f"bench/{task}")) for task in range(TASKS)]
        await asyncio.sleep(WARMUP_S - FIRST_S)
        leader.send_signal(fault)
        faulted = time.monotonic()
        end = faulted + LAST_S
        await asyncio.gather(*tasks)
    times = [at - faulted for at in acknowledged]
    counts = Counter((at - FIRST_S) // STEP_S for at in times)
    return {
        "puts_per_s": [counts[step] / STEP_S for step in range(round((LAST_S - FIRST_S) / STEP_S))],
        "pause_s": max(later - earlier for earlier, later in pairwise([*times, LAST_S]) if later > 0),
        "errors": errors,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="default: %(default)s")
    rounds = parser.parse_args().rounds
    if rounds < 1:
        parser.error("--rounds must be positive")
    faults: dict[str, list[dict[str, object]]] = {name: [] for name in FAULTS}
    for _ in range(rounds):
        for name, fault in FAULTS.items():
            with exit_on_failure(), Cluster(os.environ.get("HOLDFAST", "holdfast"), parent=Path.cwd()).running() as cluster:
                faults[name].append(asyncio.run(measure(cluster, fault)))
    print(json.dumps({"tasks": TASKS, "first_s": FIRST_S, "step_s": STEP_S, "faults": faults}))


if __name__ == "__main__":
    main()
