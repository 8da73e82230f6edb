"""Checks a cluster across sites in real time: three voters and a learner, with a round trip of 80 ms between any two.

Every client must read from the learner in under 5 ms, and get no stale read once the learner has been partitioned for longer than its
bound. Leadership must return to the preferred node within a minute of its recovery.
"""

import argparse
import asyncio
import base64
import http.client
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

from clusters import HOST, TARGET, Cluster, Failure, Link, Port, clear_settings, memory_directory, require, wait_until
from driver import Driver
from run import HERE, driver_commands

DELAY_SECONDS = 0.04
BOUND_SECONDS = 2
LOCAL_READ_SECONDS_MAX = 0.005
RETURN_SECONDS_MAX = 60
VOTERS, LEARNER = (1, 2, 3), 4

Reader = Callable[[], Awaitable[bool]]
"""Makes one stale read, and returns whether it succeeded."""


class Sites(Cluster):
    """Nodes that reach each other, and advertise themselves, only over delayed links."""

    def __init__(self, program: str) -> None:
        flags = ["--heartbeat-ms=100", "--election-timeout-ms=1000", f"--stale-reads-max={BOUND_SECONDS}s", "--client-threads=1"]
        super().__init__(program, LEARNER, [*flags, "--slot-bytes=1MiB", "--value-bytes-max=16KiB"], [Port.ETCD], HOST, memory_directory())
        self.learner_link = Link(HOST, DELAY_SECONDS)
        self._routes: dict[int, list[str]] = {}

    async def connect(self) -> None:
        backbone = Link(HOST, DELAY_SECONDS)
        for node in self.nodes:
            link = self.learner_link if node == LEARNER else backbone
            peers = [f"{peer}={await link.listen(self.port(peer, Port.PEER))}" for peer in sorted({*VOTERS, node})]
            self._routes[node] = [f"--peers={','.join(peers)}", f"--advertise={await link.listen(self.port(node, Port.NATIVE))}"]

    def command(self, node: int) -> list[str]:
        direct = [argument for argument in super().command(node) if not argument.startswith("--peers=")]
        return [*direct, *self._routes[node], *(["--join"] if node == LEARNER else [])]

    def form(self) -> None:
        self.launch(*VOTERS)
        self.start(LEARNER)
        wait_until("the learner waits to join", lambda: self.cli("member", "list")["waiting"])
        self.run("member", "add", str(LEARNER), "--learner")
        self.run("put", "key", "value")

    def await_leader(self, node: int) -> float:
        """Returns the seconds until `node` leads."""
        began = time.monotonic()
        wait_until(f"node {node} leads", lambda: any(it["leader"] == node for it in self.status()), RETURN_SECONDS_MAX)
        return time.monotonic() - began


async def native_reader(driver: Driver, sites: Sites, read_from: str) -> Reader:
    await driver.call({"do": "connect", "as": read_from, "endpoints": [sites.address(LEARNER)], "timeout": 1, "read_from": read_from})

    async def read() -> bool:
        return bool((await driver.call({"do": "get", "on": read_from, "key": "key", "stale": True})).get("result") == "value")

    return read


def etcd_reader(sites: Sites) -> Reader:
    connection = http.client.HTTPConnection(sites.address(LEARNER, Port.ETCD), timeout=1)

    def read() -> bool:
        connection.request("POST", "/v3/kv/range", json.dumps({"key": base64.b64encode(b"key").decode(), "serializable": True}).encode())
        return "kvs" in json.load(connection.getresponse())

    return lambda: asyncio.to_thread(read)


async def median_seconds(read: Reader, count: int) -> float:
    deadline = time.monotonic() + 30
    while not await read():
        require(time.monotonic() < deadline, "no stale read succeeds")
        await asyncio.sleep(0.05)
    times = []
    for _ in range(count):
        began = time.monotonic()
        require(await read(), "a stale read failed on a healthy cluster")
        times.append(time.monotonic() - began)
    return statistics.median(times)


async def seconds_served(read: Reader, since: float) -> float:
    """Reads until a read fails. Returns when the last successful read began."""
    last = since
    while (began := time.monotonic()) < since + 3 * BOUND_SECONDS and await read():
        last = began
        await asyncio.sleep(0.01)
    return last - since


async def check_reads(sites: Sites, drivers: list[Driver]) -> list[str]:
    """Returns the clients whose reads are too slow, so that a busy machine does not prevent the other checks."""
    readers, slow = {"etcd": etcd_reader(sites)}, []
    for driver in drivers:
        readers[driver.name] = await native_reader(driver, sites, "endpoints")
        remote = await median_seconds(await native_reader(driver, sites, "leader"), 5)
        print(f"{driver.name}: a stale read at the leader takes {remote * 1000:.1f} ms")
    for name, read in readers.items():
        local = await median_seconds(read, 200)
        print(f"{name}: a stale read at the learner takes {local * 1000:.2f} ms")
        if local >= LOCAL_READ_SECONDS_MAX:
            slow.append(name)
    sites.learner_link.is_up.clear()
    cut_at = time.monotonic()
    for name, served in zip(readers, await asyncio.gather(*(seconds_served(read, cut_at) for read in readers.values()))):
        print(f"{name}: stale reads fail {served:.2f} s after a partition")
        require(BOUND_SECONDS / 2 < served < BOUND_SECONDS, f"{name} does not keep to the bound of {BOUND_SECONDS} s")
    sites.learner_link.is_up.set()
    for read in readers.values():
        await median_seconds(read, 1)
    return slow


def check_priority(sites: Sites) -> None:
    preferred = sites.leader() % len(VOTERS) + 1
    sites.run("member", "priority", str(preferred), "10")
    print(f"leadership moves {sites.await_leader(preferred):.0f} s after `member priority`")
    sites.kill(preferred)
    wait_until("another node leads", lambda: any(it["leader"] not in (None, preferred) for it in sites.status()))
    sites.start(preferred)
    print(f"leadership returns {sites.await_leader(preferred):.0f} s after the preferred node restarts")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--holdfast", default=os.environ.get("HOLDFAST") or str(TARGET / "debug" / "holdfast"), help="the server binary")
    parser.add_argument("--driver", action="append", metavar="NAME[=COMMAND]", help="as for run.py")
    arguments = parser.parse_args()
    clear_settings()
    os.environ["PYTHONPATH"] = str(HERE.parent / "python")
    async with AsyncExitStack() as stack:
        sites, drivers = Sites(arguments.holdfast), []
        stack.callback(sites.destroy)
        for name, command in driver_commands(arguments.driver).items():
            drivers.append(await Driver.start(name, command))
            stack.push_async_callback(drivers[-1].stop)
        await sites.connect()
        await asyncio.to_thread(sites.form)
        slow = await check_reads(sites, drivers)
        await asyncio.to_thread(check_priority, sites)
        require(not slow, f"stale reads at the learner take {LOCAL_READ_SECONDS_MAX * 1000:g} ms or more: {', '.join(slow)}")


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except Failure as failure:
        sys.exit(f"failed: {failure}")
