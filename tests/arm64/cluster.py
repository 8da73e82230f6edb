"""A local cluster whose nodes may run the arm64 binary under user-mode emulation."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from harness.architectures import ARM64
from harness.cluster import Cluster, memory_directory
from harness.servers import Port

# A common server core. QEMU's default has pointer authentication, which is slow to emulate.
CPU = "neoverse-n1"
SMALL_SEGMENTS = ["--slot-bytes=1MiB", "--value-bytes-max=64KiB", "--etcd-request-bytes-max=64KiB"]


class Programs(NamedTuple):
    amd64: Path
    arm64: Path

    def emulated(self, *options: str) -> list[str]:
        """The command that runs the arm64 binary, with further `options` of QEMU."""
        return [*ARM64.emulator(), "-cpu", CPU, *options, str(self.arm64)]


class EmulatedCluster(Cluster):
    """All nodes but `native_nodes` run on arm64. Client commands run on x86-64."""

    def __init__(self, programs: Programs, size: int, flags: Sequence[str], native_nodes: Sequence[int] = ()) -> None:
        # A node pauses while QEMU translates code that runs for the first time.
        super().__init__(str(programs.amd64), size, [*flags, "--election-timeout-ms=1000"], [Port.ETCD], parent=memory_directory())
        self.emulated, self.native_nodes = programs.emulated(), native_nodes

    def command(self, node: int) -> list[str]:
        native = super().command(node)
        return native if node in self.native_nodes else [*self.emulated, *native[1:]]
