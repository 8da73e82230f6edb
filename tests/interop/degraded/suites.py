"""Real clients in the conditions of `holdfast-bench degraded`, which starts the clusters and injects the faults."""

import shlex
from collections.abc import Callable
from pathlib import Path

from harness import tools

from interop import programs
from interop.jobs import BIN_PLACEHOLDER, Job, Options, script

# These conditions run once for each disk backend.
DISK_CONDITIONS = [
    "flush-2s",
    "flush-800ms",
    "flush-300ms",
    "stalls",
    "stalls-one-node",
    "long-stall",
    "long-stall-one-node",
    "hung-leader-disk",
    "hung-follower-disk",
]
OTHER_CONDITIONS = ["pauses", "link-drops", "leader-crash", "leader-hang"]


def degraded(options: Options) -> list[Job]:
    bench = options.bench or tools.build_bench()
    arguments = [tools.conda(programs.KUBERNETES), programs.python_environment("kazoo") / "bin" / "python"]

    def job(name: str, *selection: str) -> Job:
        clients = shlex.join(map(str, script("degraded.clients", name, *arguments)))
        once = ["--systems=holdfast", f"--holdfast={BIN_PLACEHOLDER}/holdfast", "--rounds=1", "--failovers=1"]
        logs = f"--logs={programs.LOGS / 'degraded' / 'nodes'}"
        command: list[str | Path] = [bench, "degraded", *selection, *once, logs, f"--command={clients}"]
        return Job(name, command, 1200)

    jobs = [job(name, f"--conditions={name}") for name in OTHER_CONDITIONS]
    return jobs + [
        job(f"{name}-{io}", f"--conditions={name}", f"--backends={io}") for name in DISK_CONDITIONS for io in ("uring", "syscall")
    ]


SUITES: dict[str, Callable[[Options], list[Job]]] = {"degraded": degraded}
