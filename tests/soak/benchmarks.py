"""Runs the commands of `holdfast-bench` that no other script measures with, each on temporary clusters of optimized nodes.

Usage: PYTHONPATH=tests python3 -m soak.benchmarks NAME. Exit codes: 0 passed, 1 a command failed or missed a target, 2 bad usage.
"""

import argparse
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from harness import tools
from harness.cluster import Cluster
from harness.processes import TARGET, clear_settings


@dataclass(frozen=True)
class Benchmark:
    # They run in order, in a temporary directory. A command with `{endpoints}` loads three nodes, and any other starts its own.
    commands: Sequence[str]
    # How long they usually take on two cores.
    seconds: int
    tools: Sequence[str] = ()


CLUSTER = "--endpoints={endpoints}"
BENCHMARKS = {
    "catch-up": Benchmark(["catch-up"], 240),
    "clients": Benchmark(["clients --rounds=3"], 300, ["redis-server"]),
    "fanout": Benchmark([f"fanout {CLUSTER}"], 30),
    "history": Benchmark([f"run {CLUSTER} --op=mixed --connections=8 --inflight=4 --history=run.jsonl", "check run.jsonl"], 60),
    "log-tail": Benchmark([f"log tail {CLUSTER}"], 20),
    "replay": Benchmark(["replay --changes=10000000 --rounds=1"], 300),
    "sessions": Benchmark([f"sessions {CLUSTER} --leader-pid={{leader_pid}}"], 150),
    "strain": Benchmark(["strain --cases=all --seconds=3 --rounds=1"], 1500),
    "tail": Benchmark(["tail --rounds=1"], 300),
    "verify": Benchmark([f"fill {CLUSTER}", f"verify {CLUSTER}"], 60),
    "watch": Benchmark([f"watch {CLUSTER} --connections=8 --inflight=64 --seconds=4"], 90),
}


def passes(benchmark: Benchmark, programs: Path) -> bool:
    """Runs the commands until one fails. `holdfast-bench` starts the `holdfast` that is beside it in `programs`."""
    TARGET.mkdir(exist_ok=True)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=TARGET)))
        fields: dict[str, object] = {}
        if any(CLUSTER in command for command in benchmark.commands):
            cluster = stack.enter_context(Cluster(str(programs / "holdfast"), parent=directory).running())
            fields = {"endpoints": cluster.endpoints, "leader_pid": cluster.processes[cluster.leader()].pid}
        for command in benchmark.commands:
            words = command.format_map(fields).split()
            print("$ holdfast-bench", *words, flush=True)
            if code := subprocess.run([programs / "holdfast-bench", *words], check=False, cwd=directory).returncode:
                print(f"FAILED: holdfast-bench {words[0]} exited with {code}")
                return False
    return True


def build() -> Path:
    """Returns the directory of both optimized programs."""
    tools.build_holdfast("--release")
    return tools.build_bench().parent


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", choices=BENCHMARKS, metavar="NAME", help=f"{', '.join(BENCHMARKS)}; none only builds")
    parser.add_argument("--bin", type=Path, metavar="DIR", help="has holdfast and holdfast-bench; default: build this source tree")
    given = parser.parse_args()
    for program in ("holdfast", "holdfast-bench"):
        if given.bin and not (given.bin / program).is_file():
            parser.error(f"{given.bin} has no {program}")
    programs = given.bin.resolve() if given.bin else build()
    clear_settings()
    # An exception stops the servers and deletes their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    failed = [name for name in given.names if not passes(BENCHMARKS[name], programs)]
    return int(bool(failed))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
