"""Requests that are sent together, on one connection. No I/O and no clock."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

from ._frames import HEADER, Body
from ._messages import KINDS, Certainty, Error, Origin, kind_of
from ._queue import PART_REQUESTS_MAX, Queues
from ._retries import RETRYABLE, failure
from ._traffic import READS
from .errors import Code, HoldfastError, error_of

FATAL = (Code.TIMEOUT, Code.UNAUTHENTICATED, Code.SESSION_UNKNOWN, Code.SESSION_EXPIRED)
"""Errors of one request that the rest of its batch would meet too."""
_READ_KINDS = frozenset(map(kind_of, READS))
_ORIGIN = struct.Struct("<QQQ")
"""The first field of every write."""


def is_read(request: Body) -> bool:
    return request.kind in _READ_KINDS


class Followers:
    """Writes that depend on a request, and follow it in order. Only the request's first attempt carries them, so none overtakes a retry."""

    def __init__(self, writes: Sequence[Any]) -> None:
        self.unsent = writes
        self.answers: Sequence[Any] = [None] * len(writes)
        """The reply or the `Error` of each write; `None` if it was not sent."""

    def absorb(self, answer: Any) -> Any:
        """Records the result of the first attempt, and returns the answer to the leading request."""
        first, *self.answers = answer if type(answer) is list else [answer] * (1 + len(self.unsent))
        self.unsent = ()
        return first


class Part:
    """As many requests from the front of a batch as its queue admits at once. They are independent, and are retried separately."""

    def __init__(self, queues: Queues, requests: Sequence[Body], start: int) -> None:
        candidates = requests[start : start + PART_REQUESTS_MAX]
        self.queue = queues.writes if _READ_KINDS.isdisjoint([request.kind for request in candidates]) else queues.reads
        room, reply_bytes = self.queue.batch_bytes()
        self.requests: list[Body] = []
        for request in candidates[: self.queue.batch_count()]:
            self.requests.append(request)
            room -= HEADER.size + len(request.data) + reply_bytes
            if room <= 0:
                break
        self.results: list[Any] = [None] * len(self.requests)
        """The reply or the `HoldfastError` of each request; `None` while it has neither."""
        self.fatal_error: HoldfastError | None = None
        """The error because of which the rest of the batch must not be sent."""
        self._unfinished: Sequence[int] = range(len(self.requests))
        self._may_have_applied: set[int] = set()
        self._is_deduplicated = False

    def has_writes(self) -> bool:
        return not _READ_KINDS.issuperset([request.kind for request in self.requests])

    def is_repeatable(self) -> bool:
        return self._is_deduplicated or not self.has_writes()

    def set_origin(self, index: int, origin: Origin) -> None:
        """Makes a write part of a session, so that it is retried after a lost reply."""
        request = self.requests[index]
        self.requests[index] = request._replace(data=_ORIGIN.pack(*origin) + request.data[_ORIGIN.size :])
        self._is_deduplicated = True

    def truncate(self, count: int) -> None:
        """Leaves all but the first `count` requests to the next part. Nothing may have been sent yet."""
        del self.requests[count:], self.results[count:]
        self._unfinished = range(count)

    def unfinished(self, is_forwardable: bool) -> list[Body]:
        """The requests of the next attempt."""
        requests = [self.requests[index] for index in self._unfinished]
        return [request._replace(is_forwardable=True) for request in requests] if is_forwardable else requests

    def absorb(self, answers: Sequence[Any]) -> Any:
        """Records the answers to an attempt. Returns this part if it is finished, and otherwise an error that decides the retry."""
        retries: dict[int, Error] = {}
        for index, answer in zip(self._unfinished, answers):
            if type(answer) is not Error:
                self.results[index] = answer
                continue
            is_certain = answer.certainty is Certainty.NOT_DONE
            if answer.code in RETRYABLE and (is_certain or self._is_deduplicated or is_read(self.requests[index])):
                retries[index] = answer
                if not is_certain:
                    self._may_have_applied.add(index)
            else:
                self._fail(index, answer)
        self._unfinished = list(retries)
        # Each request has its own certainty, so the part as a whole is always safe to retry.
        return next(iter(retries.values()))._replace(certainty=Certainty.NOT_DONE) if retries else self

    def fail(self, error: Error) -> None:
        """Fails the unfinished requests, after the last attempt."""
        self.fatal_error = error_of(error)
        for index in self._unfinished:
            self._fail(index, error)
        self._unfinished = ()

    def _fail(self, index: int, error: Error) -> None:
        self.results[index] = failure(KINDS[self.requests[index].kind], error, index in self._may_have_applied)
        if error.code in FATAL:
            self.fatal_error = error_of(error._replace(certainty=Certainty.NOT_DONE))
