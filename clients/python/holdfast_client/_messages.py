"""The protocol messages. Their fields match the tables of docs/reference/protocol.md, in the same order."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Annotated, Any, NamedTuple

from . import _types
from ._codec import Text, number_extension, u8, u16, u32, u64, u128
from ._log_batches import has_metadata
from ._log_types import (
    AppendBatch,
    AtBeginning,
    AtPosition,
    Last,
    Limit,
    LogAction,
    LogOperation,
    LogStatus,
    LogStatusV10,
    NamedBatch,
    OpenAt,
    ReadStart,
    SaveFingerprint,
    StoredBatch,
    StoredProducer,
)
from ._transactions import Operation, Result, need_version_11
from ._types import ChangePosition, Consistency, ConsumerOffset, EventKind, Item, Items, KeyChange, KeyRange, Keys

VERSION_MIN = 10
VERSION_MAX = 11
"""The protocol versions that the client offers. It needs both while a cluster is upgraded from release 0.1.6."""

KINDS: dict[int, type] = {}
"""The message classes by kind number."""

_NUMBERS: dict[type, int] = {}


def _message[M: type](kind: int) -> Callable[[M], M]:
    def register(message: M) -> M:
        KINDS[kind] = message
        _NUMBERS[message] = kind
        return message

    return register


def kind_of(message: type) -> int:
    return _NUMBERS[message]


def version_of(message: Any) -> int:
    """The lowest protocol version that supports a request."""
    if isinstance(message, (LogConsume, LogProducers, PrefixRead)) or (isinstance(message, LogRead) and isinstance(message.start, Last)):
        return 11
    if isinstance(message, (Transaction, Append, LogWrite)) and need_version_11(message.operations):
        return 11
    if isinstance(message, LogWrite) and any(_is_of_version_11(each.action) for each in message.log_operations):
        return 11
    return VERSION_MIN


def _is_of_version_11(action: LogAction) -> bool:
    return has_metadata(action.batch) if isinstance(action, AppendBatch) else isinstance(action, (SaveFingerprint, Limit, OpenAt))


class Certainty(IntEnum):
    """Whether a failed request took effect: `NOT_DONE`, `DONE` or `UNKNOWN`."""

    NOT_DONE = 0
    """The request did not take effect and never will."""
    DONE = 1
    """The request took effect, but its result is unavailable."""
    UNKNOWN = 2
    """The request may have taken effect, or may do so later."""


class Change(IntEnum):
    ADD = 0
    PROMOTE = 1
    REMOVE = 2
    QUORUM = 3


class Role(IntEnum):
    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2


class PeerState(IntEnum):
    UNKNOWN = 0
    PROBE = 1
    REPLICATE = 2
    SNAPSHOT = 3


class MemberRole(IntEnum):
    VOTER = 0
    JOINING = 1
    LEARNER = 2
    LEAVING = 3


class Origin(NamedTuple):
    session: u64 = 0
    sequence: u64 = 0
    lowest_unanswered: u64 = 0


NO_SESSION = Origin()


class Leader(NamedTuple):
    node: u64
    address: str


class Absent(NamedTuple):
    pass


class HasValue(NamedTuple):
    value: Text


class ChangedAt(NamedTuple):
    revision: u64


Expect = Absent | HasValue | ChangedAt


# Requests.


@_message(0x01)
class Hello(NamedTuple):
    version_min: u16
    version_max: u16
    cluster_id: u128 | None
    client: str


@_message(0x02)
class Ping(NamedTuple):
    pass


@_message(0x03)
class Status(NamedTuple):
    pass


@_message(0x04)
class Members(NamedTuple):
    pass


@_message(0x05)
class ChangeMembers(NamedTuple):
    change: Change
    node: u64
    number: u8


@_message(0x06)
class Transfer(NamedTuple):
    node: u64 | None


@_message(0x07)
class Figures(NamedTuple):
    pass


@_message(0x10)
class Put(NamedTuple):
    origin: Origin
    key: Text
    value: Text


@_message(0x11)
class Delete(NamedTuple):
    origin: Origin
    key: Text


@_message(0x12)
class DeleteRange(NamedTuple):
    origin: Origin
    keys: KeyRange


@_message(0x13)
class CompareAndSet(NamedTuple):
    origin: Origin
    key: Text
    expect: Expect
    value: Text | None


@_message(0x14)
class Compact(NamedTuple):
    revision: u64


@_message(0x15)
class JumpAhead(NamedTuple):
    number: u64


@_message(0x16)
class Transaction(NamedTuple):
    origin: Origin
    operations: Sequence[Operation]


@_message(0x17)
class KeepPlace(NamedTuple):
    reader: Text
    revision: u64


@_message(0x18)
class Append(NamedTuple):
    origin: Origin
    operations: Sequence[Operation]


@_message(0x20)
class Get(NamedTuple):
    consistency: Consistency
    key: Text


@_message(0x21)
class Range(NamedTuple):
    consistency: Consistency
    keys: KeyRange
    limit: u32
    keys_only: bool


@_message(0x22)
class GetAt(NamedTuple):
    consistency: Consistency
    revision: u64
    key: Text


@_message(0x23)
class Scan(_types.Scan):
    pass


@_message(0x24)
class Count(NamedTuple):
    consistency: Consistency
    revision: u64
    keys: Keys


@_message(0x25)
class History(NamedTuple):
    consistency: Consistency
    key: Text
    before: u64
    limit: u32


@_message(0x26)
class Watch(NamedTuple):
    keys: Keys
    after: ChangePosition | None
    kind: EventKind
    previous: bool
    keys_only: bool
    wait: bool


@_message(0x27)
class Readers(NamedTuple):
    consistency: Consistency


@_message(0x28)
class WatchOpen(NamedTuple):
    watch: Watch


@_message(0x29)
class WatchCancel(NamedTuple):
    stream: u64


@_message(0x2A)
class WatchProgress(NamedTuple):
    pass


@_message(0x30)
class SessionOpen(NamedTuple):
    nonce: u128
    ttl_ms: u64
    label: Text


@_message(0x31)
class SessionKeepAlive(NamedTuple):
    session: u64


@_message(0x32)
class SessionClose(NamedTuple):
    session: u64


@_message(0x40)
class LockAcquire(NamedTuple):
    origin: Origin
    name: Text
    wait_ms: u64


@_message(0x41)
class LockRelease(NamedTuple):
    origin: Origin
    name: Text
    token: u64


@_message(0x42)
class LockQuery(NamedTuple):
    consistency: Consistency
    name: Text


@_message(0x43)
class LockClaim(NamedTuple):
    origin: Origin
    names: Sequence[Text]
    mode: u32
    delay_ms: u32
    wait_ms: u64


@_message(0x44)
class Locks(NamedTuple):
    consistency: Consistency
    keys: Keys
    limit: u32


@_message(0x60)
class LogWrite(NamedTuple):
    origin: Origin
    operations: Sequence[Operation]
    log_operations: Sequence[LogOperation]


@_message(0x61)
class LogRead(NamedTuple):
    log: Text
    id: u64
    start: ReadStart
    wait: bool

    def after(self, page: LogPage) -> LogRead:
        return LogRead(self.log, page.id, AtPosition(page.next), False)

    def skipping_missed(self) -> LogRead:
        return LogRead(self.log, 0, AtBeginning(), False)

    def by_consumer(self, name: Text, epoch: int) -> LogConsume:
        return LogConsume(self, name, epoch)


@_message(0x62)
class LogList(NamedTuple):
    names: KeyRange


@_message(0x63)
class LogConsume(NamedTuple):
    read: LogRead
    consumer: Text
    epoch: u64


@_message(0x64)
class LogProducers(NamedTuple):
    log: Text
    names: KeyRange


class ConsumerEpoch(NamedTuple):
    name: Text
    epoch: u64


@_message(0x68)
class PrefixRead(NamedTuple):
    """It has the methods of `LogRead`, so that one reader serves both."""

    prefix: Text
    start: ReadStart
    wait: bool = False
    skip: bool = False
    token: bytes = b""
    consumer: ConsumerEpoch | None = None

    def after(self, page: PrefixPage) -> PrefixRead:
        return PrefixRead(self.prefix, AtPosition(page.next), token=page.token)

    def skipping_missed(self) -> PrefixRead:
        return self._replace(skip=True)

    def by_consumer(self, name: Text, epoch: int) -> PrefixRead:
        return self._replace(consumer=ConsumerEpoch(name, epoch))


# Responses.


@_message(0x81)
class Welcome(NamedTuple):
    version: u16
    cluster_id: u128
    node: u64
    leader: Leader | None
    key_bytes_max: u32
    value_bytes_max: u32
    inflight_requests_max: u32
    inflight_bytes_max: u32


@_message(0x82)
class Pong(NamedTuple):
    pass


class Peer(NamedTuple):
    node: u64
    address: str
    match_index: u64
    lag_entries: u64
    state: PeerState
    connected: bool


@_message(0x83)
class NodeStatus(NamedTuple):
    node: u64
    cluster_id: u128
    version: str
    role: Role
    term: u64
    leader: Leader | None
    commit_index: u64
    applied_index: u64
    last_index: u64
    durable_index: u64
    revision: u64
    keys: u64
    sessions: u64
    locks: u64
    connections: u64
    disk_backend: str
    disk_direct: bool
    disk_damaged: u64
    peers: Sequence[Peer]


class Member(NamedTuple):
    peer: Peer
    peer_address: str
    role: MemberRole
    in_doubt: bool


@_message(0x84)
class MemberList(NamedTuple):
    leader: u64
    changing: bool
    election_quorum: u8
    commit_quorum: u8
    members: Sequence[Member]
    waiting: Sequence[u64]


@_message(0x85)
class ChangingMembers(NamedTuple):
    pass


@_message(0x86)
class Transferring(NamedTuple):
    node: u64


class Stat(NamedTuple):
    name: str
    value: u64


@_message(0x87)
class FigureList(NamedTuple):
    figures: Sequence[Stat]


@_message(0x90)
class PutDone(NamedTuple):
    revision: u64


@_message(0x91)
class Deleted(NamedTuple):
    """The result of `delete`. It is truthy if at least one key was deleted."""

    revision: u64
    """The revision of the delete, or the current revision if no key was deleted."""
    deleted: u64
    """The number of deleted keys."""

    def __bool__(self) -> bool:
        return self.deleted > 0


@_message(0x93)
class Compared(NamedTuple):
    """The result of `compare_and_set`. It is truthy if the key matched the expectation."""

    revision: u64
    """The revision of the write, or the current revision if nothing changed."""
    swapped: bool
    """Whether the key matched the expectation, so that the write was applied."""
    mod_revision: u64
    """The key's `mod_revision` after the call, or 0 if the key does not exist."""

    def __bool__(self) -> bool:
        return self.swapped


@_message(0x94)
class Compacted(NamedTuple):
    revision: u64


@_message(0x95)
class JumpedAhead(NamedTuple):
    revision: u64


@_message(0x96)
class TransactionDone(NamedTuple):
    """The result of a committed transaction."""

    revision: u64
    """The revision of the transaction, or the current revision if nothing changed."""
    results: Sequence[Result]
    """One result per operation, in the order of the operations."""


@_message(0x97)
class PlaceKept(NamedTuple):
    pass


@_message(0xA0)
class Got(NamedTuple):
    revision: u64
    item: Item | None


@_message(0xA1)
class RangePage(NamedTuple):
    revision: u64
    more: bool
    items: Items


@_message(0xA4)
class Counted(NamedTuple):
    revision: u64
    keys: u64


@_message(0xA5)
class HistoryPage(NamedTuple):
    revision: u64
    compacted: u64
    more: bool
    changes: Sequence[KeyChange]


@_message(0xA6)
class Events(NamedTuple):
    upto: ChangePosition
    more: bool
    events: Sequence[_types.Event]


@_message(0xA7)
class ReaderList(NamedTuple):
    revision: u64
    readers: Sequence[ConsumerOffset]


@_message(0xA9)
class WatchCanceled(NamedTuple):
    pass


@_message(0xAA)
class WatchProgressed(NamedTuple):
    revision: u64


@_message(0xB0)
class SessionOpened(NamedTuple):
    session: u64
    generation: u64
    ttl_ms: u64


@_message(0xB1)
class SessionAlive(NamedTuple):
    ttl_ms: u64


@_message(0xB2)
class SessionClosed(NamedTuple):
    existed: bool


@_message(0xC0)
class LockGranted(NamedTuple):
    token: u64


@_message(0xC1)
class LockNotAcquired(NamedTuple):
    pass


@_message(0xC2)
class LockReleased(NamedTuple):
    pass


class LockHolder(NamedTuple):
    """The holder of a lock: its session ID and its fencing token."""

    session: u64
    token: u64


@_message(0xC3)
class LockReply(NamedTuple):
    """The result of `Client.lock_state`. `holder` is `None` if the lock is not held."""

    revision: u64
    holder: LockHolder | None
    waiters: u32
    """The number of queued acquire requests."""


class LockClaimant(NamedTuple):
    """A holder or a waiter of a lock."""

    session: u64
    sequence: u64
    """The sequence number of the acquire request in its session. Locks that are acquired together have the same number."""
    label: bytes
    """The label of the session."""
    token: u64
    """The fencing token, or 0 for a waiter."""
    mode: u32
    """0 for an exclusive lock, 1 for a shared lock, otherwise the number of permits of a semaphore."""
    since_ms: u64
    """When the lock was acquired or the wait began, in milliseconds since the Unix epoch (cluster clock); 0 if unknown."""


class LockStatus(NamedTuple):
    """A lock with its holders and waiters, as reported by `Client.locks`."""

    name: bytes
    closed_until_ms: u64
    """The end of the current lock delay, in milliseconds since the Unix epoch; 0 if no delay is in effect."""
    holders: u32
    """The number of holders."""
    waiters: u32
    """The number of queued acquire requests."""
    claims: Sequence[LockClaimant]
    """The first 1,000 holders, followed by the first 1,000 waiters in queue order."""


@_message(0xC4)
class LockList(NamedTuple):
    now_ms: u64
    more: bool
    locks: Sequence[LockStatus]


@_message(0xE0)
class LogWritten(NamedTuple):
    revision: u64
    number: u64
    bytes_max: u32


@_message(0xE1)
class LogPage(NamedTuple):
    id: u64
    start: u64
    next: u64
    more: bool
    batches: Sequence[StoredBatch]


@_message(0xE2)
class LogStatuses(NamedTuple):
    more: bool
    logs: Sequence[LogStatusV10]


@_message(0xE3)
class LogDescriptions(NamedTuple):
    more: bool
    logs: Sequence[LogStatus]


@_message(0xE4)
class LogProducerList(NamedTuple):
    more: bool
    producers: Sequence[StoredProducer]


@_message(0xE6)
class PrefixPage(NamedTuple):
    start: u64
    next: u64
    more: bool
    token: bytes
    batches: Sequence[NamedBatch]


@_message(0xFF)
class Error(NamedTuple):
    code: u16
    certainty: Certainty
    message: str
    leader: Leader | None = None
    retry_after_ms: u32 | None = None
    last_position: Annotated[int | None, number_extension(1)] = None
