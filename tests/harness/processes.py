"""Commands, and background processes with logs."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.checks import LOGS, TIMEOUT_S, Failure, require, wait_until

Argument = str | Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# The default directory for logs and data. A sandbox has its own, which is deleted afterward.
WORK = Path(os.environ.get("SANDBOX_WORK", TARGET))


def clear_settings() -> None:
    """Keeps the caller's endpoints, credentials and settings from the nodes and clients that this process starts."""
    for name in [name for name in os.environ if name.startswith("HOLDFAST_")]:
        del os.environ[name]


def attempt(*command: Argument, stdin: str = "", timeout_s: float | None = TIMEOUT_S, **options: Any) -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail, and captures its output. `options` are those of `subprocess.run`."""
    try:
        return subprocess.run(command, check=False, input=stdin, capture_output=True, text=True, timeout=timeout_s, **options)
    except subprocess.TimeoutExpired as expired:
        raise Failure(f"`{' '.join(map(str, command))}` did not finish within {timeout_s} s") from expired


def describe(done: subprocess.CompletedProcess[str]) -> str:
    return f"`{' '.join(map(str, done.args))}` exited with {done.returncode}:\n{done.stdout}{done.stderr}"


def run(*command: Argument, **options: Any) -> str:
    """The output of a command that must succeed. `options` are those of `attempt`."""
    done = attempt(*command, **options)
    require(done.returncode == 0, describe(done))
    return done.stdout


def require_error(error: str, *command: Argument, **options: Any) -> None:
    """Runs a command that must fail with `error` in its message."""
    done = attempt(*command, **options)
    require(done.returncode != 0 and error in done.stderr, f"expected the error `{error}`, but {describe(done)}")


class Process(subprocess.Popen[str]):
    """A background process that runs in `directory`, and appends its output to `NAME.log` there. `options` are those of `Popen`."""

    def __init__(self, name: str, *command: Argument, directory: Path = WORK, **options: Any) -> None:
        self.name, self.log = name, directory / f"{name}.log"
        LOGS.add(self.log)
        with self.log.open("a") as log:
            defaults: dict[str, Any] = {"cwd": directory, "stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "text": True}
            super().__init__(command, **defaults | options)

    def output(self) -> str:
        """The log, including that of earlier processes with this name."""
        return self.log.read_text(errors="replace")

    def require_running(self) -> None:
        require(self.poll() is None, f"{self.name} exited with {self.returncode}")

    def wait_for_output(self, text: str, timeout_s: float = TIMEOUT_S) -> None:
        wait_until(f"{self.name} prints `{text}`", lambda: self.poll() is not None or text in self.output(), timeout_s)
        self.require_running()

    def kill(self) -> None:
        """Sends SIGKILL, and waits until the process has exited."""
        super().kill()
        self.wait()

    def stop(self, request: signal.Signals = signal.SIGTERM) -> None:
        """Asks the process to finish, and requires that it succeeds."""
        self.send_signal(request)
        wait_until(f"{self.name} exits", lambda: self.poll() is not None)
        require(self.returncode == 0, f"{self.name} exited with {self.returncode} after {request.name}")


@contextmanager
def paused(*processes: Process) -> Iterator[None]:
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    yield
    for process in processes:
        process.send_signal(signal.SIGCONT)
