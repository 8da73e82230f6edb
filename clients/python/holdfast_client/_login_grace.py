"""Decides whether a client retries a JWT that a node has refused. No I/O and no clock."""

from __future__ import annotations

import re

from ._messages import Error
from .errors import Code

GRACE_SECONDS = 60.0
"""How long a refused JWT is retried."""
_JWT_LOGIN = re.compile(rb"\x02\x00.{8}eyJ[^.]*\.[^.]*\.[^.]*", re.DOTALL)
"""The handshake extension with a token: its tag, two lengths, and the three parts of a JWT."""


class LoginGrace:
    """Lets a client that has logged in with a JWT treat a refusal as an outage, for a minute. A first login fails at once.

    The issuer's token and the nodes' keys change independently, so a node may refuse a client between the two steps of a rotation.
    Threads use this without a lock: a lost update only moves the start of the minute to the next refusal.
    """

    def __init__(self) -> None:
        self._had_jwt = False
        self._refused_at: float | None = None
        """When a node first refused a handshake after the last accepted login."""

    def accept(self, login: bytes) -> None:
        """Records that a node has accepted the encoded `login`."""
        self._had_jwt, self._refused_at = bool(_JWT_LOGIN.fullmatch(login)), None

    def review(self, refusal: Error, now: float) -> Error:
        """Makes the refusal of a handshake retryable if the grace period covers it."""
        # A node of release 0.1.6 reports a token that has just expired as unavailable.
        if not self._had_jwt or refusal.code not in (Code.UNAUTHENTICATED, Code.UNAVAILABLE):
            return refusal
        since = self._refused_at
        if since is None:
            since = self._refused_at = now
        return refusal._replace(code=Code.UNAVAILABLE) if now - since < GRACE_SECONDS else refusal
