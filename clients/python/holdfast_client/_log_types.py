"""The data types of logs. A start's position in its union is its tag in the protocol.

The actions that restore a log are missing, because only the CLI uses them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from enum import IntEnum
from typing import Annotated, Any, Literal, NamedTuple, Self

from ._codec import Codec, Text, list_of, one_of, record_of, u32, u64

POSITION_MAX = 2**64 - 1

Headers = tuple[tuple[str, bytes], ...]


class Message(NamedTuple):
    """A message of a log, delivered by a `LogReader` or a `Consumer`. Appending it to a log copies its value, key and headers.

    It unpacks and compares as the tuple `(position, time_ms, value)`.
    """

    position: int
    """The position that the cluster has assigned. Positions rise, and have gaps."""
    time_ms: int
    """When the cluster stored the message, in milliseconds since the Unix epoch."""
    value: bytes

    @property
    def key(self) -> bytes | None:
        """The message's key, or `None` if it has none. An empty key differs from none."""
        return None

    @property
    def headers(self) -> Headers:
        """The name and the value of each header, in order. Names may repeat."""
        return ()

    @property
    def log(self) -> bytes | None:
        """The name of the message's log if it was read through a `LogPrefix`, and otherwise `None`."""
        return None


class DetailedMessage(Message):
    """A message with a key, headers or the name of its log. Only this class has instance attributes, which keeps plain messages cheap."""

    key: bytes | None = None
    headers: Headers = ()
    log: bytes | None = None

    def __repr__(self) -> str:
        fields = {**self._asdict(), **vars(self)}
        return f"Message({', '.join(f'{name}={value!r}' for name, value in fields.items())})"

    def __replace__(self, **fields: Any) -> Self:
        replaced = type(self)(*Message(*self)._replace(**fields))
        vars(replaced).update(vars(self))
        return replaced

    _replace = __replace__


class NewMessage(NamedTuple):
    """A message to append, with a key or headers. `headers` is a mapping, or a list of pairs in which names may repeat."""

    value: Text
    key: Text | None = None
    headers: Mapping[str, Text] | Sequence[tuple[str, Text]] = ()


Appendable = Text | NewMessage | Message
"""A message to append: a plain value, a `NewMessage`, or a `Message` that was read."""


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
    lag_ms: u64 = 0
    """The age of the oldest retained message that the consumer has not committed, or 0 if there is none."""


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


_CONSUMER_V10 = record_of(
    ConsumerStatus, missed=Codec(lambda out, missed: None, lambda reader: False), lag_ms=Codec(lambda out, lag_ms: None, lambda reader: 0)
)
LogStatusV10 = Annotated[LogStatus, record_of(LogStatus, consumers=list_of(_CONSUMER_V10))]
"""A status from a node with protocol version 10, which reports neither `missed` nor `lag_ms`."""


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


class NamedBatch(NamedTuple):
    """A `StoredBatch` with the name of its log."""

    log: bytes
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


class Last(NamedTuple):
    """A start before the last `count` messages of a log, or at its beginning if it retains fewer."""

    count: u64  # type: ignore[assignment]


ReadStart = AtBeginning | AtPosition | AtTime | AtEnd | Last

LogStart = int | datetime | Last | Literal["beginning", "end"]
"""A place in a log: a position, the first message at or after a time, the last messages, the oldest retained message, or the end."""


UNRESOLVED = POSITION_MAX
"""The position of a reader that starts at a time, at the last messages or at the end, until a node has told it where that is."""


def time_ms_of(time: datetime) -> int:
    return max(0, round(time.timestamp() * 1000))


def read_start_of(start: LogStart) -> ReadStart:
    if isinstance(start, datetime):
        return AtTime(time_ms_of(start))
    if isinstance(start, Last) and isinstance(start.count, int) and 0 <= start.count <= POSITION_MAX:
        return start
    if isinstance(start, int) and 0 <= start < POSITION_MAX:
        return AtPosition(start)
    if start in ("beginning", "end"):
        return AtBeginning() if start == "beginning" else AtEnd()
    if start == UNRESOLVED:
        raise ValueError(f"{start} is not a valid start: it is the position of a reader that has not found its start yet")
    expected = f'a position between 0 and {POSITION_MAX - 1}, a datetime, Last(count) with a count of at least 0, "beginning" or "end"'
    raise ValueError(f"a start must be {expected}, not {start!r}")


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


class OpenAt(NamedTuple):
    """Opens a consumer. Only a new one starts at `position`."""

    name: Text
    position: u64


LogAction = AppendBatch | OpenCursor | AdvanceCursor | MoveConsumer | ForgetCursor | Trim | DeleteLog | SaveFingerprint | Limit | OpenAt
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
        14: OpenAt,
    }
)


class LogOperation(NamedTuple):
    log: Text
    action: Annotated[LogAction, _ACTIONS]
