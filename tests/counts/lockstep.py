"""Three nodes under callgrind, whose work does not depend on the machine's speed or load.

Valgrind makes a node many times slower. In real time, timers would dominate the counts, and races would decide the batch sizes. Therefore:

- All clocks show a virtual time, which the driver (this process) advances; see preload.c.
- All threads share one core under SCHED_FIFO. Each runs until it blocks, in the order in which they were woken.
- The driver has a lower priority than the nodes, except while it sends a round of requests. It continues only once they are idle.
- The data is in memory, so no thread waits for a disk.
"""

import ctypes
import mmap
import os
import re
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.checks import TIMEOUT_S, require, wait_until
from harness.cluster import Cluster, memory_directory
from harness.processes import WORK
from harness.tools import Unavailable, output
from harness.worker import Worker

from counts import callgrind

DRIVER_PRIORITY, NODE_PRIORITY, SENDER_PRIORITY = 1, 2, 3
# Valgrind does not fully support io_uring. The other two defaults depend on the machine.
FLAGS = ["--io=syscall", "--client-threads=1", "--memory-max=2GiB"]
TICK_US = 10_000
# Valgrind counts each byte of `rep movsb` and `rep stosb` as an instruction, so glibc must not use them.
TUNABLES = "glibc.cpu.x86_rep_movsb_threshold=0x40000000:glibc.cpu.x86_rep_stosb_threshold=0x40000000"


class Clock(ctypes.Structure):
    """`struct clock` of preload.c."""

    _fields_ = (("now_us", ctypes.c_uint64), ("ignores_timeouts", ctypes.c_uint64))


class LockstepCluster(Cluster):
    """Use it within `one_core`."""

    def __init__(self, program: str) -> None:
        if not shutil.which("valgrind"):
            raise Unavailable("valgrind is not installed")
        if memory_directory() == WORK:
            raise Unavailable("/dev/shm has less than 1 GiB of free space")
        pointers = re.findall(r"^(\w+) . \S*rustix\S*CLOCK_GETTIME", output("nm", program), re.MULTILINE)
        require(len(pointers) == 1, f"{program} has {len(pointers)} symbols for rustix's CLOCK_GETTIME instead of 1; do not strip it")
        library = build_preload()
        super().__init__(program, flags=FLAGS, parent=memory_directory())
        self._started_us, self.elapsed_us = int(time.time()) * 1_000_000, 0
        clock = self.directory / "clock"
        clock.write_bytes(Clock(self._started_us))
        with clock.open("r+b") as file:
            self._clock = Clock.from_buffer(mmap.mmap(file.fileno(), 0))
        self._environment = [
            f"LD_PRELOAD={library}",
            f"GLIBC_TUNABLES={TUNABLES}",
            f"LOCKSTEP_CLOCK={clock}",
            f"LOCKSTEP_RUSTIX_CLOCK={pointers[0]}",
        ]
        self._dumps = 0

    def command(self, node: int) -> list[str]:
        # A spinning node would keep the driver from noticing a timeout, so the kernel enforces one.
        scheduling = ["prlimit", f"--cpu={TIMEOUT_S}", "chrt", "--fifo", str(NODE_PRIORITY)]
        valgrind = ["valgrind", *callgrind.OPTIONS, "--vgdb=no", f"--callgrind-out-file=profile-{node}"]
        return [*scheduling, "env", *self._environment, *valgrind, *super().command(node)]

    def launch(self, *nodes: int) -> int:
        """Lets the time pass until the cluster has a leader. Afterward, only `round` advances it."""
        ticker = Worker("the clock", lambda: self._advance(TICK_US), TICK_US / 1e6)
        try:
            return super().launch(*nodes)
        finally:
            ticker.stop()
            self._clock.ignores_timeouts = True

    @contextmanager
    def round(self, interval_us: int) -> Iterator[None]:
        """The nodes receive all that the block sends at once, `interval_us` after the previous round."""
        with priority(SENDER_PRIORITY):
            self._advance(interval_us)
            yield

    def take_profiles(self) -> dict[int, str]:
        """The profile of each node since the previous call."""
        self._dumps += 1
        return {node: self._take_profile(node) for node in self.nodes}

    def _take_profile(self, node: int) -> str:
        self.require_running()
        self.processes[node].send_signal(signal.SIGUSR2)
        path = self.directory / f"profile-{node}.{self._dumps}"
        wait_until(f"node {node} writes its profile", lambda: path.exists() and callgrind.is_complete(path.read_text()))
        return path.read_text()

    def _advance(self, interval_us: int) -> None:
        self.elapsed_us += interval_us
        self._clock.now_us = max(self._clock.now_us, self._started_us + self.elapsed_us)


def build_preload() -> Path:
    library = WORK / callgrind.PRELOAD
    WORK.mkdir(parents=True, exist_ok=True)
    source = Path(__file__).with_name("preload.c")
    output("cc", "-std=c23", "-shared", "-fPIC", "-O2", "-fno-builtin", "-Wall", "-Wextra", "-Werror", "-o", library, source)
    return library


@contextmanager
def one_core() -> Iterator[None]:
    """Runs the driver, and the processes that it starts, on one core with real-time scheduling."""
    cores = os.sched_getaffinity(0)
    with priority(DRIVER_PRIORITY):
        os.sched_setaffinity(0, {max(cores)})
        try:
            yield
        finally:
            os.sched_setaffinity(0, cores)


@contextmanager
def priority(level: int) -> Iterator[None]:
    before = os.sched_getscheduler(0), os.sched_getparam(0)
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(level))
    except PermissionError as error:
        raise Unavailable(f"real-time scheduling is not permitted; it needs CAP_SYS_NICE or `ulimit -r {SENDER_PRIORITY}`") from error
    try:
        yield
    finally:
        os.sched_setscheduler(0, *before)
