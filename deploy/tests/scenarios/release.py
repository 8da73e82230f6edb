"""The Helm release: its values, its installation, and the operations that the scenarios share."""

import itertools
import json
import socket
import ssl
from pathlib import Path

import yaml
from cluster import Cluster
from deployment import documented
from harness.checks import TIMEOUT_S, passed, require, wait_until
from harness.kubernetes import CORE, Object
from harness.processes import attempt, require_error, run
from pods import Pod
from volumes import Volume

CHART = "deploy/helm/holdfast"
BACKUP_VOLUME = Volume("backups")
BACKUP_CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "backups"},
    "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
}
VALUES: Object = {
    # Small log files, because all hosts share one disk, and elections that tolerate a busy machine.
    "config": {"slot_bytes": "8MiB", "checkpoint_interval_bytes": "16MiB", "election_timeout_ms": 1000},
    "replacement": {"after": "2s"},
    "tls": {"clients": ["app"]},
    "auth": {"rootPasswordSecret": "root-password"},
    "etcd": {"enabled": True},
    "zookeeper": {"enabled": True},
    "backup": {"enabled": True, "url": "file:///backups", "existingClaim": "backups", "keySecret": "backup-key", "every": "1s"},
}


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
    # The DNS cache may still have the address of a pod that was replaced.
    wait_until("`status` reaches every member", lambda: all(node["reachable"] for node in cluster.status()))
    return sorted(node["node"] for node in cluster.status() if node.get("role") in ("leader", "follower"))


def cluster_id(cluster: Cluster) -> str:
    return str(json.loads(cluster.follow(documented("kubectl exec holdfast-1 -- holdfast status -o json")))[0]["cluster_id"])


def is_bootstrap_recorded(cluster: Cluster) -> bool:
    return "data" in cluster.api.get(f"{CORE}/configmaps/holdfast-bootstrapped")


def agents(cluster: Cluster) -> list[Pod]:
    return cluster.ready_pods("holdfast-backup")


def install(cluster: Cluster, chart: str) -> None:
    set_values(**yaml.safe_load(documented("storageClass: fast-ssd", "yaml")))
    if chart != CHART:
        # The previous chart has no authentication by default.
        set_values(auth=VALUES["auth"] | {"enabled": True})
    BACKUP_VOLUME.create(cluster.api, None)
    cluster.follow(documented("kubectl create secret generic backup-key"))
    run("kubectl", "create", "secret", "generic", "root-password", "--from-literal=password=secret")
    run("kubectl", "create", "-f", "-", stdin=json.dumps(BACKUP_CLAIM))
    cluster.follow(documented("helm install holdfast").replace(CHART, chart))
    wait_until("both agents are ready", lambda: len(agents(cluster)) == 2)
    require(all(cluster.pod(number).restarts == 0 for number in (1, 2, 3)), "a node exited during the bootstrap")
    passed(f"the documented steps install {chart} under the restricted Pod Security Standard")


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
