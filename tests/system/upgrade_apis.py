"""Load from etcd's and ZooKeeper's own clients, which must survive a rolling upgrade.

Both protocols let a request fail if its connection closes, so such a write has an unknown outcome. No acknowledged write may be lost,
and leases, sessions, locks and watches must last through every restart.
"""

import importlib
import logging
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from harness.single_node import ROOT
from harness.three_nodes import WAIT_S, Cluster, wait_for

from system.old_release import TARGET

NODES = (1, 2, 3)
ETCD_PORT_OFFSET, ZOOKEEPER_PORT_OFFSET = 30, 40
SESSION_TTL_S = 20
# The pause between a writer's requests, which leaves the nodes enough CPU.
PACE_S = 0.05
KAZOO = TARGET / "releases" / "kazoo"


def expect(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {problem}")


def install_clients() -> str | None:
    """Returns what is missing, if anything."""
    if not shutil.which("etcdctl"):
        return "etcdctl is not installed"
    pins = Path(ROOT, "tests/interop/zookeeper/requirements.txt")
    install: list[str | Path] = [sys.executable, "-m", "pip", "install", "--quiet", "--constraint", pins, "--target", KAZOO, "kazoo"]
    if not (KAZOO / "kazoo").exists() and subprocess.run(install, check=False, capture_output=True).returncode != 0:
        return "pip cannot install kazoo"
    return None


def address(cluster: Cluster, offset: int, node: int) -> str:
    return f"127.0.0.1:{cluster.base_port + offset + node}"


def open_ports(cluster: Cluster) -> None:
    for node in NODES:
        etcd, zookeeper = (address(cluster, offset, node) for offset in (ETCD_PORT_OFFSET, ZOOKEEPER_PORT_OFFSET))
        cluster.own_flags[node] = [f"--etcd-listen={etcd}", f"--zookeeper-listen={zookeeper}"]


class Writer:
    """Writes the numbers from 1 on, in a thread. `write` returns whether the number was acknowledged."""

    def __init__(self, name: str, write: Callable[[int], bool], cleanup: ExitStack) -> None:
        self.name, self.write = name, write
        self.acknowledged: list[int] = []
        self.unknown: list[int] = []
        self.is_over = threading.Event()
        cleanup.callback(self.is_over.set)
        self.thread = threading.Thread(target=self.repeat, daemon=True)
        self.thread.start()

    def repeat(self) -> None:
        while not self.is_over.wait(PACE_S):
            number = len(self.acknowledged) + len(self.unknown) + 1
            (self.acknowledged if self.write(number) else self.unknown).append(number)

    def progress(self) -> None:
        wanted = len(self.acknowledged) + 5
        wait_for(f"writes of {self.name}", lambda: len(self.acknowledged) >= wanted or not self.thread.is_alive())
        expect(self.thread.is_alive(), f"a write of {self.name} failed")

    def end(self, stored: Callable[[], list[int]], restarts: int) -> list[int]:
        """Stops writing, and returns the stored numbers after checking them. Each restart may interrupt one write."""
        self.is_over.set()
        self.thread.join()
        numbers = stored()
        expect([number for number in numbers if number not in self.unknown] == self.acknowledged, f"{self.name} lost a write")
        expect(len(self.unknown) <= restarts, f"{len(self.unknown)} writes of {self.name} failed in {restarts} restarts")
        print(f"{self.name}: {len(self.acknowledged)} writes acknowledged and stored, {len(self.unknown)} with an unknown outcome")
        return numbers


class EtcdLoad:
    """etcdctl writes, watches, holds a lock and waits for that lock. All keys are below `app/etcd/`."""

    def __init__(self, cluster: Cluster, tls: dict[str, str], login: str, cleanup: ExitStack) -> None:
        endpoints = ",".join(f"https://{address(cluster, ETCD_PORT_OFFSET, node)}" for node in NODES)
        self.command = ["etcdctl", f"--endpoints={endpoints}", "--dial-timeout=30s", "--command-timeout=30s"]
        self.command += [f"--{name}={path}" for name, path in tls.items()]
        self.cleanup = cleanup
        # The long-running commands keep the token of their first login, which the new release must accept.
        self.watch, self.events = self.start(f"--user={login}", "watch", "--prefix", "app/etcd/number/", "--rev=1")
        self.holder, held = self.start(f"--user={login}", "lock", "app/etcd/lock", f"--ttl={SESSION_TTL_S}")
        wait_for("`etcdctl lock` to acquire its lock", held.read_text)
        self.waiter, self.granted = self.start(f"--user={login}", "lock", "app/etcd/lock", f"--ttl={SESSION_TTL_S}")
        wait_for("the second `etcdctl lock` to wait", lambda: len(self.get("app/etcd/lock", "--keys-only")) == 2)
        self.lock_keys = self.get("app/etcd/lock", "--keys-only")
        self.writer = Writer("etcdctl", self.put, cleanup)

    def start(self, *arguments: str) -> tuple[subprocess.Popen[bytes], Path]:
        output = self.cleanup.enter_context(tempfile.NamedTemporaryFile())  # noqa: SIM115
        process = subprocess.Popen([*self.command, *arguments], stdout=output, stderr=subprocess.DEVNULL)
        self.cleanup.callback(process.kill)
        return process, Path(output.name)

    def put(self, number: int) -> bool:
        put = [*self.command, "put", f"app/etcd/number/{number:08}", str(number)]
        return subprocess.run(put, check=False, capture_output=True).returncode == 0

    def get(self, prefix: str, flag: str) -> list[str]:
        return subprocess.run([*self.command, "get", "--prefix", prefix, flag], check=True, capture_output=True, text=True).stdout.split()

    def watched(self) -> list[int]:
        return [int(line) for line in self.events.read_text().splitlines() if line.isdecimal()]

    def progress(self) -> None:
        self.writer.progress()
        expect(all(process.poll() is None for process in (self.watch, self.holder, self.waiter)), "an etcdctl command has exited")
        expect(self.get("app/etcd/lock", "--keys-only") == self.lock_keys and not self.granted.read_text(), "etcdctl lost its lock")

    def end(self, restarts: int) -> None:
        self.progress()
        stored = self.writer.end(lambda: list(map(int, self.get("app/etcd/number/", "--print-value-only"))), restarts)
        wait_for("`etcdctl watch` to catch up", lambda: len(self.watched()) >= len(stored))
        expect(sorted(self.watched()) == stored, "`etcdctl watch` missed or repeated an event")
        self.holder.terminate()
        wait_for("the second `etcdctl lock` to get the released lock", self.granted.read_text)
        self.waiter.terminate()


class ZooKeeperLoad:
    """One kazoo session writes and holds a lock. Another one watches, and waits for that lock."""

    def __init__(self, cluster: Cluster, tls: dict[str, str], cleanup: ExitStack) -> None:
        sys.path.insert(0, str(KAZOO))
        logging.getLogger("kazoo").setLevel(logging.CRITICAL)
        hosts = ",".join(address(cluster, ZOOKEEPER_PORT_OFFSET, node) for node in NODES)
        options = {"use_ssl": True, "ca": tls["cacert"], "certfile": tls["cert"], "keyfile": tls["key"], "timeout": SESSION_TTL_S}
        self.connection_loss: type[Exception] = importlib.import_module("kazoo.exceptions").ConnectionLoss
        self.states: list[str] = []
        self.first, self.second = (importlib.import_module("kazoo.client").KazooClient(hosts, **options) for _ in range(2))
        for client in (self.first, self.second):
            client.add_listener(self.states.append)
            client.start(WAIT_S)
            cleanup.callback(client.stop)
        self.first.create("/numbers")
        self.watched: set[str] = set()
        self.second.ChildrenWatch("/numbers", self.watched.update)
        self.lock = self.first.Lock("/lock", "first")
        self.lock.acquire()
        self.is_granted = threading.Event()
        threading.Thread(target=self.await_lock, daemon=True).start()
        wait_for("the second kazoo session to wait", lambda: len(self.children("/lock")) == 2)
        self.lock_znodes = self.children("/lock")
        self.writer = Writer("kazoo", self.create, cleanup)

    def await_lock(self) -> None:
        self.second.Lock("/lock", "second").acquire()
        self.is_granted.set()

    def create(self, number: int) -> bool:
        with suppress(self.connection_loss):
            return bool(self.first.create(f"/numbers/{number:08}"))
        return False

    def children(self, path: str) -> list[Any]:
        return sorted(self.first.retry(self.first.get_children, path))

    def progress(self) -> None:
        self.writer.progress()
        expect("LOST" not in self.states, "a kazoo session has expired")
        expect(self.children("/lock") == self.lock_znodes and not self.is_granted.is_set(), "kazoo lost its lock")

    def end(self, restarts: int) -> None:
        self.progress()
        stored = self.writer.end(lambda: list(map(int, self.children("/numbers"))), restarts)
        wait_for("kazoo's watch to report every znode", lambda: sorted(map(int, self.watched)) == stored)
        self.lock.release()
        wait_for("the second kazoo session to get the released lock", self.is_granted.is_set)
        for client in (self.first, self.second):
            client.stop()
