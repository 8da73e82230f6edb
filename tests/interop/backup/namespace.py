"""Deletes a namespace of a real Kubernetes control plane, and gets it back by restoring to the second before.

usage: namespace.py MINIO KUBERNETES_PROGRAMS
"""

import sys
import time
from datetime import UTC, datetime
from pathlib import Path

from harness.checks import check, require, wait_until
from harness.kubernetes import Object
from harness.network import certificates
from harness.processes import run
from harness.servers import Port

from interop.backup.servers import S3, URL, Follower, Nodes, use_new_key
from interop.kubernetes.control_plane import ControlPlane

NAMESPACE = "/api/v1/namespaces/shop"
DEPLOYMENTS = "/apis/apps/v1/namespaces/shop/deployments"
RESOURCES = [f"{NAMESPACE}/configmaps", f"{NAMESPACE}/secrets", f"{NAMESPACE}/pods", DEPLOYMENTS]
OBJECTS, REPLICAS = 100, 3


def start_store() -> tuple[Nodes, list[str]]:
    """A cluster with mutual TLS on its etcd ports, and their URLs."""
    files = {"cert": "server.crt", "key": "server.key", "ca": "ca.crt"}
    nodes = Nodes(3, [f"--etcd-tls-{name}={certificates() / file}" for name, file in files.items()])
    return nodes, [f"https://{address}" for address in nodes.addresses(Port.ETCD)]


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
    minio, programs = Path(sys.argv[1]), Path(sys.argv[2])
    with check("control-plane-is-followed"):
        S3(minio)
        use_new_key()
        old, urls = start_store()
        api = ControlPlane(programs, urls, compaction_s=30, event_ttl_s=3600)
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
        new, urls = start_store()
        run("holdfast", "backup", "restore", URL, f"--at={second_before}", new.flag)
        api.start(urls)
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
