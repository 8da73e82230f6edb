"""The format of a batch of log messages.

    batch    := version: u8 (1), flags: u8, span_count, span[span_count], message*
    span     := distance, count, age
    message  := [0x80 0x00, length, metadata], length, value
    metadata := key_length + 1 (0 for no key), key, (length, name, length, value)*

Numbers are unsigned LEB128 varints of minimal length. A span stands for `count` messages at consecutive positions: the last one is
`distance` below the batch's position, and all are `age` milliseconds older than the batch. A client writes one span, and the cluster
joins the spans of the batches that it merges.

Only a message with a key or headers has metadata, and only a batch with the flags 1 has such messages. No length looks like the marker
before the metadata, so plain messages pay nothing for it.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping, Sequence

from ._codec import Malformed, new_record, to_bytes
from ._log_types import POSITION_MAX, Appendable, DetailedMessage, Headers, Message, NamedBatch, NewMessage, StoredBatch

PREAMBLE = b"\x01\x00"
PREAMBLE_WITH_METADATA = b"\x01\x01"
METADATA_MARKER = b"\x80\x00"
HEADER_BYTES_MAX = 10
"""The size limit of the header of a batch with one span."""
OVERHEAD_BYTES = 16
"""A batch of one message is at most this much longer than the message."""
_WRONG_LENGTHS = "the batch's messages do not match their count and their lengths"


class WithMetadata(bytes):
    """The whole encoding of a message that has a key or headers."""

    __slots__ = ()


def message_of(given: Appendable) -> bytes:
    """Converts a message to the form that this module's other functions take: its value if it is plain, and otherwise a `WithMetadata`."""
    if type(given) is bytes:
        return given
    if type(given) is str:
        return given.encode()
    if not isinstance(given, (NewMessage, Message)):
        return to_bytes(given)
    metadata = _encode_metadata(given)
    if metadata == b"\x00":
        return to_bytes(given.value)
    out = bytearray(METADATA_MARKER)
    _write_part(out, metadata)
    _write_part(out, to_bytes(given.value))
    return WithMetadata(out)


def list_of_messages(messages: Iterable[Appendable]) -> list[bytes]:
    if isinstance(messages, (str, bytes, bytearray, memoryview, NewMessage, Message)):
        raise TypeError(f"expected a list of messages, not one {type(messages).__name__}")
    return list(map(message_of, messages))


def packed_bytes_max(message: bytes) -> int:
    """An upper bound on what a message adds to the size of a batch."""
    return len(message) + (1 if len(message) < 0x80 else 5)


def encode_batch(messages: Sequence[bytes]) -> bytes:
    """Packs at least one message into a batch of one span."""
    out = bytearray(PREAMBLE)
    for number in (1, 0, len(messages), 0):
        _write_number(out, number)
    for message in messages:
        if type(message) is WithMetadata:
            out[: len(PREAMBLE)] = PREAMBLE_WITH_METADATA
        elif (length := len(message)) < 0x80:
            out.append(length)
        else:
            _write_number(out, length)
        out += message
    return bytes(out)


def has_metadata(batch: bytes) -> bool:
    """Whether the messages of a batch may have keys or headers."""
    return batch.startswith(PREAMBLE_WITH_METADATA)


def checksum_with_batch(checksum: int, batch: bytes) -> int:
    """Continues the checksum of a producer's messages with a result of `encode_batch`."""
    offset = len(PREAMBLE)
    for _ in range(4):
        _, offset = _read_number(batch, offset)
    return zlib.crc32(memoryview(batch)[offset:], checksum)


def checksum_with_message(checksum: int, message: bytes) -> int:
    """Continues the checksum of a producer's messages with one message."""
    length = bytearray()
    if type(message) is not WithMetadata:
        _write_number(length, len(message))
    return zlib.crc32(message, zlib.crc32(length, checksum))


def decode_batch(batch: StoredBatch | NamedBatch, first: int = 0) -> list[Message]:
    """Returns the messages from position `first` on. Raises `Malformed` if any part of the batch is invalid."""
    data, size = batch.data, len(batch.data)
    spans, offset = _read_spans(batch)
    if type(batch) is NamedBatch or not data.startswith(PREAMBLE):
        return _decode_detailed(batch, spans, offset, first)
    messages: list[Message] = []
    for positions, time_ms in spans:
        for position in positions:
            # This is `_read_part`, inlined to save a function call per message.
            if offset < size and (length := data[offset]) < 0x80:
                offset += 1
            else:
                length, offset = _read_number(data, offset)
            if position >= first:
                messages.append(new_record(Message, (position, time_ms, data[offset : offset + length])))
            offset += length
    if offset != size:
        raise Malformed(_WRONG_LENGTHS)
    return messages


def _decode_detailed(batch: StoredBatch | NamedBatch, spans: list[tuple[range, int]], offset: int, first: int) -> list[Message]:
    data, may_have_metadata = batch.data, has_metadata(batch.data)
    messages: list[Message] = []
    for positions, time_ms in spans:
        for position in positions:
            metadata = None
            if may_have_metadata and data.startswith(METADATA_MARKER, offset):
                metadata, offset = _read_part(data, offset + len(METADATA_MARKER))
            value, offset = _read_part(data, offset)
            message = new_record(DetailedMessage, (position, time_ms, value))
            if metadata is not None:
                message.key, message.headers = _decode_metadata(metadata)
            if type(batch) is NamedBatch:
                message.log = batch.log
            if position >= first:
                messages.append(message)
    if offset != len(data):
        raise Malformed(_WRONG_LENGTHS)
    return messages


def _encode_metadata(message: NewMessage | Message) -> bytes:
    key = None if message.key is None else to_bytes(message.key)
    out = bytearray()
    _write_number(out, 0 if key is None else len(key) + 1)
    out += key or b""
    for header in message.headers.items() if isinstance(message.headers, Mapping) else message.headers:
        # A string of two characters would unpack like a pair.
        if isinstance(header, str) or len(header) != 2 or not isinstance(header[0], str):
            raise TypeError(f"a header must be a pair of a str name and a value, not {header!r}")
        _write_part(out, header[0].encode())
        _write_part(out, to_bytes(header[1]))
    return bytes(out)


def _decode_metadata(metadata: bytes) -> tuple[bytes | None, Headers]:
    length, offset = _read_number(metadata, 0)
    key = metadata[offset : offset + length - 1] if length else None
    offset += max(length - 1, 0)
    headers = []
    while offset < len(metadata):
        name, offset = _read_part(metadata, offset)
        value, offset = _read_part(metadata, offset)
        try:
            headers.append((name.decode(), value))
        except UnicodeDecodeError:
            raise Malformed(f"the header name {name!r} is not valid UTF-8") from None
    if offset != len(metadata) or (key is None and not headers):
        raise Malformed("a message has a truncated key or header, or empty metadata")
    return key, tuple(headers)


def _read_spans(batch: StoredBatch | NamedBatch) -> tuple[list[tuple[range, int]], int]:
    """Returns the positions and the time of each span, and the offset of the first message."""
    data = batch.data
    if not data.startswith((PREAMBLE, PREAMBLE_WITH_METADATA)):
        raise Malformed("the batch does not start with version 1 and known flags")
    span_count, offset = _read_number(data, len(PREAMBLE))
    spans: list[tuple[range, int]] = []
    end, previous_age = 0, POSITION_MAX
    for _ in range(span_count):
        distance, offset = _read_number(data, offset)
        count, offset = _read_number(data, offset)
        age, offset = _read_number(data, offset)
        start = batch.position - distance - count + 1
        if count == 0 or start < end or age > previous_age:
            raise Malformed("the batch has an empty span, or its spans are out of order")
        end, previous_age = start + count, age
        spans.append((range(start, end), max(0, batch.time_ms - age)))
    if end != batch.position + 1 or previous_age:
        raise Malformed("the batch does not end with a span at its own position and time")
    return spans, offset


def _write_part(out: bytearray, part: bytes) -> None:
    _write_number(out, len(part))
    out += part


def _read_part(data: bytes, offset: int) -> tuple[bytes, int]:
    """Returns the bytes after the length at `offset`, and the offset after them, which is beyond `data` if they are truncated."""
    length, offset = _read_number(data, offset)
    return data[offset : offset + length], offset + length


def _write_number(out: bytearray, number: int) -> None:
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)


def _read_number(data: bytes, offset: int) -> tuple[int, int]:
    """Returns the number at `offset`, and the offset after it."""
    if offset < len(data) and (byte := data[offset]) < 0x80:
        return byte, offset + 1
    if offset + 1 < len(data) and 0 < (high := data[offset + 1]) < 0x80:
        return byte & 0x7F | high << 7, offset + 2
    number = 0
    for index, byte in enumerate(data[offset : offset + 10]):
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            if not byte or number > POSITION_MAX:
                break
            return number, offset + index + 1
    raise Malformed("the batch has a truncated or malformed number")
