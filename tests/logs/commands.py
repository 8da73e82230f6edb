"""Times shell pipelines of the CLI."""

import shlex
import time
from collections.abc import Iterable
from pathlib import Path

from harness.cluster import Cluster
from harness.processes import run

TIMEOUT_S = 600


def cli(cluster: Cluster, *arguments: object) -> str:
    """A client command as shell text."""
    return shlex.join(cluster.client_command(*map(str, arguments)))


def append_lines(cluster: Cluster, log: str, lines: Path, *flags: str) -> str:
    return f"{cli(cluster, 'log', 'append', log, '--lines', *flags)} <{shlex.quote(str(lines))} >/dev/null"


def time_shell(script: str) -> tuple[float, str]:
    """The seconds and the output of a script, in which every command must succeed."""
    begun = time.perf_counter()
    output = run("bash", "-e", "-o", "pipefail", "-c", script, timeout_s=TIMEOUT_S)
    return time.perf_counter() - begun, output


def write_lines(path: Path, lines: Iterable[str]) -> None:
    with path.open("w") as file:
        file.writelines(f"{line}\n" for line in lines)


def stored_messages(cluster: Cluster, prefix: str) -> dict[str, int]:
    """The number of messages in each log under a prefix."""
    return {log["name"]: log["messages"] for log in cluster.cli("log", "list", "--prefix", prefix)["logs"]}
