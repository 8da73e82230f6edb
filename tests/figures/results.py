"""Runs the commands, and keeps the output of each run in a file, so that it can be published later and from another commit."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness.processes import ROOT

from figures.commands import BENCH, CHECK_LOGS, Command

# A run that takes this many times its expected duration has hung.
TIMEOUT_FACTOR = 3
# The time in which a stopped command may remove its servers and their data.
CLEANUP_S = 20


class Unusable(Exception):
    """The results cannot be completed or published."""


def execute(words: list[str], timeout_s: float, **options: Any) -> int | None:
    """The exit code of a command, or None after the timeout. No process of its group outlives the call."""
    process = subprocess.Popen(words, stdin=subprocess.DEVNULL, start_new_session=True, **options)
    try:
        return process.wait(timeout_s)
    except subprocess.TimeoutExpired:
        return None
    finally:
        for request in (signal.SIGTERM, signal.SIGKILL):
            with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(process.pid, request)
                process.wait(CLEANUP_S)


class Results:
    """The results in one directory. All of them have the same setup."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def setup(self) -> dict[str, str]:
        return dict(self.read("setup") or {})

    def require_setup(self, setup: Mapping[str, str]) -> None:
        """Records the setup of a directory without results, or checks that it has not changed."""
        stored = self.setup()
        if not any(self.directory.glob("*.*.json")):
            self.write("setup", setup)
        elif changes := [f"{name} was {stored.get(name)}, now {now}" for name, now in setup.items() if stored.get(name) != now]:
            raise Unusable(
                f"the results in {self.directory} have another setup ({'; '.join(changes)}); "
                "publish them with --publish, or discard all of them with --again"
            )

    def discard(self, commands: Iterable[Command]) -> None:
        for command in commands:
            for path in self.directory.glob(f"{command.name}.*.json"):
                path.unlink()

    def has(self, command: Command, number: int) -> bool:
        """Whether a run of the command has a result with its present command line."""
        return (self.read(f"{command.name}.{number}") or {}).get("line") == command.line

    def runs(self, command: Command) -> list[Any]:
        """The `line` and the `report` of each stored run of the command, even if the command line has changed since."""
        return [json.loads(path.read_text()) for path in sorted(self.directory.glob(f"{command.name}.*.json"))]

    def reports(self, *commands: Command) -> list[Any]:
        return [run["report"] for command in commands for run in self.runs(command)]

    def log(self, command: Command, number: int) -> Path:
        return self.directory / f"{command.name}.{number}.log"

    def measure(self, command: Command, number: int, environment: Mapping[str, str]) -> bool:
        """Runs a command once, and returns whether it has a result. A run that fails loses its earlier result."""
        words, directory = shlex.split(command.line), self.directory
        if words[0] == BENCH:
            words.append("--json")
        elif words[0] == CHECK_LOGS:
            words = [sys.executable, str(ROOT / CHECK_LOGS), *words[1:], "--json", f"--bin={directory / 'bin'}", f"--data={directory}"]
        elif words[0].endswith(".py"):
            words[:1] = [sys.executable, str(ROOT / words[0])]
        elif words[0] == "cargo":
            # Cargo finds its configuration from the current directory.
            words, directory = [*words, "--json", f"--dir={self.directory}"], ROOT
        name, log = f"{command.name}.{number}", self.log(command, number)
        output, timeout_s = log.with_suffix(".out"), TIMEOUT_FACTOR * command.seconds
        self.path(name).unlink(missing_ok=True)
        with output.open("w") as stdout, log.open("w") as stderr:
            try:
                code = execute(words, timeout_s, cwd=directory, env=environment, stdout=stdout, stderr=stderr)
                if code not in ((0, 1) if command.is_judged else (0,)):
                    raise Unusable(f"it did not finish within {timeout_s} s" if code is None else f"it exited with {code}")
                report = json.loads(output.read_text())
            except (OSError, ValueError, Unusable) as error:
                print(f"the command has no result: {error}", file=stderr)
                return False
        self.write(name, {"line": command.line, "report": report})
        output.unlink()
        return True

    def path(self, name: str) -> Path:
        return self.directory / f"{name}.json"

    def read(self, name: str) -> Any:
        return json.loads(self.path(name).read_text()) if self.path(name).exists() else None

    def write(self, name: str, value: object) -> None:
        partial = self.directory / f"{name}.partial"
        partial.write_text(json.dumps(value))
        partial.replace(self.path(name))
