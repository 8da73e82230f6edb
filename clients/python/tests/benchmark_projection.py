"""Checks the guide's projection through kills, and compares its replay times for two sizes. HOLDFAST names the server binary."""

import argparse
import time

from nodes import PROGRAM
from projection import TIMEOUT, append_round, check_through_kills, load_projection, require_projected

# isort: split
from harness.checks import exit_on_failure, require
from harness.cluster import Cluster
from harness.processes import clear_settings

from holdfast_client import Client

EVENTS_PER_LOG = 10
RATIO_MAX = 15
"""The limit on the time of a replay, divided by that for a tenth of the logs and events."""


def replay_seconds(logs: int) -> tuple[float, float]:
    """Returns the time of the projection, and that of reading the same events without a commit."""
    with Cluster(PROGRAM).running() as cluster, Client(cluster.endpoints, timeout=TIMEOUT) as client:
        with client.session(ttl=TIMEOUT) as session:
            events = [event for number in range(EVENTS_PER_LOG) for event in append_round(session, logs, number)]
        project, began = load_projection(), time.monotonic()
        project(client, wait=0)
        projected = time.monotonic()
        count = sum(1 for _ in client.log_prefix("account-").messages())
        seconds = projected - began, time.monotonic() - projected
        require(count == len(events), f"read {count} of {len(events)} events")
        require_projected(client, events)
    print(f"{logs:,} logs with {count:,} events: projected in {seconds[0]:.2f} s, read in {seconds[1]:.2f} s", flush=True)
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--logs", type=int, default=50_000, help="the number of logs; default: %(default)s")
    parser.add_argument("--only", choices=["kills", "replay"], help="run one of the two parts")
    arguments = parser.parse_args()
    clear_settings()
    if arguments.only != "replay":
        with Cluster(PROGRAM).running() as cluster:
            check_through_kills(cluster, arguments.logs, EVENTS_PER_LOG - 1)
        print(f"{arguments.logs:,} logs through kills: every event once, in commit order, and no polling", flush=True)
    if arguments.only != "kills":
        small, large = replay_seconds(arguments.logs // 10), replay_seconds(arguments.logs)
        projecting, reading = (more / less for more, less in zip(large, small))
        print(f"ten times the logs and events take {projecting:.1f} times as long to project, and {reading:.1f} times as long to read")
        require(projecting <= RATIO_MAX, f"the replay exceeds the limit of {RATIO_MAX} times")


if __name__ == "__main__":
    with exit_on_failure():
        main()
