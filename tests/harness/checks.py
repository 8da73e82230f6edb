"""Assertions, waiting for conditions, and reports of results."""

import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

# The default limit of every wait and command. Only a failing test takes this long.
TIMEOUT_S = 240
# The exit code with which a script says that it cannot run on this machine.
CANNOT_RUN = 77
# The logs of all background processes. The report of a failure shows the end of each.
LOGS: set[Path] = set()
STARTED = time.monotonic()


class Failure(AssertionError):
    """A check did not hold."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def wait_until[T](claim: str, condition: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """Polls `condition`, less often as time passes, and returns its first true result."""
    begun = time.monotonic()
    while not (result := condition()):
        waited_s = time.monotonic() - begun
        require(waited_s < timeout_s, f"timed out after waiting for {timeout_s:g} s: {claim}")
        time.sleep(min(0.002 + waited_s / 5, 0.3))
    return result


def retry_until[T](claim: str, condition: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """Like `wait_until`, for a condition that raises `Failure` or `OSError` while a server is down."""

    def tolerant() -> T | None:
        with suppress(Failure, OSError):
            return condition()
        return None

    return wait_until(claim, tolerant, timeout_s)


def print_logs(logs: Iterable[Path]) -> None:
    for log in sorted(filter(Path.exists, logs)):
        print(f"== end of {log}", *(line[:400] for line in log.read_text(errors="replace").splitlines()[-20:]), sep="\n")


@contextmanager
def exit_on_failure(report: str = "FAILED: {}") -> Iterator[None]:
    """Ends the script if the block fails, with the end of every log, a traceback, and the failure inserted into `report`."""
    try:
        yield
    except (Failure, OSError) as failure:
        print_logs(LOGS)
        traceback.print_exc(file=sys.stdout)
        sys.exit(report.format(failure))


@contextmanager
def check(name: str) -> Iterator[None]:
    """Reports a block as one test, in the format of `go test -v`. A failure ends the script."""
    begun = time.monotonic()
    with exit_on_failure(f"--- FAIL: {name} ({{}})"):
        yield
    print(f"--- PASS: {name} ({time.monotonic() - begun:.0f} s)")


def passed(claim: str) -> None:
    """Reports a step of a long scenario."""
    print(f"ok ({time.monotonic() - STARTED:3.0f} s): {claim}", flush=True)
