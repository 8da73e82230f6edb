"""Builds holdfast's programs, and downloads other programs from their registries into a cache under the target directory."""

import hashlib
import json
import os
import re
import shutil
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from harness.processes import ROOT, TARGET, Argument, attempt, describe

CACHE = TARGET / "tools"


class Unavailable(Exception):
    """A tool is missing or a download failed, which says nothing about holdfast."""


def output(*command: Argument, cwd: Path = ROOT, env: Mapping[str, str] | None = None, downloads: bool = False) -> str:
    """Runs a step of a build without a time limit. A failure ends the script, unless the step `downloads`."""
    if not shutil.which(command[0]):
        raise Unavailable(f"{command[0]} is not installed")
    done = attempt(*command, timeout_s=None, cwd=cwd, env={**os.environ, **(env or {})})
    if done.returncode != 0:
        raise Unavailable(describe(done)) if downloads else SystemExit(describe(done))
    return done.stdout


def digest(*texts: str) -> str:
    return hashlib.sha256("\0".join(texts).encode()).hexdigest()[:8]


def cached(name: str, install: Callable[[Path], object]) -> Path:
    """The cache directory `name`, which `install` fills the first time."""
    directory = CACHE / name
    if not (directory / "complete").exists():
        shutil.rmtree(directory, ignore_errors=True)
        CACHE.mkdir(parents=True, exist_ok=True)
        install(directory)
        (directory / "complete").touch()
    return directory


def cargo_executables(*arguments: str, cwd: Path = ROOT, env: Mapping[str, str] | None = None) -> list[Path]:
    """The programs that a cargo command builds, in the order of their names."""
    messages = map(json.loads, output("cargo", *arguments, "--message-format=json-render-diagnostics", cwd=cwd, env=env).splitlines())
    return sorted((Path(message["executable"]) for message in messages if message.get("executable")), key=lambda program: program.name)


def build_holdfast(*flags: str) -> Path:
    return cargo_executables("build", "--package=holdfast-server", "--bin=holdfast", *flags)[0]


def build_bench() -> Path:
    return cargo_executables("build", "--release", "--locked", "--package=bench", "--bin=holdfast-bench")[0]


def conda(*packages: str) -> Path:
    """The directory with the programs of these conda-forge packages."""
    create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge", *packages, "--prefix"]
    return cached("+".join(packages).replace("=", "-"), lambda prefix: output(*create, prefix, downloads=True)) / "bin"


def pip(requirement: str) -> Path:
    """A directory with a package from PyPI, for the module path. Its programs are in `bin`."""
    install = [sys.executable, "-m", "pip", "install", "--quiet", requirement, "--target"]
    name = f"{requirement.replace('==', '-')}-{sys.implementation.cache_tag}"
    return cached(name, lambda directory: output(*install, directory, downloads=True))


def debian(package: str) -> Path:
    """A directory with the files of a Debian package, and of those dependencies that are not installed. No service is started."""

    def download(prefix: Path) -> None:
        plan = output("apt-get", "install", "--simulate", "--no-install-recommends", "--reinstall", package, downloads=True)
        output("apt-get", "download", *re.findall(r"^Inst (\S+)", plan, re.MULTILINE), cwd=prefix, downloads=True)

    def install(prefix: Path) -> None:
        prefix.mkdir()
        try:
            download(prefix)
        except Unavailable:
            output("apt-get", "update", downloads=True)
            download(prefix)
        for archive in prefix.glob("*.deb"):
            output("dpkg-deb", "--extract", archive, prefix)
            archive.unlink()

    return cached(f"debian-{package}", install)
