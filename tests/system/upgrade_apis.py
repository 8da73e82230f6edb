"""Load from etcd's and ZooKeeper's own clients, which must survive a rolling upgrade.

Both protocols let a request fail if its connection closes, so such a write has an unknown outcome. No acknowledged write may be lost,
and leases, sessions, locks and watches must last through every restart.
"""

import importlib
import logging
import re
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from harness import tools
from harness.checks import TIMEOUT_S, require, wait_until
from harness.cluster import Cluster
from harness.processes import ROOT, Process, attempt, run
from harness.servers import Port
from harness.worker import Worker

SESSION_TTL_S = 20
# The pause between a writer's requests, which leaves the nodes enough CPU.
PACE_S = 0.05


def install_clients() -> None:
    """Requires etcdctl, and puts the interoperability suites' version of kazoo on the module path."""
    tools.output("etcdctl", "version")
    [kazoo] = re.findall(r"^kazoo==.*", (ROOT / "tests/interop/zookeeper/requirements.txt").read_text(), re.MULTILINE)
    sys.path.insert(0, str(tools.pip(kazoo)))


class Writer:
    """Writes the numbers from 1 on, in a thread. `write` returns whether the number was acknowledged."""

    def __init__(self, name: str, write: Callable[[int], bool]) -> None:
        self.name, self.write = name, write
        self.acknowledged: list[int] = []
        self.unknown: list[int] = []
        self.worker = Worker(name, self.write_next, PACE_S)

    def write_next(self) -> None:
        number = len(self.acknowledged) + len(self.unknown) + 1
        (self.acknowledged if self.write(number) else self.unknown).append(number)

    def progress(self) -> None:
        wanted = len(self.acknowledged) + 5
        self.worker.wait_until(f"writes of {self.name} are acknowledged", lambda: len(self.acknowledged) >= wanted)

    def end(self, stored: Callable[[], list[int]], restarts: int) -> list[int]:
        """Stops writing, and returns the stored numbers after checking them. Each restart may interrupt one write."""
        self.worker.stop()
        numbers = stored()
        require([number for number in numbers if number not in self.unknown] == self.acknowledged, f"{self.name} lost a write")
        require(len(self.unknown) <= restarts, f"{len(self.unknown)} writes of {self.name} failed in {restarts} restarts")
        print(f"{self.name}: {len(self.acknowledged)} writes acknowledged and stored, {len(self.unknown)} with an unknown outcome")
        return numbers


class EtcdLoad:
    """etcdctl writes, watches, holds a lock and waits for that lock. All keys are below `app/etcd/`."""

    def __init__(self, cluster: Cluster, login: str, cleanup: ExitStack) -> None:
        endpoints = ",".join(f"https://{address}" for address in cluster.addresses(Port.ETCD))
        self.command = ["etcdctl", f"--endpoints={endpoints}", "--dial-timeout=30s", "--command-timeout=30s"]
        self.command += [f"--{name}={path}" for name, path in cluster.tls_files("app").items()]
        self.cluster, self.login, self.cleanup = cluster, login, cleanup
        self.watch = self.start("watch", "watch", "--prefix", "app/etcd/number/", "--rev=1")
        self.holder = self.start("holder", "lock", "app/etcd/lock", f"--ttl={SESSION_TTL_S}")
        self.holder.wait_for_output("app/etcd/lock")
        self.waiter = self.start("waiter", "lock", "app/etcd/lock", f"--ttl={SESSION_TTL_S}")
        wait_until("the second `etcdctl lock` waits", lambda: len(self.get("app/etcd/lock", "--keys-only")) == 2)
        self.lock_keys = self.get("app/etcd/lock", "--keys-only")
        self.writer = Writer("etcdctl", self.put)

    def start(self, name: str, *arguments: str) -> Process:
        """Starts a long-running command. It keeps the token of its first login, which the new release must accept."""
        command = [*self.command, f"--user={self.login}", *arguments]
        process = Process(f"etcdctl-{name}", *command, directory=self.cluster.directory, stderr=subprocess.DEVNULL)
        self.cleanup.callback(process.kill)
        return process

    def put(self, number: int) -> bool:
        return attempt(*self.command, "put", f"app/etcd/number/{number:08}", str(number)).returncode == 0

    def get(self, prefix: str, flag: str) -> list[str]:
        return run(*self.command, "get", "--prefix", prefix, flag).split()

    def watched(self) -> list[int]:
        return [int(line) for line in self.watch.output().splitlines() if line.isdecimal()]

    def progress(self) -> None:
        self.writer.progress()
        require(all(process.poll() is None for process in (self.watch, self.holder, self.waiter)), "an etcdctl command has exited")
        require(self.get("app/etcd/lock", "--keys-only") == self.lock_keys and not self.waiter.output(), "etcdctl lost its lock")

    def end(self, restarts: int) -> None:
        self.progress()
        stored = self.writer.end(lambda: list(map(int, self.get("app/etcd/number/", "--print-value-only"))), restarts)
        wait_until("`etcdctl watch` has caught up", lambda: len(self.watched()) >= len(stored))
        require(sorted(self.watched()) == stored, "`etcdctl watch` missed or repeated an event")
        self.holder.terminate()
        wait_until("the second `etcdctl lock` gets the released lock", self.waiter.output)
        self.waiter.terminate()


class ZooKeeperLoad:
    """One kazoo session writes and holds a lock. Another one watches, and waits for that lock."""

    def __init__(self, cluster: Cluster, cleanup: ExitStack) -> None:
        logging.getLogger("kazoo").setLevel(logging.CRITICAL)
        hosts, tls = ",".join(cluster.addresses(Port.ZOOKEEPER)), cluster.tls_files("app")
        options = {"use_ssl": True, "ca": tls["cacert"], "certfile": tls["cert"], "keyfile": tls["key"], "timeout": SESSION_TTL_S}
        exceptions = importlib.import_module("kazoo.exceptions")
        self.connection_loss: type[Exception] = exceptions.ConnectionLoss
        self.session_end: type[Exception] = exceptions.SessionExpiredError
        self.states: list[str] = []
        self.first, self.second = (importlib.import_module("kazoo.client").KazooClient(hosts, **options) for _ in range(2))
        for client in (self.first, self.second):
            client.add_listener(self.states.append)
            client.start(TIMEOUT_S)
            cleanup.callback(client.stop)
        self.first.create("/numbers")
        self.watched: set[str] = set()
        self.second.add_listener(self.watch_again)
        self.watch()
        self.lock = self.first.Lock("/lock", "first")
        self.lock.acquire()
        self.is_granted = threading.Event()
        threading.Thread(target=self.await_lock, daemon=True).start()
        wait_until("the second kazoo session waits", lambda: len(self.children("/lock")) == 2)
        self.lock_znodes = self.children("/lock")
        self.writer = Writer("kazoo", self.create)

    def watch(self, _event: object = None) -> None:
        """Reads the numbers, and sets a watch that calls this method again.

        kazoo's `ChildrenWatch` stops for good if its thread handles a reply only after the connection has closed.
        """
        with suppress(self.connection_loss, self.session_end):
            self.watched.update(self.second.get_children("/numbers", self.watch))

    def watch_again(self, state: str) -> None:
        """kazoo drops its watches when a connection closes."""
        if state == "CONNECTED":
            self.second.handler.spawn(self.watch)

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
        require("LOST" not in self.states, "a kazoo session has expired")
        require(self.children("/lock") == self.lock_znodes and not self.is_granted.is_set(), "kazoo lost its lock")

    def end(self, restarts: int) -> None:
        self.progress()
        stored = self.writer.end(lambda: list(map(int, self.children("/numbers"))), restarts)
        wait_until("kazoo's watch reports every znode", lambda: sorted(map(int, self.watched)) == stored)
        self.lock.release()
        wait_until("the second kazoo session gets the released lock", self.is_granted.is_set)
        for client in (self.first, self.second):
            client.stop()
