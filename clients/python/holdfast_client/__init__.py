"""Python client for holdfast, a replicated log database with keys and locks.

Use `Client` with threads and `holdfast_client.aio.Client` with asyncio. Both provide logs, key-value operations, atomic
transactions, watches, sessions, locks and leader election.

    from holdfast_client import Client

    with Client("127.0.0.1:7400") as client:
        client.put("city", "Berlin")
        print(client.get("city").value)  # b'Berlin'

Keys, values and names are passed as `bytes` or as `str`, which is encoded as UTF-8, and are returned as `bytes`.
Timeouts, TTLs and delays are in seconds. A failed request raises `HoldfastError` or a subclass, whose `certainty`
states whether the request took effect.
"""

from ._client import Client, Items, Leadership, Lock, OptimisticTxn, Pipeline, Session, Watcher
from ._elections import Leader
from ._log_client import Consumer, Log, LogReader, Producer, Receipt
from ._log_types import ConsumerStatus, LogRetention, LogStart, LogStatus, Message, ProducerStatus
from ._messages import Certainty, Compared, Deleted, LockClaimant, LockHolder, LockReply, LockStatus, TransactionDone
from ._pipelines import Snapshot
from ._sessions import State
from ._transactions import (
    Add,
    Added,
    Advance,
    Condition,
    Counter,
    Created,
    CreateRevision,
    Decided,
    Delete,
    DeletedCount,
    Done,
    Found,
    If,
    ModRevision,
    Operation,
    Put,
    PutNumbered,
    PutSequential,
    Read,
    Require,
    Result,
    Value,
    Version,
    absent,
    exists,
    holds,
)
from ._types import (
    ChangePosition,
    Consistency,
    ConsumerOffset,
    Event,
    EventKind,
    Filter,
    Item,
    KeyChange,
    KeyRange,
    Order,
    RangeItem,
    key_number,
    lasting,
    numbered_key,
)
from .errors import (
    Code,
    Compacted,
    ConditionFailed,
    Fenced,
    HoldfastError,
    LockNotAcquired,
    MessagesMissed,
    NotACounter,
    NotHolder,
    OutcomeUnknown,
    PipelineFailed,
    QuotaExceeded,
    SessionLost,
    TokenPassed,
    Unavailable,
    WrongCluster,
)

__version__ = "0.2.0"
"""The version of this package. The build reads it from here."""

__all__ = [
    "Add",
    "Added",
    "Advance",
    "Certainty",
    "ChangePosition",
    "Client",
    "Code",
    "Compacted",
    "Compared",
    "Condition",
    "ConditionFailed",
    "Consistency",
    "Consumer",
    "ConsumerOffset",
    "ConsumerStatus",
    "Counter",
    "CreateRevision",
    "Created",
    "Decided",
    "Delete",
    "Deleted",
    "DeletedCount",
    "Done",
    "Event",
    "EventKind",
    "Fenced",
    "Filter",
    "Found",
    "HoldfastError",
    "If",
    "Item",
    "Items",
    "KeyChange",
    "KeyRange",
    "Leader",
    "Leadership",
    "Lock",
    "LockClaimant",
    "LockHolder",
    "LockNotAcquired",
    "LockReply",
    "LockStatus",
    "Log",
    "LogReader",
    "LogRetention",
    "LogStart",
    "LogStatus",
    "Message",
    "MessagesMissed",
    "ModRevision",
    "NotACounter",
    "NotHolder",
    "Operation",
    "OptimisticTxn",
    "Order",
    "OutcomeUnknown",
    "Pipeline",
    "PipelineFailed",
    "Producer",
    "ProducerStatus",
    "Put",
    "PutNumbered",
    "PutSequential",
    "QuotaExceeded",
    "RangeItem",
    "Read",
    "Receipt",
    "Require",
    "Result",
    "Session",
    "SessionLost",
    "Snapshot",
    "State",
    "TokenPassed",
    "TransactionDone",
    "Unavailable",
    "Value",
    "Version",
    "Watcher",
    "WrongCluster",
    "absent",
    "exists",
    "holds",
    "key_number",
    "lasting",
    "numbered_key",
]
