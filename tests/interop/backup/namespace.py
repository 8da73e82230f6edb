"""Deletes a namespace of a real Kubernetes control plane, and gets it back by restoring to the second before.

usage: namespace.py MINIO KUBERNETES_PREFIX
"""

import sys
import time
from datetime import UTC, datetime
from pathlib import Path

from interop.backup.servers import S3, URL, Follower, Nodes, use_new_key
from interop.etcd.members import WORK, check, make_certificates, require, run, wait_until
from interop.kubernetes.control_plane import ControlPlane, Object

NAMESPACE = "/api/v1/namespaces/shop"
DEPLOYMENTS = "/apis/apps/v1/namespaces/shop/deployments"
RESOURCES = [f"{NAMESPACE}/configmaps", f"{NAMESPACE}/secrets", f"{NAMESPACE}/pods", DEPLOYMENTS]
OBJECTS, REPLICAS = 100, 3
TLS = [f"--etcd-tls-cert={WORK}/server.crt", f"--etcd-tls-key={WORK}/server.key", f"--etcd-tls-ca={WORK}/ca.crt"]


def populate(api: ControlPlane) -> None:
    api.request("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
    for number in range(OBJECTS):
        api.request("POST", f"{NAMESPACE}/configmaps", {"metadata": {"name": f"config-{number}"}, "data": {"number": str(number)}})
        api.request("POST", f"{NAMESPACE}/secrets", {"metadata": {"name": f"secret-{number}"}, "stringData": {"number": str(number)}})
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "main", "image": "none"}]}}
    spec = {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template}
    api.request("POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec})
    wait_for_pods(api, REPLICAS)


def wait_for_pods(api: ControlPlane, replicas: int) -> None:
    wait_until(f"the deployment has {replicas} pods", lambda: len(api.list(f"{NAMESPACE}/pods")[0]) == replicas)


def objects(api: ControlPlane) -> dict[str, Object]:
    """The identity and the contents of the namespace's objects. A restore changes their resource versions."""
    return {
        f"{path}/{name}": {"uid": item["metadata"]["uid"], "data": item.get("data"), "spec": item.get("spec")}
        for path in RESOURCES
        for name, item in api.list(path)[0].items()
    }


def main() -> None:
    minio, prefix = Path(sys.argv[1]), Path(sys.argv[2])
    with check("control-plane-is-followed"):
        make_certificates()
        S3(minio)
        use_new_key()
        old = Nodes(3, 7400, TLS)
        api = ControlPlane(prefix, old, compaction_s=30, event_ttl_s=3600)
        follower = Follower(old, "--every=1s", "--exclude=/registry/leases/")
        follower.wait_for(old.revision())
        populate(api)
    with check("namespace-is-deleted"):
        expected = objects(api)
        time.sleep(2.5)
        second_before = datetime.fromtimestamp(int(time.time()) - 1, UTC).isoformat()
        api.request("DELETE", NAMESPACE)
        wait_until("the namespace is gone", lambda: api.send("GET", NAMESPACE)[0] == 404)
        require(not objects(api), "the namespace's objects remain")
        version = int(api.list("/api/v1/namespaces")[1])
        follower.wait_for(version)
    with check("restore-to-the-second-before-brings-it-back"):
        api.stop()
        follower.stop()
        old.destroy()
        new = Nodes(3, 7500, TLS)
        run("holdfast", "backup", "restore", URL, f"--at={second_before}", new.flag)
        api.start(new)
        require(api.request("GET", NAMESPACE)["status"]["phase"] == "Active", "the namespace is not active")
        require(objects(api) == expected, "the namespace's objects differ")
        print(f"result: a namespace with {len(expected)} objects is back")
    with check("resource-versions-do-not-go-back"):
        require(int(api.list("/api/v1/namespaces")[1]) > version, "a resource version was reused")
        event = next(api.watch(f"{NAMESPACE}/secrets", str(version)), {})
        require(event.get("object", {}).get("code") == 410, f"a watch from before the restore was not told to list again: {event}")
    with check("controllers-continue"):
        api.request("PATCH", f"{DEPLOYMENTS}/web", {"spec": {"replicas": REPLICAS + 2}})
        wait_for_pods(api, REPLICAS + 2)
        api.require_running()


if __name__ == "__main__":
    main()
