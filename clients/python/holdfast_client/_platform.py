"""Helpers shared by the threaded and asyncio clients: the clock, endpoint parsing and socket options."""

from __future__ import annotations

import os
import re
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

ENDPOINTS_VARIABLE = "HOLDFAST_ENDPOINTS"
DEFAULT_ENDPOINTS = "127.0.0.1:7400"
CONNECT_SECONDS = 3.0
"""The limit on connecting to one node, and again on the handshake, so that time remains to try other nodes."""
UNSENT_BYTES = 64 * 1024
TCP_NOTSENT_LOWAT: int | None = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None)
"""The socket option that limits unsent data. Some Python builds lack the constant, so its Linux value is the fallback."""
CLIENT_NAME = "holdfast-client-python"

Endpoints = str | Sequence[str] | None


def now() -> float:
    """Returns monotonic time in seconds. Where possible, it counts system suspend, because a session's TTL also runs then."""
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.monotonic() if clock is None else time.clock_gettime(clock)


def endpoints_of(given: Endpoints) -> list[str]:
    """Parses a list or a comma-separated string of endpoints. The default comes from the environment, as in the CLI."""
    if given is None:
        given = os.environ.get(ENDPOINTS_VARIABLE) or DEFAULT_ENDPOINTS
    endpoints = [endpoint.strip() for endpoint in (given.split(",") if isinstance(given, str) else given)]
    endpoints = [re.sub(r"(?i)^http://", "", endpoint).rstrip("/") for endpoint in endpoints if endpoint]
    if not endpoints:
        raise ValueError("no endpoints; specify at least one node as host:port")
    for endpoint in endpoints:
        split_endpoint(endpoint)
    return endpoints


def split_endpoint(endpoint: str) -> tuple[str, int]:
    """Splits an endpoint into host and port. An IPv6 address is written in brackets."""
    if "://" in endpoint:
        raise ValueError(f"endpoint `{endpoint}` is not host:port; remove the scheme, and pass `cacert` for TLS")
    host, _, port = endpoint.rpartition(":")
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f"endpoint `{endpoint}` is not host:port")
    return host.strip("[]"), int(port)


def prepare(connected: socket.socket) -> None:
    """Configures a new socket: disables Nagle's algorithm, and limits unsent data so that send progress shows a live node."""
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if TCP_NOTSENT_LOWAT is not None:
        with suppress(OSError):  # Some sandboxes do not implement the option.
            connected.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES)


def seconds_until(until: float) -> float | None:
    """Converts a deadline to a timeout in seconds, or to `None` for no deadline."""
    return None if until == float("inf") else max(0.0, until - now())
