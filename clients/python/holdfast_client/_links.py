"""What a client has observed about the latency of its nodes, from which it derives its timeouts. No I/O and no clock."""

from __future__ import annotations

from typing import Callable, Optional

HALF_LIFE_SECONDS = 10.0
"""The minimum time between two decreases of a latency estimate."""


class Latency:
    """The recent peak of a latency. It rises at once, and falls only with faster samples, so an idle client remembers a slow link."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._changed_at = 0.0

    def record(self, now: float, sample: float) -> None:
        if sample >= self.seconds or now - self._changed_at >= HALF_LIFE_SECONDS:
            self.seconds, self._changed_at = max(sample, self.seconds / 2), now


class Link:
    """What all connections to one address share. Threads use it without a lock, because no update depends on another."""

    def __init__(self, on_silence: Optional[Callable[[], object]] = None, is_only_endpoint: bool = False) -> None:
        self.is_only_endpoint = is_only_endpoint
        """Whether the application has configured only this address."""
        self.on_silence = on_silence
        """Called repeatedly while the node does not answer a ping or a handshake."""
        self.round_trip = Latency()
        """The round-trip time of handshakes and pings. A ping that has timed out counts as a sample."""
        self.node: Optional[int] = None
        self.was_leader = False
        """Whether the node was the leader at its last handshake."""
        self.bypassed_at = float("-inf")
        """When the client last found the leader at another address while this node was silent."""
        self.replaced_at = float("-inf")
        """Like `bypassed_at`, but only if that leader is new. The silent node has then almost certainly failed."""


class AdaptiveDeadline(float):
    """A deadline that comes from the client's default timeout. A call may outlast it while the cluster is slow but not down."""
