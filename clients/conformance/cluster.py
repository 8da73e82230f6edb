"""Real nodes on a loopback address that belongs to this process."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import shutil
import socket
import subprocess
import tempfile
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

# All addresses have the same length, so that the proxy can replace one with another in a frame.
_SUFFIX = f"{100 + os.getpid() // 150 % 150}.{100 + os.getpid() % 150}"
HOST = f"127.196.{_SUFFIX}"
UNCERTIFIED_HOST = f"127.197.{_SUFFIX}"
"""A host that the proxy's certificate does not name."""

# Below the ephemeral range, so that no other socket takes the port of a node that is restarting.
_PORTS = itertools.count(20000)
_SMALL = ("--slot-bytes", "1MiB", "--value-bytes-max", "16KiB", "--client-threads", "1", "--tick-ms", "100", "--heartbeat-ms", "500")


def _free_address() -> str:
    while True:
        port = next(_PORTS)
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        return f"{HOST}:{port}"


class Cluster:
    """Nodes are numbered from 0 here, and from 1 on their command lines.

    Processes are started and killed in threads, because a blocked event loop would stall every proxy.
    """

    def __init__(self, program: str, directory: Path, nodes: int, flags: Sequence[str] = ()) -> None:
        self.addresses = [_free_address() for _ in range(nodes)]
        self._peers = ",".join(f"{node + 1}={_free_address()}" for node in range(nodes))
        self._program = program
        self._directory = Path(tempfile.mkdtemp(prefix="cluster-", dir=directory))
        # A long election timeout keeps the leader in place on a loaded machine.
        self._flags = [*_SMALL, "--election-timeout-ms", "3000", *flags]
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._spawning = threading.Lock()

    async def start(self, nodes: Iterable[int]) -> None:
        for node in nodes:
            await asyncio.to_thread(self._spawn, node)

    async def stop(self, node: int) -> None:
        """Stops a node cleanly, with SIGTERM."""
        self._processes[node].terminate()
        while self._processes[node].poll() is None:
            await asyncio.sleep(0.02)
        del self._processes[node]

    async def leader(self) -> int:
        """Waits until all running nodes report the same leader."""
        while True:
            for node, process in self._processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"a node exited:\n{(self._directory / f'node{node + 1}.log').read_text()}")
            await self._status("--ready")
            leaders = [node.get("leader") for node in json.loads(await self._status("-o", "json") or "[]") if node["reachable"]]
            if len(leaders) == len(self._processes) and len(set(leaders)) == 1 and leaders[0]:
                return int(leaders[0]) - 1
            await asyncio.sleep(0.2)

    async def count_sessions(self) -> int:
        return max(int(node["sessions"]) for node in json.loads(await self._status("-o", "json")) if node["reachable"])

    async def destroy(self) -> None:
        await asyncio.to_thread(self._destroy)

    def _spawn(self, node: int) -> None:
        command = [self._program, "serve", "--id", str(node + 1), "--peers", self._peers, "--listen", self.addresses[node]]
        command += ["--data", str(self._directory / f"data{node + 1}"), *self._flags]
        # The node inherits this thread's policy. Otherwise each frame that the proxy sends would preempt the proxy.
        with suppress(OSError):
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        with self._spawning, open(self._directory / f"node{node + 1}.log", "a") as log:
            self._processes[node] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _destroy(self) -> None:
        with self._spawning:
            for process in self._processes.values():
                process.kill()
                process.wait()
            shutil.rmtree(self._directory)

    async def _status(self, *flags: str) -> bytes:
        command = [self._program, "status", "--endpoints", ",".join(self.addresses), *flags]
        return await asyncio.to_thread(lambda: subprocess.run(command, capture_output=True, check=False).stdout)
