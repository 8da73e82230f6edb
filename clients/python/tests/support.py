"""Shared test setup: real clusters, base classes with a client, and the package from the checkout."""

import asyncio
import atexit
import functools
import importlib.util
import itertools
import logging
import os
import signal
import sys
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from typing import Any
from unittest import mock

from nodes import PACKAGE, LinkedCluster, SmallCluster, StableCluster

# isort: split
from harness.checks import wait_until
from harness.cluster import Cluster
from harness.processes import ROOT

from holdfast_client import Client, KeyRange, _core, _locks, _platform, _protocol, _sockets, _streams, aio

__all__ = ["PACKAGE", "ROOT"]


GOLDEN = ROOT / "protocol" / "tests" / "golden"
TIMEOUT = 30.0
"""How many seconds any cluster operation may take before a test fails."""
CLUSTERS = ExitStack()
"""Destroys the clusters that this process has started."""
atexit.register(CLUSTERS.close)

# Silence asyncio's warnings about slow callbacks. Its debug mode is on in tests, and logs many of them on a busy machine.
logging.getLogger("asyncio").setLevel(logging.ERROR)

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


def wait_for(condition: Callable[[], object], what: str) -> None:
    wait_until(what, condition, TIMEOUT)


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


def program_environment(endpoints: str | None = None) -> dict[str, str]:
    """The environment for a Python program that uses this package and `endpoints`, by default the shared cluster."""
    path = os.pathsep.join(filter(None, [str(PACKAGE), os.environ.get("PYTHONPATH")]))
    return {**os.environ, "PYTHONPATH": path, "HOLDFAST_ENDPOINTS": endpoints or cluster().endpoints}


@functools.cache
def cluster() -> Cluster:
    """The cluster that most tests share. They must not stop its nodes."""
    return _launched(StableCluster())


@functools.cache
def failover_cluster() -> Cluster:
    """The cluster for tests that stop nodes. Its leader can change at any time, so writes that must succeed need a session."""
    return _launched(SmallCluster(3, "--tick-ms=50", "--heartbeat-ms=100", "--election-timeout-ms=700"))


@functools.cache
def linked_cluster() -> LinkedCluster:
    """One node behind a slow link."""
    return _launched(LinkedCluster())


def _launched[C: Cluster](nodes: C) -> C:
    return CLUSTERS.enter_context(nodes.running())


def kill_leader(test: unittest.TestCase) -> None:
    """Kills the leader of `failover_cluster` until the end of the test."""
    leader = failover_cluster().leader()
    failover_cluster().kill(leader)
    test.addCleanup(failover_cluster().launch, leader)


def connect(test: unittest.TestCase, endpoints: str) -> Client:
    """A client that is closed at the end of the test."""
    client = Client(endpoints, timeout=TIMEOUT)
    test.addCleanup(client.close)
    return client


def connect_async(test: unittest.IsolatedAsyncioTestCase, endpoints: str) -> aio.Client:
    client = aio.Client(endpoints, timeout=TIMEOUT)
    test.addAsyncCleanup(client.close)
    return client


def in_threads[T](count: int, function: Callable[[int], T]) -> list[T]:
    """Calls `function` with each number below `count`, in threads that start together."""
    start = threading.Barrier(count)

    def run(number: int) -> T:
        start.wait(TIMEOUT)
        return function(number)

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))


def set_deadline(test: unittest.TestCase) -> None:
    """Interrupts a test that waits too long for an event, a lock or a thread, none of which has a default timeout."""
    seconds = 6 * TIMEOUT
    previous = signal.signal(signal.SIGALRM, lambda *_: test.fail(f"the test still waits after {seconds:.0f} s"))
    test.addCleanup(signal.signal, signal.SIGALRM, previous)
    # The timer repeats, because the test's cleanup may wait too.
    signal.setitimer(signal.ITIMER_REAL, seconds, TIMEOUT)
    test.addCleanup(signal.setitimer, signal.ITIMER_REAL, 0)


class ClusterTest(unittest.TestCase):
    """Each test has a client of the shared cluster, which has no keys."""

    def setUp(self) -> None:
        set_deadline(self)
        self.client = connect(self, cluster().endpoints)
        self.client.delete(KeyRange.all())

    def wait_for_waiter(self, name: str) -> None:
        wait_for(lambda: self.client.lock_state(name).waiters, f"a waiter for the lock {name}")


class AsyncClusterTest(unittest.IsolatedAsyncioTestCase):
    """Each test has an asyncio client of the shared cluster, which has no keys."""

    async def asyncSetUp(self) -> None:
        set_deadline(self)
        self.client = connect_async(self, cluster().endpoints)
        await self.client.delete(KeyRange.all())
