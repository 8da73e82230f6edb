"""The `--command` of `holdfast-bench degraded`: a Kubernetes control plane and 50 kazoo clients that contend for a lock.

usage: clients.py NAME KUBERNETES_PROGRAMS KAZOO_PYTHON

It fails on a lost session, on a compaction error, and if a client does not work again after the condition.
"""

import os
import re
import sys
from pathlib import Path

from harness.checks import check, require, wait_until
from harness.kubernetes import CORE
from harness.processes import WORK, Process
from harness.worker import Worker

from interop.kubernetes.control_plane import ControlPlane
from interop.kubernetes.scenarios import Resource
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


class Contenders:
    """The clients of lock_client.py."""

    def __init__(self, python: str, hosts: str) -> None:
        self.history = WORK / "history"
        self.history.write_text("")
        arguments = [hosts, str(self.history), str(SESSION_TIMEOUT_MS), "kazoo", str(CONTENDERS)]
        self.process = Process("kazoo", python, HERE / "zookeeper/lock_client.py", *arguments)

    def records(self, kind: str) -> list[str]:
        """The session of each record of one kind."""
        return re.findall(rf"^{kind} (\S+) ", self.history.read_text(), re.MULTILINE)

    def wait_for_a_turn_of_each(self) -> None:
        """A client checks its session in each turn, so no loss stays unnoticed."""
        earlier = len(self.records("alive"))

        def is_done() -> bool:
            return len(set(self.records("alive")[earlier:])) >= CONTENDERS or self.process.poll() is not None

        wait_until("every kazoo client has had the lock", is_done)
        self.process.require_running()
        require(not (lost := self.records("lost")), f"{len(lost)} sessions were lost")


def main(name: str, programs: str, python: str) -> None:
    with check(f"{name}/start"):
        urls = [f"http://{endpoint}" for endpoint in os.environ["ETCD_ENDPOINTS"].split(",")]
        api = ControlPlane(Path(programs), urls, COMPACTION_S, EVENT_TTL_S, has_controllers=False)
        # kube-apiserver caches ConfigMaps, but passes the watch of Secrets to the store.
        resources = [Resource(api, f"{CORE}/{plural}", OBJECTS) for plural in ("configmaps", "secrets")]
        for resource in resources:
            for object_name in resource.names:
                resource.create(object_name)
        contenders = Contenders(python, os.environ["ZOOKEEPER_ENDPOINTS"])
        contenders.wait_for_a_turn_of_each()

    for resource in resources:
        resource.follow()
    writers = [Worker("writes", resource.change_one, WRITE_INTERVAL_S) for resource in resources]
    try:
        print("ready")
        sys.stdin.read()
        for writer in writers:
            writer.cancel()
        with check(f"{name}/kazoo"):
            contenders.wait_for_a_turn_of_each()
        with check(f"{name}/kube-apiserver"):
            for writer, resource in zip(writers, resources, strict=True):
                writer.stop()
                resource.verify()
            api.require_running()
            errors = COMPACTION_ERROR.findall(api.processes[0].output())
            require(not errors, f"{len(errors)} compaction errors: {errors[:1]}")
    finally:
        api.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
