"""Precompiled layouts of the most frequent messages. They are several times faster than the derived codecs, with the same bytes.

A decoder returns `None` for any body that it does not recognize, so that the derived codec reports the error.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

from ._codec import to_bytes
from ._messages import Get, GetAt, Got, Put, PutDone, kind_of
from ._types import Item

new_record: Callable[[Any, tuple[Any, ...]], Any] = tuple.__new__
"""Creates a `NamedTuple` from all its fields, without the cost of calling its constructor."""

_GET = struct.Struct("<BI")
_GET_AT = struct.Struct("<BQI")
_PUT = struct.Struct("<QQQI")
_LENGTH = struct.Struct("<I")
_GOT = struct.Struct("<QBQQQQI")
_GOT_NOTHING = struct.Struct("<QB")
_PUT_DONE = struct.Struct("<Q")


def _encode_get(get: Get) -> bytes:
    consistency, key = get
    key = to_bytes(key)
    return _GET.pack(consistency, len(key)) + key


def _encode_get_at(get: GetAt) -> bytes:
    consistency, revision, key = get
    key = to_bytes(key)
    return _GET_AT.pack(consistency, revision, len(key)) + key


def _encode_put(put: Put) -> bytes:
    origin, key, value = put
    key, value = to_bytes(key), to_bytes(value)
    return b"".join((_PUT.pack(*origin, len(key)), key, _LENGTH.pack(len(value)), value))


def _decode_got(data: bytes, start: int, end: int) -> Got | None:
    got: Got | None = None
    value_start = start + _GOT.size
    if value_start <= end:
        revision, is_present, created, modified, version, life, length = _GOT.unpack_from(data, start)
        if is_present == 1 and value_start + length == end:
            got = new_record(Got, (revision, new_record(Item, (created, modified, version, life, data[value_start:end]))))
    elif start + _GOT_NOTHING.size == end:
        revision, is_present = _GOT_NOTHING.unpack_from(data, start)
        if not is_present:
            got = new_record(Got, (revision, None))
    return got


def _decode_put_done(data: bytes, start: int, end: int) -> PutDone | None:
    return new_record(PutDone, _PUT_DONE.unpack_from(data, start)) if start + _PUT_DONE.size == end else None


ENCODERS: dict[type, Callable[[Any], bytes]] = {Get: _encode_get, GetAt: _encode_get_at, Put: _encode_put}
"""The encoders by message class. Each raises `struct.error` for an invalid number."""
DECODERS: dict[int, Callable[[bytes, int, int], Any]] = {kind_of(Got): _decode_got, kind_of(PutDone): _decode_put_done}
"""The decoders by kind number. Each decodes the body `data[start:end]`."""
