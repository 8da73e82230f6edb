"""Small volumes and memory cgroups, and a cluster whose nodes each have their own. The process must run in a sandbox."""

import re
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from harness.checks import require, retry_until, wait_until
from harness.cluster import Cluster, memory_directory
from harness.processes import WORK, attempt, run
from harness.servers import Port
from harness.tools import Unavailable

MIB = 1 << 20
CGROUPS = Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class Limit:
    """What limits each node of a cluster."""

    flags: Sequence[str]
    # The size of the node's own ext4 volume, or 0 to use the work directory.
    volume_bytes: int = 0
    # The limit of the node's own memory cgroup, or 0 for no cgroup.
    cgroup_bytes: int = 0
    listeners: Sequence[Port] = ()


@contextmanager
def volume(mount_point: Path, size_bytes: int) -> Iterator[None]:
    """Mounts a new ext4 file system. Its image is in memory if possible, and has no name once it is mounted."""
    mount_point.mkdir()
    with tempfile.NamedTemporaryFile(dir=memory_directory()) as image:
        image.truncate(size_bytes)
        run("mkfs.ext4", "-q", "-m0", "-b4096", "-N1024", image.name)
        if (mounted := attempt("mount", "-oloop", image.name, mount_point)).returncode != 0:
            raise Unavailable(f"cannot mount a loop device: {mounted.stderr}")
    try:
        yield
    finally:
        # The io_uring of a killed process keeps its files open for a moment.
        run("umount", "--lazy", mount_point)


def cgroup_parent() -> Path:
    """Where this process can create memory cgroups."""
    own = dict(re.findall(r"^\d+:(\w*):/(.*)$", Path("/proc/self/cgroup").read_text(), re.MULTILINE))
    # With cgroup v2, a group that has processes cannot have children with limits.
    return CGROUPS / "memory" / own["memory"] if "memory" in own else CGROUPS / Path(own.get("", "")).parent


def memory_cgroup(limit_bytes: int) -> Path:
    """Creates a cgroup without swap, in which the kernel kills a process that needs more than `limit_bytes`."""
    try:
        group = Path(tempfile.mkdtemp(prefix=f"{WORK.name}-", dir=cgroup_parent()))
        set_memory_limit(group, limit_bytes)
    except OSError as error:
        raise Unavailable(f"cannot create a memory cgroup: {error}") from error
    if (swap := group / ("memory.swap.max" if (group / "memory.max").exists() else "memory.swappiness")).exists():
        swap.write_text("0")
    return group


def set_memory_limit(group: Path, limit_bytes: int) -> None:
    with (group / ("memory.max" if (group / "memory.max").exists() else "memory.limit_in_bytes")).open("r+") as limit:
        limit.write(str(limit_bytes))


def remove_cgroups(work: Path) -> None:
    """Removes the cgroups of the sandbox with the directory `work`, once its processes have exited. They outlast the sandbox."""

    def are_removed() -> bool:
        for group in cgroup_parent().glob(f"{work.name}-*"):
            group.rmdir()
        return True

    retry_until("the cgroups are empty", are_removed)


class LimitedCluster(Cluster):
    """Nodes that each run under `limit`. The cluster records their peak resident memory."""

    def __init__(self, program: str, limit: Limit, size: int = 3) -> None:
        super().__init__(program, size, limit.flags, limit.listeners)
        self.limit, self.cgroups = limit, dict[int, Path]()
        self._resources, self._peak_bytes = ExitStack(), 0

    def data(self, node: int) -> Path:
        return self.directory / str(node) / "data"

    def command(self, node: int) -> list[str]:
        enter = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', f"{self.cgroups[node]}/cgroup.procs"] if self.cgroups else []
        return [*enter, *super().command(node)]

    @contextmanager
    def running(self) -> Iterator[LimitedCluster]:
        with self._resources:
            for node in self.nodes:
                if self.limit.volume_bytes:
                    self._resources.enter_context(volume(self.data(node).parent, self.limit.volume_bytes))
                if self.limit.cgroup_bytes:
                    self.cgroups[node] = memory_cgroup(self.limit.cgroup_bytes)
            with super().running():
                yield self

    def destroy(self) -> None:
        killed = [node for node, group in self.cgroups.items() if was_out_of_memory(group)]
        self.kill(*self.processes)
        self._resources.close()
        super().destroy()
        require(not killed, f"the kernel killed the nodes {killed} at the memory limit of their cgroups")

    def stop(self, *nodes: int) -> None:
        self.peak_bytes()
        super().stop(*nodes)

    def kill(self, *nodes: int) -> None:
        self.peak_bytes()
        super().kill(*nodes)

    def replace(self, node: int) -> None:
        """Replaces a member with an empty node that has the same ID."""
        self.kill(node)
        shutil.rmtree(self.data(node))
        # The io_uring of a killed process keeps its files open for a moment.
        wait_until("the volume is empty", lambda: shutil.disk_usage(self.data(node).parent).free >= self.limit.volume_bytes // 2)
        self.start(node, flags=["--join"])
        wait_until(f"node {node} is replaced", lambda: self._tries_to_replace(node), 90)

    def peak_bytes(self) -> int:
        """The highest resident memory of any process so far."""
        for process in self.processes.values():
            if process.poll() is None:
                peaks = re.findall(r"^VmHWM:\s+(\d+) kB$", Path(f"/proc/{process.pid}/status").read_text(), re.MULTILINE)
                self._peak_bytes = max([self._peak_bytes, *(int(kib) << 10 for kib in peaks)])
        return self._peak_bytes

    def take_peak_bytes(self) -> int:
        """Returns `peak_bytes`, and starts a new measurement."""
        peak_bytes, self._peak_bytes = self.peak_bytes(), 0
        for process in self.processes.values():
            Path(f"/proc/{process.pid}/clear_refs").write_text("5")
        return peak_bytes

    def resize(self, cgroup_bytes: int) -> None:
        """Changes the memory limit of the running nodes."""
        self.limit = replace(self.limit, cgroup_bytes=cgroup_bytes)
        for group in self.cgroups.values():
            set_memory_limit(group, cgroup_bytes)

    def _tries_to_replace(self, node: int) -> bool:
        self.require_running()
        return self.succeeds("member", "replace", str(node), "--timeout=60s")


def was_out_of_memory(group: Path) -> bool:
    events = next(path for path in (group / "memory.oom_control", group / "memory.events") if path.exists())
    return not re.search(r"^oom_kill 0$", events.read_text(), re.MULTILINE)
