"""The manual's disaster recoveries, with a pause after every command, and with every command interrupted once.

A backup is asynchronous, so the writers stop and the backup catches up before all volumes are lost.
"""

import os
import signal
import threading
import time
from contextlib import suppress
from pathlib import Path

import yaml
from cluster import Cluster
from deployment import documented
from harness.checks import passed, require, wait_until
from harness.processes import attempt, run
from interruption import interrupt

from scenarios.backup import in_claim, wait_for_backup
from scenarios.load import Load, connect
from scenarios.release import agents, cluster_id, is_bootstrap_recorded, require_refused, set_values, upgrade, voters

# Long enough for the controllers and the pods to act on a command before the next one.
PAUSE_S = 12


def follow_slowly(cluster: Cluster, recipe: str, *, interrupts: bool = False) -> str:
    """Follows a recipe with a pause after every command, and returns the last output.

    With `interrupts`, every command is killed once, and then repeated as the manual says.
    """
    for line in recipe.splitlines():
        if interrupts:
            interrupt(cluster.api, line)
            time.sleep(PAUSE_S)
        if interrupts and line.startswith("helm"):
            require_refused("", "another operation")
            cluster.follow(documented("status=pending-upgrade"))
        output = cluster.follow(line)
        time.sleep(PAUSE_S)
    return output


def prepare_restore(cluster: Cluster, lost: str) -> None:
    """Follows steps 1 and 2 of the manual's recovery."""
    wait_until("a backup agent runs", lambda: agents(cluster))
    listing = cluster.follow(in_claim(documented("kubectl exec deployment/holdfast-backup -- holdfast backup list")))
    require(f"cluster {lost}" in listing, f"the listing lacks the lost cluster: {listing}")
    set_values(**yaml.safe_load(documented("OLD-CLUSTER-ID", "yaml").replace("OLD-CLUSTER-ID", lost)))


def restore(cluster: Cluster, *, deletes_claims: bool, interrupts: bool = False) -> str:
    """Follows steps 3 to 5, and returns the state of the restore Job."""
    markers = ["--cascade=foreground", *(["kubectl delete pvc --selector"] if deletes_claims else []), "kubectl wait job"]
    jobs = follow_slowly(cluster, "".join(map(documented, markers)), interrupts=interrupts)
    [state] = (line.split()[1] for line in jobs.splitlines() if line.startswith("holdfast-restore-"))
    return state


def finish_restore(cluster: Cluster, load: Load, lost: str, *, interrupts: bool = False) -> None:
    """Follows the last step, and requires that the data, the users and the backup are back."""
    load.require_no_lost_write()
    require(cluster_id(cluster) != lost, "the restored cluster has the old ID")
    set_values(clusterId=cluster_id(cluster), restore={"enabled": False})
    follow_slowly(cluster, documented("helm upgrade holdfast"), interrupts=interrupts)
    cluster.wait_for_rollout()
    load.start()
    wait_for_backup(cluster)


def kill_next_restore(cluster: Cluster) -> None:
    """Kills the next restore Job's process once it has begun to write. The process runs in short slices until then."""
    earlier = set(os.listdir("/proc"))

    def is_restore(pid: str) -> bool:
        with suppress(OSError):
            return Path("/proc", pid, "cmdline").read_bytes().startswith(b"/usr/bin/holdfast\0backup\0restore\0")
        return False

    # The sandbox's /proc shows only the check's own processes.
    while not (pid := next(filter(is_restore, set(os.listdir("/proc")) - earlier), None)):
        time.sleep(0.01)
    with suppress(ProcessLookupError):
        os.kill(int(pid), signal.SIGSTOP)
        node = cluster.pod(1)
        while True:
            is_writing = "unfinished restore" in node.get("/readyz")[1]
            os.kill(int(pid), signal.SIGKILL if is_writing else signal.SIGCONT)
            time.sleep(0.02)
            os.kill(int(pid), signal.SIGSTOP)


def lose_all_volumes(cluster: Cluster, reason: str) -> None:
    """Requires that the empty nodes wait, and give this reason."""
    cluster.lose_volumes(1, 2, 3)
    wait_until("the nodes explain why they wait", lambda: all(reason in cluster.pod(number).get("/readyz")[1] for number in (1, 2, 3)))
    cluster.wait_for_probes()
    require(all(cluster.pod(number).get("/readyz")[0] == 503 for number in (1, 2, 3)), "a pod came back empty")


def all_volumes_lost(cluster: Cluster, load: Load) -> None:
    lost = cluster_id(cluster)
    upgrade(cluster, clusterId=lost)
    load.stop()
    wait_for_backup(cluster)
    lose_all_volumes(cluster, "--cluster-id")
    passed("with all volumes lost, the pods refuse to bootstrap an empty cluster")

    prepare_restore(cluster, lost)
    require(restore(cluster, deletes_claims=False) == "Complete", "the restore has failed")
    finish_restore(cluster, load, lost)
    load.passed("the documented steps, with pauses, restore every acknowledged write and the users, and the backup resumes")


def majority_lost(cluster: Cluster, load: Load) -> None:
    # Only the leader is sure to have every acknowledged write.
    cluster.must("member", "transfer", "1")
    with load.during_outage():
        cluster.lose_volumes(2, 3)
        cluster.wait_for_endpoints()
        cluster.wait_for_probes()
        require(not cluster.ready_pods("holdfast"), "a node was replaced without a quorum")
        Path("recover.yaml").write_text(documented("force-new-cluster", "yaml"))
        set_values(clusterId="")
        follow_slowly(cluster, documented("-f recover.yaml"), interrupts=True)
        cluster.wait_for_rollout()
    require(voters(cluster) == [1, 2, 3], f"the voters are {voters(cluster)}")
    wait_for_backup(cluster)
    load.passed("with two volumes lost, nothing is replaced, and the documented steps, each interrupted once, rebuild the cluster")


def failed_restore(cluster: Cluster, load: Load) -> None:
    """Regression: the empty cluster had no authentication, and the restore ran against its pods and could not be repeated."""
    # With these values, a restore takes long enough to be killed.
    with connect("app") as client:
        for number in range(16):
            client.put(f"app/large/{number}", os.urandom(1 << 20))
    load.passed("a release without `clusterId` serves the clients")
    load.stop()
    wait_for_backup(cluster)
    lost = cluster_id(cluster)
    # Regression: without `clusterId`, the pods bootstrapped an empty cluster.
    lose_all_volumes(cluster, "join")
    passed("with the default values and all volumes lost, the pods refuse to bootstrap an empty cluster")

    cluster.follow(documented("kubectl delete configmap holdfast-bootstrapped"))
    require(is_bootstrap_recorded(cluster) and cluster_id(cluster) != lost, "the new cluster is missing, or is not recorded")
    passed("the documented steps start an empty cluster")

    # Without the record, as under Argo CD, only --initial-admin protects the empty cluster.
    run("kubectl", "delete", "configmap", "holdfast-bootstrapped")
    cluster.lose_volumes(1, 2, 3)
    wait_until("the nodes have bootstrapped", lambda: all(cluster.pod(number).get("/readyz")[0] == 200 for number in (1, 2, 3)))
    cluster.wait_for_endpoints(1, 2, 3)
    put = ["holdfast", "put", "app/a", "1", "--endpoints=holdfast:7400", "--cacert=ca.crt", "--cert=app.crt", "--key=app.key"]

    def is_refused() -> bool:
        done = attempt(*put)
        require(done.returncode != 0, "the empty cluster admits a client")
        return "--initial-admin" in done.stderr

    wait_until("a node says why it refuses the client", is_refused)
    upgrade(cluster)
    require("root" in cluster.must("user", "list"), "the upgrade has not enabled authentication")
    require(is_bootstrap_recorded(cluster), "the upgrade has not recorded the bootstrap")
    passed("a cluster that returns empty admits only root, and an upgrade enables authentication again")

    cluster.must("put", "written", "1")
    prepare_restore(cluster, lost)
    require(restore(cluster, deletes_claims=False) == "Failed", "a restore into a cluster with keys does not fail")
    passed("a restore into a cluster with keys fails at once")

    threading.Thread(target=kill_next_restore, args=(cluster,), daemon=True).start()
    require(restore(cluster, deletes_claims=True) == "Failed", "a restore that was killed does not fail")
    cluster.wait_for_endpoints()
    passed("a restore that is killed partway fails at once, and its cluster serves no data")

    require(restore(cluster, deletes_claims=True, interrupts=True) == "Complete", "the last attempt has failed")
    finish_restore(cluster, load, lost, interrupts=True)
    load.passed("the same steps, each interrupted once, then restore every acknowledged write and the users")
