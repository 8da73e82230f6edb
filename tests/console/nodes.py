"""Clusters with an admin port, and clients that create their data."""

import json
import select
import socket
import struct
import threading
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from harness.checks import TIMEOUT_S, require
from harness.cluster import Cluster, memory_directory
from harness.processes import Process, run
from harness.servers import Port


class Nodes(Cluster):
    """A cluster whose nodes serve the console. Its background clients end with it."""

    def __init__(self, program: str, size: int = 1, flags: Sequence[str] = ()) -> None:
        super().__init__(program, size, ["--slot-bytes=8MiB", *flags], [Port.ETCD, Port.ZOOKEEPER], parent=memory_directory())
        self._clients = ExitStack()

    def command(self, node: int) -> list[str]:
        return [*super().command(node), f"--admin-listen={self.address(node, Port.METRICS)}"]

    def destroy(self) -> None:
        self._clients.close()
        super().destroy()

    def url(self, fragment: str = "", node: int = 1, scheme: str = "http") -> str:
        return f"{scheme}://{self.address(node, Port.METRICS)}/#{fragment}"

    def feed(self, stdin: str, *arguments: str) -> str:
        """Runs a client command with this input."""
        return run(*self.client_command(*arguments), stdin=stdin)

    def put_all(self, keys: Iterable[str], value: str = "value") -> None:
        self.feed(json.dumps([{"put": {"key": key, "value": value}} for key in keys]), "txn")

    def spawn(self, *arguments: str) -> Process:
        """Runs a client command in the background."""
        client = Process("client", *self.client_command(*arguments), directory=self.directory)
        self._clients.callback(client.kill)
        return client

    def create_znode(self, path: str, data: str = "") -> str:
        """Creates a znode that every client may use. Returns the address of the ZooKeeper client, which stays connected."""
        client = self._clients.enter_context(socket.create_connection((self.host, self.port(1, Port.ZOOKEEPER)), TIMEOUT_S))
        replies = self._clients.enter_context(client.makefile("rb"))

        def sized(content: bytes) -> bytes:
            return struct.pack(">i", len(content)) + content

        def exchange(request: bytes) -> bytes:
            client.sendall(sized(request))
            return replies.read(int.from_bytes(replies.read(4)))

        # A connect request has the protocol version, the last zxid, the timeout, the session and its password.
        exchange(struct.pack(">iqiq", 0, 0, 40_000, 0) + sized(bytes(16)))
        acl = struct.pack(">ii", 1, 31) + sized(b"world") + sized(b"anyone")
        reply = exchange(struct.pack(">ii", 1, 1) + sized(path.encode()) + sized(data.encode()) + acl + bytes(4))
        require(reply[12:16] == bytes(4), f"the creation of {path} failed: {reply!r}")
        return "{}:{}".format(*client.getsockname())


class ProxiedNodes(Nodes):
    """Three nodes that reach each other through proxies, which can cut one link without root."""

    def __init__(self, program: str) -> None:
        super().__init__(program, 3, ["--election-timeout-ms=1500"])
        # The two nodes that cannot reach each other, if any.
        self.cut: set[int] = set()
        self._proxies = {node: socket.create_server((self.host, 0)) for node in self.nodes}
        for node in self.nodes:
            threading.Thread(target=self._accept, args=[node], daemon=True).start()

    def command(self, node: int) -> list[str]:
        peers = ",".join(f"{peer}={self.host}:{proxy.getsockname()[1]}" for peer, proxy in self._proxies.items())
        return [*(word for word in super().command(node) if not word.startswith("--peers=")), f"--peers={peers}"]

    def _accept(self, node: int) -> None:
        while True:
            threading.Thread(target=self._forward, args=[self._proxies[node].accept()[0], node], daemon=True).start()

    def _forward(self, inbound: socket.socket, node: int) -> None:
        with inbound, suppress(OSError):
            dialer = self._find_dialer(inbound)
            with socket.create_connection((self.host, self.port(node, Port.PEER))) as outbound:
                while dialer is not None and self.cut != {dialer, node}:
                    for source in select.select([inbound, outbound], [], [], 0.1)[0]:
                        if not (data := source.recv(1 << 16)):
                            return
                        (outbound if source is inbound else inbound).sendall(data)

    def _find_dialer(self, inbound: socket.socket) -> int | None:
        """The node whose process has the other end of a connection."""
        local, remote = (f":{address[1]:04X}" for address in (inbound.getpeername(), inbound.getsockname()))
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:])
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(local) and row[2].endswith(remote)}
        for node, process in list(self.processes.items()):
            for descriptor in Path(f"/proc/{process.pid}/fd").glob("*"):
                with suppress(OSError):
                    if str(descriptor.readlink()) in sockets:
                        return node
        return None
