"""Measures the client's CPU time per key of a range or a watch, and divides it by that per message of a log.

All reads run in each round, so that a change in the machine's speed affects both sides of a ratio. HOLDFAST names the server binary.
"""

import argparse
import asyncio
import itertools
import time
from collections.abc import AsyncIterable, Callable, Iterable, Sized
from statistics import median

from nodes import SLOW_TIMERS, SmallCluster

# isort: split
from harness.processes import clear_settings

from holdfast_client import Client, KeyRange, Put, aio

COUNTS = {16: 20_000, 100: 20_000, 1000: 10_000, 10_000: 2000}
"""The number of keys and of messages for each value size in bytes."""
WRITE_BYTES = 100_000
RATIO_MAX = 4
LOG = "log, `next`"

Reads = dict[str, Callable[[], None]]


def load(client: Client, name: str, size: int, count: int) -> int:
    """Stores `count` keys under the prefix `name`, and as many messages in the log `name`. Returns the revision before the keys."""
    value, before = b"v" * size, client.put("start", "")
    for numbers in itertools.batched(range(count), min(1000, WRITE_BYTES // size)):
        client.transaction([Put(f"{name}{number:06}", value) for number in numbers])
        client.log(name).append_batch([value] * len(numbers))
    return before


def blocking_reads(client: Client, name: str, before: int, count: int) -> Reads:
    keys = KeyRange.prefix(name)

    def in_batches(batch: Callable[[], Sized]) -> None:
        left = count
        while left:
            left -= len(batch())

    def one_by_one(items: Iterable[object]) -> None:
        for _ in itertools.islice(items, count):
            pass

    def log() -> None:
        with client.log(name).reader() as reader:
            in_batches(reader.next)

    def watch() -> None:
        with client.watch(keys, after=before) as watcher:
            in_batches(watcher.next)

    def iterate_watch() -> None:
        with client.watch(keys, after=before) as watcher:
            one_by_one(watcher)

    def mirror() -> None:
        with client.mirror(keys) as watcher:
            in_batches(watcher.next)

    return {
        LOG: log,
        "range": lambda: one_by_one(client.range(keys)),
        "watch, `next`": watch,
        "watch, `for`": iterate_watch,
        "mirror, `next`": mirror,
    }


def asyncio_reads(runner: asyncio.Runner, client: aio.Client, name: str, before: int, count: int) -> Reads:
    keys = KeyRange.prefix(name)

    async def in_batches(source: aio.LogReader | aio.Watcher) -> None:
        left = count
        async with source:
            while left:
                left -= len(await source.next())

    async def one_by_one(items: AsyncIterable[object]) -> None:
        left = count
        async for _ in items:
            if not (left := left - 1):
                break

    async def watch() -> None:
        await in_batches(await client.watch(keys, after=before))

    async def iterate_watch() -> None:
        async with await client.watch(keys, after=before) as watcher:
            await one_by_one(watcher)

    return {
        LOG: lambda: runner.run(in_batches(client.log(name).reader())),
        "range": lambda: runner.run(one_by_one(client.range(keys))),
        "watch, `next`": lambda: runner.run(watch()),
        "watch, `for`": lambda: runner.run(iterate_watch()),
        "mirror, `next`": lambda: runner.run(in_batches(client.mirror(keys))),
    }


def measure(reads: Reads, count: int, rounds: int) -> dict[str, float]:
    """Returns the median CPU time of each read, in microseconds per key or message."""
    times: dict[str, list[float]] = {name: [] for name in reads}
    for _ in range(rounds):
        for name, read in reads.items():
            began = time.process_time()
            read()
            times[name].append((time.process_time() - began) / count * 1e6)
    return {name: median(values) for name, values in times.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--sizes", type=int, nargs="+", choices=COUNTS, default=list(COUNTS), help="the value sizes in bytes")
    arguments = parser.parse_args()
    clear_settings()
    ratios: list[float] = []
    with SmallCluster(1, *SLOW_TIMERS).running() as node, Client(node.endpoints, timeout=60) as client, asyncio.Runner() as runner:
        aio_client = aio.Client(node.endpoints, timeout=60)
        for size in arguments.sizes:
            name, count = f"{size}/", COUNTS[size]
            before = load(client, name, size, count)
            for kind, reads in (
                ("blocking", blocking_reads(client, name, before, count)),
                ("asyncio", asyncio_reads(runner, aio_client, name, before, count)),
            ):
                times = measure(reads, count, arguments.rounds)
                if not ratios:
                    print(f"| Value | Client | {' | '.join(times)} |\n|{' --- |' * (2 + len(times))}")
                ratios += [each / times[LOG] for each in times.values()]
                cells = [f"{each:.2f} µs ({each / times[LOG]:.1f} ×)" for each in times.values()]
                print(f"| {size:,} bytes | {kind} | {' | '.join(cells)} |", flush=True)
        runner.run(aio_client.close())
    if max(ratios) > RATIO_MAX:
        raise SystemExit(f"a key takes {max(ratios):.1f} times the CPU time of a message; the limit is {RATIO_MAX}")


if __name__ == "__main__":
    main()
