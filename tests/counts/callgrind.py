"""Reads the counts of a callgrind profile."""

import re

from harness.checks import require

OPTIONS = ["--tool=callgrind", "--collect-systime=yes", "--compress-strings=no"]
# The file name of the compiled preload.c, whose instructions do not count.
PRELOAD = "lockstep.so"
# The functions through which Rust calls mimalloc.
ALLOCATORS = (
    *("mi_wmalloc_small", "mi_malloc", "mi_malloc_aligned"),
    *("mi_wzalloc_small", "mi_zalloc", "mi_zalloc_aligned"),
    *("mi_realloc", "mi_realloc_aligned"),
)


def is_complete(profile: str) -> bool:
    return "\ntotals:" in profile


def totals(profile: str) -> dict[str, int]:
    """The counts of all threads, from a profile that was written with `OPTIONS`."""
    counts = dict.fromkeys(("instructions", "allocations", "copied bytes", "system calls"), 0)
    library = callee = ""
    lines = iter(profile.splitlines())
    for line in lines:
        key, _, value = line.partition("=")
        if key == "ob":
            library = value
        elif key == "cfn":
            callee = value
        elif key == "calls":
            if callee in ALLOCATORS:
                counts["allocations"] += int(value.split()[0])
            # The next line repeats the costs of the callee.
            next(lines)
        elif costs := re.match(r"[-+*\d]+ (\d+)(?: (\d+))?", line):
            if not library.endswith(PRELOAD):
                counts["instructions"] += int(costs[1])
            counts["system calls"] += int(costs[2] or 0)
        elif copied := re.match(r"desc: .* (\d+) copied bytes", line):
            counts["copied bytes"] = int(copied[1])
    for name, count in counts.items():
        require(count, f"callgrind counted no {name}; the server must have symbols, use mimalloc, and link to glibc dynamically")
    return counts


def instructions_in(profile: str, function: str) -> int:
    """The instructions of all calls of a Rust function, including those of its callees."""
    return sum(map(int, re.findall(rf"^cfn=.*::{function}\ncalls=.*\n\S+ (\d+)", profile, re.MULTILINE)))
