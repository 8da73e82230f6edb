"""Checks that checksums and encryption execute Arm's own instructions.

The libraries choose their code at run time, so a disassembly proves nothing. QEMU's trace lists only the code that a node has reached.
"""

import bisect
import re
from pathlib import Path

from harness.checks import passed, require
from harness.processes import run

from arm64.cluster import SMALL_SEGMENTS, EmulatedCluster, Programs

# For each purpose: a pattern for the names of its functions, and the instructions that they must execute.
EXPECTED = {
    "checksums": ("crc32fast", {"crc32x", "pmull"}),
    "encryption at rest": ("aes.*_xts_", {"aese", "aesd"}),
    "TLS": ("gcm", {"aese", "pmull"}),
    "SHA-256": ("sha256", {"sha256h"}),
}


def check(programs: Programs) -> None:
    cluster = EmulatedCluster(programs, 1, SMALL_SEGMENTS)
    key, trace = cluster.directory / "key", cluster.directory / "trace"
    run(programs.amd64, "backup", "keygen", key)
    cluster.flags.append(f"--data-key-file={key}")
    cluster.require_tls()
    with cluster.running():
        # The restart makes the node decrypt its log.
        with cluster.killed(1):
            cluster.emulated = programs.emulated("-d", "in_asm", "-D", str(trace))
        cluster.run("put", "key", "value" * 10_000)
        cluster.stop(1)
        blocks = named_blocks(programs.arm64, trace.read_text())
    for purpose, (pattern, instructions) in EXPECTED.items():
        executed = {word for function, code in blocks if re.search(pattern, function) for word in code.split()}
        require(instructions <= executed, f"{purpose}: the node did not execute {', '.join(instructions - executed)}")
        passed(f"{purpose}: the node executes {', '.join(sorted(instructions))}")


def named_blocks(program: Path, trace: str) -> list[tuple[str, str]]:
    """The function and the code of each block in a trace. QEMU itself names no function whose symbol lacks a type, as those of XTS do."""
    listing = re.findall(r"^(\w+) [tT] (\w+)", run("nm", program), re.MULTILINE)
    symbols = sorted((int(address, 16), name) for address, name in listing)
    blocks = re.findall(r"^IN: (.*)\n(0x\w+):(.*\n(?:0x.*\n)*)", trace, re.MULTILINE)
    loaded_main = next(int(address, 16) for name, address, _ in blocks if name == "main")
    base = loaded_main - next(address for address, name in symbols if name == "main")
    starts = [base + address for address, _ in symbols]
    return [(symbols[bisect.bisect(starts, int(address, 16)) - 1][1], code) for _, address, code in blocks]
