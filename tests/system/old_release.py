"""Builds an earlier release from this repository's git history, once, into a cache under target/."""

import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from harness import tools
from harness.processes import ROOT, TARGET, attempt, run

# 0.1.6, the only release whose programs must keep working.
COMMIT = "ae369e1f"
PROGRAMS = ("holdfast", "holdfast-bench")


@dataclass(frozen=True)
class Release:
    """A directory with a release's `holdfast` and `holdfast-bench`, and its client libraries in `python` and `go`."""

    path: Path

    @property
    def program(self) -> str:
        return str(self.path / "holdfast")

    @property
    def bench(self) -> Path:
        return self.path / "holdfast-bench"

    @property
    def python(self) -> str:
        return str(self.path / "python")

    @property
    def go(self) -> Path:
        return self.path / "go"

    def missing(self) -> list[str]:
        return [name for name in (*PROGRAMS, "python/holdfast_client", "go/go.mod") if not (self.path / name).exists()]


def is_in_history(commit: str) -> bool:
    """False in a shallow clone or a source archive."""
    return attempt("git", "cat-file", "-e", f"{commit}^{{commit}}", cwd=ROOT).returncode == 0


def cached(commit: str) -> Release:
    return Release(TARGET / "releases" / commit)


def workspace_packages(source: Path) -> list[str]:
    """The names of a release's own packages, which differ between releases."""
    metadata = json.loads(run("cargo", "metadata", "--no-deps", "--format-version", "1", cwd=source))
    return [package["name"] for package in metadata["packages"]]


def export(commit: str, source: Path) -> None:
    """Creates the directory `source` with the files of a commit."""
    source.mkdir(parents=True)
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)


def optimized_server(commit: str) -> Path:
    """A release's `holdfast` in its release profile. The cache is per compiler, so that comparisons show only changes of the code."""

    def install(directory: Path) -> None:
        if not is_in_history(commit):
            raise tools.Unavailable(f"the git history does not have the commit {commit}")
        source = directory / "source"
        export(commit, source)
        flags = ["--release", "--locked", "--package=holdfast-server", "--bin=holdfast", f"--target-dir={source / 'target'}"]
        # The sources lie inside this repository, whose compiler wrapper the release may not have.
        if not (source / ".cargo" / "rustc-wrapper").exists():
            flags.append('--config=build.rustc-wrapper=""')
        shutil.copy(tools.cargo_executables("build", *flags, cwd=source)[0], directory)
        shutil.rmtree(source)

    return tools.cached(f"holdfast-{commit}-{tools.digest(tools.output('rustc', '--version'))}", install) / "holdfast"


def build(commit: str) -> None:
    """Fills the cache. The release's own crates are unoptimized; most dependencies are shared with `cargo test`.

    Only Cargo's intermediate files are shared. Their names depend on each crate's version and profile, so the two source trees do
    not overwrite each other, and the finished programs go to a separate directory.
    """
    cache = cached(commit).path
    work = cache.with_suffix(".build")
    shutil.rmtree(work, ignore_errors=True)
    source, done = work / "source", work / "done"
    export(commit, source)
    done.mkdir()

    crates = workspace_packages(source)
    command = ["cargo", "build", "--locked", "--workspace", "--profile", "test", "--target-dir", str(work / "target")]
    command += [f"--bin={name}" for name in PROGRAMS]
    command += [f"--config=profile.test.{setting}" for setting in ("debug=false", 'lto="off"')]
    command += [f"--config=profile.test.package.{crate}.opt-level=0" for crate in crates]
    subprocess.run(command, cwd=source, env=os.environ | {"CARGO_BUILD_BUILD_DIR": str(TARGET), "CARGO_INCREMENTAL": "0"}, check=True)

    for name in PROGRAMS:
        shutil.copy(work / "target" / "debug" / name, done)
    for client in ("python", "go"):
        shutil.copytree(source / "clients" / client, done / client)
    # The rename comes last, so that an interrupted build leaves no partial cache.
    shutil.rmtree(cache, ignore_errors=True)
    done.rename(cache)
    shutil.rmtree(work)
