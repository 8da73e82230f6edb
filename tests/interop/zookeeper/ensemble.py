"""A cluster that serves ZooKeeper's client protocol, with faults. It must run inside a job's sandbox."""

import os
import re
import shutil
import socket
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from pathlib import Path

from harness.cluster import serve_arguments
from harness.processes import Process
from harness.servers import Port, Servers

from interop import isolation
from interop.java_tools import JAVA

IS_HOLDFAST = bool(shutil.which("holdfast"))
# The digest of `super:test`.
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
# ZooKeeper's election port takes the place of holdfast's native port.
ELECTION = Port.NATIVE
ZOOKEEPER_PROPERTIES = [
    "-Dzookeeper.extendedTypesEnabled=true",
    "-Dzookeeper.authProvider.2=org.apache.zookeeper.server.auth.X509AuthenticationProvider",
    "-Dzookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
    f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
    "-Dznode.container.checkIntervalMs=86400000",
    "-Dzookeeper.digest.enabled=false",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
    # The differential test makes these classes log a stack trace for every malformed request.
    *(f"-Dorg.slf4j.simpleLogger.log.org.apache.zookeeper.server.{name}RequestProcessor=off" for name in ("Prep", "Final")),
]
ZOOKEEPER_SETTINGS = [
    "tickTime=500",
    "initLimit=20",
    "syncLimit=8",
    "maxSessionTimeout=600000",
    "maxClientCnxns=0",
    "admin.enableServer=false",
]
HOLDFAST_FLAGS = [
    f"--zookeeper-super-digest={SUPER_DIGEST}",
    "--zookeeper-container-grace=24h",
    "--zookeeper-session-timeout-max=600s",
    "--slot-bytes=16MiB",
]


class Ensemble(Servers):
    """Running members of holdfast or ZooKeeper. Neither deletes empty containers, which would depend on timing."""

    def __init__(self, size: int, is_holdfast: bool = IS_HOLDFAST, holdfast_flags: Sequence[str] = ()) -> None:
        super().__init__("holdfast" if is_holdfast else "zookeeper", size)
        self.is_holdfast, self.holdfast_flags = is_holdfast, [*HOLDFAST_FLAGS, *holdfast_flags]
        self.replaced: Ensemble | None = None
        self.launch()

    def port(self, node: int, kind: Port) -> int:
        return self.replaced.port(node, kind) if self.replaced and kind is Port.ZOOKEEPER else super().port(node, kind)

    def hosts(self) -> str:
        """The connection string of clients."""
        return ",".join(self.addresses(Port.ZOOKEEPER))

    def command(self, node: int) -> list[str]:
        launcher = isolation.launcher(self, node)
        if self.is_holdfast:
            return [*launcher, "holdfast", *serve_arguments(self, node, [Port.ZOOKEEPER]), *self.holdfast_flags]
        main = ["-cp", os.environ["ZOOKEEPER_JARS"], "org.apache.zookeeper.server.quorum.QuorumPeerMain"]
        return [*launcher, *JAVA, "-Xmx512m", *ZOOKEEPER_PROPERTIES, *main, str(self.configure_zookeeper(node))]

    def configure_zookeeper(self, node: int) -> Path:
        data = self.data(node)
        settings = [
            *ZOOKEEPER_SETTINGS,
            f"dataDir={data}",
            f"clientPortAddress={self.host}",
            f"clientPort={self.port(node, Port.ZOOKEEPER)}",
        ]
        if len(self.nodes) > 1:
            settings += [f"server.{peer}={self.address(peer, Port.PEER)}:{self.port(peer, ELECTION)}" for peer in self.nodes]
        data.mkdir(exist_ok=True)
        (data / "myid").write_text(str(node))
        (data / "zoo.cfg").write_text("\n".join(settings))
        return data / "zoo.cfg"

    def connect(self, node: int, timeout_s: float | None = None) -> socket.socket:
        return socket.create_connection((self.host, self.port(node, Port.ZOOKEEPER)), timeout_s)

    def mode(self, node: int) -> str:
        """The role of a member according to `srvr`, or an empty string if it does not serve."""
        with suppress(OSError), self.connect(node, timeout_s=2) as connection:
            connection.sendall(b"srvr")
            if found := re.search(r"^Mode: (\w+)", connection.makefile().read(), re.MULTILINE):
                return found[1]
        return ""

    def find_leader(self) -> int | None:
        modes = {node: self.mode(node) for node in self.nodes}
        leaders = [node for node, mode in modes.items() if mode in ("leader", "standalone")]
        return leaders[0] if all(modes.values()) and len(leaders) == 1 else None

    def isolated(self, node: int) -> AbstractContextManager[None]:
        return isolation.isolated(self, node, [Port.PEER] if self.is_holdfast else [Port.PEER, ELECTION])

    def start_import(self, source: Ensemble, *flags: str) -> Process:
        """Starts a live import from `source`, which SIGUSR1 completes."""
        addresses = [f"--from={source.address(1, Port.ZOOKEEPER)}", f"--endpoints={','.join(self.addresses())}"]
        return Process("import", "holdfast", "import", "zookeeper", *addresses, *flags)

    def replace(self, other: Ensemble) -> None:
        """Stops `other`, and restarts this ensemble on its client ports."""
        other.kill(*other.nodes)
        with self.killed(*self.nodes):
            self.replaced = other
