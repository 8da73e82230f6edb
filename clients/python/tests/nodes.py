"""Starts real nodes, for the tests and the benchmark."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from typing import Any, Callable

from link import Link

PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
ROOT = os.path.dirname(os.path.dirname(PACKAGE))
ADDRESS = f"127.195.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
LINK_BITS = 10e6
TIMEOUT = 30.0
"""How many seconds any cluster operation may take before a test fails."""


def wait_for(condition: Callable[[], object], what: str) -> None:
    """Polls until the condition holds."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(0.002)


class Cluster:
    """Nodes on a loopback address derived from the process ID, so that concurrent test runs do not collide."""

    def __init__(self, port: int, election_timeout_ms: int, size: int = 3, flags: Sequence[str] = ()) -> None:
        self._flags = flags
        self._ids = range(1, size + 1)
        self._port = port
        self._election_timeout_ms = election_timeout_ms
        self.program = os.environ.get("HOLDFAST") or os.path.join(ROOT, "target", "debug", "holdfast")
        if not os.path.exists(self.program):
            raise SystemExit(f"{self.program} is not there: build it with `cargo build`, or name another one in HOLDFAST")
        self.address = ADDRESS
        target = os.path.join(ROOT, "target")
        os.makedirs(target, exist_ok=True)
        self.data = tempfile.mkdtemp(prefix="python-", dir=target)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        for node in self._ids:
            self.start(node)

    def endpoint(self, node: int) -> str:
        return f"{self.address}:{self._port + node}"

    @property
    def endpoints(self) -> list[str]:
        return [self.endpoint(node) for node in self._ids]

    def start(self, node: int) -> None:
        peers = ",".join(f"{peer}={self.address}:{self._port + 10 + peer}" for peer in self._ids)
        serve = [self.program, "serve", "--id", str(node), "--peers", peers, "--listen", self.endpoint(node)]
        serve += ["--data", f"{self.data}/{node}", "--election-timeout-ms", str(self._election_timeout_ms), *self._flags]
        with open(f"{self.data}/log{node}", "a") as log:
            self.nodes[node] = subprocess.Popen(serve, stdout=log, stderr=log)

    def kill(self, node: int) -> None:
        self.nodes[node].kill()
        self.nodes[node].wait()

    def leader(self) -> int:
        """Waits until all running nodes agree on the leader, and returns it."""
        leaders: set[Any] = set()
        while len(leaders) != 1 or None in leaders:
            leaders = {node.get("leader") for node in self.cli("status") if node["reachable"]}
        return int(leaders.pop())

    def wait_until_ready(self) -> None:
        """Waits until the cluster accepts writes and all nodes know the leader."""
        command = [self.program, "status", "--ready", "--timeout", f"{TIMEOUT:.0f}s", "--endpoints", ",".join(self.endpoints)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        wait_for(lambda: sum(bool(node.get("leader")) for node in self.cli("status")) == len(self._ids), "all nodes to join")

    def cli(self, *arguments: str) -> Any:
        """Runs a CLI command and returns its parsed JSON output."""
        command = [self.program, *arguments, "--endpoints", ",".join(self.endpoints), "-o", "json"]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)

    def stop(self) -> None:
        for node in self.nodes.values():
            node.kill()
            node.wait()
        shutil.rmtree(self.data)


class LinkedCluster(Cluster):
    """One node that advertises the address of a link of 10 Mbit/s."""

    def __init__(self, port: int) -> None:
        self.link = Link(f"{ADDRESS}:{port + 1}", LINK_BITS)
        super().__init__(port, election_timeout_ms=10_000, size=1, flags=["--advertise", self.link.endpoint])

    def stop(self) -> None:
        self.link.close()
        super().stop()
