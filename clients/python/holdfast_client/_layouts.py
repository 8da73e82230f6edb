"""Precompiled layouts of the most frequent messages. They are several times faster than the derived codecs, with the same bytes.

A decoder returns `None` for any body that it does not recognize, so that the derived codec reports the error.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

from ._codec import new_record, to_bytes
from ._messages import Events, Get, GetAt, Got, Put, PutDone, RangePage, kind_of
from ._types import ChangePosition, Event, Item, RangeItem

_GET = struct.Struct("<BI")
_GET_AT = struct.Struct("<BQI")
_PUT = struct.Struct("<QQQI")
_LENGTH = struct.Struct("<I")
_GOT = struct.Struct("<QBQQQQI")
_GOT_NOTHING = struct.Struct("<QB")
_PUT_DONE = struct.Struct("<Q")
_ITEM = struct.Struct("<QQQQI")
_RANGE_PAGE = struct.Struct("<QBI")
_EVENTS = struct.Struct("<QQBI")
_EVENT = struct.Struct("<QQII")
"""The start of an event. The last number is the length of the key only if the user's name is empty."""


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


def _decode_range_page(data: bytes, start: int, end: int) -> RangePage | None:
    # A wrong length can lead beyond `end`, into the next frame. The offset only rises, so one check after the loop detects that.
    items: list[RangeItem] = []
    read_length, length_bytes, read_item, item_bytes = _LENGTH.unpack_from, _LENGTH.size, _ITEM.unpack_from, _ITEM.size
    try:
        revision, more, count = _RANGE_PAGE.unpack_from(data, start)
        offset = start + _RANGE_PAGE.size
        for _ in range(count):
            key_start = offset + length_bytes
            key_end = key_start + read_length(data, offset)[0]
            created, modified, version, life, length = read_item(data, key_end)
            value_start = key_end + item_bytes
            offset = value_start + length
            item = new_record(Item, (created, modified, version, life, data[value_start:offset]))
            items.append(new_record(RangeItem, (data[key_start:key_end], item)))
    except struct.error:
        return None
    return RangePage(revision, more == 1, tuple(items)) if offset == end and more <= 1 else None


def _decode_events(data: bytes, start: int, end: int) -> Events | None:
    # A wrong length can lead beyond `end`, into the next frame. The offset only rises, so one check after the loop detects that.
    events: list[Event] = []
    read_event, event_bytes, read_item, item_bytes = _EVENT.unpack_from, _EVENT.size, _ITEM.unpack_from, _ITEM.size
    try:
        upto_revision, upto_changes, more, count = _EVENTS.unpack_from(data, start)
        offset = start + _EVENTS.size
        for _ in range(count):
            revision, time_ms, user_length, key_length = read_event(data, offset)
            key_start, user = offset + event_bytes, ""
            if user_length:
                user_start = key_start - _LENGTH.size
                user = data[user_start : user_start + user_length].decode()
                (key_length,) = _LENGTH.unpack_from(data, user_start + user_length)
                key_start += user_length
            key_end = key_start + key_length
            # The two optional items are decoded inline, to save a function call per event.
            item = previous = None
            offset = key_end + 1
            if has_item := data[key_end]:
                created, modified, version, life, length = read_item(data, offset)
                offset += item_bytes + length
                item = new_record(Item, (created, modified, version, life, data[offset - length : offset]))
            if has_previous := data[offset]:
                created, modified, version, life, length = read_item(data, offset + 1)
                offset += item_bytes + length
                previous = new_record(Item, (created, modified, version, life, data[offset + 1 - length : offset + 1]))
            offset += 1
            if has_item > 1 or has_previous > 1:
                return None
            events.append(new_record(Event, (revision, time_ms, user, data[key_start:key_end], item, previous)))
    except struct.error, IndexError, UnicodeDecodeError:
        return None
    return Events(ChangePosition(upto_revision, upto_changes), more == 1, tuple(events)) if offset == end and more <= 1 else None


ENCODERS: dict[type, Callable[[Any], bytes]] = {Get: _encode_get, GetAt: _encode_get_at, Put: _encode_put}
"""The encoders by message class. Each raises `struct.error` for an invalid number."""
DECODERS: dict[int, Callable[[bytes, int, int], Any]] = {
    kind_of(Got): _decode_got,
    kind_of(PutDone): _decode_put_done,
    kind_of(RangePage): _decode_range_page,
    kind_of(Events): _decode_events,
}
"""The decoders by kind number. Each decodes the body `data[start:end]`."""
