"""Counts the heap allocations per call of the Rust client."""

import os
import re
import subprocess

from harness.processes import ROOT, TARGET
from harness.tools import Unavailable

from counts.baseline import Counts

REQUESTS = 4_000
CALLS = {"get": "get", "put": "put", "get in a batch": "batch-get", "put in a batch": "batch-put"}


def build() -> str:
    """Optimization hardly changes the allocations, so this uses the profile and the libraries of `cargo test --workspace`."""
    subprocess.run(["cargo", "build", "--quiet", "--workspace", "--profile", "test", "--example", "call_costs"], cwd=ROOT, check=True)
    return os.path.join(TARGET, "debug", "examples", "call_costs")


def allocations(program: str, kind: str) -> float:
    """Returns the allocations per call. The difference between two runs excludes those of starting and connecting."""

    def total(calls: int) -> int:
        memcheck = ["valgrind", "--undef-value-errors=no", "--num-callers=1"]
        run = subprocess.run([*memcheck, program, kind, str(calls)], check=True, capture_output=True, text=True)
        usage = re.search(r"total heap usage: ([\d,]+) allocs", run.stderr)
        if usage is None or usage[1] == "0":
            raise Unavailable("valgrind saw no allocation; the program may use its own allocator")
        return int(usage[1].replace(",", ""))

    return (total(2 * REQUESTS) - total(REQUESTS)) / REQUESTS


def count(program: str) -> Counts:
    return Counts({name: allocations(program, kind) for name, kind in CALLS.items()})
