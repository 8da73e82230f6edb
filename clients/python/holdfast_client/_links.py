"""What a client has observed about the latency of its nodes, from which it derives its timeouts. No I/O and no clock."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from ._login_grace import LoginGrace

HALF_LIFE_SECONDS = 10.0
"""The minimum time between two decreases of a latency estimate."""


def is_name(address: str) -> bool:
    """Whether the host of a `host:port` is no IP address."""
    return not re.match(r"\[|[\d.]+:", address)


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

    def __init__(
        self,
        on_silence: Callable[[], object] | None = None,
        is_only_endpoint: bool = False,
        is_name: bool = False,
        login_grace: LoginGrace | None = None,
    ) -> None:
        self.login_grace = login_grace or LoginGrace()
        """Shared by all links of a client."""
        self._is_only_endpoint = is_only_endpoint
        """Whether the application has configured only this address."""
        self._is_name = is_name
        self.on_silence = on_silence
        """Called repeatedly while the node does not answer a ping or a handshake."""
        self.round_trip = Latency()
        """The round-trip time of handshakes and pings. A ping that has timed out counts as a sample."""
        self.node: int | None = None
        self.was_leader = False
        """Whether the node was the leader at its last handshake."""
        self.bypassed_at = float("-inf")
        """When the client last found the leader at another address while this node was silent."""
        self.replaced_at = float("-inf")
        """Like `bypassed_at`, but only if that leader is new. The silent node has then almost certainly failed."""
        self.has_waiting_write = False
        """Set before `on_silence` if a write that cannot be repeated waits on the silent connection."""
        self.refused_at = float("-inf")
        """When the node last responded to a handshake with an error that may pass."""
        self._hosts: dict[str, float] = {}
        """The IP addresses behind the host name, each with the time of its last attempt unless that completed a handshake."""

    def may_have_several_nodes(self) -> bool:
        """Whether another attempt may reach another node. The only endpoint may be a load balancer, and a name may have several hosts."""
        return self._is_only_endpoint or (self._is_name and len(self._hosts) != 1)

    def begin_attempt(self, hosts: Sequence[str], now: float) -> list[str]:
        """Orders the IP addresses for an attempt to connect. A hung node accepts connections, so unanswered addresses come last."""
        tried = {host: self._hosts.get(host, float("-inf")) for host in hosts}
        ordered = sorted(tried, key=tried.__getitem__)
        self._hosts = {**tried, **dict.fromkeys(ordered[:1], now)}
        return ordered

    def record_handshake(self, host: str) -> None:
        self._hosts[host] = float("-inf")


class AdaptiveDeadline(float):
    """A deadline that comes from the client's default timeout. A call may outlast it while the cluster is slow but not down."""
