"""Public data types: keys, ranges, read options, items, events, numbered keys and change feed positions."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, NamedTuple

from ._codec import Codec, Text, codec_of, to_bytes, u32, u64


class Consistency(IntEnum):
    """The consistency level of a read: `LINEARIZABLE` needs a quorum, and `STALE` may return outdated data."""

    LINEARIZABLE = 0
    """The read reflects every write that was acknowledged before the read began."""
    STALE = 1
    """The read reflects one node's state, which may be arbitrarily old unless the node has `--stale-reads-max`. It needs no quorum."""


class Order(IntEnum):
    """The sort order of a range read. Keys are compared as bytes."""

    ASCENDING = 0
    DESCENDING = 1


class KeyRange(NamedTuple):
    """The keys with `start <= key < end` in byte order. If `end` is `None`, the range has no upper bound.

    A delete refuses a range without an upper bound, unless it comes from `all` or `starting_at`. It also refuses an empty prefix.
    """

    start: Text = b""
    end: Text | None = None

    @classmethod
    def all(cls) -> KeyRange:
        """Returns the range of all keys."""
        return OpenRange()

    @classmethod
    def starting_at(cls, start: Text) -> KeyRange:
        """Returns the range of `start` and all later keys."""
        # An empty string is probably an unset variable, so it must not permit a delete of all keys.
        return OpenRange(start) if to_bytes(start) else cls(start)

    @classmethod
    def key(cls, key: Text) -> KeyRange:
        """Returns the range that contains only `key`."""
        return cls(key, to_bytes(key) + b"\0")

    @classmethod
    def prefix(cls, prefix: Text) -> KeyRange:
        """Returns the range of all keys that start with `prefix`."""
        start = to_bytes(prefix)
        stem = start.rstrip(b"\xff")
        return cls(start, stem[:-1] + bytes([stem[-1] + 1])) if stem else cls.starting_at(start)

    def contains(self, key: Text) -> bool:
        """Returns whether `key` is in this range."""
        return to_bytes(self.start) <= to_bytes(key) and (self.end is None or to_bytes(key) < to_bytes(self.end))

    def after(self, key: bytes) -> KeyRange:
        """Returns the part of this range after `key`, which must be in the range and is excluded."""
        return type(self)(key + b"\0", self.end)

    def before(self, key: bytes) -> KeyRange:
        """Returns the part of this range before `key`, which must be in the range and is excluded."""
        return KeyRange(self.start, key)


class OpenRange(KeyRange):
    """A range for which the application has asked for no upper bound, as opposed to omitting it."""

    __slots__ = ()


_RANGE = codec_of(KeyRange)


def range_of(keys: str | bytes | KeyRange) -> KeyRange:
    return keys if isinstance(keys, KeyRange) else KeyRange.key(keys)


Keys = Annotated[str | bytes | KeyRange, Codec(lambda out, keys: _RANGE.write(out, range_of(keys)), _RANGE.read)]
"""A single key or a `KeyRange`."""


class Filter(NamedTuple):
    """Restricts a range read to keys whose revisions are within these inclusive bounds. A bound of 0 is ignored."""

    create_revision_min: u64 = 0
    create_revision_max: u64 = 0
    mod_revision_min: u64 = 0
    mod_revision_max: u64 = 0


EVERYTHING = Filter()


class Scan(NamedTuple):
    """The wire form of a range read."""

    consistency: Consistency
    revision: u64
    keys: Keys
    order: Order
    limit: u32
    keys_only: bool
    filter: Filter


TIMED = 1 << 63
"""The flag bit for keys with a TTL.

If the bit is set, a put's `life` is a TTL in milliseconds and `Item.end` is an expiry time. Otherwise, a nonzero value in these
fields is a session ID.
"""


def lasting(seconds: float) -> int:
    """Converts a TTL in seconds (1 s to 10 years) to the `life` of a `Put`: `Put("seen", "yes", lasting(60))`."""
    return round(seconds * 1000) | TIMED


class Item(NamedTuple):
    """The value of a key, with its revisions, version and expiry."""

    create_revision: u64
    """The revision that created the key."""
    mod_revision: u64
    """The revision that last modified the key."""
    version: u64
    """The number of writes to the key since its creation, starting at 1."""
    end: u64
    """0 for a permanent key, the session ID for an ephemeral key, or an encoded expiry time that `expires` decodes."""
    value: bytes

    @property
    def expires(self) -> float | None:
        """When the key's TTL expires, in seconds since the Unix epoch, or `None` if the key has no TTL."""
        return (self.end ^ TIMED) / 1000 if self.end & TIMED else None


class RangeItem(NamedTuple):
    """A key and its `Item`, as returned by a range read."""

    key: bytes
    item: Item


class KeyChange(NamedTuple):
    """One version in the history of a key: the revision of the change, and the new item or `None` for a deletion."""

    revision: u64
    item: Item | None


class ChangePosition(NamedTuple):
    """A position in the history of changes. It covers everything up to `revision`, plus the next revision's first `changes` changes."""

    revision: u64
    changes: u64 = 0


class EventKind(IntEnum):
    """The events that a watch delivers: all (`ANY`), only puts (`SET`) or only deletions (`DELETED`)."""

    ANY = 0
    SET = 1
    DELETED = 2


class Event(NamedTuple):
    """A change to one key, delivered by a `Watcher`. `item` is `None` for a deletion."""

    revision: u64
    """The revision of the change. Events with the same revision were applied atomically."""
    time_ms: u64
    """The cluster time of the change in milliseconds since the Unix epoch (100 ms resolution); 0 for `Client.mirror`'s initial keys."""
    user: str
    """The user who made the change. Empty without authentication, for changes by the cluster, and for `Client.mirror`'s initial keys."""
    key: bytes
    item: Item | None
    """The new item, or `None` if the key was deleted."""
    previous: Item | None
    """The item before the change, if the watch was created with `previous=True` and the key existed."""


class ConsumerOffset(NamedTuple):
    """The stored position of a change feed consumer: it has processed all changes up to `revision`."""

    name: bytes
    revision: u64


NUMBER_DIGITS = 20
NUMBER_MAX = 2**64 - 1


def numbered_key(prefix: Text, number: int) -> bytes:
    """Returns the prefix followed by `number` as 20 digits. Raises `ValueError` unless 0 <= number < 2**64."""
    if not 0 <= number <= NUMBER_MAX:
        raise ValueError(f"a key's number must be between 0 and {NUMBER_MAX}, not {number}")
    return to_bytes(prefix) + f"{number:0{NUMBER_DIGITS}d}".encode()


def key_number(prefix: Text, key: Text) -> int | None:
    """Returns the number in `key`, or `None` if it is not a numbered key of `prefix`."""
    prefix, key = to_bytes(prefix), to_bytes(key)
    digits = key[len(prefix) :]
    if not key.startswith(prefix) or len(digits) != NUMBER_DIGITS or not digits.isdigit():
        return None
    number = int(digits)
    return number if number <= NUMBER_MAX else None


Items = Sequence[RangeItem]
