"""The requests that the runner sends to a node itself, without the library under test."""

import asyncio
import struct
from collections.abc import Sequence

from clusters import require
from proxy import ERROR_REPLY, HEADER, read_frame, with_checksum

HELLO, STATS, KEEP_PLACE, LOG_WRITE, LOG_PRODUCERS = 0x01, 0x07, 0x17, 0x60, 0x64


async def count_watches(address: str) -> int:
    """Reads the number of waiting watches from a node's statistics."""
    statistics, name = await _ask(address, 10, STATS, b""), _text("watches")
    require(name in statistics, f"{address} does not count its watches")
    return int.from_bytes(statistics.partition(name)[2][:8], "little")


async def commit_offset(leader: str, reader: str, revision: int) -> None:
    """Stores the offset of a named reader of the change feed."""
    await _ask(leader, 10, KEEP_PLACE, _text(reader) + struct.pack("<Q", revision))


async def stored_checksum(leader: str, log: str, producer: str) -> int | None:
    """The checksum in the fingerprint of a named producer, if it has one."""
    page = await _ask(leader, 11, LOG_PRODUCERS, _text(log) + _text(producer) + b"\x01" + _text(producer + "\0"))
    fingerprint = page.partition(_text(producer))[2][8:]
    return int.from_bytes(fingerprint[1:5], "little") if fingerprint[0] else None


async def produce_without_checksum(leader: str, log: str, producer: str, values: Sequence[str]) -> None:
    """Stores a few short messages as a named producer of protocol version 10 does."""

    async def write(*actions: bytes) -> bytes:
        without_session_and_keys = bytes(3 * 8 + 4)
        operations = struct.pack("<I", len(actions)) + b"".join(_text(log) + action for action in actions)
        return await _ask(leader, 10, LOG_WRITE, without_session_and_keys + operations)

    cursor = b"\x00" + _text(producer)
    epoch, count = struct.unpack_from("<QQ", await write(b"\x01" + cursor))
    batch = bytes([1, 0, 1, 0, len(values), 0]) + b"".join(bytes([len(value)]) + value.encode() for value in values)
    advance = b"\x02" + cursor + struct.pack("<QQQ", epoch, 0, count + len(values))
    await write(advance, b"\x00\x00" + struct.pack("<I", len(batch)) + batch)


def _text(text: str) -> bytes:
    return struct.pack("<I", len(text.encode())) + text.encode()


async def _ask(address: str, version: int, kind: int, body: bytes) -> bytes:
    """Sends one request on a new connection, and returns the body of its reply."""
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    # The handshake offers one version, and has no cluster ID and an empty client name.
    hello = struct.pack("<HHBI", version, version, 0, 0)
    try:
        for sent_kind, sent in ((HELLO, hello), (kind, body)):
            writer.write(with_checksum(HEADER.pack(b"HFD\x01", 0, len(sent), sent_kind, 0, 0, 1) + sent))
            reply = await read_frame(reader)
            require(reply and reply.kind != ERROR_REPLY, f"{address} answered request {sent_kind:#04x} with {reply}")
    finally:
        writer.close()
    assert reply
    return reply.data[HEADER.size :]
