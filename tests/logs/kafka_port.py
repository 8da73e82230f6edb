"""The Kafka port beside Kafka, both with three nodes and with Kafka's Java client."""

import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness.checks import wait_until
from harness.servers import Port, Servers
from limits.figures import Figure

from logs import brokers
from logs.brokers import Kafka
from logs.comparison import MESSAGE_BYTES, alternate
from logs.probes import cpu_seconds
from logs.setup import Setup, note, note_median

DEFAULT_BATCH_BYTES = 16 << 10
# The batch sizes to try for each number of partitions. A batch for every partition must fit into the producer's 32 MiB.
BATCH_SIZES = {1: [128 << 10, 512 << 10, 1_000_000], 100: [64 << 10, 256 << 10], 1000: [8 << 10, 24 << 10]}
APPEND_TARGETS = {1: 1.2, 100: 1.5, 1000: 2}
WARM_UP_PASSES = 3
# A failover must begin within this time after the first message, which is sent at once.
KILL_AFTER_S, SENDING_S = 1.5, 3


@dataclass(frozen=True)
class Side:
    name: str
    servers: Servers
    load: Kafka
    is_synced: bool = False

    @property
    def topic(self) -> str:
        return "synced" if self.is_synced else "plain"


class Results(defaultdict[tuple[str, str], list[float]]):
    """The results of all rounds, by figure and side."""

    def ratio(self, figure: str, unit: str) -> tuple[str, float]:
        sides = {side: values for (name, side), values in self.items() if name == figure}
        medians = {side: note_median(f"{figure}, {side}", values, unit) for side, values in sides.items()}
        return f"{figure}, holdfast ÷ Kafka", medians["holdfast"] / medians["Kafka"]

    def by_name(self) -> dict[str, list[float]]:
        return {f"{figure}, {side}": values for (figure, side), values in self.items()}


def resident_mib(servers: Servers) -> float:
    """The resident memory of the largest node."""
    return max(int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]) for process in servers.processes.values()) / 256


def append(setup: Setup, results: Results, figure: str, shape: tuple[int, int], side: Side) -> None:
    """One round with a number of partitions and a batch size."""
    (partitions, batch_bytes), messages = shape, setup.sizes.round_messages + 1
    if side.is_synced and partitions == 1 and batch_bytes != DEFAULT_BATCH_BYTES:
        # The largest batches need the fewest syncs.
        batch_bytes = max(BATCH_SIZES[1])
    elif side.is_synced:
        # With a sync, Kafka needs minutes for a full round of small batches.
        messages = setup.sizes.round_messages // 50 + 1
    before = cpu_seconds(side.servers.processes.values())
    results[figure, side.name].append(
        side.load.call("spread", f"{side.topic}{partitions}", messages, batch_bytes, partitions)["messages_per_s"]
    )
    results[f"servers' CPU time of {figure}", side.name].append((cpu_seconds(side.servers.processes.values()) - before) * 1e6 / messages)


def warm_up(setup: Setup, sides: list[Side], partitions: int) -> int:
    """Returns the batch size with Kafka's best rate after the first pass."""
    results, sizes = Results(list), BATCH_SIZES[partitions]
    for size in sizes * WARM_UP_PASSES:
        for side in sides[:2]:
            append(setup, results, str(size), (partitions, size), side)
    best = max(sizes, key=lambda size: statistics.median(results[str(size), "Kafka"][1:]))
    note(f"Kafka's best batch size for {partitions} partitions", best, "bytes")
    return best


def appends(setup: Setup, results: Results, sides: list[Side], partitions: int) -> Iterator[Figure]:
    for side in sides:
        side.load.call("partition", f"{side.topic}{partitions}", side.is_synced, partitions)
    shapes = [(f"appends to {partitions} partitions", warm_up(setup, sides, partitions), APPEND_TARGETS[partitions], 0.75)]
    shapes += [("appends with the default batch size", DEFAULT_BATCH_BYTES, 2, 0.5)] if partitions == 1 else []
    for figure, batch_bytes, rate_min, cpu_max in shapes:
        alternate(setup.rounds, [partial(append, setup, results, figure, (partitions, batch_bytes), side) for side in sides])
        yield Figure(*results.ratio(figure, "messages/s"), minimum=rate_min)
        yield Figure(*results.ratio(f"servers' CPU time of {figure}", "µs per message"), maximum=cpu_max)
    if partitions == max(BATCH_SIZES):
        results.update({("memory of a node", side.name): [resident_mib(side.servers)] for side in sides[:2]})
        yield Figure(*results.ratio("memory of a node", "MiB"), maximum=0.5)
        return
    for side in sides:
        side.load.call("delete", f"{side.topic}{partitions}")
    wait_until("Kafka deletes its topics", lambda: not any(sides[1].servers.directory.glob(f"*/*{partitions}-*")))


def reads(setup: Setup, results: Results, sides: list[Side]) -> Figure:
    messages = setup.sizes.round_messages

    def read(into: Results, side: Side) -> None:
        into["reads", side.name].append(side.load.call("read", "read", messages)["messages_per_s"])

    for side in sides:
        side.load.call("create", "read", False)
        side.load.call("produce", "read", messages, BATCH_SIZES[1][0])
    alternate(WARM_UP_PASSES, [partial(read, Results(list), side) for side in sides])
    alternate(setup.rounds, [partial(read, results, side) for side in sides])
    return Figure(*results.ratio("reads", "messages/s"), minimum=0.95)


def start_and_fail_over(class_path: str, warm: Kafka, results: Results, name: str, new: Callable[[], Servers]) -> None:
    """Times the start of a new cluster with a client that is already running, and then kills the leader of a partition."""
    servers = new()
    began = time.monotonic()
    with brokers.started(servers):
        warm.call("first", ",".join(servers.addresses(Port.KAFKA)))
        results["start", name].append(time.monotonic() - began)
        with brokers.loading(class_path, servers, MESSAGE_BYTES) as load, ThreadPoolExecutor(1) as pool:
            load.call("create", "paused", False)
            load.call("pause", "paused", 1)
            leader = load.call("leader", "paused")["port"] - servers.port(0, Port.KAFKA)
            sending = pool.submit(load.call, "pause", "paused", SENDING_S)
            time.sleep(KILL_AFTER_S)
            servers.kill(leader)
            results["pause after a kill", name].append(sending.result()["pause_s"])


def beside_kafka(setup: Setup, class_path: str, results: Results) -> Iterator[Figure]:
    """Yields the figures that have a target, and adds every measured round to `results`."""
    contenders: dict[str, Callable[[], Servers]] = {
        "holdfast": partial(setup.cluster, 3, listeners=[Port.KAFKA]),
        "Kafka": partial(brokers.Brokers, class_path, setup.work),
    }
    with ExitStack() as stack:
        sides = []
        for name, new in contenders.items():
            servers = stack.enter_context(brokers.started(new()))
            sides.append(Side(name, servers, stack.enter_context(brokers.loading(class_path, servers, MESSAGE_BYTES))))
        sides.append(Side("Kafka with a sync", sides[1].servers, sides[1].load, is_synced=True))
        for partitions in BATCH_SIZES:
            yield from appends(setup, results, sides, partitions)
            if partitions == 1:
                yield reads(setup, results, sides[:2])
        sides[1].servers.kill(*sides[1].servers.nodes)
        alternate(setup.rounds, [partial(start_and_fail_over, class_path, sides[0].load, results, *it) for it in contenders.items()])
    yield Figure(*results.ratio("start", "s"), maximum=0.1)
    yield Figure(*results.ratio("pause after a kill", "s"), maximum=0.25)
