"""Measures the Python clients on one node: speed against redis-py, throughput under overload, and locks on a saturated link.

The speed rows need `redis-server` on the PATH, and `pip install redis hiredis`. HOLDFAST names the server binary.
"""

import argparse
import asyncio
import importlib
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Any

from nodes import LINK_BITS, PROGRAM, LinkedCluster

# isort: split
from harness.cluster import Cluster
from harness.network import free_base_port
from harness.processes import Process, clear_settings

from holdfast_client import Client, HoldfastError, State, aio

KEYS = [f"key/{number:06}" for number in range(100_000)]
VALUE = b"v" * 256
ROUNDS = 5
TASKS = 100
BATCH = 1000

Work = Callable[[list[str]], Any]
"""Performs one call for each key."""


@contextmanager
def redis_server(directory: Path) -> Iterator[int]:
    port, durability = free_base_port(), ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    server = Process("redis", "redis-server", "--bind", "127.0.0.1", "--port", str(port), *durability, directory=directory)
    try:
        server.wait_for_output("Ready to accept connections")
        yield port
    finally:
        server.kill()


def measure(work: Work, seconds: float) -> tuple[float, float]:
    """Returns the calls per second, and the CPU time per call in microseconds."""
    began, cpu_began, calls = time.perf_counter(), time.process_time(), 0
    while time.perf_counter() - began < seconds:
        work(KEYS[calls % len(KEYS) : calls % len(KEYS) + BATCH])
        calls += BATCH
    return calls / (time.perf_counter() - began), (time.process_time() - cpu_began) / calls * 1e6


def cell(rates: Sequence[float], cpus: Sequence[float]) -> str:
    return f"{median(rates):,.0f}/s [{min(rates):,.0f}–{max(rates):,.0f}]; {median(cpus):.1f} µs"


def compare(name: str, ours: Work, theirs: Work, seconds: float) -> None:
    rounds = [(*measure(ours, seconds), *measure(theirs, seconds)) for _ in range(ROUNDS)]
    rates, cpus, their_rates, their_cpus = zip(*rounds)
    ratios = f"{median(rates) / median(their_rates):.2f} | {median(cpus) / median(their_cpus):.2f}"
    print(f"| {name} | {cell(rates, cpus)} | {cell(their_rates, their_cpus)} | {ratios} |", flush=True)


def gets_of(pipeline: Any, keys: list[str]) -> Any:
    for key in keys:
        pipeline.get(key)
    return pipeline


def puts_of(pipeline: Any, method: str, keys: list[str]) -> Any:
    put = getattr(pipeline, method)
    for key in keys:
        put(key, VALUE)
    return pipeline


async def get_in_tasks(client: Any, keys: list[str]) -> None:
    async def get_each(share: list[str]) -> None:
        for key in share:
            await client.get(key)

    await asyncio.gather(*(get_each(keys[task::TASKS]) for task in range(TASKS)))


def speed(cluster: Cluster, seconds: float) -> None:
    redis, aioredis = importlib.import_module("redis"), importlib.import_module("redis.asyncio")
    print(f"Python {sys.version.split()[0]}, redis-py {redis.__version__}, hiredis {importlib.import_module('hiredis').__version__}\n")
    print("| Workload | holdfast: calls; CPU per call | redis-py | Calls ÷ redis-py | CPU ÷ redis-py |\n| --- | --- | --- | --- | --- |")
    loop = asyncio.new_event_loop()
    asyncio.set_event_loop(loop)
    run = loop.run_until_complete
    with redis_server(cluster.directory) as port, Client(cluster.endpoints) as ours, redis.Redis("127.0.0.1", port) as theirs:
        ours_aio, theirs_aio = aio.Client(cluster.endpoints), aioredis.Redis(host="127.0.0.1", port=port, max_connections=2 * TASKS)
        puts_of(ours.pipeline(), "put", KEYS).run()
        puts_of(theirs.pipeline(transaction=False), "set", KEYS).execute()
        rows: dict[str, tuple[Work, Work]] = {
            "blocking, one get at a time": (lambda keys: list(map(ours.get, keys)), lambda keys: list(map(theirs.get, keys))),
            f"asyncio, gets in {TASKS} tasks": (
                lambda keys: run(get_in_tasks(ours_aio, keys)),
                lambda keys: run(get_in_tasks(theirs_aio, keys)),
            ),
            f"blocking, pipeline of {BATCH:,} gets": (
                lambda keys: gets_of(ours.pipeline(), keys).run(),
                lambda keys: gets_of(theirs.pipeline(transaction=False), keys).execute(),
            ),
            f"blocking, pipeline of {BATCH:,} puts": (
                lambda keys: puts_of(ours.pipeline(), "put", keys).run(),
                lambda keys: puts_of(theirs.pipeline(transaction=False), "set", keys).execute(),
            ),
            f"blocking, `get_many` of {BATCH:,} keys": (
                ours.get_many,
                lambda keys: gets_of(theirs.pipeline(transaction=False), keys).execute(),
            ),
            f"asyncio, pipeline of {BATCH:,} gets": (
                lambda keys: run(gets_of(ours_aio.pipeline(), keys).run()),
                lambda keys: run(gets_of(theirs_aio.pipeline(transaction=False), keys).execute()),
            ),
            f"asyncio, pipeline of {BATCH:,} puts": (
                lambda keys: run(puts_of(ours_aio.pipeline(), "put", keys).run()),
                lambda keys: run(puts_of(theirs_aio.pipeline(transaction=False), "set", keys).execute()),
            ),
        }
        for name, (our_work, their_work) in rows.items():
            compare(name, our_work, their_work, seconds)
        run(ours_aio.close())
        run(theirs_aio.aclose())
    loop.close()


class Subject:
    """A client of either kind behind the link, with default options."""

    def __init__(self, kind: str, cluster: LinkedCluster, cleanup: AsyncExitStack) -> None:
        self._threads = cleanup.enter_context(ThreadPoolExecutor(10_000)) if kind == "blocking" else None
        self.client: Any = (Client if self._threads else aio.Client)(cluster.link.endpoint)
        cleanup.push_async_callback(self.call, self.client.close)

    async def call(self, method: Callable[..., Any], *arguments: Any) -> bool:
        """Makes a call in its own thread or task, and returns whether it succeeded."""
        try:
            await (asyncio.get_running_loop().run_in_executor(self._threads, method, *arguments) if self._threads else method(*arguments))
        except HoldfastError:
            return False
        return True


async def overload(subject: Subject, seconds: float) -> str:
    """Starts gets of 10 kB at twice the rate that the link carries, and counts the successes of the last quarter."""
    await subject.call(subject.client.put, "10 kB", b"v" * 10_000)
    capacity, began, calls = LINK_BITS / 8 / 10_000, time.monotonic(), []
    successes: list[float] = []

    async def get() -> None:
        if await subject.call(subject.client.get, "10 kB"):
            successes.append(time.monotonic() - began)

    for number in range(int(2 * capacity * seconds)):
        await asyncio.sleep(began + number / capacity / 2 - time.monotonic())
        calls.append(asyncio.ensure_future(get()))
    await asyncio.gather(*calls)
    share = sum(seconds * 3 / 4 <= at < seconds for at in successes) / (capacity * seconds / 4)
    return f"successful calls ÷ capacity after {seconds:g} s at 2 × overload | {share:.2f}"


async def locks(subject: Subject, seconds: float) -> str:
    """Holds five locks with a TTL of 5 s, while 300 gets and 30 puts of 1 MB are pending at all times."""
    client, value = subject.client, b"v" * 1_000_000
    held = [client.lock(f"{id(client)}/{number}", ttl=5) for number in range(5)]
    for lock in held:
        await subject.call(lock.acquire)
    await subject.call(client.put, "1 MB", value)
    until = time.monotonic() + seconds
    states: set[tuple[bytes, State]] = set()

    async def repeat(*call: Any) -> None:
        while time.monotonic() < until:
            await subject.call(*call)

    load = asyncio.gather(*(repeat(client.get, "1 MB") for _ in range(300)), *(repeat(client.put, "other", value) for _ in range(30)))
    while time.monotonic() < until:
        await asyncio.sleep(0.05)
        states.update((lock.name, lock.session.state) for lock in held)
    await subject.call(client.close)
    await load
    lost, in_jeopardy = (sum(state is wanted for _, state in states) for wanted in (State.LOST, State.JEOPARDY))
    return f"locks lost in {seconds:g} s on a saturated link | {lost} of {len(held)} ({in_jeopardy} in jeopardy)"


async def on_link(cluster: LinkedCluster, kind: str, case: Callable[[Subject, float], Awaitable[str]], seconds: float) -> None:
    async with AsyncExitStack() as cleanup:
        print(f"| {kind} | {await case(Subject(kind, cluster, cleanup), seconds)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=["speed", "overload", "locks"], default=["speed", "overload", "locks"])
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies all durations")
    arguments = parser.parse_args()
    clear_settings()
    if "speed" in arguments.rows:
        with Cluster(PROGRAM, 1, ["--election-timeout-ms=1000"]).running() as direct:
            speed(direct, arguments.scale)
    with LinkedCluster().running() as cluster:
        for case, seconds in ((overload, 60), (locks, 20)):
            if case.__name__ in arguments.rows:
                print(f"\n| Client | Case, at {LINK_BITS / 1e6:g} Mbit/s | Result |\n| --- | --- | --- |")
                for kind in ("blocking", "asyncio"):
                    asyncio.run(on_link(cluster, kind, case, seconds * arguments.scale))


if __name__ == "__main__":
    main()
