"""Builds and downloads the measured programs, and describes them and the machine."""

import os
import platform
import re
import shlex
import shutil
from pathlib import Path

from harness import tools
from harness.processes import ROOT
from interop import java_tools, programs

VALKEY_VERSION = "9.1.0"
NATS_VERSION = "2.15.3"
PYTHON_PACKAGES = ["redis==8.2.1", "hiredis==3.5.0"]
SOURCES = ["*.rs", "*Cargo.toml", "Cargo.lock", "clients/python/*.py", "clients/go/*.go"]


def describe_setup(directory: Path) -> dict[str, str]:
    """What the figures of a section must have in common. The commit is the last one that changed a measured program."""
    if tools.output("git", "status", "--porcelain", "--", *SOURCES):
        raise SystemExit("the sources have uncommitted changes; commit them, because the figures name their commit")
    processor = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "commit": tools.output("git", "log", "-1", "--format=%H", "--", *SOURCES)[:8],
        "processor": re.sub(r"\((R|TM)\)| (CPU|Processor)\b| @", "", processor[1]) if processor else platform.machine(),
        "cores": str(len(os.sched_getaffinity(0))),
        "memory": f"{os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE') / 2**30:.0f} GiB",
        "linux": ".".join(platform.release().split(".")[:2]),
        "file_system": tools.output("findmnt", "--noheadings", "--output=FSTYPE", "--target", directory).split()[-1],
        "etcd": tools.output("go", "list", "-m", "-f={{.Version}}", "go.etcd.io/etcd/server/v3", cwd=programs.HERE / "etcd").strip("v\n"),
        "zookeeper": java_tools.ZOOKEEPER_VERSION,
        "valkey": VALKEY_VERSION,
        "nats": NATS_VERSION,
    }


def build_nats(directory: Path) -> None:
    module = f"github.com/nats-io/nats-server/v2@v{NATS_VERSION}"
    tools.output("go", "install", module, env={"GOBIN": str(directory), "CGO_ENABLED": "0"}, downloads=True)


def prepare(directory: Path) -> dict[str, str]:
    """Puts the files that the commands name into `directory`, and returns the environment of the commands."""
    # One build of both programs would enable the load generator's features in the server's dependencies.
    holdfast, bench = tools.build_holdfast("--release", "--locked"), tools.build_bench()
    programs.build_etcd()
    programs.go_build("etcd", "./load", "etcd-load")
    programs.go_build("native_go", "./load", "native-load")
    valkey = tools.conda(f"valkey-server={VALKEY_VERSION}")
    nats = tools.cached(f"nats-{NATS_VERSION}", build_nats)
    jars = Path(java_tools.zookeeper_class_path().split(":")[0]).parent
    shutil.copytree(jars, directory / "jars", dirs_exist_ok=True)
    (directory / "plots").mkdir(exist_ok=True)

    key = directory / "data.key"
    if not key.exists():
        tools.output(holdfast, "backup", "keygen", key)
    # `compare` alternates between binaries, so each setting gets a script that stands for one.
    for name, setting in {"plain": [], "encrypted": [f"HOLDFAST_DATA_KEY_FILE={key}"]}.items():
        script = directory / name / "holdfast"
        script.parent.mkdir(exist_ok=True)
        script.write_text(f'#!/bin/sh\nexec {shlex.join(["env", *setting, str(holdfast)])} "$@"\n')
        script.chmod(0o755)

    return {
        **os.environ,
        "HOLDFAST": str(holdfast),
        "PATH": os.pathsep.join(map(str, [bench.parent, programs.BIN, valkey, nats, os.environ["PATH"]])),
        "PYTHONPATH": os.pathsep.join(map(str, [ROOT / "clients/python", *map(tools.pip, PYTHON_PACKAGES)])),
        "PYTHONDONTWRITEBYTECODE": "1",
    }
