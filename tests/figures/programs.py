"""Builds and downloads the measured programs, and describes them and the machine."""

import functools
import os
import platform
import re
import shutil
from collections.abc import Callable
from pathlib import Path

from harness import tools
from harness.processes import ROOT
from interop import java_tools, programs
from logs import brokers

# The sources of the servers and of the load generators.
SOURCES = ["*.rs", "*Cargo.toml", "Cargo.lock", "tests/interop/etcd/load", "tests/interop/kafka/load", "tests/logs"]


def version(file: Path, pattern: str) -> str:
    """The version that follows `pattern` in a list of dependencies."""
    return str(re.findall(pattern + r"([\d.]+)", file.read_text())[0])


def describe_setup(directory: Path) -> dict[str, str]:
    """What all figures must have in common. The commit is the last one that changed a measured program."""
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
        "etcd": version(programs.HERE / "etcd/go.mod", "go.etcd.io/etcd/server/v3 v"),
        "zookeeper": java_tools.ZOOKEEPER_VERSION,
        "kafka": version(brokers.LOAD / "dependencies.txt", "kafka-clients:"),
        **{crate: version(ROOT / "Cargo.lock", f'name = "{crate}"\nversion = "') for crate in ("raft-engine", "okaywal")},
    }


def environment(directory: Path) -> dict[str, str]:
    """The environment of the commands that run in `directory`."""
    return {**os.environ, "PATH": f"{directory / 'bin'}{os.pathsep}{os.environ['PATH']}"}


def install(directory: Path, *built: Path) -> None:
    """Copies programs to the commands' PATH, so that no later build replaces them during the measurement."""
    (directory / "bin").mkdir(exist_ok=True)
    for program in built:
        shutil.copy(program, directory / "bin")


def wal(_directory: Path) -> None:
    tools.output("cargo", "bench", "--features", "rivals", "--bench", "append-rivals", "--no-run")


@functools.cache
def holdfast(directory: Path) -> None:
    # One build of both programs would enable the load generator's features in the server's dependencies.
    install(directory, tools.build_holdfast("--release", "--locked"))
    install(directory, tools.build_bench())


def kafka(_directory: Path) -> None:
    brokers.download()


@functools.cache
def etcd(directory: Path) -> None:
    install(directory, programs.go_build("etcd", "go.etcd.io/etcd/server/v3", "etcd"), programs.go_build("etcd", "./load", "etcd-load"))


@functools.cache
def zookeeper(directory: Path) -> None:
    shutil.copytree(Path(java_tools.zookeeper_class_path().split(":")[0]).parent, directory / "jars", dirs_exist_ok=True)


def fault_injection(_directory: Path) -> None:
    if missing := [name for name in ("unshare", "ip", "iptables", "mkfs.ext4") if not shutil.which(name)]:
        raise tools.Unavailable(f"install {', '.join(missing)}")
    if os.geteuid() != 0:
        raise tools.Unavailable("only root can inject faults")


NEEDS: dict[str, list[Callable[[Path], None]]] = {
    "write-ahead-log": [wal],
    "logs": [holdfast, kafka],
    "kafka-client": [holdfast, kafka],
    "kafka-transactions": [holdfast, kafka],
    "keys-and-locks": [holdfast, etcd, zookeeper],
    "failures": [fault_injection, holdfast, etcd, zookeeper],
    "kubernetes": [holdfast, etcd],
    "scale": [holdfast],
}


def prepare(section: str, directory: Path) -> None:
    """Provides the programs and files that the commands of a section need in `directory`."""
    for provide in NEEDS[section]:
        provide(directory)
