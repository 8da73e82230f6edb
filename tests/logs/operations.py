"""The replacement of a member, a backup and a restore, while producers append and retention trims."""

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from harness.checks import require, wait_until
from harness.cluster import Cluster
from harness.processes import Process, run
from limits.figures import Figure

from logs.capacity import is_unchanging
from logs.setup import Setup, note

LOGS = 2
MESSAGE_BYTES = 1024
# Messages per second and log during the operations.
RATE = 5000
STEP_TIMEOUT_S = 1800


def replace_and_restore(setup: Setup) -> Iterator[Figure]:
    limit = setup.sizes.stored_bytes // LOGS
    # The fill exceeds the limit, so that every later append causes a trim.
    filled = limit // MESSAGE_BYTES + 1000
    backup = setup.work / "logs.backup"
    with ExitStack() as cleanup:
        cleanup.callback(backup.unlink, missing_ok=True)
        with setup.cluster(3).running() as cluster:
            with timed("fill"):
                setup.measure(cluster, "log produce", logs=LOGS, messages=filled, message_bytes=MESSAGE_BYTES, retain_bytes=limit)
            with appending(setup, cluster, filled) as ends:
                with timed("replacement of a member"):
                    member = replace_follower(cluster)
                # The new member serves the backup and the reads.
                cluster.run("member", "transfer", str(member))
                wait_until("the new member leads", lambda: cluster.find_leader() == member)
                with timed("backup"):
                    run(*cluster.client_command("backup", "save", str(backup)), timeout_s=STEP_TIMEOUT_S)
            note("messages appended meanwhile", sum(ends) - LOGS * filled)
            note("size of the backup", backup.stat().st_size / 1e9, "GB")
            wait_until("the trims end", partial(is_unchanging, cluster))
            require(cluster.leader() == member, "the new member no longer leads")
            logs = [read(setup, cluster, index, end) for index, end in enumerate(ends)]
            require([end_of(log) for log in logs] == ends, f"the producers stopped at {ends}, but the logs hold {logs}")
            yield Figure("share of the limit read from the new member", share(logs, limit), minimum=0.9)

        with setup.cluster(setup.nodes).running() as cluster:
            with timed("restore"):
                run(*cluster.client_command("backup", "restore", str(backup)), timeout_s=STEP_TIMEOUT_S)
            wait_until("the trims end", partial(is_unchanging, cluster))
            logs = [read(setup, cluster, index, filled) for index in range(LOGS)]
            require(all(end_of(log) <= end for log, end in zip(logs, ends, strict=True)), f"{logs} go beyond {ends}")
            yield Figure("share of the limit read after the restore", share(logs, limit), minimum=0.9)
            require_appends_and_retention(setup, cluster, logs[0])


@contextmanager
def timed(step: str) -> Iterator[None]:
    begun = time.monotonic()
    yield
    note(step, time.monotonic() - begun, "s")


@contextmanager
def appending(setup: Setup, cluster: Cluster, first: int) -> Iterator[list[int]]:
    """Appends to each log during the block, and requires that no send fails. Afterward, the list has each log's next number."""
    ends: list[int] = []
    with ExitStack() as stack:
        producers = []
        for index in range(LOGS):
            options = {"first": first, "rate": RATE, "message_bytes": MESSAGE_BYTES, "until_stdin_closes": True}
            command = setup.bench_command(cluster, "log produce", log=f"bench-{index}", **options)
            producers.append(
                Process(f"producer-{index}", *command, directory=cluster.directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            )
            stack.callback(producers[-1].kill)
        yield ends
        for producer in producers:
            report, _ = producer.communicate()
            require(producer.returncode == 0, f"{producer.name} failed: {producer.output()}")
            ends.append(first + json.loads(report)["messages"])


def replace_follower(cluster: Cluster) -> int:
    """Replaces a follower with an empty node that has the same ID, and returns the ID."""
    node = cluster.leader() % len(cluster.nodes) + 1
    cluster.kill(node)
    shutil.rmtree(cluster.data(node))
    cluster.start(node, flags=["--join"])

    def is_replaced() -> bool:
        cluster.require_running()
        return cluster.succeeds("member", "replace", str(node), "--timeout=200s")

    wait_until(f"node {node} is replaced", is_replaced, STEP_TIMEOUT_S)
    cluster.leader()
    return node


def read(setup: Setup, cluster: Cluster, index: int, end_min: int) -> Any:
    """The contents of a log, which must be intact and consecutive messages up to at least `end_min`."""
    return setup.measure(cluster, "log read", log=f"bench-{index}", messages=end_min, message_bytes=MESSAGE_BYTES, trimmed=True)["logs"][0]


def end_of(log: Any) -> int:
    return int(log["first"] + log["messages"])


def share(logs: list[Any], limit: int) -> float:
    """The size of the smallest log's messages, as a share of the limit. Retention must have trimmed every log."""
    require(all(log["first"] > 0 and log["messages"] * MESSAGE_BYTES <= limit for log in logs), f"{logs} exceed {limit} bytes")
    return float(min(log["messages"] for log in logs) * MESSAGE_BYTES / limit)


def require_appends_and_retention(setup: Setup, cluster: Cluster, log: Any) -> None:
    """Requires that the first log continues where the backup ended, and still has its limit."""
    added = 2000
    setup.measure(cluster, "log produce", log="bench-0", first=end_of(log), messages=added, message_bytes=MESSAGE_BYTES)
    wait_until("the trims end", partial(is_unchanging, cluster))
    require(read(setup, cluster, 0, end_of(log) + added)["first"] > log["first"], "the restored log has no retention")
