"""The data types of logs. A start's position in its union is its tag in the protocol.

The actions that restore a log, or that open a consumer at a position, are missing, because only the CLI uses them.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from enum import IntEnum
from typing import Annotated, Literal, NamedTuple

from ._codec import Codec, Text, list_of, one_of, record_of, u32, u64

POSITION_MAX = 2**64 - 1


class Message(NamedTuple):
    """A message of a log, delivered by a `LogReader` or a `Consumer`."""

    position: int
    """The position that the cluster has assigned. Positions rise, and have gaps."""
    time_ms: int
    """When the cluster stored the message, in milliseconds since the Unix epoch."""
    value: bytes


class LogRetention(NamedTuple):
    """The limits beyond which the cluster trims a log. 0 means no limit."""

    age_ms: u64 = 0
    size_bytes: u64 = 0


class ConsumerStatus(NamedTuple):
    """The progress of a log's consumer."""

    name: bytes
    position: u64
    """The position from which the consumer continues."""
    lag: u64
    """The number of retained messages from that position on."""
    missed: bool = False
    """Whether messages that the consumer had not committed were discarded. Its next read raises `MessagesMissed`."""


class ProducerStatus(NamedTuple):
    """The progress of a named producer."""

    name: bytes
    count: int  # type: ignore[assignment]
    """The number of messages that were stored under this name."""


class LogStatus(NamedTuple):
    """The size, retention and consumers of a log."""

    name: bytes
    first: u64
    """The position at which the retained messages begin, or 0 if there are none."""
    last: u64
    """The position of the last message that was appended, even if it is trimmed; 0 if there is none."""
    messages: u64
    """The number of retained messages."""
    size_bytes: u64
    """The size of the retained batches as they were appended."""
    retention: LogRetention
    is_restoring: bool
    """Whether an unfinished restore makes the log unavailable."""
    producers: u64
    """The number of named producers."""
    consumers: Sequence[ConsumerStatus]


_CONSUMER_V10 = record_of(ConsumerStatus, missed=Codec(lambda out, missed: None, lambda reader: False))
LogStatusV10 = Annotated[LogStatus, record_of(LogStatus, consumers=list_of(_CONSUMER_V10))]
"""A status from a node with protocol version 10, which does not report `missed`."""


class Fingerprint(NamedTuple):
    """Identifies the messages of a named producer."""

    checksum: u32
    """The CRC-32 of all messages that were stored under the name, each with its length as in a batch."""
    source: bytes = b""
    """Where the CLI has read the last message."""


class StoredProducer(NamedTuple):
    name: bytes
    progress: u64
    fingerprint: Fingerprint | None


class StoredBatch(NamedTuple):
    """An encoded batch, with the position and the time of its last message."""

    position: u64
    time_ms: u64
    data: bytes


class AtBeginning(NamedTuple):
    pass


class AtPosition(NamedTuple):
    position: u64


class AtTime(NamedTuple):
    time_ms: u64


class AtEnd(NamedTuple):
    pass


ReadStart = AtBeginning | AtPosition | AtTime | AtEnd

LogStart = int | datetime | Literal["beginning", "end"]
"""A place in a log: a position, the first message at or after a time, the oldest retained message, or after the last message."""


UNRESOLVED = POSITION_MAX
"""The position of a reader that starts at a time or at the end, until a node has told it where that is."""


def read_start_of(start: LogStart) -> ReadStart:
    if isinstance(start, datetime):
        return AtTime(max(0, round(start.timestamp() * 1000)))
    if isinstance(start, int) and 0 <= start < POSITION_MAX:
        return AtPosition(start)
    if start in ("beginning", "end"):
        return AtBeginning() if start == "beginning" else AtEnd()
    if start == UNRESOLVED:
        raise ValueError(f"{start} is not a valid start: it is the position of a reader that has not found its start yet")
    raise ValueError(f'a start must be a position between 0 and {POSITION_MAX - 1}, a datetime, "beginning" or "end", not {start!r}')


class CursorKind(IntEnum):
    """The owner of a cursor, which is a record in a log that has an epoch and a progress."""

    PRODUCER = 0
    CONSUMER = 1


class AppendBatch(NamedTuple):
    last: u64 | None
    batch: bytes


class OpenCursor(NamedTuple):
    kind: CursorKind
    name: Text


class AdvanceCursor(NamedTuple):
    kind: CursorKind
    name: Text
    epoch: u64
    sequence: u64
    progress: u64


class MoveConsumer(NamedTuple):
    name: Text
    position: u64


class ForgetCursor(NamedTuple):
    kind: CursorKind
    name: Text
    epoch: u64 = 0


class Trim(NamedTuple):
    before: u64


class DeleteLog(NamedTuple):
    pass


class SaveFingerprint(NamedTuple):
    name: Text
    progress: u64
    fingerprint: Fingerprint


class Limit(NamedTuple):
    """Changes the retention. `None` keeps a limit, and 0 removes it."""

    age_ms: u64 | None
    size_bytes: u64 | None


LogAction = AppendBatch | OpenCursor | AdvanceCursor | MoveConsumer | ForgetCursor | Trim | DeleteLog | SaveFingerprint | Limit
_ACTIONS = one_of(
    {
        0: AppendBatch,
        1: OpenCursor,
        2: AdvanceCursor,
        3: MoveConsumer,
        4: ForgetCursor,
        5: Trim,
        7: DeleteLog,
        12: SaveFingerprint,
        13: Limit,
    }
)


class LogOperation(NamedTuple):
    log: Text
    action: Annotated[LogAction, _ACTIONS]
