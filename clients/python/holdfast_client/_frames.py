"""Framing: encodes messages as frames, and decodes frames from a byte stream."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from ._codec import Malformed, Reader, codec_of, new_record, read_extensions
from ._layouts import DECODERS, ENCODERS
from ._messages import KINDS, Hello, Welcome, kind_of, version_of

MAGIC = b"HFD"
LAYOUT_VERSION = 1
HEADER = struct.Struct("<3sBIIBBHQ")
HEADER_BYTES = HEADER.size
FORWARDABLE = 1
"""The header flag that allows a follower to forward the request to the leader."""
CHECKED_FROM = 8
"""The offset of the first header byte after the checksum field. The checksum covers the whole frame except that field."""

EXTENSIBLE = (Hello, Welcome)
"""The messages whose extensions the client ignores."""

_PREFIX = MAGIC + bytes([LAYOUT_VERSION])
_PREFIX_CHECKSUM = zlib.crc32(_PREFIX)
_UNCHECKED = struct.Struct("<4sI")
_CHECKED = struct.Struct("<IBBHQ")
_PRECOMPILED = {
    record: (encode, record.__name__, kind_of(record), version_of(new_record(record, ()))) for record, encode in ENCODERS.items()
}


class Frame(NamedTuple):
    request_id: int
    message: Any


class Body(NamedTuple):
    """An encoded message, which can be sent on any connection and more than once."""

    name: str
    kind: int
    version: int
    """The lowest protocol version that supports the request."""
    data: bytes
    is_forwardable: bool = False
    """Whether a follower should forward the request to the leader."""


def encode_body(message: Any, is_forwardable: bool = False) -> Body:
    """Encodes a message. Raises `TypeError` or `ValueError` for an invalid field."""
    record = type(message)
    if record in _PRECOMPILED:
        encode, name, kind, version = _PRECOMPILED[record]
        try:
            body: Body = new_record(Body, (name, kind, version, encode(message), is_forwardable))
            return body
        except struct.error:
            pass  # The derived codec names the invalid field.
    data = bytearray()
    codec_of(record).write(data, message)
    return Body(record.__name__, kind_of(record), version_of(message), bytes(data), is_forwardable)


def encode_frame(request_id: int, body: Body) -> bytes:
    _, kind, _, data, is_forwardable = body
    checked = _CHECKED.pack(len(data), kind, FORWARDABLE if is_forwardable else 0, 0, request_id) + data
    return _UNCHECKED.pack(_PREFIX, zlib.crc32(checked, _PREFIX_CHECKSUM)) + checked


class FrameReader:
    """Splits a byte stream into frames. Raises `Malformed` for an invalid frame, after which the stream is unusable."""

    def __init__(self, body_bytes_max: int) -> None:
        self.body_bytes_max = body_bytes_max
        self._partial = bytearray()
        """The start of an incomplete frame."""
        self._needed = 0
        """The length at which `_partial` is worth parsing again."""

    def receive(self, data: bytes) -> Iterator[Frame]:
        """Yields every frame that `data` completes, and buffers the rest. The values in a message never share memory with `data`."""
        if self._partial:
            self._partial += data
            if len(self._partial) < self._needed:
                return
            data, self._partial = bytes(self._partial), bytearray()
        start, size = 0, len(data)
        while (end := start + HEADER_BYTES) <= size:
            magic, layout, checksum, length, kind, flags, reserved, request_id = HEADER.unpack_from(data, start)
            if magic != MAGIC or layout != LAYOUT_VERSION:
                prefix = data[start : start + 4].hex(" ")
                raise Malformed(f"invalid frame header {prefix}; check that the endpoint is the client port of a holdfast node")
            if length > self.body_bytes_max:
                raise Malformed(f"frame of {length} bytes exceeds the limit of {self.body_bytes_max} bytes")
            body_start, end = end, end + length
            if end > size:
                break
            if checksum != zlib.crc32(data[start + CHECKED_FROM : end], _PREFIX_CHECKSUM):
                raise Malformed(f"checksum mismatch in a frame of {length} bytes")
            if flags or reserved:
                raise Malformed(f"unsupported frame header: flags {flags}, reserved field {reserved}; both must be 0")
            message = DECODERS[kind](data, body_start, end) if kind in DECODERS else None
            yield new_record(Frame, (request_id, _decode_body(kind, data[body_start:end]) if message is None else message))
            start = end
        if start < size:
            self._partial, self._needed = bytearray(data[start:]), end - start


def _decode_body(kind: int, body: bytes) -> Any:
    record = KINDS.get(kind)
    if record is None:
        raise Malformed(f"unknown message kind {kind:#04x}")
    reader = Reader(body)
    message = codec_of(record).read(reader)
    if record in EXTENSIBLE:
        read_extensions(reader)
    if reader.remaining():
        raise Malformed(f"{reader.remaining()} trailing bytes after the last field of {record.__name__}")
    return message
