"""Shared test setup: a cluster of three real nodes, and the package from the checkout."""

from __future__ import annotations

import asyncio
import atexit
import functools
import importlib.util
import itertools
import logging
import os
import sys
import time
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, Callable, TypeVar
from unittest import mock

from nodes import PACKAGE, ROOT, TIMEOUT, Cluster, LinkedCluster, wait_for

__all__ = ["PACKAGE", "ROOT", "TIMEOUT", "wait_for"]

C = TypeVar("C", bound=Cluster)

GOLDEN = os.path.join(ROOT, "protocol", "tests", "golden")

# Silence asyncio's warnings about slow callbacks. Its debug mode is on in tests, and logs many of them on a busy machine.
logging.getLogger("asyncio").setLevel(logging.ERROR)

sys.path.insert(0, PACKAGE)

from holdfast_client import _core, _locks, _platform, _protocol, _sockets, _streams

# Lengthen the client's timeouts. These tests never hang a node, so a silent node is only short of CPU time.
_protocol.DEAD_SECONDS = _core.DISCOVERY_SECONDS = TIMEOUT
vars(_sockets)["CONNECT_SECONDS"] = vars(_streams)["CONNECT_SECONDS"] = TIMEOUT
_locks.REPLY_GRACE_SECONDS = _locks.OPEN_SECONDS_MIN = TIMEOUT


@contextmanager
def client_clock(elapsed: Callable[[float], float]) -> Iterator[None]:
    """Replaces the clock of all clients. `elapsed` maps the real seconds since the start of the block to the simulated seconds."""
    began, real_began = _platform.now(), time.monotonic()
    clock = SimpleNamespace(monotonic=lambda: began + elapsed(time.monotonic() - real_began))
    with mock.patch.object(_platform, "time", clock):
        yield


@contextmanager
def counted_calls() -> Iterator[list[int]]:
    """Counts the function calls of this thread, a measure of cost that load does not affect. The list gets the count at the end."""
    calls, result = itertools.count(), list[int]()
    sys.setprofile(lambda _, event, __: next(calls) if event in ("call", "c_call") else None)
    try:
        yield result
    finally:
        sys.setprofile(None)
        result.append(next(calls))


async def eventually(condition: Callable[[], object], what: str) -> None:
    """Like `wait_for`, but keeps the event loop running."""
    await asyncio.to_thread(wait_for, condition, what)


def missing(what: str) -> Exception:
    """The exception for an optional test dependency that is absent: a skip, or a failure if HOLDFAST_TEST_EXTRAS=1."""
    kind = AssertionError if os.environ.get("HOLDFAST_TEST_EXTRAS") == "1" else unittest.SkipTest
    return kind(f"{what} is not installed")


def extra(module: str) -> Any:
    """Imports an optional test dependency."""
    if importlib.util.find_spec(module) is None:
        raise missing(module)
    return importlib.import_module(module)


def program_environment() -> dict[str, str]:
    """The environment for a Python program that uses this package and the shared cluster."""
    path = os.pathsep.join(filter(None, [PACKAGE, os.environ.get("PYTHONPATH")]))
    return {**os.environ, "PYTHONPATH": path, "HOLDFAST_ENDPOINTS": ",".join(cluster().endpoints)}


@functools.cache
def cluster() -> Cluster:
    """The cluster that most tests share. They must not stop its nodes."""
    # A stall of the machine must not change the leader, which would leave writes with unknown outcomes.
    return _ready(Cluster(19500, election_timeout_ms=10_000))


@functools.cache
def failover_cluster() -> Cluster:
    """The cluster for tests that stop nodes. Its leader can change at any time, so writes that must succeed need a session."""
    return _ready(Cluster(19540, election_timeout_ms=700))


@functools.cache
def linked_cluster() -> LinkedCluster:
    """One node behind a slow link."""
    return _ready(LinkedCluster(19560))


def _ready(started: C) -> C:
    try:
        started.wait_until_ready()
    except BaseException:
        started.stop()
        raise
    atexit.register(started.stop)
    return started
