"""Busy topics leave the watches of a kube-apiserver alone, although they share its cluster and exceed a limit of its history.

usage: busy_topics.py PROGRAMS bytes|changes
"""

import json
import random
import sys
import time
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer  # type: ignore[import-not-found]
from harness.checks import TIMEOUT_S, check, require, wait_until
from harness.kubernetes import CORE
from harness.servers import Port
from harness.worker import Worker

from interop.kafka.brokers import Brokers
from interop.kafka.librdkafka import Admin
from interop.kubernetes.control_plane import ControlPlane
from interop.kubernetes.objects import PATHS, require_events, summary

EXPIRING, COMPACTED = "expiring", "compacted"
ROUNDS, KEYS = 40, 20


class Load(NamedTuple):
    """A limit of the history, and the batches that each topic gets. They amount to eight times the limit."""

    limit: str
    batches: int
    batch_bytes: int


LOADS = {"bytes": Load("--history-bytes-max=10MiB", 800, (10 << 20) // 100), "changes": Load("--history-changes-max=1000", 8000, 500)}


class Resource:
    """The changes of one object, and the events of a watch that never reconnects."""

    def __init__(self, api: ControlPlane, path: str) -> None:
        self.api, self.path = api, path
        self.first_version = api.request("POST", path, {"metadata": {"name": "object"}})["metadata"]["resourceVersion"]
        self.changes: list[tuple[str, str, str]] = []
        self.events: list[tuple[str, str, str]] = []
        connection = api.connect()
        connection.timeout = None
        connection.request("GET", f"{path}?watch=1&resourceVersion={self.first_version}")
        self._response = connection.getresponse()
        require(self._response.status == 200, f"the watch of {path} got the status {self._response.status}")
        self.watcher = Worker(f"the watch of {path}", self._receive, 0)

    def change(self) -> None:
        """Changes the object, and waits for the event."""
        value = str(len(self.changes))
        self.api.request("PATCH", f"{self.path}/object", {"metadata": {"labels": {"value": value}}})
        self.changes.append(("MODIFIED", "object", value))
        self.watcher.wait_until(f"the watch of {self.path} has every event", lambda: len(self.events) >= len(self.changes))
        require(self.events == self.changes, f"expected the events {self.changes}, but got {self.events}")

    def _receive(self) -> None:
        require(line := self._response.readline(), "the watch has ended")
        event = json.loads(line)
        require(event["type"] != "ERROR", f"the watch failed: {event}")
        self.events.append(summary(event["type"], event["object"]))


def write_topics(bootstrap: str, load: Load, resources: list[Resource]) -> None:
    outcomes: list[str] = []
    settings = {"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.num.messages": 1}
    producer = Producer(settings, on_delivery=lambda error, _: outcomes.append(str(error or "stored")))
    for _ in range(ROUNDS):
        for number in range(load.batches // ROUNDS):
            for topic in (EXPIRING, COMPACTED):
                producer.produce(topic, random.randbytes(load.batch_bytes), f"key-{number % KEYS}")
        for resource in resources:
            resource.change()
        require(producer.flush(TIMEOUT_S) == 0, f"librdkafka got no acknowledgement within {TIMEOUT_S} s")
    require(outcomes == ["stored"] * 2 * load.batches, f"librdkafka cannot produce: {set(outcomes)}")


def has_expired(resource: Resource) -> bool:
    event = next(resource.api.watch(resource.path, resource.first_version), None)
    return event is not None and event["type"] == "ERROR" and event["object"]["code"] == 410


def main() -> None:
    programs, name = Path(sys.argv[1]), sys.argv[2]
    load = LOADS[name]
    brokers = Brokers(["--slot-bytes=5MiB", load.limit], [Port.ETCD])
    with check(f"{name}/open-watches-get-every-event"):
        brokers.launch()
        urls = [f"http://{address}" for address in brokers.addresses(Port.ETCD)]
        api = ControlPlane(programs, urls, compaction_s=3600, event_ttl_s=3600, has_controllers=False)
        wait_until("the default namespace exists", lambda: api.send("GET", CORE)[0] == 200)
        resources = {kind: Resource(api, path) for kind, path in PATHS.items()}
        admin = Admin(brokers.bootstrap)
        admin.create(EXPIRING, {"retention.bytes": load.batches * load.batch_bytes // 80})
        admin.create(COMPACTED, {"cleanup.policy": "compact", "segment.ms": 1000})
        write_topics(brokers.bootstrap, load, list(resources.values()))
    with check(f"{name}/retention-and-compaction-remove-most-messages"):
        wait_until("retention trims the topic", lambda: sum(admin.start_offsets(EXPIRING)) > load.batches * 0.9)
        wait_until("compaction shrinks the topic", lambda: sum(admin.contents(COMPACTED).removed()) > load.batches * 0.9)
    with check(f"{name}/watches-resume-from-before-the-messages"):
        # The leader enforces the limits once per second.
        time.sleep(3)
        print(brokers.run("status"))
        for resource in resources.values():
            resource.change()
            require_events(api, resource.path, resource.first_version, resource.changes)
    # Without this control, the test would also pass if the limit had no effect.
    with check(f"{name}/fewer-writes-to-keys-end-the-history"):
        for number in range(load.batches // 4):
            api.request("PATCH", f"{PATHS['configmaps']}/object", {"data": {"padding": str(number).zfill(load.batch_bytes)}})
        wait_until("a watch from the first version is refused", lambda: has_expired(resources["secrets"]))
        api.require_running()
        brokers.require_running()


if __name__ == "__main__":
    main()
