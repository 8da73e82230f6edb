"""Applies the plain manifest over that of release 0.1.6, and takes its pods through users, a lost volume, lag and full disks."""

import itertools
from pathlib import Path

from cluster import Cluster
from control_plane import SHORT_DNS_TTL_S
from deployment import documented, main, version
from harness.checks import passed, require, wait_until
from harness.image import REPOSITORY
from harness.kubernetes import CORE
from harness.processes import ROOT, run
from system import old_release

MANIFEST = Path("deploy/kubernetes/holdfast.yaml")
RELEASED = Path("released.yaml")
NUMBERS = (1, 2, 3)
KEYS = (f"key-{number}" for number in itertools.count())
VALUE = "v" * (1 << 20)
# Settings with which a volume fills quickly.
SMALL_FILES = """
            - {name: HOLDFAST_SLOT_BYTES, value: 5MiB}
            - {name: HOLDFAST_CHECKPOINT_INTERVAL_BYTES, value: 10MiB}
"""


def require_all_stay_ready(cluster: Cluster, when: str) -> None:
    before = [cluster.pod(number).readiness_changed_at for number in NUMBERS]
    cluster.wait_for_probes()
    for pod, changed_at in zip(map(cluster.pod, NUMBERS), before, strict=True):
        require(pod.is_ready and pod.readiness_changed_at == changed_at, f"{pod.name} became unready {when}: {pod.get('/readyz')}")


def install_over_release(cluster: Cluster) -> None:
    cluster.follow(documented("kubectl create secret generic holdfast-tls"))
    run("kubectl", "apply", "-f", RELEASED)
    cluster.wait_for_endpoints(*NUMBERS)
    cluster.follow("kubectl exec holdfast-1 -- holdfast put release 0.1.6")
    with cluster.stopping_cleanly(*NUMBERS):
        cluster.follow(documented("kubectl apply -f deploy/kubernetes/holdfast.yaml"))
        cluster.wait_for_rollout()
    require(cluster.follow("kubectl exec holdfast-1 -- holdfast get release") == "0.1.6\n", "the new manifest lost the data")
    wait_until("the disruption budget allows one drain", lambda: cluster.disruptions_allowed() == 1)
    passed("the manifest applies over that of 0.1.6 under the restricted Pod Security Standard, and the pods keep their data")


def first_administrator(cluster: Cluster) -> None:
    run("holdfast", "cert", "user", "admin")
    Path("password").write_text("secret\n")
    cluster.must("user", "add", "root", "--role", "admin", "--new-password-file", "password")
    require_all_stay_ready(cluster, "after the first administrator was added")
    passed("pods stay ready after the first administrator is added")


def metrics(cluster: Cluster) -> None:
    ports = cluster.api.get(f"{CORE}/services/holdfast-nodes")["spec"]["ports"]
    require(any(port["targetPort"] == "metrics" for port in ports), "the headless Service has no metrics port")
    rules = cluster.api.get("/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/holdfast")["spec"]["ingress"]
    require(any(port["port"] == "metrics" for rule in rules if "from" not in rule for port in rule["ports"]), "scraping is not allowed")
    for number in NUMBERS:
        require("\nholdfast_ready 1\n" in cluster.pod(number).get("/metrics")[1], f"holdfast-{number} exports no metrics")
    passed("every pod exports metrics, and the NetworkPolicy allows scraping")


def lost_volume(cluster: Cluster) -> None:
    cluster.must("put", "before", "the loss")
    healthy, lost = cluster.uids(1, 3), cluster.volume(2)
    cluster.follow(documented("kubectl delete pvc data-holdfast-2"))
    cluster.wait_for_endpoints(1, 3)
    cluster.wait_for_endpoints(*NUMBERS)
    require_all_stay_ready(cluster, "after the replacement")
    require(cluster.volume(2).name != lost.name, "the pod still has its old volume")
    require(cluster.uids(1, 3) == healthy, "the replacement stopped a healthy pod")
    read = cluster.follow("kubectl exec --stdin holdfast-2 -- holdfast get before --stale --user root --password-file - <password")
    require(read == "the loss\n", f"the new node lacks the data: {read}")
    passed("a pod whose claim is deleted becomes a member again, without stopping a healthy pod")


def lagging_pod(cluster: Cluster) -> None:
    cluster.must("member", "transfer", "1")
    cluster.volume(3).remove_free_space()

    # The node first uses up its preallocated log files.
    def lags() -> bool:
        cluster.must("put", next(KEYS), "-", stdin=VALUE)
        return cluster.pod(3).get("/readyz?exclude=disk")[0] == 503

    wait_until("the pod with the full disk is unready", lags)
    cluster.wait_for_endpoints(1, 2)
    wait_until("the disruption budget blocks drains", lambda: cluster.disruptions_allowed() == 0)
    passed("a lagging pod is unready, and blocks drains")

    before = cluster.uids(*NUMBERS)
    run("kubectl", "rollout", "restart", "statefulset/holdfast")
    wait_until("the lagging pod is recreated", lambda: cluster.pod(3).uid != before[2])
    wait_until("it reports its lag", lambda: "has not caught up" in cluster.pod(3).get("/readyz")[1])
    cluster.wait_for_probes()
    require(cluster.uids(1, 2) == before[:2], "the rollout stopped a second pod while one was lagging")
    cluster.volume(3).restore_free_space()
    wait_until("the rollout has reached the last pod", lambda: cluster.uids(1)[0] not in (before[0], ""))
    cluster.wait_for_endpoints(*NUMBERS)
    passed("a rollout waits for the lagging pod, and completes once that has caught up")


def full_disks(cluster: Cluster) -> None:
    for number in NUMBERS:
        cluster.volume(number).remove_free_space()

    def is_full() -> bool:
        while cluster.admin("put", next(KEYS), "-", stdin=VALUE).returncode == 0:
            pass
        ready = cluster.admin("status", "--ready", "--timeout", "2s")
        return ready.returncode == 5 and "the disk is full" in ready.stderr

    wait_until("`status --ready` reports the full disks", is_full)
    cluster.wait_for_endpoints(*NUMBERS)
    require_all_stay_ready(cluster, "because of full disks")
    scrapes = [cluster.pod(number).get("/metrics")[1] for number in NUMBERS]
    require(any("\nholdfast_writes_refused 1\n" in text for text in scrapes), "no metric reports the full disks")
    cluster.must("get", "before")
    cluster.must("del", "--prefix", "key-")
    passed("full disks leave all pods ready for reads and deletes, and show in the metrics")


def check(program: Path, archive: Path) -> None:
    # Only the manifest is that of 0.1.6; both tags name the current image.
    archives = {f"{REPOSITORY}:{tag}": archive for tag in ("0.1.6", version(program))}
    cluster = Cluster(program, archives, "admin", dns_ttl_s=SHORT_DNS_TTL_S, can_fill=True)
    RELEASED.write_text(run("git", "show", f"{old_release.COMMIT}:{MANIFEST}", cwd=ROOT))
    for manifest in (RELEASED, MANIFEST):
        manifest.write_text(manifest.read_text().replace(" env:\n", f" env:{SMALL_FILES}"))
    with cluster.observed():
        for step in (install_over_release, first_administrator, Cluster.require_backend, metrics, lost_volume, lagging_pod, full_disks):
            step(cluster)


if __name__ == "__main__":
    main(check)
