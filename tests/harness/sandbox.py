"""Runs a command in its own network, process and mount namespaces, which needs root.

The command can therefore use fixed ports and paths, reaches only loopback, and leaves no process or mount behind.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.processes import Argument, attempt

UNSHARE = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]
# The shell stays process 1, where it reaps orphans and leaves signals to the command's own processes.
INIT = ["bash", "-c", 'ip link set lo up && "$@"; exit', "init"]
# etcd and holdfast read settings from these variables, and a proxy is not reachable.
REMOVED_VARIABLES = re.compile(r"(?i)ETCD|HOLDFAST_|.*_proxy$")
IS_INSIDE = "SANDBOX_WORK" in os.environ


def is_available() -> bool:
    return bool(shutil.which("unshare")) and attempt(*UNSHARE, *INIT, "true").returncode == 0


def run(command: Sequence[Argument], work: Path, cwd: Path | None = None, env: Mapping[str, str] | None = None, **options: Any) -> int:
    """Returns the exit code. `work` becomes the command's `processes.WORK`, and its working directory by default.

    `env` adds variables, and `options` are those of `subprocess.run`.
    """
    variables = {name: value for name, value in os.environ.items() if not REMOVED_VARIABLES.match(name)}
    variables.update(env or {}, SANDBOX_WORK=str(work), PYTHONDONTWRITEBYTECODE="1")
    wrapped = [*UNSHARE, *INIT, *command]
    return subprocess.run(wrapped, check=False, cwd=cwd or work, env=variables, stdin=subprocess.DEVNULL, **options).returncode
