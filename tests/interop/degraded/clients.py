"""The `--command` of `holdfast-bench degraded`: a Kubernetes control plane and 50 kazoo clients that contend for a lock.

usage: clients.py NAME KUBERNETES_PREFIX KAZOO_PYTHON

It fails on a lost session, on a compaction error, and if a client does not work again after the condition.
"""

import os
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from interop.etcd.members import WORK, check, make_certificates, require, spawn, wait_until
from interop.kubernetes.control_plane import ControlPlane
from interop.kubernetes.scenarios import CORE, Resource
from interop.programs import HERE

CONTENDERS = 50
# The defaults of kazoo and kube-apiserver.
SESSION_TIMEOUT_MS = 10_000
COMPACTION_S = 300
EVENT_TTL_S = 3600
OBJECTS = 50
WRITE_INTERVAL_S = 0.2
# The messages of etcd's client, and of kube-apiserver's storage layer, for a revision that the store no longer has.
COMPACTION_ERROR = re.compile(
    r"^.*(?:required revision has been compacted|resourceVersion for the provided \w+ is too old).*$", re.MULTILINE
)


@dataclass
class Store:
    urls: list[str]


class Contenders:
    """The clients of lock_client.py."""

    def __init__(self, python: str, hosts: str) -> None:
        self.history = WORK / "history"
        self.history.write_text("")
        arguments = [hosts, str(self.history), str(SESSION_TIMEOUT_MS), "kazoo", str(CONTENDERS)]
        self.process = spawn("kazoo", python, HERE / "zookeeper/lock_client.py", *arguments)

    def records(self, kind: str) -> list[str]:
        """The session of each record of one kind."""
        return re.findall(rf"^{kind} (\S+) ", self.history.read_text(), re.MULTILINE)

    def wait_for_a_turn_of_each(self) -> None:
        """A client checks its session in each turn, so no loss stays unnoticed."""
        earlier = len(self.records("alive"))

        def is_done() -> bool:
            return len(set(self.records("alive")[earlier:])) >= CONTENDERS or self.process.poll() is not None

        wait_until("every kazoo client has had the lock", is_done)
        require(self.process.poll() is None, "a kazoo client has failed")
        require(not (lost := self.records("lost")), f"{len(lost)} sessions were lost")


def write(resource: Resource, stop: threading.Event) -> None:
    while not stop.wait(WRITE_INTERVAL_S):
        resource.change_one()


def main(name: str, prefix: str, python: str) -> None:
    with check(f"{name}/start"):
        make_certificates()
        store = Store([f"http://{endpoint}" for endpoint in os.environ["ETCD_ENDPOINTS"].split(",")])
        api = ControlPlane(Path(prefix), store, COMPACTION_S, EVENT_TTL_S, has_controllers=False)
        # kube-apiserver caches ConfigMaps, but passes the watch of Secrets to the store.
        resources = [Resource(api, f"{CORE}/{plural}", OBJECTS) for plural in ("configmaps", "secrets")]
        for resource in resources:
            for object_name in resource.names:
                resource.create(object_name)
        contenders = Contenders(python, os.environ["ZOOKEEPER_ENDPOINTS"])
        contenders.wait_for_a_turn_of_each()

    stop_writing, stop_watching, pool = threading.Event(), threading.Event(), ThreadPoolExecutor(2 * len(resources))
    watchers = [pool.submit(resource.follow, stop_watching) for resource in resources]
    writers = [pool.submit(write, resource, stop_writing) for resource in resources]
    try:
        print("ready")
        sys.stdin.read()
        stop_writing.set()
        with check(f"{name}/kazoo"):
            contenders.wait_for_a_turn_of_each()
        with check(f"{name}/kube-apiserver"):
            for task in [*writers, *(watcher for watcher in watchers if watcher.done())]:
                task.result()
            for resource in resources:
                resource.verify()
            api.require_running()
            errors = COMPACTION_ERROR.findall((WORK / "kube-apiserver.log").read_text(errors="replace"))
            require(not errors, f"{len(errors)} compaction errors: {errors[:1]}")
    finally:
        stop_watching.set()
        api.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
