"""Finds the package and the harness in the checkout, and configures real nodes for the tests and the benchmark."""

import os
import sys
from pathlib import Path

from link import Link

PACKAGE = Path(__file__).resolve().parents[1]
sys.path[:0] = [str(PACKAGE), str(PACKAGE.parents[1] / "tests")]

from harness.cluster import Cluster, memory_directory
from harness.processes import TARGET

PROGRAM = os.environ.get("HOLDFAST") or str(TARGET / "debug" / "holdfast")
LINK_BITS = 10e6
# With rare ticks, an idle node uses little CPU time.
SLOW_TIMERS = ("--tick-ms=50", "--heartbeat-ms=500", "--election-timeout-ms=10000")


class SmallCluster(Cluster):
    """Nodes that start quickly."""

    def __init__(self, size: int, *flags: str) -> None:
        super().__init__(PROGRAM, size, ["--slot-bytes=8MiB", "--client-threads=1", *flags], parent=memory_directory())


class StableCluster(SmallCluster):
    """Three nodes whose leader survives a stall of the machine. A leader change would leave writes with unknown outcomes."""

    def __init__(self) -> None:
        super().__init__(3)

    def launch(self, *_: int) -> int:
        # The first election would take a whole timeout. So node 1 wins it with the default, and hands over when it stops.
        self.start(2, 3, flags=SLOW_TIMERS)
        self.start(1)
        self.leader()
        self.stop(1)
        self.flags += SLOW_TIMERS
        return super().launch(1)


class LinkedCluster(SmallCluster):
    """One node that advertises the address of a link of 10 Mbit/s."""

    def __init__(self) -> None:
        super().__init__(1, *SLOW_TIMERS)
        self.link = Link(self.endpoints, LINK_BITS)
        self.flags.append(f"--advertise={self.link.endpoint}")

    def destroy(self) -> None:
        self.link.close()
        super().destroy()
