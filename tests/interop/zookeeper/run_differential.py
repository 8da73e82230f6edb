"""Runs the differential test between one ZooKeeper server and a cluster of the server under test.

usage: run_differential.py MEMBERS PROGRAM [FLAG...]
"""

import subprocess
import sys

from harness.checks import check, require

from interop.zookeeper.ensemble import Ensemble

# A leader change closes connections, which would count as a difference. A busy machine must not cause one.
STABLE_LEADER = "--election-timeout-ms=10000"


def main() -> None:
    size, *command = sys.argv[1:]
    with check(f"cluster-of-{size}-matches-zookeeper"):
        reference, candidate = Ensemble(1, is_holdfast=False), Ensemble(int(size), holdfast_flags=[STABLE_LEADER])
        addresses = [f"-reference={reference.hosts()}", f"-candidate={candidate.hosts()}"]
        require(subprocess.run([*command, *addresses], check=False).returncode == 0, "the servers differ")


if __name__ == "__main__":
    main()
