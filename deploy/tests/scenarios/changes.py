"""Planned changes of a release: upgrades, scaling, encryption and a new installation."""

import re
from pathlib import Path

from cluster import Cluster
from deployment import documented, supported_level, version
from harness.checks import require, wait_until
from harness.processes import ROOT, require_error, run

from scenarios.backup import wait_for_backup
from scenarios.load import Load
from scenarios.release import (
    CHART,
    VALUES,
    agents,
    clients,
    cluster_id,
    is_bootstrap_recorded,
    require_refused,
    set_values,
    upgrade,
    voters,
)


def require_unchanged_authentication() -> None:
    """The previous chart has not recorded authentication, so `auto` must not add it to that release."""
    manifest = run("helm", "upgrade", "holdfast", CHART, "--values=values.yaml", "--set=auth.enabled=auto", "--dry-run=server")
    require("HOLDFAST_INITIAL_ADMIN" not in manifest, "the default would enable authentication in an existing release")


def upgrade_from_previous(cluster: Cluster, load: Load) -> None:
    load.passed("the previous release serves the clients")
    before, level = cluster_id(cluster), supported_level(Path("bin/holdfast"))
    names = ("holdfast-ca", "holdfast-tls", "holdfast-client-root", "holdfast-client-app")
    secrets = [cluster.api.secret(name) for name in names]
    require_unchanged_authentication()
    with cluster.stopping_cleanly(1, 2, 3):
        upgrade(cluster)
    require([cluster.api.secret(name) for name in names] == secrets, "the upgrade changed or deleted a certificate")
    cluster.follow("helm test holdfast --logs")
    for pod in [*map(cluster.pod, (1, 2, 3)), *agents(cluster)]:
        found = cluster.follow(f"kubectl exec {pod.name} -- holdfast --version")
        require(found.split()[1] == version(Path("bin/holdfast")), f"{pod.name} runs {found}")
    wait_until(f"all nodes are at feature level {level}", lambda: all(node.get("feature_level") == level for node in cluster.status()))
    require(cluster_id(cluster) == before, "the upgrade changed the cluster ID")
    require(is_bootstrap_recorded(cluster), "the upgrade has not recorded the bootstrap")
    wait_for_backup(cluster)
    load.passed("`helm upgrade` moves the previous chart and program to the current ones, and the backup continues")


def rollout(cluster: Cluster, load: Load) -> None:
    names = ("holdfast-ca", "holdfast-tls", "holdfast-client-app")
    secrets, uids = [cluster.api.secret(name) for name in names], cluster.uids(1, 2, 3)
    upgrade(cluster, tls={**VALUES["tls"], "extraDnsNames": ["db.example.org"]})
    changed = [name for name, before in zip(names, secrets, strict=True) if cluster.api.secret(name) != before]
    require(changed == ["holdfast-tls"], f"a new name must reissue only the nodes' certificate, but changed {changed}")
    require(cluster.uids(1, 2, 3) == uids, "a new certificate restarted a pod")
    secrets = [cluster.api.secret(name) for name in names]
    image, config = VALUES["image"] | {"tag": "next"}, VALUES["config"] | {"history": "1h"}
    with cluster.stopping_cleanly(1, 2, 3):
        upgrade(cluster, image=image, clusterId=cluster_id(cluster), commonLabels={"team": "storage"}, config=config)
    require(not set(cluster.uids(1, 2, 3)) & set(uids), "the upgrade did not replace every pod")
    require([cluster.api.secret(name) for name in names] == secrets, "the upgrade changed a certificate")
    load.passed("`helm upgrade` replaces every pod and keeps the certificates")


def unready_pod(cluster: Cluster, load: Load) -> None:
    """Regression: an upgrade stopped the last pod while the first one was unready, which cost the quorum."""
    uids, config = cluster.uids(1, 2), VALUES["config"]
    set_values(config=config | {"history": "bad"})
    run("helm", "upgrade", "holdfast", CHART, "--values=values.yaml")
    wait_until("the last pod refuses the value", lambda: cluster.pod(3).restarts > 0)
    require(cluster.uids(1, 2) == uids, "the bad value reached a second pod")
    upgrade(cluster, config=config)
    load.passed("an upgrade corrects a value that keeps a pod from starting")

    uids = cluster.uids(2, 3)
    cluster.must("member", "transfer", "2")
    host = cluster.pod(1).host
    run("kubectl", "cordon", host)
    run("kubectl", "delete", "pod", "holdfast-1")
    cluster.wait_for_endpoints(2, 3)
    require_refused("config.history=2h", "holdfast-1 is not ready")
    run("helm", "upgrade", "holdfast", CHART, "--values=values.yaml", "--set=commonAnnotations.note=text")
    require(cluster.uids(2, 3) == uids, "an upgrade stopped a second pod")
    load.passed("while the first pod is unready, only an upgrade that stops no pod is accepted")

    set_values(tolerations=[{"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}])
    cluster.follow(documented("OnDelete"))
    require(cluster.uids(2, 3) == uids, "the repair stopped a second pod")
    cluster.follow(documented('"type":"RollingUpdate"'))
    cluster.wait_for_rollout()
    run("kubectl", "uncordon", host)
    load.passed("the documented steps give the unready pod a value that repairs it, and then resume the rollout")


def growth(cluster: Cluster, load: Load) -> None:
    certificate = cluster.api.secret("holdfast-tls")
    require_refused("replicas=5,replacement.enabled=false", "do not add new members")
    upgrade(cluster, replicas=5)
    require(voters(cluster) == [1, 2, 3, 4, 5], f"the voters are {voters(cluster)}")
    require(cluster.api.secret("holdfast-tls") == certificate, "growth needed a new certificate")
    cluster.follow("helm test holdfast")
    load.passed("raising `replicas` from 3 to 5 adds two voters")


def rollback(cluster: Cluster, load: Load) -> None:
    """Regression: a rollback of the growth stopped two voters."""
    uids = cluster.uids(1, 2, 3, 4, 5)
    require_error("ROLLBACK_MUST_NOT_CHANGE_REPLICAS", "helm", "rollback", "holdfast")
    require(cluster.uids(1, 2, 3, 4, 5) == uids, "the rollback stopped a pod")
    cluster.follow(documented("status=pending-rollback"))
    upgrade(cluster)
    upgrade(cluster, commonAnnotations={"note": "text"})
    cluster.follow("helm rollback holdfast --wait")
    load.passed("a rollback is refused across a change of `replicas`, and accepted otherwise")


def shrinking(cluster: Cluster, load: Load) -> None:
    require_refused("config.histroy=1h", "config.histroy is not a setting")
    require_refused("replicas=3", "confirmShrinkTo=3")
    set_values(replicas=3, confirmShrinkTo=3)
    cluster.follow(documented("kubectl exec holdfast-1 -- holdfast member remove 5"))
    cluster.wait_for_rollout()
    require(voters(cluster) == [1, 2, 3] and len(cluster.status()) == 3, f"the cluster has not shrunk: {cluster.status()}")
    load.passed("the documented steps shrink the cluster to 3")


def scaling(cluster: Cluster, load: Load) -> None:
    cluster.add_hosts(2)
    growth(cluster, load)
    rollback(cluster, load)
    shrinking(cluster, load)


def encryption(cluster: Cluster, load: Load) -> None:
    [hold] = re.findall(r"`(kubectl patch statefulset .*?)`", (ROOT / "docs/operations/kubernetes.md").read_text())
    old_volumes, uids = [cluster.volume(number) for number in (1, 2, 3)], cluster.uids(1, 2, 3)
    cluster.follow(documented("holdfast-data-key", "text").split("helm install")[0])
    wait_for_backup(cluster)
    cluster.follow(hold)
    set_values(persistence=VALUES["persistence"] | {"keySecret": "holdfast-data-key"})
    cluster.follow(documented("helm upgrade holdfast"))
    require(cluster.uids(1, 2, 3) == uids, "the partition did not hold the rollout")

    def convert(number: int) -> None:
        cluster.follow(hold.replace(":3", f":{number - 1}"))
        wait_until("the pod's status says why it refuses its volume", lambda: "encrypted" in str(cluster.pod(number).container))
        cluster.follow(documented("kubectl delete pvc data-holdfast-2").replace("holdfast-2", f"holdfast-{number}"))
        cluster.wait_for_endpoints(1, 2, 3)
        require(cluster.uids(*range(1, number)) == uids[: number - 1], "the partition released a second pod")

    for number in (3, 2, 1):
        convert(number)
    cluster.wait_for_rollout()
    require(voters(cluster) == [1, 2, 3], f"the voters are {voters(cluster)}")
    for number, old in enumerate(old_volumes, 1):
        require(cluster.volume(number).files() and not cluster.volume(number).contains("app/first"), f"holdfast-{number} has plaintext")
        is_released = "Released" in run("kubectl", "get", "pv", old.name)
        require(is_released and old.contains("app/first"), f"{old.name} is not a released volume with plaintext, as the manual warns")
    load.passed("the documented steps encrypt a running release, and only the released volumes have plaintext")


def reinstall(cluster: Cluster, load: Load) -> None:
    """Regression: a release with fewer replicas was installed over the claims of a larger cluster."""
    set_values(clusterId=cluster_id(cluster), confirmShrinkTo=0)
    with load.during_outage():
        with cluster.stopping_cleanly(1, 2, 3):
            run("helm", "uninstall", "holdfast", "--wait")
        wait_until("the pods are gone", lambda: not any(cluster.uids(1, 2, 3)))
        require(is_bootstrap_recorded(cluster), "the claims have outlived the record of their bootstrap")
        require_refused("replicas=1", "confirmShrinkTo=1")
        cluster.follow(documented("helm install holdfast"))
    load.passed("a new release continues with the claims and the CA of an uninstalled one, but not with fewer replicas")

    load.stop()
    run("helm", "uninstall", "holdfast", "--wait")
    cluster.follow(documented("kubectl delete pvc --selector"))
    set_values(clusterId="")
    cluster.follow(documented("helm install holdfast"))
    require(is_bootstrap_recorded(cluster), "the installation has not recorded the bootstrap")
    clients(cluster)
    load.acknowledged.clear()
    load.start()
    load.passed("after the claims are deleted, a new release starts a new cluster")
