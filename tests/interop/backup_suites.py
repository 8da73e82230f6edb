"""Our own tests of continuous backup and point-in-time restore, against real S3 servers."""

import os
from collections.abc import Callable
from pathlib import Path

import tools
from sandbox import Job
from suites import Options, script

MINIO = "minio-server=2025.01.20.14.49.07"
SEAWEEDFS = "seaweedfs=4.18"
AZURITE = "azurite@3.37.0"
ENV = {"PYTHONPATH": os.fspath(tools.ROOT / "clients" / "python")}


def minio() -> Path:
    return tools.conda(MINIO) / "bin" / "minio"


def azurite() -> Path:
    install = ["npm", "install", "--silent", "--ignore-scripts", AZURITE, "--prefix"]
    prefix = tools.cached(AZURITE.replace("@", "-"), lambda prefix: tools.output(*install, prefix, downloads=True))
    return prefix / "node_modules" / ".bin" / "azurite-blob"


def stores(_: Options) -> list[Job]:
    programs = {"minio": minio(), "seaweedfs": tools.conda(SEAWEEDFS) / "bin" / "weed"}
    jobs = [Job(name, script("backup_stores.py", program), 900, env=ENV) for name, program in programs.items()]
    return [*jobs, Job("providers", script("backup_providers.py", minio(), azurite()), 900, env=ENV)]


def faults(options: Options) -> list[Job]:
    python = tools.python_environment("kazoo") / "bin" / "python"
    command = [python, *script("backup_faults.py", minio(), str(options.seed), str(options.scale))[1:]]
    return [Job("faults", command, 900 + 1800 * options.scale, env=ENV)]


def recovery(options: Options) -> list[Job]:
    arguments = [minio(), options.bench or tools.build_bench(), tools.CACHE, str(options.scale)]
    return [
        Job(name, script("backup_recovery.py", *map(str, arguments), name), 900 + 1800 * options.scale, env=ENV, is_exclusive=True)
        for name in ("recovery-point", "follow-cost", "restore-time")
    ]


def kubernetes(_: Options) -> list[Job]:
    return [Job("kubernetes", script("backup_kubernetes.py", minio(), tools.conda(tools.KUBERNETES)), 1200)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {
    "backup-stores": stores,
    "backup-faults": faults,
    "backup-recovery": recovery,
    "backup-kubernetes": kubernetes,
}
