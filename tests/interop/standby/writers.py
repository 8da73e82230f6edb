"""Applications that write numbered keys or objects, and record which writes were acknowledged."""

import itertools
import json
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any

from harness.checks import require
from harness.kubernetes import CORE, Object
from harness.processes import Argument, Process
from harness.worker import Worker

from interop.kubernetes.control_plane import ControlPlane

PAUSE_S = 0.01
CONFIG_MAPS = f"{CORE}/configmaps"


class Writer(ABC):
    """Makes one write at a time, from `start` until its `worker` stops."""

    def __init__(self, name: str) -> None:
        self.name = name
        # When each write since `start` was acknowledged, by its number.
        self.acknowledged: dict[int, float] = {}
        self._numbers = itertools.count()

    @abstractmethod
    def write(self, number: int) -> bool:
        """Makes one attempt, and returns whether it was acknowledged."""

    @abstractmethod
    def stored(self) -> set[int]:
        """The numbers of the writes that the cluster has."""

    def start(self) -> None:
        self.acknowledged = {}
        self.worker = Worker(self.name, self._step, PAUSE_S)

    def wait_for_writes(self, count: int) -> None:
        wanted = len(self.acknowledged) + count
        self.worker.wait_until(f"{self.name} writes", lambda: len(self.acknowledged) >= wanted)

    def missing(self) -> list[int]:
        """The acknowledged writes that the cluster lacks."""
        return sorted(self.acknowledged.keys() - self.stored())

    def longest_pause_s(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self.acknowledged.values()))

    def _step(self) -> None:
        if self.write(number := next(self._numbers)):
            self.acknowledged[number] = time.monotonic()


class NativeWriter(Writer):
    """A native client behind its conformance driver (clients/conformance/README.md). It holds a lock while it writes."""

    def __init__(self, name: str, driver: Sequence[Argument], endpoints: Sequence[str]) -> None:
        super().__init__(name)
        self._endpoints = endpoints
        self._driver = Process(name, *driver, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.token = 0

    def connect(self) -> None:
        """Creates a new client, and acquires the lock with it."""
        self.result("connect", endpoints=self._endpoints, timeout=5, **{"as": "client"})
        self.token = self.result("lock", names=[self.name], ttl=30, wait=20, **{"as": "lock"})
        require(self.token, f"{self.name} did not get its lock")

    def call(self, operation: str, on: str = "client", **fields: object) -> Object:
        assert self._driver.stdin and self._driver.stdout
        print(json.dumps({"id": 1, "do": operation, "on": on, **fields}), file=self._driver.stdin, flush=True)
        reply: Object = json.loads(self._driver.stdout.readline() or '{"crash": "the driver exited"}')
        require("crash" not in reply, f"{self.name}: {reply}")
        return reply

    def result(self, operation: str, on: str = "client", **fields: object) -> Any:
        reply = self.call(operation, on, **fields)
        require("result" in reply, f"{self.name}: {operation}: {reply}")
        return reply["result"]

    def write(self, number: int) -> bool:
        return "result" in self.call("put", key=f"{self.name}/{number}", value=str(number))

    def stored(self) -> set[int]:
        return {int(value) for _, value in self.result("range", prefix=f"{self.name}/")}


class KubernetesWriter(Writer):
    """Creates ConfigMaps."""

    def __init__(self, api: ControlPlane) -> None:
        super().__init__("kube-apiserver")
        self._api = api

    def write(self, number: int) -> bool:
        return self._api.send("POST", CONFIG_MAPS, {"metadata": {"name": f"write-{number}"}})[0] == 201

    def stored(self) -> set[int]:
        return {int(name.removeprefix("write-")) for name in self._api.list(CONFIG_MAPS)[0] if name.startswith("write-")}

    def watched(self, version: str, last: int) -> set[int]:
        """The writes that a watch from `version` reports, up to the write `last`."""
        seen: set[int] = set()
        for event in self._api.watch(CONFIG_MAPS, version):
            require(event["type"] != "ERROR", f"the watch failed: {event}")
            if event["type"] == "ADDED":
                seen.add(int(event["object"]["metadata"]["name"].removeprefix("write-")))
            if last in seen:
                break
        return seen
