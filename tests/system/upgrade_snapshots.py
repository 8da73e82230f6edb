"""A snapshot between nodes of two releases."""

import time
from collections.abc import Callable

from harness.checks import require, wait_until
from harness.cluster import Cluster
from harness.processes import run

# Together, the values fill enough log for the leader to purge its first entries.
VALUE_BYTES, PUTS = 60_000, 60


def send_snapshot(cluster: Cluster, node: int, program: str, command: Callable[..., str]) -> None:
    """Rebuilds the follower `node` with `program`, and makes it the leader to read what it has received.

    The nodes must checkpoint after every MiB of log. `command` runs a client command as an administrator.
    """
    value = f"{time.monotonic_ns()}".ljust(VALUE_BYTES, "v")
    for number in range(PUTS):
        command("put", f"snapshot/{number}", value)
    installed = cluster.processes[node].output().count("snapshot installed")
    cluster.stop(node)
    run(program, "member", "rebuild", "--yes", "--force", cluster.data(node))
    cluster.server_program = program
    cluster.launch(node)
    wait_until(f"node {node} installs a snapshot", lambda: cluster.processes[node].output().count("snapshot installed") > installed)
    wait_until(f"node {node} leads", lambda: cluster.succeeds("member", "transfer", str(node)) and cluster.leader() == node)
    require(command("get", "snapshot/0").strip() == value, f"node {node} has a wrong value after its snapshot")
