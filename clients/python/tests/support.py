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
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, Callable
from unittest import mock

PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
ROOT = os.path.dirname(os.path.dirname(PACKAGE))
GOLDEN = os.path.join(ROOT, "protocol", "tests", "golden")
TIMEOUT = 30.0
"""How many seconds any cluster operation may take before a test fails."""

# Silence asyncio's warnings about slow callbacks. Its debug mode is on in tests, and logs many of them on a busy machine.
logging.getLogger("asyncio").setLevel(logging.ERROR)

sys.path.insert(0, PACKAGE)

from holdfast_client import _core, _locks, _platform, _protocol, _sockets, _streams

# Lengthen the client's timeouts. These tests never hang a node, so a silent node is only short of CPU time.
_protocol.DEAD_SECONDS = _core.DISCOVERY_SECONDS = TIMEOUT
vars(_sockets)["CONNECT_SECONDS"] = vars(_streams)["CONNECT_SECONDS"] = TIMEOUT
_locks.REPLY_GRACE_SECONDS = _locks.OPEN_SECONDS_MIN = TIMEOUT


def wait_for(condition: Callable[[], object], what: str) -> None:
    """Polls until the condition holds."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(0.002)


@contextmanager
def client_clock(elapsed: Callable[[float], float]) -> Iterator[None]:
    """Replaces the clock of all clients. `elapsed` maps the real seconds since the start of the block to the simulated seconds."""
    began, real_began = _platform.now(), time.monotonic()
    clock = SimpleNamespace(monotonic=lambda: began + elapsed(time.monotonic() - real_began))
    # Socket timeouts run in real time, so they can fire early by this clock.
    with mock.patch.object(_sockets, "TIMER_SLACK_SECONDS", float("inf")), mock.patch.object(_platform, "time", clock):
        yield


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

    def __init__(self, port: int, election_timeout_ms: int) -> None:
        self._port = port
        self._election_timeout_ms = election_timeout_ms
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
        return f"{self.address}:{self._port + node}"

    @property
    def endpoints(self) -> list[str]:
        return [self.endpoint(node) for node in (1, 2, 3)]

    def start(self, node: int) -> None:
        peers = ",".join(f"{peer}={self.address}:{self._port + 10 + peer}" for peer in (1, 2, 3))
        serve = [self.program, "serve", "--id", str(node), "--peers", peers, "--listen", self.endpoint(node)]
        serve += ["--data", f"{self.data}/{node}", "--election-timeout-ms", str(self._election_timeout_ms)]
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
        """Waits until the cluster accepts writes and all three nodes know the leader."""
        command = [self.program, "status", "--ready", "--timeout", f"{TIMEOUT:.0f}s", "--endpoints", ",".join(self.endpoints)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        wait_for(lambda: sum(bool(node.get("leader")) for node in self.cli("status")) == 3, "all nodes to join")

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
    """The cluster that most tests share. They must not stop its nodes."""
    # A stall of the machine must not change the leader, which would leave writes with unknown outcomes.
    return _start_cluster(19500, election_timeout_ms=10_000)


@functools.cache
def failover_cluster() -> Cluster:
    """The cluster for tests that stop nodes. Its leader can change at any time, so writes that must succeed need a session."""
    return _start_cluster(19540, election_timeout_ms=700)


def _start_cluster(port: int, election_timeout_ms: int) -> Cluster:
    started = Cluster(port, election_timeout_ms)
    try:
        started.wait_until_ready()
    except BaseException:
        started.stop()
        raise
    atexit.register(started.stop)
    return started
