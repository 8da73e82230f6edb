"""Runs a Kubernetes control plane on three members with mutual TLS.

usage: scenarios.py PROGRAMS load MINUTES    changes 10,000 objects for this long, and kills the store's leader twice
       scenarios.py PROGRAMS import          starts on etcd, imports the data into holdfast, and continues there
"""

import itertools
import json
import random
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.checks import Failure, check, require, retry_until
from harness.kubernetes import APPS, CORE, Object
from harness.network import client_tls_flags
from harness.processes import Process
from harness.worker import Worker

from interop.etcd.members import CLIENT_PORT, Members
from interop.etcd.shim import NATIVE_HOST
from interop.kubernetes.control_plane import ControlPlane

WIDGETS = "/apis/example.com/v1/namespaces/default/widgets"
DEPLOYMENTS = f"{APPS}/deployments"
# The share of the objects, API version and kind of each resource.
RESOURCES = {
    f"{CORE}/configmaps": (0.6, "v1", "ConfigMap"),
    f"{CORE}/secrets": (0.2, "v1", "Secret"),
    WIDGETS: (0.2, "example.com/v1", "Widget"),
}
# The interval that kubeadm configures.
STORE_FLAGS = ["--watch-progress-notify-interval=5s"]
EVENT_TTL_S = 30
# kube-apiserver first compares its cache with the store after 5 to 7.5 minutes.
CONSISTENCY_CHECK_S = 8 * 60


class Resource:
    """The objects of one resource: the value that was last written to each, and what a watch has seen."""

    def __init__(self, api: ControlPlane, path: str, total: int) -> None:
        self.api, self.path = api, path
        share, self.api_version, self.kind = RESOURCES[path]
        self.names = [f"load-{number}" for number in range(int(total * share))]
        self.written: dict[str, str] = {}
        self.watched: dict[str, str] = {}

    def create(self, name: str) -> None:
        metadata = {"name": name, "annotations": {"value": "0", "padding": "x" * 500}}
        self.api.request("POST", self.path, {"apiVersion": self.api_version, "kind": self.kind, "metadata": metadata})
        self.written[name] = "0"

    def change_one(self) -> None:
        name, value = random.choice(self.names), str(time.monotonic_ns())
        if random.random() < 0.1:
            self.api.request("DELETE", f"{self.path}/{name}")
            self.create(name)
        self.api.request("PATCH", f"{self.path}/{name}", {"metadata": {"annotations": {"value": value}}})
        self.written[name] = value

    def listed(self) -> tuple[dict[str, str], str]:
        objects, version = self.api.list(self.path)
        return {name: value_of(item) for name, item in objects.items() if name.startswith("load-")}, version

    def require_complete_list(self) -> None:
        # The writer may be between the deletion and the creation of one object.
        missing = len(self.names) - len(self.listed()[0])
        require(missing <= 1, f"a list of {self.path} lacks {missing} objects")

    def follow(self) -> None:
        """Lists once and then only watches, until `verify`, so that a lost event stays visible."""
        self.watched, self.version = self.listed()
        self.watcher = Worker(f"the watch of {self.path}", self.watch, 0)

    def watch(self) -> None:
        for event in self.api.watch(self.path, self.version):
            if event["type"] == "ERROR":
                require(event["object"]["code"] != 410, f"cannot resume: {event}")
                return
            metadata = event["object"]["metadata"]
            require(int(metadata["resourceVersion"]) >= int(self.version), f"went back from {self.version}: {event}")
            self.version, name = metadata["resourceVersion"], metadata.get("name", "")
            if name.startswith("load-"):
                require((event["type"] == "ADDED") != (name in self.watched), f"lost an event before {event}")
                self.watched[name] = value_of(event["object"])
                if event["type"] == "DELETED":
                    del self.watched[name]

    def verify(self) -> None:
        require(self.listed()[0] == self.written, f"the list of {self.path} differs from what was written")
        self.watcher.wait_until(f"the watch of {self.path} has seen every change", lambda: self.watched == self.written)
        self.watcher.cancel()


def value_of(item: Object) -> str:
    return str(item["metadata"]["annotations"]["value"])


def populate(api: ControlPlane, total: int) -> list[Resource]:
    schema = {"openAPIV3Schema": {"type": "object"}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"}, "versions": versions}
    api.request(
        "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": "widgets.example.com"}, "spec": spec}
    )
    retry_until("the custom resource is served", lambda: api.request("GET", WIDGETS))
    for number in range(5):
        api.request("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{number}"}, "status": {"capacity": {"pods": "110"}}})
    # The nodes never become ready, so the pods tolerate every taint.
    pod = {"containers": [{"name": "main", "image": "none"}], "tolerations": [{"operator": "Exists"}], "terminationGracePeriodSeconds": 0}
    labels = {"app": "load"}
    deployment = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    api.request("POST", DEPLOYMENTS, {"metadata": {"name": "load"}, "spec": deployment})
    resources = [Resource(api, path, total) for path in RESOURCES]
    with ThreadPoolExecutor(8) as pool:
        for resource in resources:
            list(pool.map(resource.create, resource.names))
    return resources


def scale(api: ControlPlane, replicas: int) -> None:
    """Exercises the controllers and the scheduler."""
    api.request("PATCH", f"{DEPLOYMENTS}/load", {"spec": {"replicas": replicas}})

    def is_scheduled() -> bool:
        pods = api.list(f"{CORE}/pods")[0]
        # kube-apiserver marks a pod and deletes it in two writes. If the second one fails, a kubelet repeats it, and these nodes have none.
        for name, pod in pods.items():
            if "deletionTimestamp" in pod["metadata"]:
                api.send("DELETE", f"{CORE}/pods/{name}")
        return len(pods) == replicas and all(pod["spec"].get("nodeName") for pod in pods.values())

    retry_until(f"{replicas} pods are scheduled", is_scheduled)


def create_event(api: ControlPlane) -> str:
    name = f"load-{time.monotonic_ns()}"
    api.request("POST", f"{CORE}/events", {"metadata": {"name": name}, "involvedObject": {"namespace": "default"}})
    return name


def wait_for_expiry(api: ControlPlane) -> None:
    retry_until("the Events have expired", lambda: not any(name.startswith("load-") for name in api.list(f"{CORE}/events")[0]))


def run_load(api: ControlPlane, store: Members, resources: list[Resource], seconds: float) -> None:
    """Writes, lists and watches for `seconds`, kills the leader twice, and compares the results with what was written."""
    replicas = itertools.cycle([30, 10])
    load = [Worker("events", lambda: create_event(api), 0.5), Worker("scaling", lambda: scale(api, next(replicas)), 15)]
    for resource in resources:
        resource.follow()
        load += [Worker("writes", resource.change_one, 0.05), Worker("lists", resource.require_complete_list, 10)]
    for third in range(3):
        if third > 0:
            store.kill_leader(downtime_s=5)
        time.sleep(seconds / 3)
    for worker in load:
        worker.stop()
    for resource in resources:
        resource.verify()
    api.require_running()


def require_compaction(store: Members) -> None:
    try:
        store.etcdctl("get", "key", "--rev=2")
    except Failure as failure:
        require("has been compacted" in str(failure), str(failure))
    else:
        raise Failure("revision 2 is still readable")
    require(json.loads(store.etcdctl("get", "compact_rev_key", "--write-out=json")).get("kvs"), "kube-apiserver has not compacted")


def load_scenario(programs: Path, seconds: float) -> None:
    with check("control-plane-starts"):
        store = Members(3, STORE_FLAGS, tls=True)
        api, started = ControlPlane(programs, store.urls, int(max(30, seconds / 4)), EVENT_TTL_S), time.monotonic()
    with check("10000-objects-are-created"):
        resources = populate(api, 10_000)
    with check("lists-and-watches-match-the-writes-across-two-leader-kills"):
        run_load(api, store, resources, seconds)
    with check("events-expire"):
        wait_for_expiry(api)
    with check("history-is-compacted"):
        require_compaction(store)
    with check("no-consistent-read-falls-back"):
        reads, fallbacks = (api.metric("apiserver_watch_cache_consistent_read_total", f'fallback="{flag}"') for flag in ("false", "true"))
        print(f"result: {reads} consistent reads from the cache, {fallbacks} fallbacks")
        require(reads > 0 and fallbacks == 0, f"{fallbacks} of {reads + fallbacks} reads fell back")
    if time.monotonic() - started < CONSISTENCY_CHECK_S:
        print("--- SKIP: cache-matches-the-store (the run was too short)")
        return
    with check("cache-matches-the-store"):
        counts = {
            status: api.metric("apiserver_storage_consistency_checks_total", f'status="{status}"')
            for status in ("success", "failure", "error")
        }
        print("result: cache consistency checks:", ", ".join(f"{count} {status}" for status, count in counts.items()))
        require(counts["success"] > 0 and counts["failure"] == 0, str(counts))


def import_scenario(programs: Path) -> None:
    with check("control-plane-starts-on-etcd"):
        source = Members(1, STORE_FLAGS, tls=True, program="etcd-original", port=12379)
        api = ControlPlane(programs, source.urls, 60, 2 * EVENT_TTL_S)
        resources = populate(api, 2000)
        scale(api, 20)
    if not shutil.which("holdfast"):
        print("--- SKIP: import (only holdfast imports)")
        return
    with check("import"):
        target = Members(3, STORE_FLAGS, tls=True)
        flags = [f"--from={source.urls[0]}", *client_tls_flags("from-"), f"--endpoints={NATIVE_HOST}:{CLIENT_PORT}", *client_tls_flags()]
        importer = Process("import", "holdfast", "import", "etcd", *flags)
        importer.wait_for_output("following etcd")
        for resource in resources * 100:
            resource.change_one()
        before = [api.list(path)[0] for path in RESOURCES]
        event = create_event(api)
        api.stop()
        importer.stop(signal.SIGUSR1)
        source.destroy()
    with check("objects-keep-their-resource-versions"):
        api.start(target.urls)
        require([api.list(path)[0] for path in RESOURCES] == before, "the objects have changed")
    with check("control-plane-continues-on-holdfast"):
        run_load(api, target, resources, 60)
        scale(api, 25)
    with check("imported-events-expire"):
        wait_for_expiry(api)
        require(api.send("GET", f"{CORE}/events/{event}")[0] == 404, "the imported Event remains")


def main() -> None:
    if sys.argv[2] == "load":
        load_scenario(Path(sys.argv[1]), float(sys.argv[3]) * 60)
    else:
        import_scenario(Path(sys.argv[1]))


if __name__ == "__main__":
    main()
