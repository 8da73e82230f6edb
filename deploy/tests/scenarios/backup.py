"""The backup agents: their failover, and a restore into the running cluster."""

from cluster import Cluster
from deployment import documented
from harness import network
from harness.checks import require, wait_until
from harness.processes import run
from pods import Pod

from scenarios.load import Load, connect
from scenarios.release import BACKUP_VOLUME, agents


def metric(pod: Pod, name: str) -> float:
    return network.metric(pod.get("/metrics")[1], name)


def wait_for_backup(cluster: Cluster) -> None:
    with connect("app") as client:
        revision = client.put("app/last", "1")
    name = "holdfast_backup_restorable_revision"
    wait_until("the backup has the last write", lambda: any(metric(pod, name) >= revision for pod in agents(cluster)))


def in_claim(recipe: str) -> str:
    return recipe.replace("s3://backups/holdfast", "file:///backups")


def failover(cluster: Cluster, load: Load) -> None:
    wait_until("one agent is active", lambda: sorted(metric(pod, "holdfast_backup_active") for pod in agents(cluster)) == [0, 1])
    spare, active = sorted(agents(cluster), key=lambda pod: metric(pod, "holdfast_backup_active"))
    probe = spare.spec["containers"][0]["livenessProbe"]["httpGet"]
    require(spare.get(probe["path"], probe["port"])[0] == 200, "the spare fails its liveness probe")
    with cluster.stopping_cleanly(agents=[active]):
        run("kubectl", "delete", "pod", active.name)
    wait_until("another agent takes over", lambda: any(metric(pod, "holdfast_backup_active") for pod in agents(cluster)))
    wait_for_backup(cluster)
    cluster.follow(in_claim(documented("kubectl exec deployment/holdfast-backup -- holdfast backup list")))
    require(BACKUP_VOLUME.files() and not BACKUP_VOLUME.contains("app/first"), "the backup is missing or not encrypted")
    load.passed("a spare agent takes over, and the encrypted backup has the last write")


def mistaken_delete(cluster: Cluster, load: Load) -> None:
    """The restore returns its whole prefix to an earlier revision, so it gets a prefix that the load does not write."""
    wait_for_backup(cluster)
    with connect("app") as client:
        revision = client.put("app/settings/a", "1")
        client.delete("app/settings/a")
        wait_for_backup(cluster)
        recipe = in_claim(documented("holdfast role grant backup read,write"))
        cluster.follow(recipe.replace("48211", str(revision)).replace("app/", "app/settings/"))
        require(client.get("app/settings/a") is not None, "the key is not back")
    load.passed("the documented steps undo a delete in a cluster with authentication")
