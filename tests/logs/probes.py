"""CPU time, disk use, metrics and the page cache."""

import os
import resource
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.cluster import Cluster
from harness.network import fetch, metric
from harness.processes import Process
from harness.servers import Port


def cpu_seconds(processes: Iterable[Process]) -> float:
    """The CPU time of running processes. The clock IDs are those of Linux's `clock_getcpuclockid`; /proc counts only in steps of 10 ms."""
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in processes)


def exited_cpu_seconds() -> float:
    """The CPU time of all child processes that have exited."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def files(directory: Path) -> Iterator[Path]:
    """The files below a directory, which may change meanwhile."""
    return (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)


def disk_bytes(directory: Path) -> int:
    """The space that the file system has allocated to the files below a directory."""
    total = 0
    for file in files(directory):
        with suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


def evict(directory: Path) -> None:
    """Removes the files below a directory from the page cache. Programs and libraries stay cached."""
    for file in files(directory):
        with suppress(FileNotFoundError), file.open("rb") as opened:
            os.fsync(opened)
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def metrics(cluster: Cluster, node: int) -> str:
    return fetch(f"http://{cluster.address(node, Port.METRICS)}/metrics")


def highest(cluster: Cluster, series: str) -> float:
    """The highest value of a series on any node."""
    return max(metric(metrics(cluster, node), series) for node in cluster.processes)


@contextmanager
def sampling[T](probe: Callable[[], T], interval_s: float) -> Iterator[list[T]]:
    """Collects the results of `probe` during the block, and once more at its end."""
    samples: list[T] = []
    is_over = threading.Event()

    def collect() -> None:
        while not is_over.wait(interval_s):
            samples.append(probe())
        samples.append(probe())

    with ThreadPoolExecutor(1) as pool:
        collecting = pool.submit(collect)
        try:
            yield samples
        finally:
            is_over.set()
        collecting.result()
