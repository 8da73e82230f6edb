"""Faults that the cluster survives without a failed request: a lost volume, a drain and a dead host."""

from cluster import ENTRY_HOST, Cluster
from deployment import documented
from harness.checks import require, wait_until
from harness.processes import require_error, run

from scenarios.backup import wait_for_backup
from scenarios.load import Load
from scenarios.release import agents, voters


def on_entry_host(cluster: Cluster) -> int:
    """The member that `dead_host` spares. `lost_volume` takes it, because the leader replaces a member at most once an hour."""
    return next(number for number in (1, 2, 3) if cluster.hosts[cluster.pod(number).host].number == ENTRY_HOST)


def lost_volume(cluster: Cluster, load: Load) -> None:
    number, uids = on_entry_host(cluster), cluster.uids(1, 2, 3)
    cluster.must("member", "transfer", str(number))
    cluster.lose_volumes(number)
    cluster.wait_for_endpoints(1, 2, 3)
    require(voters(cluster) == [1, 2, 3] and cluster.uids(1, 2, 3) == uids, "the node was not replaced in place")
    cluster.follow(f"kubectl exec holdfast-{number} -- holdfast get app/first --stale")
    load.passed("the leader crashes and loses its volume, and is replaced without an operator")


def drain(cluster: Cluster, load: Load) -> None:
    """Drains the host of both the leader and a backup agent, with the pods of `helm test` still in place."""
    host = agents(cluster)[0].host
    number, *others = sorted((1, 2, 3), key=lambda number: cluster.pod(number).host != host)
    uids, second = cluster.uids(*others), cluster.pod(others[0]).host
    cluster.must("member", "transfer", str(number))
    require_error("--delete-emptydir-data", "kubectl", "drain", host)
    with cluster.stopping_cleanly(number):
        run("kubectl", "drain", host, "--delete-emptydir-data")
    cluster.wait_for_endpoints(*others)
    wait_for_backup(cluster)
    load.passed("a drain evicts the leader and a backup agent")

    require_error("disruption budget", "kubectl", "drain", second, "--pod-selector=app.kubernetes.io/name=holdfast", "--timeout=8s")
    run("kubectl", "uncordon", host, second)
    cluster.wait_for_endpoints(1, 2, 3)
    require(cluster.uids(*others) == uids, "a second pod was evicted")
    wait_until("the disruption budget allows the next drain", lambda: cluster.disruptions_allowed() == 1)
    load.passed("the disruption budget blocks a second drain until the first pod is back")


def dead_host(cluster: Cluster, load: Load) -> None:
    cluster.add_hosts(1)
    number = min({1, 2, 3} - {on_entry_host(cluster)})
    host, others = cluster.pod(number).host, sorted({1, 2, 3} - {number})
    uids = cluster.uids(*others)
    cluster.must("member", "transfer", str(number))
    cluster.hosts[host].cut_power()
    cluster.wait_for_endpoints(*others)
    load.passed("the leader's host dies without closing a connection, and the Service drops its pod")

    run("kubectl", "delete", "node", host)
    cluster.follow(documented("kubectl delete pvc data-holdfast-2").replace("holdfast-2", f"holdfast-{number}"))
    cluster.wait_for_endpoints(1, 2, 3)
    require(voters(cluster) == [1, 2, 3] and cluster.uids(*others) == uids, "the node was not replaced, or another pod was")
    cluster.follow(f"kubectl exec holdfast-{number} -- holdfast get app/first --stale")
    wait_for_backup(cluster)
    load.passed("the documented steps move the member to a spare host, and the backup continues")
