"""Installs the chart as the manual says, and takes it under load through an upgrade, a lost volume, growth, shrinking and disasters.

The disaster recoveries run with a pause after every command, and with every command interrupted once. The control plane is real;
kubelet.py has the stand-ins for the rest.
"""

import functools
import itertools
import json
import signal
import socket
import ssl
import time
from pathlib import Path

import yaml
from cluster import METRICS_PORT, Cluster
from deployment import documented, main
from harness import network
from harness.checks import TIMEOUT_S, passed, require, wait_until
from harness.kubernetes import Object
from harness.processes import Process, attempt, require_error, run
from harness.worker import Worker
from holdfast_client import Client, KeyRange, Session
from interruption import interrupt
from kubelet import Pod, background, http_get

CHART = "deploy/helm/holdfast"
AGENT_PORT = 7490
# Long enough for the controllers and the pods to act on a command before the next one.
PAUSE_S = 12
BACKUP_CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "backups"},
    "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
}
VALUES: Object = {
    "replacement": {"after": "2s"},
    "tls": {"clients": ["app"]},
    "auth": {"enabled": True, "rootPasswordSecret": "root-password"},
    "etcd": {"enabled": True},
    "zookeeper": {"enabled": True},
    "backup": {"enabled": True, "url": "file:///backups", "existingClaim": "backups", "keySecret": "backup-key", "every": "1s"},
}


def connect(user: str) -> Client:
    # The timeout is for a busy test machine; the check prints the slowest request.
    return Client("holdfast:7400", cacert="ca.crt", cert=f"{user}.crt", key=f"{user}.key", timeout=60)


class Load:
    """Clients that write new keys through the Service and read them back.

    Only the library retries. The writes are in sessions, because it does not repeat other writes that a crash has interrupted.
    """

    CLIENTS = 3

    def __init__(self) -> None:
        self.acknowledged: list[str] = []
        self.slowest_s = 0.0
        self.keys = itertools.count()
        self.clients = [connect("app") for _ in range(self.CLIENTS)]
        self.workers = [Worker("a client", functools.partial(self.write, client, client.session(ttl=60)), 0.02) for client in self.clients]

    def write(self, client: Client, session: Session) -> None:
        key, began = f"app/{next(self.keys)}", time.monotonic()
        session.put(key, key)
        self.acknowledged.append(key)
        require(client.get(key) is not None, f"{key} is missing after its write")
        self.slowest_s = max(self.slowest_s, time.monotonic() - began)

    def passed(self, claim: str) -> None:
        """Requires that the clients still make progress, that no request has failed, and that no write is lost."""
        for worker in self.workers:
            worker.wait_for_steps(4)
        self.require_no_lost_write()
        passed(f"{claim} ({len(self.acknowledged)} writes so far, none failed or lost; slowest write and read {self.slowest_s:.1f} s)")
        self.slowest_s = 0

    def require_no_lost_write(self) -> None:
        expected = {key.encode() for key in self.acknowledged.copy()}
        with connect("app") as client:
            lost = expected - {key for key, item in client.range(KeyRange.prefix("app/")) if item.value == key}
        require(not lost, f"{len(lost)} acknowledged writes are lost, such as {sorted(lost)[:3]}")

    def stop(self) -> None:
        for worker, client in zip(self.workers, self.clients, strict=True):
            worker.stop()
            client.close()


def set_values(**changes: object) -> None:
    VALUES.update(changes)
    Path("values.yaml").write_text(json.dumps(VALUES))


def upgrade(cluster: Cluster, **changes: object) -> None:
    set_values(**changes)
    cluster.follow(documented("helm upgrade holdfast"))
    cluster.wait_for_rollout()


def require_refused(changes: str, error: str) -> None:
    require_error(error, "helm", "upgrade", "--install", "holdfast", CHART, "--values=values.yaml", f"--set={changes}")


def voters(cluster: Cluster) -> list[int]:
    return sorted(node["node"] for node in cluster.status() if node.get("role") in ("leader", "follower"))


def cluster_id(cluster: Cluster) -> str:
    return str(json.loads(cluster.follow(documented("kubectl exec holdfast-1 -- holdfast status -o json")))[0]["cluster_id"])


def readiness(number: int) -> tuple[int, str]:
    return http_get(number, METRICS_PORT, "/readyz", 5)


def agents(cluster: Cluster) -> list[Pod]:
    return cluster.kubelet.ready({"app.kubernetes.io/name": "holdfast-backup"})


def metric(pod: Pod, name: str) -> float:
    return network.metric(http_get(pod.number, AGENT_PORT, "/metrics", 5)[1], name)


def wait_for_backup(cluster: Cluster) -> None:
    with connect("app") as client:
        revision = client.put("app/last", "1")
    name = "holdfast_backup_restorable_revision"
    wait_until("the backup has the last write", lambda: any(metric(pod, name) >= revision for pod in agents(cluster)))


def in_claim(recipe: str) -> str:
    return recipe.replace("s3://backups/holdfast", "file:///backups")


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
    wait_for_backup(cluster)
    load.require_no_lost_write()


def kill_next_restore(cluster: Cluster) -> None:
    """Kills the next restore Job's process once it has begun to write. The process runs in short slices until then."""
    earlier = set(cluster.kubelet.pods.copy())

    def running() -> list[Process]:
        pods = (pod for name, pod in cluster.kubelet.pods.copy().items() if name.startswith("holdfast-restore-") and name not in earlier)
        return [pod.container.process for pod in pods if pod.phase == "Running" and pod.container.process]

    while not running():
        time.sleep(0.01)
    [process] = running()
    while process.poll() is None:
        process.send_signal(signal.SIGSTOP)
        is_writing = "unfinished restore" in readiness(1)[1]
        process.send_signal(signal.SIGKILL if is_writing else signal.SIGCONT)
        time.sleep(0.01)


def install(cluster: Cluster) -> None:
    set_values()
    cluster.follow(documented("kubectl create secret generic backup-key"))
    run("kubectl", "create", "secret", "generic", "root-password", "--from-literal=password=secret")
    run("kubectl", "create", "-f", "-", stdin=json.dumps(BACKUP_CLAIM))
    cluster.follow(documented("helm install holdfast"))
    wait_until("both agents are ready", lambda: len(agents(cluster)) == 2)
    require(all(cluster.pod(number).restarts == 0 for number in (1, 2, 3)), "a node exited during the bootstrap")
    passed("`helm install` is accepted under the restricted Pod Security Standard, the pods bootstrap, and `helm test` passes")


def clients(cluster: Cluster) -> None:
    Path("ca.crt").write_bytes(cluster.api.secret("holdfast-tls")["ca.crt"])
    for user, extension in itertools.product(("root", "app"), ("crt", "key")):
        Path(f"{user}.{extension}").write_bytes(cluster.api.secret(f"holdfast-client-{user}")[f"tls.{extension}"])
    native = ["holdfast", "put", "app/first", "1", "--endpoints=holdfast.default.svc:7400", "--cacert=ca.crt", "--timeout=30s"]
    as_app = [*native, "--cert=app.crt", "--key=app.key"]
    require(attempt(*as_app).returncode == 1, "a certificate without a user has access")
    cluster.follow(documented("kubectl exec holdfast-1 -- holdfast user add app"))
    run(*as_app)
    run(*native, "--user=root", "--password-file=-", stdin="secret\n")

    etcdctl = ["etcdctl", "--endpoints=https://holdfast.default.svc:2379", "--cacert=ca.crt", "--cert=app.crt", "--key=app.key"]
    require(run(*etcdctl, "--command-timeout=30s", "get", "app/first") == "app/first\n1\n", "etcdctl does not see the key")
    tls = ssl.create_default_context(cafile="ca.crt")
    tls.load_cert_chain("app.crt", "app.key")
    with tls.wrap_socket(socket.create_connection(("holdfast", 2181), TIMEOUT_S), server_hostname="holdfast") as zookeeper:
        zookeeper.sendall(b"ruok")
        require(zookeeper.recv(4) == b"imok", "the ZooKeeper port does not respond")
    passed("authentication is enabled, and all three ports serve the chart's client certificates through the Service")


def rolling_upgrade(cluster: Cluster, load: Load) -> None:
    names = ("holdfast-ca", "holdfast-tls", "holdfast-client-app")
    secrets, uids = [cluster.api.secret(name) for name in names], cluster.uids(1, 2, 3)
    upgrade(cluster, tls={**VALUES["tls"], "extraDnsNames": ["db.example.org"]})
    changed = [name for name, before in zip(names, secrets, strict=True) if cluster.api.secret(name) != before]
    require(changed == ["holdfast-tls"], f"a new name must reissue only the nodes' certificate, but changed {changed}")
    require(cluster.uids(1, 2, 3) == uids, "a new certificate restarted a pod")
    secrets = [cluster.api.secret(name) for name in names]
    upgrade(cluster, image={"tag": "next"}, clusterId=cluster_id(cluster), commonLabels={"team": "storage"}, config={"history": "1h"})
    require(not set(cluster.uids(1, 2, 3)) & set(uids), "the upgrade did not replace every pod")
    require([cluster.api.secret(name) for name in names] == secrets, "the upgrade changed a certificate")
    load.passed("`helm upgrade` replaces every pod and keeps the certificates")


def lost_volume(cluster: Cluster, load: Load) -> None:
    [leader] = (node["node"] for node in cluster.status() if node.get("role") == "leader")
    uids = cluster.uids(1, 2, 3)
    cluster.lose_volumes(leader)
    cluster.wait_for_endpoints(1, 2, 3)
    require(voters(cluster) == [1, 2, 3] and cluster.uids(1, 2, 3) == uids, "the node was not replaced in place")
    cluster.follow(f"kubectl exec holdfast-{leader} -- holdfast get app/first --stale")
    load.passed("the leader crashes and loses its volume, and is replaced without an operator")


def growth(cluster: Cluster, load: Load) -> None:
    certificate = cluster.api.secret("holdfast-tls")
    require_refused("replicas=5,replacement.enabled=false", "do not add new members")
    upgrade(cluster, replicas=5)
    require(voters(cluster) == [1, 2, 3, 4, 5], f"the voters are {voters(cluster)}")
    require(cluster.api.secret("holdfast-tls") == certificate, "growth needed a new certificate")
    cluster.follow("helm test holdfast")
    load.passed("raising `replicas` from 3 to 5 adds two voters")


def shrinking(cluster: Cluster, load: Load) -> None:
    require_refused("config.histroy=1h", "config.histroy is not a setting")
    require_refused("replicas=3", "confirmShrinkTo=3")
    set_values(replicas=3, confirmShrinkTo=3)
    cluster.follow(documented("kubectl exec holdfast-1 -- holdfast member remove 5"))
    cluster.wait_for_rollout()
    require([node["node"] for node in cluster.status()] == [1, 2, 3], "the cluster has not shrunk")
    load.passed("the documented steps shrink the cluster to 3")


def backup(cluster: Cluster, load: Load) -> None:
    wait_until("one agent is active", lambda: sorted(metric(pod, "holdfast_backup_active") for pod in agents(cluster)) == [0, 1])
    spare, active = sorted(agents(cluster), key=lambda pod: metric(pod, "holdfast_backup_active"))
    [container] = spare.spec["containers"]
    require(spare.probe(container, container["livenessProbe"]), "the spare fails its liveness probe")
    run("kubectl", "delete", "pod", active.name)
    wait_until("another agent takes over", lambda: any(metric(pod, "holdfast_backup_active") for pod in agents(cluster)))
    load.stop()
    wait_for_backup(cluster)
    cluster.follow(in_claim(documented("kubectl exec deployment/holdfast-backup -- holdfast backup list")))
    objects = [path for path in cluster.kubelet.volume("backups").path.rglob("*") if path.is_file()]
    require(objects and not any(b"app/first" in path.read_bytes() for path in objects), "the backup is missing or not encrypted")
    passed("a spare agent takes over, and the encrypted backup has the last write")


def mistaken_delete(cluster: Cluster, load: Load) -> None:
    wait_for_backup(cluster)
    with connect("app") as client:
        revision = client.put("app/last", "2")
        client.delete("app/first")
        wait_for_backup(cluster)
        cluster.follow(in_claim(documented("holdfast role grant backup read,write")).replace("48211", str(revision)))
        require(client.get("app/first") is not None, "the key is not back")
    load.require_no_lost_write()
    passed("the documented steps undo a delete in a cluster with authentication")


def all_volumes_lost(cluster: Cluster, load: Load) -> None:
    lost = cluster_id(cluster)
    cluster.lose_volumes(1, 2, 3)
    wait_until("the nodes explain why they wait", lambda: all("--cluster-id" in readiness(number)[1] for number in (1, 2, 3)))
    cluster.wait_for_probes(20, 1, 2, 3)
    require(all(readiness(number)[0] == 503 for number in (1, 2, 3)), "a pod came back empty")
    passed("with all volumes lost, the pods refuse to bootstrap an empty cluster")

    prepare_restore(cluster, lost)
    require(restore(cluster, deletes_claims=False) == "Complete", "the restore has failed")
    finish_restore(cluster, load, lost)
    passed("the documented steps, with pauses, restore every acknowledged write and the users, and the backup resumes")


def majority_lost(cluster: Cluster, load: Load) -> None:
    cluster.lose_volumes(2, 3)
    cluster.wait_for_endpoints()
    cluster.wait_for_probes(20, 2, 3)
    require(not any(cluster.pod(number).is_ready for number in (1, 2, 3)), "a node was replaced without a quorum")
    Path("recover.yaml").write_text(documented("force-new-cluster", "yaml"))
    set_values(clusterId="")
    follow_slowly(cluster, documented("-f recover.yaml"), interrupts=True)
    cluster.wait_for_rollout()
    require(voters(cluster) == [1, 2, 3], f"the voters are {voters(cluster)}")
    load.require_no_lost_write()
    passed("with two volumes lost, nothing is replaced, and the documented steps, each interrupted once, rebuild the cluster")


def volumes_lost_without_cluster_id(cluster: Cluster, load: Load) -> None:
    """Regression: the empty cluster had no authentication, and the restore ran against its pods and could not be repeated."""
    wait_for_backup(cluster)
    lost = cluster_id(cluster)
    cluster.lose_volumes(1, 2, 3)
    cluster.wait_for_endpoints(1, 2, 3)
    put = ["holdfast", "put", "app/a", "1", "--endpoints=holdfast:7400", "--cacert=ca.crt", "--cert=app.crt", "--key=app.key"]

    def is_refused() -> bool:
        done = attempt(*put)
        require(done.returncode != 0, "the empty cluster admits a client")
        return "--initial-admin" in done.stderr

    wait_until("a node says why it refuses the client", is_refused)
    upgrade(cluster)
    require("root" in cluster.must("user", "list"), "the upgrade has not enabled authentication")
    passed("a cluster that returns empty admits only root, and an upgrade enables authentication again")

    cluster.must("put", "written", "1")
    prepare_restore(cluster, lost)
    require(restore(cluster, deletes_claims=False) == "Failed", "a restore into a cluster with keys does not fail")
    passed("a restore into a cluster with keys fails at once")

    background(lambda: kill_next_restore(cluster))
    require(restore(cluster, deletes_claims=True) == "Failed", "a restore that was killed does not fail")
    cluster.wait_for_endpoints()
    passed("a restore that is killed partway fails at once, and its cluster serves no data")

    require(restore(cluster, deletes_claims=True, interrupts=True) == "Complete", "the last attempt has failed")
    finish_restore(cluster, load, lost, interrupts=True)
    passed("the same steps, each interrupted once, then restore every acknowledged write and the users")


def reinstall(cluster: Cluster, load: Load) -> None:
    """Regression: a release with fewer replicas was installed over the claims of a larger cluster."""
    set_values(clusterId=cluster_id(cluster), confirmShrinkTo=0)
    run("helm", "uninstall", "holdfast", "--wait")
    wait_until("the pods are gone", lambda: not any(cluster.uids(1, 2, 3)))
    require_refused("replicas=1", "confirmShrinkTo=1")
    cluster.follow(documented("helm install holdfast"))
    load.require_no_lost_write()
    passed("a new release continues with the claims and the CA of an uninstalled one, but not with fewer replicas")


def check(program: Path) -> None:
    cluster = Cluster(program, "root")
    install(cluster)
    clients(cluster)
    load = Load()
    disasters = (mistaken_delete, all_volumes_lost, majority_lost, volumes_lost_without_cluster_id)
    for step in (rolling_upgrade, lost_volume, growth, shrinking, backup, *disasters, reinstall):
        step(cluster, load)


if __name__ == "__main__":
    main(check)
