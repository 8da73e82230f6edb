"""Our own tests of continuous backup and point-in-time restore, against real S3 servers."""

from collections.abc import Callable
from pathlib import Path

from harness import tools

from interop import programs
from interop.jobs import Job, Options, script

MINIO = "minio-server=2025.01.20.14.49.07"
SEAWEEDFS = "seaweedfs=4.18"
AZURITE = "azurite@3.37.0"
BAD_LINK_BYTES = 2_000_000_000


def minio() -> Path:
    return tools.conda(MINIO) / "minio"


def azurite() -> Path:
    install = ["npm", "install", "--silent", "--ignore-scripts", AZURITE, "--prefix"]
    prefix = tools.cached(AZURITE.replace("@", "-"), lambda prefix: tools.output(*install, prefix, downloads=True))
    return prefix / "node_modules" / ".bin" / "azurite-blob"


def stores(_: Options) -> list[Job]:
    servers = {"minio": minio(), "seaweedfs": tools.conda(SEAWEEDFS) / "weed"}
    jobs = [Job(name, script("backup.stores", program), 900) for name, program in servers.items()]
    return [*jobs, Job("providers", script("backup.providers", minio(), azurite()), 900)]


def bad_link(options: Options) -> list[Job]:
    command = script("backup.bad_link", minio(), programs.LOGS.parent, str(round(BAD_LINK_BYTES * options.scale)))
    return [Job("bad-link", command, 900 + 1800 * options.scale)]


def faults(options: Options) -> list[Job]:
    python = programs.python_environment("kazoo") / "bin" / "python"
    command = script("backup.faults", minio(), str(options.seed), str(options.scale), python=python)
    return [Job("faults", command, 900 + 1800 * options.scale)]


def recovery(options: Options) -> list[Job]:
    arguments = [minio(), options.bench or tools.build_bench(), programs.LOGS.parent, str(options.scale)]
    return [
        Job(name, script("backup.recovery", *map(str, arguments), name), 900 + 1800 * options.scale, is_exclusive=True)
        for name in ("recovery-point", "follow-cost", "restore-time")
    ]


def kubernetes(_: Options) -> list[Job]:
    return [Job("kubernetes", script("backup.namespace", minio(), tools.conda(programs.KUBERNETES)), 1200)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {
    "backup-stores": stores,
    "backup-bad-link": bad_link,
    "backup-faults": faults,
    "backup-recovery": recovery,
    "backup-kubernetes": kubernetes,
}
