"""Shared by the deployment checks: their entry point, mounts, and the recipes of the manual."""

import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from harness import sandbox
from harness.checks import Failure, exit_on_failure, require
from harness.processes import ROOT, run


def main(check: Callable[[Path], None]) -> None:
    """Runs `check(program)` in a sandbox, where it can use the real ports and paths. The program is the script's argument."""
    program = Path(sys.argv[1]).resolve()
    with exit_on_failure():
        if sandbox.IS_INSIDE:
            check(program)
            return
        require(sandbox.is_available(), "this check creates namespaces and needs root")
    with tempfile.TemporaryDirectory(prefix="holdfast-deploy-") as work:
        sys.exit(sandbox.run([sys.executable, "-u", os.path.abspath(sys.argv[0]), program], Path(work)))


def tool(name: str) -> str:
    """The absolute path of a program."""
    path = shutil.which(name)
    if path is None:
        raise Failure(f"{name} is not installed; run this check through scripts/check-deploy")
    return path


def mount_tmpfs(path: Path, options: str) -> None:
    path.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", options, "tmpfs", path)


def documented(marker: str, language: str = "sh") -> str:
    """The code block of the manual that contains `marker`, on whichever page it is."""
    pages = (page.read_text() for page in sorted(ROOT.glob("docs/**/*.md")))
    blocks = (rest.split("```")[0] for page in pages for rest in page.split(f"```{language}\n")[1:])
    found = next((block for block in blocks if marker in block), None)
    if found is None:
        raise Failure(f"no code block of the manual contains `{marker}`")
    return found
