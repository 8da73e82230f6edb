"""Loads of thousands of connections. They send encoded requests, because a client library would use the CPU time and hold back."""

import asyncio
import base64
import itertools
import json
import resource
import socket
import struct
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from harness.checks import require
from harness.cluster import Cluster
from harness.servers import Port
from holdfast_client import Client, Code, Consistency, EventKind, Put, _frames, _messages
from holdfast_client._log_types import AtBeginning

LARGE_KEY, LOG, ZNODE = "large", "large", "/large"
LARGE_VALUE = b"v" * 900_000
FLOOD_S = 5
# How long a cluster must refuse keys before it counts as full.
PATIENCE_S = 3
WRITERS = 4
REPLY_TIMEOUT_S = 60


def frames(*messages: Any) -> bytes:
    return b"".join(_frames.encode_frame(number, _frames.encode_body(message)) for number, message in enumerate(messages, 2))


def sized(data: bytes) -> bytes:
    """A packet, or a field of one, in ZooKeeper's encoding."""
    return struct.pack(">i", len(data)) + data


def etcd_call(path: str, request: dict[str, Any]) -> bytes:
    body = json.dumps(request)
    return f"POST /v3/{path} HTTP/1.1\r\nHost: holdfast\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


HELLO = _frames.encode_frame(1, _frames.encode_body(_messages.Hello(10, 10, None, "flood")))
GREETINGS = {Port.NATIVE: HELLO, Port.ETCD: b"", Port.ZOOKEEPER: sized(struct.pack(">iqiq", 0, 0, 30_000, 0) + sized(bytes(16)))}
ETCD_KEY = {"key": base64.b64encode(LARGE_KEY.encode()).decode()}
LARGE_PUT = frames(_messages.Put(_messages.NO_SESSION, LARGE_KEY, LARGE_VALUE))


def watch(key: str) -> _messages.WatchOpen:
    return _messages.WatchOpen(_messages.Watch(key, None, EventKind.ANY, False, False, False))


@dataclass(frozen=True)
class Flood:
    """Connections that all send one request at the same time, and then read their replies or stall."""

    connections: int
    request: bytes
    port: Port = Port.NATIVE
    reads: bool = True
    # Whether a connection sends the request again after each reply, which must then be small.
    repeats: bool = False

    async def run(self, cluster: Cluster, node: int) -> int:
        """Returns the bytes of the replies. The node may refuse or close any connection."""
        loop, received, buffer = asyncio.get_running_loop(), 0, bytearray(1 << 20)
        links = []

        async def use(link: socket.socket) -> None:
            nonlocal received
            await loop.sock_sendall(link, self.request)
            while self.reads and (size := await loop.sock_recv_into(link, buffer)):
                received += size
                if self.repeats:
                    await loop.sock_sendall(link, self.request)

        try:
            for _ in range(self.connections):
                links.append(link := socket.socket())
                link.setblocking(False)
                with suppress(OSError):
                    await loop.sock_connect(link, (cluster.host, cluster.port(node, self.port)))
                    await loop.sock_sendall(link, GREETINGS[self.port])
            uses = asyncio.gather(*map(use, links), return_exceptions=True)
            await asyncio.sleep(FLOOD_S)
            uses.cancel()
            await asyncio.gather(uses, return_exceptions=True)
        finally:
            for link in links:
                link.close()
        return received


OVERWRITERS = Flood(64, LARGE_PUT, repeats=True)
READ = frames(_messages.LogRead(LOG, 0, AtBeginning(), False), _messages.Get(Consistency.LINEARIZABLE, LARGE_KEY))
WATCHES = frames(watch(LARGE_KEY), *(watch(f"quiet/{number}") for number in range(20)))
ZNODE_READ = sized(struct.pack(">ii", 1, 4) + sized(ZNODE.encode()) + b"\0")
# The floods that run together, by the name of their load.
NATIVE_LOADS = {
    "large writes": [Flood(1_000, LARGE_PUT[:-1_000], reads=False), Flood(500, LARGE_PUT, repeats=True)],
    "readers": [Flood(1_500, READ), Flood(500, READ, reads=False)],
    "watchers": [Flood(1_500, WATCHES), Flood(400, WATCHES, reads=False), OVERWRITERS],
}
OTHER_LOADS = {
    "etcd clients": [
        Flood(1_000, etcd_call("kv/range", ETCD_KEY), Port.ETCD),
        Flood(900, etcd_call("watch", {"create_request": ETCD_KEY}), Port.ETCD),
        OVERWRITERS,
    ],
    "ZooKeeper clients": [Flood(1_500, ZNODE_READ, Port.ZOOKEEPER), Flood(500, ZNODE_READ, Port.ZOOKEEPER, reads=False)],
}


def store_large_values(cluster: Cluster) -> None:
    """Stores the key, the log and the znode that the floods read."""
    with Client(cluster.endpoints) as client:
        client.put(LARGE_KEY, LARGE_VALUE)
        client.log(LOG).append(LARGE_VALUE)
    if Port.ZOOKEEPER in cluster.listeners:
        open_acl = struct.pack(">ii", 1, 31) + sized(b"world") + sized(b"anyone")
        create = struct.pack(">ii", 1, 1) + sized(ZNODE.encode()) + sized(LARGE_VALUE) + open_acl + struct.pack(">i", 0)
        with socket.create_connection((cluster.host, cluster.port(1, Port.ZOOKEEPER))) as link, link.makefile("rb") as replies:
            link.sendall(GREETINGS[Port.ZOOKEEPER] + sized(create))
            _, created = (replies.read(int.from_bytes(replies.read(4), "big")) for _ in range(2))
            require(created.endswith(sized(ZNODE.encode())), f"the znode was not created: {created!r}")


async def flood(cluster: Cluster, node: int, floods: Sequence[Flood]) -> int:
    """Runs `floods` together, and returns the bytes of their replies."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    return sum(await asyncio.gather(*(it.run(cluster, node) for it in floods)))


@dataclass(frozen=True)
class Keys:
    """New keys with values of 60 bytes, in transactions of about 400 kB."""

    name: str
    key_bytes: int
    # Keys in ascending order fill the nodes of the index, and so take less memory.
    is_ascending: bool = False

    async def fill(self, cluster: Cluster, node: int, first_batch: int = 0, may_exit: bool = False) -> int:
        """Writes until the cluster refuses keys, or until `node` exits if it may, and returns how many keys were accepted."""
        count, numbers = 400_000 // (self.key_bytes + 60), itertools.count(first_batch)
        pattern = b"k/########/%04d" if self.is_ascending else b"k/%04d/########"
        puts = [Put((pattern % number).ljust(self.key_bytes, b"k"), b"v" * 60) for number in range(count)]
        body = _frames.encode_body(_messages.Transaction(_messages.NO_SESSION, puts), is_forwardable=True)
        accepted, accepted_at = 0, time.monotonic()

        async def write_until_full() -> bool:
            nonlocal accepted, accepted_at
            reader, writer = await asyncio.open_connection(cluster.host, cluster.port(node, Port.NATIVE))
            try:
                await call(reader, writer, HELLO)
                while True:
                    number = next(numbers) * (1 if self.is_ascending else 2_654_435_761) % (1 << 32)
                    request = _frames.encode_frame(2, body._replace(data=body.data.replace(b"########", b"%08x" % number)))
                    if (code := await call(reader, writer, request)) is None:
                        accepted, accepted_at = accepted + count, time.monotonic()
                    elif code == Code.RESOURCE_EXHAUSTED and time.monotonic() - accepted_at >= PATIENCE_S:
                        return True
                    else:
                        require(time.monotonic() - accepted_at < REPLY_TIMEOUT_S, f"keys fail with {Code(code).name}")
                        await asyncio.sleep(0.1)
            except OSError, asyncio.IncompleteReadError:
                return False
            finally:
                writer.close()

        async def write() -> None:
            # A flood can displace the connection.
            while not await write_until_full():
                await asyncio.sleep(0.5)
                if may_exit and cluster.processes[node].poll() is not None:
                    return
                cluster.require_running()

        await asyncio.gather(*(write() for _ in range(1 if self.is_ascending else WRITERS)))
        return accepted


async def call(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: bytes) -> int | None:
    """Returns the error code of the reply, if it has one."""
    writer.write(request)
    *_, size, kind, _, _, _ = _frames.HEADER.unpack(await asyncio.wait_for(reader.readexactly(_frames.HEADER_BYTES), REPLY_TIMEOUT_S))
    body = await reader.readexactly(size)
    return int.from_bytes(body[:2], "little") if kind == 0xFF else None


SHORT_KEYS = Keys("random 20-byte keys", 20)
LONG_KEYS = Keys("random 200-byte keys", 200)
ASCENDING_KEYS = Keys("ascending 20-byte keys", 20, is_ascending=True)
