"""Shared test setup: a cluster of three real nodes, and the package from the checkout."""

from __future__ import annotations

import atexit
import functools
import importlib.util
import json
import logging
import os
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
from typing import Any, Callable

PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
ROOT = os.path.dirname(os.path.dirname(PACKAGE))
GOLDEN = os.path.join(ROOT, "protocol", "tests", "golden")
TIMEOUT = 30.0
"""How many seconds any cluster operation may take before a test fails."""

# Silence asyncio's warnings about slow callbacks. Its debug mode is on in tests, and logs many of them on a busy machine.
logging.getLogger("asyncio").setLevel(logging.ERROR)

sys.path.insert(0, PACKAGE)

from holdfast_client import _locks, _protocol

# Lengthen the client's timeouts. These tests never hang a node, so a silent node is only short of CPU time.
_protocol.DEAD_SECONDS = TIMEOUT
_locks.REPLY_GRACE_SECONDS = _locks.OPEN_SECONDS_MIN = TIMEOUT


def wait_for(condition: Callable[[], object], what: str) -> None:
    """Polls until the condition holds."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(0.002)


def missing(what: str) -> Exception:
    """The exception for an optional test dependency that is absent: a skip, or a failure if HOLDFAST_TEST_EXTRAS=1."""
    kind = AssertionError if os.environ.get("HOLDFAST_TEST_EXTRAS") == "1" else unittest.SkipTest
    return kind(f"{what} is not installed")


def extra(module: str) -> Any:
    """Imports an optional test dependency."""
    if importlib.util.find_spec(module) is None:
        raise missing(module)
    return importlib.import_module(module)


def program_environment() -> dict[str, str]:
    """The environment for a Python program that uses this package and the shared cluster."""
    path = os.pathsep.join(filter(None, [PACKAGE, os.environ.get("PYTHONPATH")]))
    return {**os.environ, "PYTHONPATH": path, "HOLDFAST_ENDPOINTS": ",".join(cluster().endpoints)}


class Cluster:
    """Three nodes on a loopback address derived from the process ID, so that concurrent test runs do not collide."""

    def __init__(self) -> None:
        self.program = os.environ.get("HOLDFAST") or os.path.join(ROOT, "target", "debug", "holdfast")
        if not os.path.exists(self.program):
            raise SystemExit(f"{self.program} is not there: build it with `cargo build`, or name another one in HOLDFAST")
        self.address = f"127.195.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
        target = os.path.join(ROOT, "target")
        os.makedirs(target, exist_ok=True)
        self.data = tempfile.mkdtemp(prefix="python-", dir=target)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        for node in (1, 2, 3):
            self.start(node)

    def endpoint(self, node: int) -> str:
        return f"{self.address}:{19500 + node}"

    @property
    def endpoints(self) -> list[str]:
        return [self.endpoint(node) for node in (1, 2, 3)]

    def start(self, node: int) -> None:
        peers = ",".join(f"{peer}={self.address}:{19510 + peer}" for peer in (1, 2, 3))
        serve = [self.program, "serve", "--id", str(node), "--peers", peers, "--listen", self.endpoint(node)]
        # A long election timeout avoids leader changes on a busy machine, which would leave writes with unknown outcomes.
        serve += ["--data", f"{self.data}/{node}", "--election-timeout-ms", "700"]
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

    def cli(self, *arguments: str) -> Any:
        """Runs a CLI command and returns its parsed JSON output."""
        command = [self.program, *arguments, "--endpoints", ",".join(self.endpoints), "-o", "json"]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)

    def stop(self) -> None:
        for node in self.nodes.values():
            node.kill()
            node.wait()
        shutil.rmtree(self.data)


@functools.cache
def cluster() -> Cluster:
    """The cluster that all tests share. It is stopped at exit."""
    started = Cluster()
    atexit.register(started.stop)
    return started
