"""Which failed requests may be resent, and which certainty the caller gets (docs/reference/protocol.md, section 7)."""

from __future__ import annotations

from typing import Any

from . import _messages as messages
from ._log_types import AdvanceCursor, OpenAt, OpenCursor, Trim
from ._messages import Certainty, Error
from ._steps import Unreachable
from ._traffic import READS
from .errors import Code, HoldfastError, error_of

RETRYABLE = range(Code.NOT_LEADER, Code.TOO_MANY_REQUESTS + 1)
"""The error codes after which the client may retry a request, provided that a retry is safe."""
TRY_ELSEWHERE = (Code.UNSUPPORTED_VERSION, Code.WRONG_CLUSTER, Code.UNAUTHENTICATED)
"""Errors that may be specific to one node. A call fails with them only after every known node has returned one."""
EXECUTION_ERRORS = (Code.NOT_HOLDER, Code.TOKEN_PASSED, Code.LIMIT_DIFFERS, Code.CONDITION_FAILED, Code.NOT_A_COUNTER)
"""Errors that a node returns only after executing a request. They prove that earlier attempts also had no effect."""
WITHOUT_EFFECT = READS | {messages.SessionOpen, messages.SessionKeepAlive, messages.LockAcquire, messages.LockClaim}
"""Requests that are always reported as not done when they fail, never as unknown.

Most are reads. The client withdraws a failed lock acquire, and a session that was opened unnoticed expires by its TTL.
"""


class Attempts:
    """The history of one call's failed attempts, which determines where to retry and which error to report."""

    def __init__(self) -> None:
        self.failures = 0
        self.errors: dict[str, Error] = {}
        """The last error from each address that the call has tried."""
        self.may_have_applied = False
        """Whether an attempt may have taken effect."""
        self.was_answered = False
        """Whether a node has responded to an attempt."""
        self.refusing: set[str] = set()
        """The addresses that have rejected this call permanently, so that a retry there is pointless."""
        self.unusable: set[str] = set()
        """Addresses that refused the client or did not answer."""
        self.redirects: set[tuple[str, int]] = set()
        """The redirects received so far. Each is the address of a follower and the node ID of the leader that it reported."""

    def note(self, address: str, answer: Error) -> None:
        self.failures += 1
        self.errors[address] = answer
        self.was_answered |= not isinstance(answer, Unreachable) and answer.certainty is Certainty.NOT_DONE
        self.may_have_applied |= answer.certainty is Certainty.UNKNOWN
        if is_refusal(answer):
            self.refusing.add(address)
        if is_refusal(answer) or answer.code == Code.UNAVAILABLE:
            self.unusable.add(address)
        if answer.code == Code.NOT_LEADER and answer.leader:
            self.redirects.add((address, answer.leader.node))

    def is_shut_out(self) -> bool:
        """Whether every node that the call has tried is unreachable or refuses the client."""
        return bool(self.errors) and all(isinstance(error, Unreachable) or is_refusal(error) for error in self.errors.values())

    def describe(self) -> str:
        """Lists the last error from each node, because the most recent one may be the least informative."""
        return "; ".join(f"{address}: {error.message.removeprefix(f'{address}: ')}" for address, error in self.errors.items())

    def rules_out(self, leader: messages.Leader) -> bool:
        """Whether the client should avoid the leader's advertised address.

        This is true if the address was unusable, or if a follower responded there, as can happen behind a load balancer.
        """
        return leader.address in self.unusable or (leader.address, leader.node) in self.redirects


NO_ATTEMPTS = Attempts()
"""The history of every call that has not failed yet. It is never modified."""


def is_refusal(answer: Error) -> bool:
    """Whether the error means that one node will not serve this client, although another node may."""
    return answer.code in TRY_ELSEWHERE or (isinstance(answer, Unreachable) and answer.code not in RETRYABLE)


def ends_race(error: Error, is_first: bool) -> bool:
    """Whether the failure of one of several parallel connection attempts is the result. The first attempt may be slow but succeed."""
    return is_first or is_refusal(error)


def is_safe_to_retry(message: Any) -> bool:
    """Whether the request is safe to resend: it is idempotent, or its session deduplicates it."""
    origin: messages.Origin | None = getattr(message, "origin", None)
    return origin is None or origin.session != 0 or (type(message) is messages.LogWrite and _is_idempotent(message))


def _is_idempotent(write: messages.LogWrite) -> bool:
    kinds = [type(operation.action) for operation in write.log_operations]
    return kinds[0] is AdvanceCursor or (not write.operations and {OpenCursor, OpenAt, Trim}.issuperset(kinds))


def call_failure(message: Any, answer: Error, may_have_applied: bool) -> HoldfastError:
    """Like `failure`, for any request. Outside a session, no error proves that an earlier attempt to write a log had no effect."""
    is_in_doubt = may_have_applied and type(message) is messages.LogWrite and message.origin.session == 0
    if is_in_doubt and answer.certainty is Certainty.NOT_DONE:
        answer = answer._replace(certainty=Certainty.UNKNOWN)
    return failure(type(message), answer, may_have_applied)


def failure(request: type, answer: Error, may_have_applied: bool) -> HoldfastError:
    """Returns the exception for a failed call. `may_have_applied` states whether an earlier attempt may have taken effect."""
    if request in WITHOUT_EFFECT:
        return error_of(answer._replace(certainty=Certainty.NOT_DONE))
    if may_have_applied and answer.certainty is Certainty.NOT_DONE and answer.code not in EXECUTION_ERRORS:
        return error_of(answer._replace(certainty=Certainty.UNKNOWN))
    return error_of(answer)
