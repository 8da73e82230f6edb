"""The client's exceptions and error codes.

`HoldfastError.certainty` states whether a failed request took effect. If that is unknown, the exception is always
`OutcomeUnknown`, regardless of its code. `PipelineFailed` instead carries one such exception for each failed call.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Any

from ._messages import Certainty, Error


class Code(IntEnum):
    """The stable error codes of the protocol, described in docs/reference/protocol.md. Newer nodes may send other codes."""

    BAD_FRAME = 100
    BAD_REQUEST = 101
    UNSUPPORTED_VERSION = 102
    WRONG_CLUSTER = 103
    TOO_LARGE = 104
    UNAUTHENTICATED = 105
    PERMISSION_DENIED = 106
    NOT_LEADER = 200
    UNAVAILABLE = 201
    TIMEOUT = 202
    LEADERSHIP_LOST = 203
    SHUTTING_DOWN = 204
    TOO_MANY_REQUESTS = 205
    RESOURCE_EXHAUSTED = 206
    UPGRADE_PENDING = 207
    SESSION_UNKNOWN = 300
    SESSION_EXPIRED = 301
    SEQUENCE_STALE = 302
    SEQUENCE_TOO_FAR = 303
    NOT_HOLDER = 304
    SEQUENCE_REUSED = 305
    TOKEN_PASSED = 306
    LIMIT_DIFFERS = 307
    FENCED = 308
    COMPACTED = 400
    FUTURE_REVISION = 401
    CONDITION_FAILED = 402
    NOT_A_COUNTER = 403
    NOT_EMPTY = 404
    MESSAGES_MISSED = 405
    INTERNAL = 500
    CORRUPT = 501


class HoldfastError(Exception):
    """A request failed in the cluster, in the network or in the client's validation. The base class of the client's exceptions.

    - `message`: a description for humans, whose wording can change between releases.
    - `code`: a `Code`, or an `int` if this release does not know the code.
    - `certainty`: a `Certainty` that states whether the request took effect.
    - `retry_after`: the delay in seconds that the cluster requests before a retry, or `None`.
    - `unsent_messages`: for the error of a producer or of `Client.close`, how many accepted messages are not known to be stored.
    - `last_position`: for an append whose `after` did not match, the position of the log's last message; otherwise `None`.
    """

    unsent_messages = 0
    last_position: int | None = None

    def __init__(
        self, message: str, code: int = Code.INTERNAL, certainty: Certainty = Certainty.NOT_DONE, retry_after: float | None = None
    ) -> None:
        super().__init__(message)
        self.message = message
        self.code = code
        """A `Code`, or an `int` if this release does not know the code."""
        self.certainty = certainty
        """Whether the request took effect."""
        self.retry_after = retry_after
        """The delay in seconds that the cluster requests before a retry, or `None`."""


class OutcomeUnknown(HoldfastError):
    """The request may have taken effect, or may still do so, for example because the response was lost.

    Read the affected keys before you retry. A `Session` retries its writes safely, so it raises this exception only if
    the outcome is still unknown at the timeout.
    """


class Unavailable(HoldfastError, TimeoutError):
    """The cluster did not serve the request within the timeout, or the client is closed. The request did not take effect.

    It is safe to retry. This exception is also a built-in `TimeoutError`.
    """


class SessionLost(HoldfastError):
    """The session has expired, was closed, or belongs to the parent of a forked process.

    Treat its locks and ephemeral keys as lost: stop the work that they protect, and open a new session.
    """


class NotHolder(HoldfastError):
    """The lock or leadership is not held with this fencing token. The request did not take effect; stop the protected work."""


class LockNotAcquired(HoldfastError, TimeoutError):
    """The lock or leadership was still unavailable when its timeout expired. This exception is also a built-in `TimeoutError`."""


class TokenPassed(HoldfastError):
    """The fencing register holds a higher token, so the lock has had a later holder.

    A fencing register is a key that stores the highest fencing token seen. The request did not take
    effect. Stop the work that the lock protects.
    """


class Fenced(HoldfastError):
    """The producer or consumer of a log was replaced by a newer one of its name, or was moved or forgotten. Nothing was changed."""


class MessagesMissed(HoldfastError):
    """Messages that the reader has not read were trimmed, or the log was deleted. Call `skip_missed` to continue without them."""


class Compacted(HoldfastError):
    """The requested revision was removed by compaction. The message gives the oldest readable revision.

    If `certainty` is `DONE`, a transaction committed, but the results of its reads are no longer available.
    """


class ConditionFailed(HoldfastError):
    """A `Require` condition of a transaction was false, or an `OptimisticTxn` had conflicts until its timeout. Nothing was changed.

    Also raised if the `after` of an append does not match, with `last_position`, and if `Producer.resume` gets another input.
    """


class NotACounter(HoldfastError):
    """The value of an `add` or a `Counter` is not a decimal integer, or the sum overflows 64 signed bits. Nothing was changed."""


class QuotaExceeded(HoldfastError):
    """The write would exceed a quota; the message gives its prefix, usage and limit. Nothing was changed, and deletes still work."""


class WrongCluster(HoldfastError):
    """The reachable nodes belong to another cluster, which the message names. The request did not take effect.

    A disaster recovery creates a new cluster, which may lack acknowledged writes. A client never switches to it: discard the
    sessions, locks and cached data, and create a new client.
    """


class PipelineFailed(HoldfastError):
    """At least one call of a `Pipeline` failed. The other calls are unaffected, so do not repeat the whole pipeline.

    `results` has the result or the `HoldfastError` of each call, and each error has its own `certainty`. The `certainty` of this
    exception is `NOT_DONE` only if every call failed without effect.
    """

    def __init__(
        self, message: str, code: int = Code.INTERNAL, certainty: Certainty = Certainty.UNKNOWN, *, results: Sequence[Any] = ()
    ) -> None:
        super().__init__(message, code, certainty)
        self.results = results


_CODES = frozenset(Code)
_TYPES: dict[int, type[HoldfastError]] = {
    **dict.fromkeys(range(Code.NOT_LEADER, Code.TOO_MANY_REQUESTS + 1), Unavailable),
    Code.WRONG_CLUSTER: WrongCluster,
    Code.SESSION_UNKNOWN: SessionLost,
    Code.SESSION_EXPIRED: SessionLost,
    Code.NOT_HOLDER: NotHolder,
    Code.TOKEN_PASSED: TokenPassed,
    Code.FENCED: Fenced,
    Code.MESSAGES_MISSED: MessagesMissed,
    Code.COMPACTED: Compacted,
    Code.CONDITION_FAILED: ConditionFailed,
    Code.NOT_A_COUNTER: NotACounter,
}


def error_of(answer: Error) -> HoldfastError:
    """Converts an error response to an exception."""
    unknown = answer.certainty is Certainty.UNKNOWN
    kind = OutcomeUnknown if unknown else _TYPES.get(answer.code, HoldfastError)
    if answer.code == Code.RESOURCE_EXHAUSTED and answer.message.startswith("quota exceeded: "):
        kind = QuotaExceeded
    code = Code(answer.code) if answer.code in _CODES else answer.code
    message = f"{answer.message} (the request may have taken effect)" if unknown else answer.message
    error = kind(message, code, answer.certainty, None if answer.retry_after_ms is None else answer.retry_after_ms / 1000)
    error.last_position = answer.last_position
    return error


def copy_of(error: HoldfastError) -> HoldfastError:
    """Copies a stored error that several calls raise, so that they do not share a traceback."""
    copy = type(error)(error.message)
    vars(copy).update(vars(error))
    return copy


def check(is_valid: bool, problem: str) -> None:
    """Rejects an invalid argument with the error code that a node would use."""
    if not is_valid:
        raise HoldfastError(problem, Code.BAD_REQUEST)
