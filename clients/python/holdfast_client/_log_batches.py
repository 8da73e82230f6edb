"""The format of a batch of log messages.

    batch   := version: u8 (1), flags: u8 (0), span_count, span[span_count], message*
    span    := distance, count, age
    message := length, bytes

Numbers are unsigned LEB128 varints of minimal length. A span stands for `count` messages at consecutive positions: the last one is
`distance` below the batch's position, and all are `age` milliseconds older than the batch. A client writes one span, and the cluster
joins the spans of the batches that it merges.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence

from ._codec import Malformed
from ._layouts import new_record
from ._log_types import POSITION_MAX, Message, StoredBatch

PREAMBLE = b"\x01\x00"
HEADER_BYTES_MAX = 10
"""The size limit of the header of a batch with one span."""
OVERHEAD_BYTES = 16
"""A batch of one message is at most this much longer than the message."""


def packed_bytes_max(message: bytes) -> int:
    """An upper bound on what a message adds to the size of a batch."""
    return len(message) + (1 if len(message) < 0x80 else 5)


def encode_batch(values: Sequence[bytes]) -> bytes:
    """Packs at least one message into a batch of one span."""
    out = bytearray(PREAMBLE)
    for number in (1, 0, len(values), 0):
        _write_number(out, number)
    for value in values:
        _write_number(out, len(value))
        out += value
    return bytes(out)


def checksum_with_batch(checksum: int, batch: bytes) -> int:
    """Continues the checksum of a producer's messages with a result of `encode_batch`."""
    offset = len(PREAMBLE)
    for _ in range(4):
        _, offset = _read_number(batch, offset)
    return zlib.crc32(memoryview(batch)[offset:], checksum)


def checksum_with_message(checksum: int, message: bytes) -> int:
    """Continues the checksum of a producer's messages with one message."""
    length = bytearray()
    _write_number(length, len(message))
    return zlib.crc32(message, zlib.crc32(length, checksum))


def decode_batch(batch: StoredBatch, first: int = 0) -> list[Message]:
    """Returns the messages from position `first` on. Raises `Malformed` if any part of the batch is invalid."""
    data, size = batch.data, len(batch.data)
    spans, offset = _read_spans(batch)
    messages: list[Message] = []
    for positions, time_ms in spans:
        for position in positions:
            if offset < size and (length := data[offset]) < 0x80:
                offset += 1
            else:
                length, offset = _read_number(data, offset)
            if position >= first:
                messages.append(new_record(Message, (position, time_ms, data[offset : offset + length])))
            offset += length
    if offset != size:
        raise Malformed("the batch's messages do not match their count and their lengths")
    return messages


def _read_spans(batch: StoredBatch) -> tuple[list[tuple[range, int]], int]:
    """Returns the positions and the time of each span, and the offset of the first message."""
    data = batch.data
    if not data.startswith(PREAMBLE):
        raise Malformed("the batch does not start with version 1 and no flags")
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


def _write_number(out: bytearray, number: int) -> None:
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)


def _read_number(data: bytes, offset: int) -> tuple[int, int]:
    """Returns the number at `offset`, and the offset after it."""
    number = 0
    for index, byte in enumerate(data[offset : offset + 10]):
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            if (index and not byte) or number > POSITION_MAX:
                break
            return number, offset + index + 1
    raise Malformed("the batch has a truncated or malformed number")
