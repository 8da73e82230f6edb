"""A group of local servers that elect a leader: holdfast nodes, etcd members or a ZooKeeper ensemble."""

import shutil
import signal
import tempfile
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import IntEnum
from pathlib import Path
from typing import Self

from harness.checks import print_logs, require, wait_until
from harness.network import free_base_port
from harness.processes import WORK, Process


class Port(IntEnum):
    """The distance of the first node's ports from the base port. The next node has the next ports."""

    NATIVE = 0
    PEER = 10
    METRICS = 20
    ETCD = 30
    ZOOKEEPER = 40
    KAFKA = 50


class Servers(ABC):
    """Nodes numbered from 1, with their data and logs in a new directory below `parent`. No node runs before `start` or `launch`."""

    def __init__(self, name: str, size: int, host: str = "127.0.0.1", base_port: int | None = None, parent: Path = WORK) -> None:
        self.name, self.nodes = name, range(1, size + 1)
        self.host, self.base_port = host, base_port or free_base_port(host)
        parent.mkdir(parents=True, exist_ok=True)
        self.directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=parent))
        # The nodes that were started, and neither killed nor stopped.
        self.processes: dict[int, Process] = {}
        # Keeps one thread from starting a node while another destroys the group.
        self._starting = threading.Lock()

    @abstractmethod
    def command(self, node: int) -> list[str]:
        """The command that runs a node."""

    @abstractmethod
    def find_leader(self) -> int | None:
        """The leader, if every running node serves and follows it."""

    def port(self, node: int, kind: Port) -> int:
        return self.base_port + kind + node - 1

    def address(self, node: int, kind: Port = Port.NATIVE) -> str:
        return f"{self.host}:{self.port(node, kind)}"

    def addresses(self, kind: Port = Port.NATIVE) -> list[str]:
        return [self.address(node, kind) for node in self.nodes]

    def data(self, node: int) -> Path:
        return self.directory / str(node)

    def start(self, *nodes: int, flags: Sequence[str] = ()) -> None:
        """Starts these nodes, or all. `flags` apply to this start only."""
        with self._starting:
            for node in nodes or self.nodes:
                self.processes[node] = Process(f"{self.name}-{node}", *self.command(node), *flags, directory=self.directory)

    def launch(self, *nodes: int) -> int:
        """Starts these nodes, or all, waits until the group serves, and returns the leader."""
        self.start(*nodes)
        return self.leader()

    def require_running(self) -> None:
        require(self.processes, f"no node of {self.name} is running")
        for process in list(self.processes.values()):
            process.require_running()

    def leader(self) -> int:
        """Waits until every running node serves, and returns the leader. It fails at once if a node has exited."""

        def find() -> int | None:
            self.require_running()
            return self.find_leader()

        return wait_until(f"all nodes of {self.name} follow one leader", find)

    def stop(self, *nodes: int) -> None:
        """Stops nodes cleanly."""
        for node in nodes:
            self.processes[node].stop()
            del self.processes[node]

    def kill(self, *nodes: int) -> None:
        """Kills nodes at the same moment, and then waits for their exits."""
        for node in nodes:
            self.processes[node].send_signal(signal.SIGKILL)
        for node in nodes:
            self.processes.pop(node).kill()

    @contextmanager
    def killed(self, *nodes: int) -> Iterator[None]:
        self.kill(*nodes)
        yield
        self.launch(*nodes)

    def kill_leader(self, downtime_s: float = 3) -> None:
        with self.killed(self.leader()):
            time.sleep(downtime_s)

    def destroy(self) -> None:
        """Kills all nodes, and deletes their data and logs."""
        with self._starting:
            self.kill(*self.processes)
            shutil.rmtree(self.directory)

    @contextmanager
    def running(self) -> Iterator[Self]:
        """Launches all nodes and destroys them after the block. If the block fails, it first prints their logs."""
        try:
            self.launch()
            yield self
        except Exception:
            print_logs(self.directory.glob("*.log"))
            raise
        finally:
            self.destroy()
