"""A local cluster of holdfast nodes."""

import json
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness.checks import require, wait_until
from harness.network import private_host
from harness.processes import WORK, attempt, run
from harness.servers import Port, Servers

# A node that lacks more entries than this has not caught up.
LAG_MAX = 1000


def memory_directory() -> Path:
    """A parent for clusters that do not test durability. It is in memory if possible, because nodes that share a disk stall each other."""
    memory = Path("/dev/shm")
    return memory if os.access(memory, os.W_OK) and shutil.disk_usage(memory).free > 1 << 30 else WORK


def serve_arguments(servers: Servers, node: int, listeners: Sequence[Port]) -> list[str]:
    """The arguments that run holdfast as a node of `servers`, with `listeners` in addition to the native and peer ports."""
    peers = ",".join(f"{peer}={servers.address(peer, Port.PEER)}" for peer in sorted({*servers.nodes, node}))
    member = [f"--id={node}", f"--data={servers.data(node)}", f"--peers={peers}", f"--listen={servers.address(node)}"]
    return ["serve", *member, *(f"--{kind.name.lower()}-listen={servers.address(node, kind)}" for kind in (Port.PEER, *listeners))]


class Cluster(Servers):
    """Nodes of `program` that all take `flags`. By default they listen on a loopback address that belongs to this process."""

    def __init__(
        self,
        program: str,
        size: int = 3,
        flags: Sequence[str] = (),
        listeners: Sequence[Port] = (),
        host: str | None = None,
        parent: Path = WORK,
    ) -> None:
        found = shutil.which(program)
        require(found, f"{program} is not an executable file; build it with `cargo build`")
        super().__init__("holdfast", size, host or private_host(), parent=parent)
        # The binary of the client commands, and the binary with which nodes start from now on.
        self.program = self.server_program = os.path.abspath(str(found))
        self.flags, self.listeners = list(flags), listeners
        # The credentials of the client commands.
        self.client_flags: list[str] = []
        self.endpoints = ",".join(self.addresses())

    def command(self, node: int) -> list[str]:
        return [self.server_program, *serve_arguments(self, node, self.listeners), *self.flags]

    def require_tls(self, *users: str) -> None:
        """Issues certificates for the nodes, `admin` and `users`. Nodes then start with TLS, and client commands run as `admin`."""
        for kind in (["ca"], ["node", self.host], *(["user", user] for user in ("admin", *users))):
            run(self.server_program, "cert", *kind, "--dir", self.directory)
        node = self.tls_files(self.host)
        self.flags += [f"--tls-cert={node['cert']}", f"--tls-key={node['key']}", f"--tls-ca={node['cacert']}"]
        self.client_flags = [f"--{name}={path}" for name, path in self.tls_files("admin").items()]

    def tls_files(self, name: str) -> dict[str, str]:
        """The files of a certificate from `require_tls`, by the name of the flag or argument with which a client takes each."""
        return {"cacert": f"{self.directory}/ca.crt", "cert": f"{self.directory}/{name}.crt", "key": f"{self.directory}/{name}.key"}

    def client_command(self, *arguments: str) -> list[str]:
        """A client command for the running nodes."""
        return [self.program, *arguments, f"--endpoints={','.join(map(self.address, list(self.processes)))}", *self.client_flags]

    def run(self, *arguments: str) -> str:
        return run(*self.client_command(*arguments))

    def succeeds(self, *arguments: str) -> bool:
        return attempt(*self.client_command(*arguments)).returncode == 0

    def cli(self, *arguments: str) -> Any:
        """The parsed JSON output of a client command."""
        return json.loads(self.run(*arguments, "--output=json"))

    def force_new_cluster(self, node: int) -> str:
        """Makes a stopped node the only member of a new cluster, and returns the ID of that cluster."""
        return str(
            json.loads(run(self.server_program, "member", "force-new-cluster", "--yes", "--output=json", self.data(node)))["cluster"]
        )

    def status(self) -> list[dict[str, Any]]:
        """The status of each node that responds."""
        output = attempt(*self.client_command("status", "--output=json")).stdout
        return [node for node in json.loads(output or "[]") if node["reachable"]]

    def find_leader(self) -> int | None:
        leaders = {node["node"]: node["leader"] for node in self.status() if (node["lag"] or 0) < LAG_MAX}
        return next((node for node in leaders if leaders == dict.fromkeys(self.processes, node)), None)

    def launch(self, *nodes: int) -> int:
        """Also waits until the cluster accepts writes."""
        self.start(*nodes)
        wait_until("the cluster accepts writes", self._accepts_writes)
        return self.leader()

    def _accepts_writes(self) -> bool:
        self.require_running()
        return self.succeeds("status", "--ready")
