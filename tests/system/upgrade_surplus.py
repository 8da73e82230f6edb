"""Surplus log files during an upgrade. A node that has returned one cannot roll back, so it must keep them until the feature level rises."""

from harness.checks import TIMEOUT_S, passed, require, wait_until
from harness.cluster import Cluster

# Together, the values fill several times as many log files of 1 MiB as a new node has.
VALUE_BYTES, PUTS = 60_000, 450


def log_files(cluster: Cluster, node: int) -> set[str]:
    return {path.name for path in cluster.data(node).glob("seg/*.seg")}


def fill_and_drain(cluster: Cluster) -> dict[int, set[str]]:
    """Returns the log files that each node had before the drain."""
    for number in range(PUTS):
        cluster.run("put", f"surplus/{number}", "v" * VALUE_BYTES)
    files = {node: log_files(cluster, node) for node in cluster.nodes}
    cluster.run("del", "--prefix=surplus/")
    cluster.run("compact", str(cluster.cli("put", "kept", "value")["revision"]))
    return files


def wait_for_returns(cluster: Cluster, files: dict[int, set[str]]) -> None:
    def has_returned() -> bool:
        cluster.require_running()
        return all(len(log_files(cluster, node)) <= len(files[node]) / 2 for node in cluster.nodes)

    wait_until("every upgraded node has returned half of its log files", has_returned)


def read_at(cluster: Cluster, node: int) -> None:
    wait_until(f"node {node} leads", lambda: cluster.succeeds("member", "transfer", str(node)) and cluster.leader() == node)
    require(cluster.run("range").split() == ["kept", "value"], f"node {node} has wrong data")


def check(old: str, new: str, flags: list[str]) -> None:
    """Node 3 keeps the old release, and with it the old feature level, until the nodes 1 and 2 have been rolled back."""
    cluster = Cluster(new, flags=flags)
    cluster.server_program = old

    def restart(program: str, *nodes: int) -> None:
        cluster.server_program = program
        for node in nodes:
            # Only a clean stop records the end of the log.
            (cluster.kill if node == 2 else cluster.stop)(node)
            cluster.launch(node)

    with cluster.running():
        restart(new, 1, 2)
        files = fill_and_drain(cluster)
        # The control is drained later, so the nodes 1 and 2 have had at least as much time to return their files.
        with Cluster(new, flags=flags).running() as control:
            wait_for_returns(control, fill_and_drain(control))
        for node in (1, 2):
            require(files[node] <= log_files(cluster, node), f"node {node} has returned log files below the new feature level")
            restart(old, node)
            read_at(cluster, node)
        passed("nodes with surplus log files roll back before the feature level rises")

        restart(new, 1, 2, 3)
        wait_for_returns(cluster, files)
        read_at(cluster, 1)
        cluster.stop(1)
        cluster.server_program = old
        cluster.start(1)
        code, message = cluster.processes[1].wait(TIMEOUT_S), cluster.processes[1].output().strip().rpartition("\n")[2]
        require(code == 1 and "format version" in message, f"the old binary exited with {code}: {message}")
        passed(f"the upgraded nodes return their log files, and the old binary then refuses to start: {message}")
        cluster.server_program = new
        cluster.launch(1)
        read_at(cluster, 1)
