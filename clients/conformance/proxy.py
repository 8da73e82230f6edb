"""A fault-injecting TCP proxy between one client and all nodes of a cluster.

The proxy replaces the nodes' addresses in their replies, so every scenario has its own network and its own advertised
addresses even on a shared cluster. It reads frame headers, and of the bodies only the few fields that it needs
to track watches, to lower limits in the handshake, and to inspect or corrupt the first batch of a log's page.
"""

import asyncio
import functools
import socket
import ssl
import struct
import time
import zlib
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from clusters import HOST, NAME, NAME_HOSTS, UNCERTIFIED_HOST

HEADER = struct.Struct("<4sIIBBHQ")
"""Magic and version, checksum, body length, kind, flags, reserved, request id."""
PREFIX_READ = 0x68
REQUESTS = {
    0x01: "hello",
    0x02: "ping",
    0x10: "put",
    0x16: "transaction",
    0x20: "get",
    0x26: "watch",
    0x28: "watch_open",
    0x29: "watch_cancel",
    0x2A: "watch_progress",
    0x32: "session_close",
    0x40: "acquire",
    0x43: "acquire",
    0x60: "log_write",
    0x61: "log_read",
    0x63: "log_read",
    PREFIX_READ: "log_read",
}
REPLIES = {
    "put": 0x90,
    "delete": 0x91,
    "compare_and_set": 0x93,
    "transaction": 0x96,
    "get": 0xA0,
    "events": 0xA6,
    "session_opened": 0xB0,
    "lock_granted": 0xC0,
    "lock_released": 0xC2,
    "log_written": 0xE0,
    "log_page": 0xE1,
    "prefix_page": 0xE6,
}
WELCOME_REPLY = 0x81
ERROR_REPLY = 0xFF
UNSUPPORTED_VERSION = 102
PROGRESS_BYTES = HEADER.size + 21
"""The length of an `events` frame that reports only progress."""
BATCH_OFFSET = HEADER.size + 49
"""Where the first batch of a `log_page` frame starts."""


class Frame(NamedTuple):
    kind: int
    request_id: int
    data: bytes
    """The header and the body."""


class Request(NamedTuple):
    name: str
    sent_at: float
    opens_stream: bool


class Connection:
    """One connection of the client."""

    def __init__(self, node: int, client: asyncio.StreamWriter) -> None:
        self.node = node
        self.client = client
        self.is_silent = False
        """Whether the proxy drops all traffic in both directions, including the close of the connection."""
        self.setup_seconds = 0.0
        """How long the proxy took to connect to the node. The client's handshake has waited that long already."""
        self.unanswered: dict[int, Request] = {}
        self.streams: set[int] = set()
        """The IDs of the watch streams that have had their first reply and were neither cancelled nor ended."""


class Direction:
    """One direction of the link that all connections of a client share."""

    def __init__(self) -> None:
        self.bits_per_second: float | None = None
        self._free_at = 0.0

    async def carry(self, frame: Frame) -> None:
        if self.bits_per_second:
            self._free_at = max(self._free_at, time.monotonic()) + len(frame.data) * 8 / self.bits_per_second
            await asyncio.sleep(self._free_at - time.monotonic())


class Proxy:
    """The network of one client."""

    def __init__(self, nodes: Sequence[str], tls: ssl.SSLContext | None = None) -> None:
        self.addresses: list[str] = []
        """The address at which the client reaches each node."""
        self.requests: Counter[str] = Counter()
        self.errors: Counter[int] = Counter()
        """The error replies of the nodes, by their codes."""
        self.reply_to_lose: tuple[int, str] | None = None
        """The kind of the next reply to drop, and the fault that follows."""
        self.version_max: int | None = None
        """The highest protocol version that new connections can negotiate."""
        self.inflight_requests_max: int | None = None
        """The limit that the nodes appear to have on the requests of one connection."""
        self.corrupts_batches = False
        """Whether the first message of each page of a log gets a wrong length."""
        self.dead_hosts = 0
        """New connections lead to a dead host, unless the client already has this many such connections open."""
        self._dead_ends: set[asyncio.StreamWriter] = set()
        self._up, self._down = Direction(), Direction()
        self._former_addresses: set[str] = set()
        self._nodes = nodes
        self._tls = tls
        self._advertised: list[str] = []
        self._faults: dict[int, str] = {}
        self._paused_until: dict[int, float] = {}
        self._connections: set[Connection] = set()
        self._servers: list[asyncio.AbstractServer] = []
        self._sockets: list[socket.socket] = []
        self._latency_max = 0.0

    async def open(self, advertise: str = "direct", balanced_to: int = 0) -> None:
        nodes = range(len(self._nodes))
        self.addresses = [await self._listen(HOST, node) for node in nodes]
        if advertise == "direct":
            self._advertised = self.addresses
        elif advertise == "balancer":
            self._advertised = [self.addresses[balanced_to] for _ in nodes]
        elif advertise == "uncertified":
            self._advertised = [await self._listen(UNCERTIFIED_HOST, node) for node in nodes]
        elif advertise in ("refusing", "black_hole"):
            self._advertised = [self._unreachable(drops_packets=advertise == "black_hole") for _ in nodes]
        else:
            raise ValueError(f"unknown kind of advertised address: {advertise}")
        assert all(len(ours) == len(theirs) for ours, theirs in zip(self._advertised, self._nodes))

    def close(self) -> None:
        for server in self._servers:
            server.close()
        for sock in self._sockets:
            sock.close()
        self.break_connections("reset", range(len(self._nodes)))

    def break_connections(self, fault: str, nodes: Iterable[int]) -> None:
        """Resets or silences the open connections. New ones work."""
        nodes = set(nodes)
        for connection in [connection for connection in self._connections if connection.node in nodes]:
            self._break(connection, fault)

    def partition(self, fault: str, nodes: Sequence[int]) -> None:
        """Resets or silences the open connections, and new ones until `heal`."""
        self._faults.update(dict.fromkeys(nodes, fault))
        self.break_connections(fault, nodes)

    def pause(self, seconds: float, nodes: Sequence[int]) -> None:
        """Delays the requests on all connections, including new ones, as a stopped process does."""
        self._paused_until.update(dict.fromkeys(nodes, time.monotonic() + seconds))

    async def name_with_hung_address(self, node: int, hung: int) -> str:
        """An endpoint with two addresses. The one at index `hung` accepts connections and never answers, and the other leads to `node`."""
        while True:
            self._sockets.append(socket.create_server((NAME_HOSTS[hung], 0)))
            port = self._sockets[-1].getsockname()[1]
            with suppress(OSError):  # The port is in use on the other host.
                await self._listen(NAME_HOSTS[1 - hung], node, port)
                return f"{NAME}:{port}"

    def heal(self) -> None:
        self._faults.clear()
        self.corrupts_batches = False
        self.dead_hosts = 0

    def limit_rate(self, bits_per_second: float) -> None:
        self._up.bits_per_second = self._down.bits_per_second = bits_per_second

    async def move(self, node: int) -> None:
        """Gives a node a new address. The old port stays bound and resets connections, so that no other proxy can take it."""
        address = await self._listen(HOST, node)
        self._former_addresses.add(self.addresses[node])
        self.addresses[node] = self._advertised[node] = address
        self.break_connections("reset", [node])

    def has_waiting_watch(self) -> bool:
        return self.count_streams() > 0 or any(request.name == "waiting_watch" for request in self._unanswered())

    def has_waiting_log_read(self) -> bool:
        return any(request.name == "waiting_log_read" for request in self._unanswered())

    def count_streams(self) -> int:
        """Counts the open streams, including those whose first reply waits for an event."""
        waiting = sum(request.opens_stream and request.name == "waiting_watch" for request in self._unanswered())
        return waiting + sum(len(connection.streams) for connection in self._connections)

    def latency_max(self) -> float:
        """The longest time in seconds that a node took to answer a non-blocking request."""
        for request in self._unanswered():
            self._measure(request)
        return self._latency_max

    def _unanswered(self) -> list[Request]:
        return [request for connection in self._connections for request in connection.unanswered.values()]

    def _measure(self, request: Request) -> None:
        if request.name not in ("waiting_watch", "waiting_log_read", "acquire"):
            self._latency_max = max(self._latency_max, time.monotonic() - request.sent_at)

    async def _listen(self, host: str, node: int, port: int = 0) -> str:
        server = await asyncio.start_server(functools.partial(self._serve, node), host, port, ssl=self._tls)
        self._servers.append(server)
        return f"{host}:{server.sockets[0].getsockname()[1]}"

    def _unreachable(self, drops_packets: bool) -> str:
        """A bound socket refuses connections. One that listens with a full backlog drops them without an answer."""
        sock = socket.socket()
        self._sockets.append(sock)
        sock.bind((HOST, 0))
        if drops_packets:
            sock.listen(0)
            self._sockets.append(socket.create_connection(sock.getsockname()))
        return f"{HOST}:{sock.getsockname()[1]}"

    def _break(self, connection: Connection, fault: str) -> None:
        if fault not in ("reset", "silence"):
            raise ValueError(f"unknown fault: {fault}")
        connection.is_silent = True
        for request in connection.unanswered.values():
            self._measure(request)
        connection.unanswered.clear()
        connection.streams.clear()
        if fault == "reset":
            connection.client.transport.abort()

    async def _serve(self, node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if "{}:{}".format(*writer.get_extra_info("sockname")) in self._former_addresses:
            writer.transport.abort()
            return
        if len(self._dead_ends) < self.dead_hosts:
            self._dead_ends.add(writer)
            with suppress(OSError, asyncio.CancelledError):
                await reader.read()
            self._dead_ends.discard(writer)
            writer.close()
            return
        connection = Connection(node, writer)
        self._connections.add(connection)
        if node in self._faults:
            self._break(connection, self._faults[node])
        try:
            host, port = self._nodes[node].split(":")
            accepted_at = time.monotonic()
            node_reader, node_writer = await asyncio.open_connection(host, int(port))
            connection.setup_seconds = time.monotonic() - accepted_at
            replies = asyncio.ensure_future(self._forward_replies(connection, node_reader))
            try:
                await self._forward_requests(connection, reader, node_writer)
            finally:
                replies.cancel()
                node_writer.close()
        except OSError, asyncio.CancelledError:
            pass  # The node is down, or the run has ended.
        finally:
            for request in connection.unanswered.values():
                self._measure(request)
            self._connections.discard(connection)
            writer.close()

    async def _forward_requests(self, connection: Connection, client: asyncio.StreamReader, node: asyncio.StreamWriter) -> None:
        while frame := await read_frame(client):
            if connection.node in self._paused_until:
                await asyncio.sleep(self._paused_until[connection.node] - time.monotonic())
            await self._up.carry(frame)
            if connection.is_silent:
                continue
            name = REQUESTS.get(frame.kind, "other")
            self.requests[name] += 1
            opens_stream, data = name == "watch_open", frame.data
            if name in ("watch", "watch_open") and data[-1]:  # The last field says whether the first reply waits.
                name = "waiting_watch"
            elif name == "log_read" and _log_read_waits(frame):
                name = "waiting_log_read"
            elif name == "watch_cancel":
                (stream,) = struct.unpack_from("<Q", data, HEADER.size)
                connection.streams.discard(stream)
                connection.unanswered.pop(stream, None)
            elif name == "hello" and self.version_max:
                if refusal := _refuse_version(frame, self.version_max):
                    connection.client.write(refusal)
                    return
                data = _limit_version(data, self.version_max)
            sent_at = time.monotonic() - (connection.setup_seconds if name == "hello" else 0)
            connection.unanswered[frame.request_id] = Request(name, sent_at, opens_stream)
            node.write(data)

    async def _forward_replies(self, connection: Connection, node: asyncio.StreamReader) -> None:
        while (frame := await read_frame(node)) and not connection.is_silent:
            if request := connection.unanswered.pop(frame.request_id, None):
                self._measure(request)
            if frame.kind == ERROR_REPLY:
                self.errors[struct.unpack_from("<H", frame.data, HEADER.size)[0]] += 1
            is_events = frame.kind == REPLIES["events"]
            if not is_events:
                connection.streams.discard(frame.request_id)
            elif request and request.opens_stream:
                connection.streams.add(frame.request_id)
            if frame.kind == REPLIES["log_page"] and len(frame.data) > BATCH_OFFSET:
                frame = frame._replace(data=_corrupt_batch(frame.data)) if self.corrupts_batches else frame
            # Losing a progress report would not test whether events are delivered again.
            is_progress = is_events and len(frame.data) == PROGRESS_BYTES
            if self.reply_to_lose and self.reply_to_lose[0] == frame.kind and not is_progress:
                fault, self.reply_to_lose = self.reply_to_lose[1], None
                if fault == "partition":
                    self.partition("reset", range(len(self._nodes)))
                else:
                    self._break(connection, fault)
            else:
                await self._down.carry(frame)
                is_limited = frame.kind == WELCOME_REPLY and self.inflight_requests_max
                connection.client.write(
                    self._advertise(_limit_requests(frame.data, self.inflight_requests_max or 0) if is_limited else frame.data)
                )
        connection.streams.clear()
        if not connection.is_silent:
            connection.client.close()

    def _advertise(self, data: bytes) -> bytes:
        body = data[HEADER.size :]
        for real, advertised in zip(self._nodes, self._advertised):
            body = body.replace(real.encode(), advertised.encode())
        return with_checksum(data[: HEADER.size] + body)


def _log_read_waits(request: Frame) -> bool:
    """The field *wait* of a reader's or a consumer's request. It follows the start, which follows a prefix, or a log's name and ID."""
    id_bytes = 0 if request.kind == PREFIX_READ else 8
    start = HEADER.size + 4 + struct.unpack_from("<I", request.data, HEADER.size)[0] + id_bytes
    has_number = request.data[start] in (1, 2, 4)
    return bool(request.data[start + (9 if has_number else 1)])


def _refuse_version(hello: Frame, limit: int) -> bytes | None:
    """The error of a node whose highest protocol version is `limit`, if a client's handshake message offers only later ones."""
    lowest, highest = struct.unpack_from("<HH", hello.data, HEADER.size)
    if lowest <= limit:
        return None
    message = f"the client speaks protocol versions {lowest} to {highest}, but this server speaks 1 to {limit}".encode()
    # The certainty is "not done", and there is neither a leader nor a retry delay.
    body = struct.pack("<HBI", UNSUPPORTED_VERSION, 0, len(message)) + message + bytes(2)
    return with_checksum(HEADER.pack(hello.data[:4], 0, len(body), ERROR_REPLY, 0, 0, hello.request_id) + body)


def _limit_version(hello: bytes, limit: int) -> bytes:
    """Lowers the highest protocol version that a client's handshake message offers.

    That version is the second field of the message's body.
    """
    offset = HEADER.size + 2
    (offered,) = struct.unpack_from("<H", hello, offset)
    return with_checksum(hello[:offset] + struct.pack("<H", min(offered, limit)) + hello[offset + 2 :])


def _limit_requests(welcome: bytes, limit: int) -> bytes:
    """Replaces *inflight_requests_max* in a node's handshake reply. The checksum is left for the caller to update."""
    offset = HEADER.size + 27  # The version, the cluster ID, the node ID, and whether a leader follows.
    if welcome[offset - 1]:
        offset += 12 + struct.unpack_from("<I", welcome, offset + 8)[0]
    offset += 8  # The limits on keys and values.
    return welcome[:offset] + struct.pack("<I", limit) + welcome[offset + 4 :]


def _corrupt_batch(page: bytes) -> bytes:
    """Sets the length of the first message of a short batch with one span to 127. The checksum is left for the caller to update."""
    offset = BATCH_OFFSET + 6  # The version, the flags, the number of spans, and the span.
    return page[:offset] + b"\x7f" + page[offset + 1 :]


def with_checksum(frame: bytes) -> bytes:
    return frame[:4] + struct.pack("<I", zlib.crc32(frame[:4] + frame[8:])) + frame[8:]


async def read_frame(reader: asyncio.StreamReader) -> Frame | None:
    """The next frame, or `None` at the end of the connection."""
    with suppress(asyncio.IncompleteReadError, OSError):
        header = await reader.readexactly(HEADER.size)
        _, _, length, kind, _, _, request_id = HEADER.unpack(header)
        return Frame(kind, request_id, header + await reader.readexactly(length))
    return None
