"""Framing: encodes messages as frames, and decodes frames from a byte stream."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from ._codec import Malformed, Reader, codec_of
from ._messages import KINDS, Error, Hello, Welcome, kind_of, since

MAGIC = b"HFD"
LAYOUT_VERSION = 1
HEADER = struct.Struct("<3sBIIBBHQ")
FORWARDABLE = 1
"""The header flag that allows a follower to forward the request to the leader."""
FORWARDING_SINCE = 3
"""The first protocol version that supports forwarding."""
CHECKED_FROM = 8
"""The offset of the first header byte after the checksum field. The checksum covers the whole frame except that field."""

EXTENSIBLE = (Hello, Welcome, Error)


class Frame(NamedTuple):
    request_id: int
    message: Any


class Body(NamedTuple):
    """An encoded message, which can be sent on any connection and more than once."""

    name: str
    kind: int
    since: int
    """The lowest protocol version that supports the message."""
    data: bytes
    is_forwardable: bool = False
    """Whether a follower should forward the request to the leader."""


def encode_body(message: Any, is_forwardable: bool = False) -> Body:
    """Encodes a message. Raises `TypeError` or `ValueError` for an invalid field."""
    data = bytearray()
    record = type(message)
    codec_of(record).write(data, message)
    return Body(record.__name__, kind_of(record), since(message), bytes(data), is_forwardable)


def encode_frame(request_id: int, body: Body) -> bytes:
    fields = (len(body.data), body.kind, FORWARDABLE if body.is_forwardable else 0, 0, request_id)
    head = HEADER.pack(MAGIC, LAYOUT_VERSION, 0, *fields)
    return HEADER.pack(MAGIC, LAYOUT_VERSION, _checksum(head, body.data), *fields) + body.data


class FrameReader:
    """Splits a byte stream into frames. Raises `Malformed` for an invalid frame, after which the stream is unusable."""

    def __init__(self, body_bytes_max: int) -> None:
        self.body_bytes_max = body_bytes_max
        self._arrived = bytearray()

    def receive(self, data: bytes) -> Iterator[Frame]:
        """Buffers `data` and yields every complete frame."""
        self._arrived += data
        while len(self._arrived) >= HEADER.size:
            head = bytes(self._arrived[: HEADER.size])
            magic, layout, checksum, length, kind, flags, reserved, request_id = HEADER.unpack(head)
            if (magic, layout) != (MAGIC, LAYOUT_VERSION):
                raise Malformed(f"invalid frame header {head[:4].hex(' ')}; check that the endpoint is the client port of a holdfast node")
            if length > self.body_bytes_max:
                raise Malformed(f"frame of {length} bytes exceeds the limit of {self.body_bytes_max} bytes")
            end = HEADER.size + length
            if len(self._arrived) < end:
                return
            body = bytes(self._arrived[HEADER.size : end])
            del self._arrived[:end]
            if checksum != _checksum(head, body):
                raise Malformed(f"checksum mismatch in a frame of {length} bytes")
            if flags or reserved:
                raise Malformed(f"unsupported frame header: flags {flags}, reserved field {reserved}; both must be 0")
            yield Frame(request_id, _decode_body(kind, body))


def _checksum(head: bytes, body: bytes) -> int:
    return zlib.crc32(body, zlib.crc32(head[CHECKED_FROM:], zlib.crc32(head[:4])))


def _decode_body(kind: int, body: bytes) -> Any:
    record = KINDS.get(kind)
    if record is None:
        raise Malformed(f"unknown message kind {kind:#04x}")
    reader = Reader(body)
    message = codec_of(record).read(reader)
    if record in EXTENSIBLE:
        while reader.remaining():
            reader.take(2)
            reader.take(reader.take_number(4))
    if reader.remaining():
        raise Malformed(f"{reader.remaining()} trailing bytes after the last field of {record.__name__}")
    return message
