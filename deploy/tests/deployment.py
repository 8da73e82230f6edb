"""Shared by the deployment checks: their entry point, mounts, and the recipes of the manual."""

import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from harness import sandbox
from harness.checks import Failure, exit_on_failure, require
from harness.processes import ROOT, WORK, run
from seccomp import block_io_uring
from workspace import join_cgroups, workspace

BLOCKS_IO_URING = "DEPLOY_BLOCK_IO_URING" in os.environ


def main(check: Callable[..., None]) -> None:
    """Runs `check(*files)` in a sandbox, where it can use the real ports and paths. The files are the script's arguments."""
    files = [Path(argument).resolve() for argument in sys.argv[1:]]
    with exit_on_failure():
        if sandbox.IS_INSIDE:
            join_cgroups(WORK)
            if BLOCKS_IO_URING:
                block_io_uring()
            check(*files)
            return
        require(sandbox.is_available(), "this check creates namespaces and needs root")
        with workspace() as work:
            sys.exit(sandbox.run([sys.executable, "-u", os.path.abspath(sys.argv[0]), *files], work))


def version(program: Path) -> str:
    return run(program, "--version").split()[1]


def supported_level(program: Path) -> int:
    """The highest feature level of a program."""
    return int(run(program, "--version").split()[-1].rstrip(")"))


def tool(name: str) -> str:
    """The absolute path of a program."""
    path = shutil.which(name)
    if path is None:
        raise Failure(f"{name} is not installed; run this check through scripts/check-deploy")
    return path


def mount_tmpfs(path: Path, options: str) -> None:
    path.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", options, "tmpfs", path)


def documented(marker: str, language: str = "sh", source: Path = ROOT) -> str:
    """The code block of the manual in `source` that contains `marker`, on whichever page it is."""
    pages = (page.read_text() for page in sorted(source.glob("docs/**/*.md")))
    blocks = (rest.split("```")[0] for page in pages for rest in page.split(f"```{language}\n")[1:])
    found = next((block for block in blocks if marker in block), None)
    if found is None:
        raise Failure(f"no code block of the manual contains `{marker}`")
    return found
