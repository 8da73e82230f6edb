"""What a lock request asks for, and its wire form."""

from __future__ import annotations

from typing import Any, NamedTuple

from . import _messages as messages
from ._codec import Text, to_bytes
from ._messages import Origin
from .errors import check

LIMIT_MAX = 100_000
DELAY_SECONDS_MAX = 3600.0


class Claim(NamedTuple):
    """A set of locks that are acquired atomically, with their mode and lock delay."""

    names: tuple[bytes, ...]
    mode: int = 0
    """The lock mode in its wire encoding: 0 is exclusive, 1 is shared, and any other value is the number of semaphore permits."""
    delay_ms: int = 0

    @classmethod
    def of(cls, names: tuple[Text, ...], shared: bool, limit: int, delay: float) -> Claim:
        """Validates the lock options and builds a `Claim`. A node cannot validate `limit`, because 0 and 1 encode other lock modes."""
        check(1 <= limit <= LIMIT_MAX, f"semaphore limit must be between 1 and 100,000, got {limit}")
        check(not shared or limit == 1, f"shared=True cannot be combined with limit={limit}")
        check(0 <= delay <= DELAY_SECONDS_MAX, f"lock delay must be between 0 and 3,600 s, got {delay:g} s")
        return cls(tuple(to_bytes(name) for name in names), 1 if shared else limit if limit > 1 else 0, round(delay * 1000))

    def message(self, origin: Origin, wait_ms: int) -> Any:
        if self == Claim(self.names[:1]):
            return messages.LockAcquire(origin, self.names[0], wait_ms)
        return messages.LockClaim(origin, self.names, self.mode, self.delay_ms, wait_ms)
