"""Runs the commands, and keeps the output of each in a file, so that an interrupted measurement can be resumed."""

import json
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness.processes import ROOT

from figures.commands import BENCH, Command


class Unusable(Exception):
    """The results of a section cannot be completed or published."""


class Results:
    """The results in one directory. All of them have the same setup."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def setup(self) -> dict[str, str]:
        return dict(self.read("setup") or {})

    def origin(self) -> str:
        return "Commit {commit}, on {cores} {processor} cores, Linux {linux} and {file_system}.".format_map(self.setup())

    def require_setup(self, setup: Mapping[str, str]) -> None:
        """Records the setup of a new directory, or checks that it has not changed."""
        stored = self.setup()
        if not stored:
            self.write("setup", setup)
        elif changes := [f"{name} was {stored.get(name)}, now {now}" for name, now in setup.items() if stored.get(name) != now]:
            raise Unusable(f"the results in {self.directory} have another setup ({'; '.join(changes)}); --again discards them")

    def discard(self) -> None:
        """Deletes the results and their setup."""
        for path in self.directory.glob("*.json"):
            path.unlink()

    def has(self, command: Command) -> bool:
        """Whether the command has run with its present command line."""
        return (self.read(command.name) or {}).get("line") == command.line

    def output(self, name: str) -> str:
        return str(self.read(name)["output"])

    def reports(self, name: str) -> list[Any]:
        return [json.loads(line) for line in self.output(name).splitlines()]

    def report(self, name: str) -> Any:
        (report,) = self.reports(name)
        return report

    def log(self, command: Command) -> Path:
        return self.directory / f"{command.name}.log"

    def measure(self, command: Command, environment: Mapping[str, str]) -> bool:
        """Runs a command, and returns whether it has a result. A command that fails loses its earlier result."""
        words = shlex.split(command.line)
        if words[0] == BENCH:
            words.append("--json")
        elif words[0].endswith(".py"):
            words[:1] = [sys.executable, str(ROOT / words[0])]
        elif words[0] == "cargo":
            words[2:2] = [f"--manifest-path={ROOT / 'Cargo.toml'}"]
            words += ["--json", f"--dir={self.directory}"]
        self.path(command.name).unlink(missing_ok=True)
        with self.log(command).open("w") as log:
            done = subprocess.run(words, check=False, cwd=self.directory, env=environment, stdout=subprocess.PIPE, stderr=log, text=True)
        is_complete = done.returncode in ((0, 1) if command.is_judged else (0,)) and bool(done.stdout)
        if is_complete:
            self.write(command.name, {"line": command.line, "output": done.stdout})
        return is_complete

    def path(self, name: str) -> Path:
        return self.directory / f"{name}.json"

    def read(self, name: str) -> Any:
        return json.loads(self.path(name).read_text()) if self.path(name).exists() else None

    def write(self, name: str, value: object) -> None:
        partial = self.directory / f"{name}.partial"
        partial.write_text(json.dumps(value))
        partial.replace(self.path(name))
