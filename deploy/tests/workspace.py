"""All that a check creates outside its namespaces: a directory, and a cgroup in each hierarchy. They are removed even after SIGKILL."""

import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.checks import require

# The name of the cgroup2 hierarchy. A version 1 hierarchy has the name of its controllers.
UNIFIED = ""
# The weight of four threads. By default, all processes of a check together would get as much time as one thread of a build.
CPU_SHARES = 4 * 1024

# Waits until the check has closed the pipe or died. It takes the directory and the cgroups, with the unified one first.
# runc freezes a container while it changes its limits, and a frozen process does not exit.
CLEAN_UP = """
read -r _
work=$1
shift
echo 1 >"$1/cgroup.kill"
while grep -q 'populated 1' "$1/cgroup.events"; do
    find "$@" -name freezer.state | while read -r state; do echo THAWED >"$state"; done
    sleep 0.1
done
find "$@" -depth -type d -exec rmdir {} +
rm -rf --one-file-system "$work"
"""


def hierarchies() -> dict[str, tuple[str, str]]:
    """The mount point of each mounted cgroup hierarchy, and this process's cgroup in it. The unified hierarchy is first."""
    mounts = [line.split()[1:4] for line in Path("/proc/self/mounts").read_text().splitlines()]
    found: dict[str, tuple[str, str]] = {}
    for name, own in sorted(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines()):
        for target, kind, options in mounts:
            if (kind == "cgroup2" and name == UNIFIED) or (kind == "cgroup" and f",{name}," in f",{options},"):
                found.setdefault(name, (target, own))
    require(UNIFIED in found, "this check needs a mounted cgroup2 file system")
    return found


def child_cgroups(name: str) -> list[Path]:
    """The paths of a child of this process's cgroups, so that the caller's limits still apply. The unified one is first."""
    return [Path(target + own, name) for target, own in hierarchies().values()]


def create_cgroups(cgroups: list[Path]) -> None:
    for cgroup in cgroups:
        cgroup.mkdir()
        # A version 1 cpuset admits no process until it has processors and memory.
        if (cgroup / "cpuset.effective_cpus").exists():
            for name in ("cpuset.cpus", "cpuset.mems"):
                (cgroup / name).write_text((cgroup.parent / name).read_text())


def join_cgroups(work: Path) -> None:
    """Moves this process into the cgroups of the workspace `work`."""
    for cgroup in child_cgroups(work.name):
        (cgroup / "cgroup.procs").write_text("0")


@contextmanager
def workspace() -> Iterator[Path]:
    """Creates the directory and the cgroups. A process in another session removes them, so that no signal can prevent it."""
    work = Path(tempfile.gettempdir(), f"holdfast-deploy-{uuid.uuid4().hex[:8]}")
    cgroups = child_cgroups(work.name)
    with subprocess.Popen(["sh", "-c", CLEAN_UP, "clean-up", work, *cgroups], stdin=subprocess.PIPE, start_new_session=True):
        work.mkdir(mode=0o700)
        create_cgroups(cgroups)
        for shares in filter(Path.exists, (cgroup / "cpu.shares" for cgroup in cgroups)):
            shares.write_text(str(CPU_SHARES))
        yield work
