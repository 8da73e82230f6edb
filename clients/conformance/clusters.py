"""Real nodes for the scenarios. They are started and stopped in threads, because a blocked event loop would stall every proxy."""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests"))

from harness.checks import Failure, require, wait_until
from harness.cluster import Cluster, memory_directory
from harness.link import Link
from harness.network import fetch, metric, private_host
from harness.processes import TARGET, clear_settings
from harness.servers import Port

__all__ = ["TARGET", "Cluster", "Failure", "Link", "Port", "clear_settings", "memory_directory", "require", "wait_until"]

# All addresses have the same length, so that the proxy can replace one with another in a frame.
HOST = private_host()
UNCERTIFIED_HOST = private_host(network=197)
"""A host that the proxy's certificate does not name."""
NAME = "cluster.holdfast.test"
NAME_HOSTS = (HOST, UNCERTIFIED_HOST)
"""The addresses of `NAME`, for a process that runs behind `name_resolver`."""

_SMALL = {"--slot-bytes": "1MiB", "--value-bytes-max": "16KiB", "--client-threads": "1", "--tick-ms": "100", "--heartbeat-ms": "500"}


def new_cluster(program: str, nodes: int, flags: Sequence[str] = ()) -> Cluster:
    small = [f"{name}={value}" for name, value in _SMALL.items() if name not in flags]
    # A long election timeout keeps the leader in place on a loaded machine.
    return Cluster(program, nodes, [*small, "--election-timeout-ms", "3000", *flags], [Port.METRICS], parent=memory_directory())


def raft_log_totals(cluster: Cluster, node: int) -> dict[str, int]:
    """The bytes and the entries that a node has written to its Raft log."""
    metrics = fetch(f"http://{cluster.address(node, Port.METRICS)}/metrics")
    return {name: int(metric(metrics, f"holdfast_wal_{name}_total")) for name in ("bytes", "entries")}


def name_resolver(directory: Path) -> list[str]:
    """A command prefix that gives a process its own hosts file, which has `NAME`. Empty if the system allows no mount namespace."""
    hosts = directory / "hosts"
    hosts.write_text("".join(f"{host} {NAME}\n" for host in NAME_HOSTS))
    unshare = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
    prefix = [*unshare, "sh", "-c", 'mount --bind "$0" /etc/hosts && RESOLV_MULTI=on exec "$@"', str(hosts)]
    if shutil.which("unshare") and subprocess.run([*prefix, "true"], check=False, capture_output=True).returncode == 0:
        return prefix
    require(os.environ.get("HOLDFAST_TEST_EXTRAS") != "1", "cannot create a mount namespace, which the scenarios with host names need")
    print("skipping the scenarios with host names: cannot create a mount namespace", flush=True)
    return []


def use_batch_scheduling() -> None:
    """Nodes inherit the policy of the thread that starts them. Otherwise each frame that the proxy sends would preempt the proxy."""
    with suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
