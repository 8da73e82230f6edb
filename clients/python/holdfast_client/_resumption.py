"""Checks that the input of a named producer begins with the messages that were stored under its name."""

from __future__ import annotations

from ._log_batches import checksum_with_message, message_of
from ._log_types import Appendable
from .errors import Code, ConditionFailed


class Resumption:
    """The skipped part of an input. The application's iterator feeds it, so that the iterator does not run inside the client."""

    def __init__(self, name: bytes, stored_count: int, stored_checksum: int | None) -> None:
        self.checksum = 0
        self._count = 0
        self._name = name
        self._stored_count = stored_count
        self._stored_checksum = stored_checksum

    def is_complete(self) -> bool:
        return self._count >= self._stored_count

    def skip(self, message: Appendable) -> None:
        self.checksum = checksum_with_message(self.checksum, message_of(message))
        self._count += 1

    def verify(self) -> None:
        if not self.is_complete():
            problem = f"the input has only {self._count}"
        elif self._stored_checksum not in (None, self.checksum):
            problem = "the input begins with other messages"
        else:
            return
        stored = f"the producer {self._name.decode(errors='replace')!r} has stored {self._stored_count} messages"
        raise ConditionFailed(f"{stored}, but {problem}; for a new input, use another name or call forget_producer", Code.CONDITION_FAILED)
