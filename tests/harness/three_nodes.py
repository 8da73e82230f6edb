"""A local three-node cluster for scripts. It runs the release build by default."""

import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Self

from harness.single_node import ROOT, build

WAIT_S = 120


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Polls a condition; ends the script if it does not hold in time."""
    deadline = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out after {WAIT_S} s waiting for {what}")
        time.sleep(0.1)


def free_base_port() -> int:
    """A base port for a cluster whose ports are all free, below the range that outgoing connections use."""
    while True:
        base = random.randrange(20_000, 32_000)
        with suppress(OSError), ExitStack() as sockets:
            for offset in (port + node for port in (0, 10, 30, 40) for node in (1, 2, 3)):
                sockets.enter_context(socket.socket()).bind(("127.0.0.1", base + offset))
            return base


class Cluster:
    """Three nodes bootstrapped with the given flags. Their data is stored under target/ and deleted on exit."""

    def __init__(
        self,
        name: str,
        base_port: int,
        flags: Sequence[str] = (),
        release: str | None = None,
        program: str | None = None,
        bench: str | None = None,
    ) -> None:
        self.program = program or build("holdfast", "holdfast-server")
        self.bench = bench or build("holdfast-bench", "bench")
        self.base_port, self.flags = base_port, list(flags)
        # The binary that nodes are started with.
        self.release = release or self.program
        self.endpoints = ",".join(f"127.0.0.1:{base_port + node}" for node in (1, 2, 3))
        parent = os.path.join(ROOT, "target")
        os.makedirs(parent, exist_ok=True)
        self.work = tempfile.mkdtemp(prefix=f"{name}-", dir=parent)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.own_flags: dict[int, list[str]] = {}
        # The credentials with which `cli` connects.
        self.client_flags: list[str] = []

    def __enter__(self) -> Self:
        for node in (1, 2, 3):
            self.start(node)
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes.values():
            node.terminate()
        for node in self.nodes.values():
            node.wait()
        shutil.rmtree(self.work)

    def start(self, node: int, flags: Sequence[str] | None = None) -> None:
        """Starts a node. `flags` replace its extra flags from now on; by default it keeps the previous ones."""
        if flags is not None:
            self.own_flags[node] = list(flags)
        peers = ",".join(f"{peer}=127.0.0.1:{self.base_port + 10 + peer}" for peer in (1, 2, 3))
        serve = [self.release, "serve", "--id", str(node), "--data", f"{self.work}/data{node}", "--peers", peers]
        serve += ["--listen", f"127.0.0.1:{self.base_port + node}"]
        serve += ["--peer-listen", f"127.0.0.1:{self.base_port + 10 + node}"]
        with open(f"{self.work}/log{node}", "a") as log:
            flags = self.flags + self.own_flags.get(node, [])
            self.nodes[node] = subprocess.Popen(serve + flags, stdout=log, stderr=log)

    def stop(self, node: int) -> None:
        """Stops a node cleanly; ends the script if the node reports an error."""
        self.nodes[node].terminate()
        if code := self.nodes[node].wait(WAIT_S):
            sys.exit(f"node {node} exited with code {code} after SIGTERM")

    def restart(self, node: int, flags: Sequence[str] | None = None) -> None:
        """Stops a node cleanly, starts it with `self.release`, and waits until it has caught up."""
        self.stop(node)
        self.start(node, flags)
        self.wait_until_healthy()

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            for node, process in self.nodes.items():
                if process.poll() is not None:
                    sys.exit(f"node {node} exited with code {process.returncode}")
            nodes = self.cli("status") or []
            return len(nodes) == 3 and all(node["reachable"] and node["leader"] and (node["lag"] or 0) < 1000 for node in nodes)

        wait_for("all nodes to follow a leader", is_healthy)

    def kill(self, node: int) -> None:
        self.nodes[node].send_signal(signal.SIGKILL)
        self.nodes[node].wait()

    def log(self, node: int) -> str:
        with open(f"{self.work}/log{node}") as log:
            return log.read()

    def cli(self, *arguments: str) -> Any:
        """Runs a CLI command and returns its parsed JSON output, or None if it fails."""
        command = [self.program, *arguments, "--endpoints", self.endpoints, "-o", "json", *self.client_flags]
        done = subprocess.run(command, check=False, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        return json.loads(done.stdout) if done.returncode == 0 else None

    def leader(self) -> int:
        """Waits until all three nodes respond and exactly one leads, and returns the leader."""
        for _ in range(600):
            nodes = self.cli("status") or []
            leaders = [node["node"] for node in nodes if node.get("role") == "leader"]
            if len(nodes) == 3 and len(leaders) == 1 and all(node.get("role") for node in nodes):
                return int(leaders[0])
            time.sleep(0.1)
        sys.exit("no leader within a minute")

    def fill(self, keys: int, value_bytes: int) -> None:
        """Writes a data set; ends the script if that fails."""
        fill = [self.bench, "fill", "--endpoints", self.endpoints, "--keys", str(keys), "--value-bytes", str(value_bytes)]
        subprocess.run(fill, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)

    def load(self, *flags: str) -> subprocess.Popen[str]:
        """Starts the load generator. `report` waits for it to finish."""
        load = [self.bench, "run", "--target", "holdfast", "--endpoints", self.endpoints, "--json", *flags]
        return subprocess.Popen(load, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)


def report(load: subprocess.Popen[str]) -> dict[str, Any]:
    """Waits for the load generator and parses the JSON report in its last line."""
    found: dict[str, Any] = json.loads(load.communicate()[0].splitlines()[-1])
    return found
