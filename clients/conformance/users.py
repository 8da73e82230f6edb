"""A node that enforces permissions, and its users. The manual is the only source of their permissions."""

import itertools
import re
from collections.abc import Sequence
from pathlib import Path

from clusters import Cluster, require

MANUAL = Path(__file__).resolve().parents[2] / "docs" / "operations" / "authentication.md"
PASSWORD = "the first password"
ADMINISTRATOR = {"user": "root", "password": PASSWORD}
_NUMBERS = itertools.count(1)


def secure(cluster: Cluster) -> int:
    """Launches a cluster, and enables authentication. Returns its leader."""
    leader, password = cluster.launch(), cluster.directory / "password"
    password.write_text(PASSWORD)
    cluster.run("user", "add", "root", "--role=admin", f"--new-password-file={password}")
    cluster.client_flags = ["--user=root", f"--password-file={password}"]
    return leader


def grants(task: str, name: str) -> list[list[str]]:
    """The arguments of `holdfast role grant` for each permission that the manual lists for a task."""
    row = "".join(re.findall(rf"^\| \[{re.escape(task)}\].*", MANUAL.read_text(encoding="utf-8"), re.MULTILINE))
    found = re.findall(r"`([a-z,]+)` on the (lock|key|prefix) `(\S+)`", row)
    require(found, f"{MANUAL} lists no permissions for the task {task!r}")
    flags = {"lock": ["--locks", "--name"], "key": ["--name"], "prefix": ["--prefix"]}
    return [[verbs, *flags[kind], target.replace("NAME", name)] for verbs, kind, target in found]


class User:
    """A new user with exactly the permissions of `tasks`."""

    def __init__(self, cluster: Cluster, tasks: Sequence[str], name: str) -> None:
        self.name = f"user-{next(_NUMBERS)}"
        self.password_file = cluster.directory / f"{self.name}.password"
        self._next_file = cluster.directory / f"{self.name}.next"
        self._cluster = cluster
        self.password_file.write_text(PASSWORD)
        for task in tasks:
            for grant in grants(task, name):
                cluster.run("role", "grant", self.name, *grant)
        cluster.run("user", "add", self.name, f"--role={self.name}", f"--new-password-file={self.password_file}")

    def change_password(self) -> None:
        self._next_file.write_text("the second password")
        self._cluster.run("user", "password", self.name, f"--new-password-file={self._next_file}")

    def replace_password_file(self) -> None:
        self._next_file.replace(self.password_file)
