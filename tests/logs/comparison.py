"""Throughput and latency beside Kafka: one log with three replicas, and one call per message."""

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from harness.checks import require
from harness.cluster import Cluster
from harness.processes import Process, run
from limits.figures import Figure

from logs import brokers
from logs.brokers import Kafka
from logs.probes import cpu_seconds, evict, exited_cpu_seconds
from logs.setup import Setup, note, note_median

LOG = "bench"
MESSAGE_BYTES = 256
TAIL_RATE = 1000
# Kafka's default limit for a request is 1 MiB.
BATCH_SIZES = [128 << 10, 512 << 10, 1_000_000]
WARM_UP_PASSES = 3


class Rounds:
    """The contenders, and the results of their rounds by name and unit."""

    def __init__(self, setup: Setup, kafka: Kafka, cluster: Cluster, go_producer: Path) -> None:
        self.setup, self.kafka, self.cluster, self.go_producer = setup, kafka, cluster, go_producer
        self.messages, self.tail_messages = setup.sizes.round_messages, setup.sizes.tail_messages
        self.tail_warm_up = self.tail_messages // 6
        self.batch_bytes = BATCH_SIZES[-1]
        self.results = defaultdict[tuple[str, str], list[float]](list)

    def warm_up_kafka(self) -> None:
        """Runs every code path of the rounds, and selects the batch size with the best rate after the first pass."""
        messages = -(-self.setup.sizes.warm_up_messages // (WARM_UP_PASSES * len(BATCH_SIZES)))
        rates = defaultdict[int, list[float]](list)
        for batch_bytes in BATCH_SIZES * WARM_UP_PASSES:
            with self.kafka.topic(is_synced=False) as topic:
                rates[batch_bytes].append(self.kafka.call("produce", topic, messages, batch_bytes)["messages_per_s"])
                if batch_bytes == BATCH_SIZES[0]:
                    self.kafka.call("read", topic, messages)
        # Requests with one message need their own warm-up.
        with self.kafka.topic(is_synced=True) as topic:
            self.kafka.call("tail", topic, 10 * self.tail_messages, 0, 3 * TAIL_RATE)
        medians = {size: note_median(f"Kafka's warm-up, batches of {size} bytes", rates[size][1:], "messages/s") for size in BATCH_SIZES}
        self.batch_bytes = max(medians, key=medians.__getitem__)
        note("Kafka's best batch size", self.batch_bytes, "bytes")

    def kafka_without_sync(self) -> None:
        with self.kafka.topic(is_synced=False) as topic:
            produce = partial(self.kafka.call, "produce", topic, self.messages, self.batch_bytes)
            read = partial(self.kafka.call, "read", topic, self.messages)
            self._throughput("appends, Kafka without a sync", self.kafka.processes, produce)
            # The kernel's writeback would otherwise slow the reader.
            os.sync()
            self._throughput("warm reads, Kafka", self.kafka.processes, read)
            evict(self.kafka.directory)
            self._throughput("cold reads, Kafka", self.kafka.processes, read)

    def kafka_with_sync(self) -> None:
        with self.kafka.topic(is_synced=True) as topic:
            # The largest batches need the fewest syncs.
            produce = partial(self.kafka.call, "produce", topic, self.messages, BATCH_SIZES[-1])
            self._throughput("appends, Kafka with a sync", self.kafka.processes, produce)

    def kafka_tail(self) -> None:
        with self.kafka.topic(is_synced=True) as topic:
            self._latency("Kafka with a sync", self.kafka.call("tail", topic, self.tail_messages, self.tail_warm_up, TAIL_RATE))

    def warm_up_holdfast(self) -> None:
        """Appends as many messages as Kafka gets, to as many logs."""
        passes = WARM_UP_PASSES * len(BATCH_SIZES)
        for _ in range(passes):
            with self._log():
                self._measure(self.cluster, "log produce", -(-self.setup.sizes.warm_up_messages // passes))

    def rust(self) -> None:
        processes, measure = self.cluster.processes.values(), partial(self._measure, self.cluster, messages=self.messages)
        with self._log():
            self._throughput("appends, Rust", processes, partial(measure, "log produce"))
            self._throughput("warm reads, holdfast", processes, partial(measure, "log read"))

    def rust_tail(self) -> None:
        with self._log():
            tail = partial(self.setup.measure, self.cluster, "log tail", log=LOG, message_bytes=MESSAGE_BYTES)
            self._latency("holdfast", tail(messages=self.tail_messages, warm_up=self.tail_warm_up, rate=TAIL_RATE))

    def rust_on_new_cluster(self) -> None:
        with self.setup.cluster(3).running() as cluster:
            measure = partial(self._measure, cluster, messages=self.messages)
            self._throughput("appends, Rust on a new cluster", cluster.processes.values(), partial(measure, "log produce"))
            # A node has a cache of its own, which only a restart empties.
            cluster.stop(*cluster.nodes)
            cluster.launch()
            evict(cluster.directory)
            self._throughput("cold reads, holdfast", cluster.processes.values(), partial(measure, "log read"))

    def go(self) -> None:
        with self._log():
            self._throughput("appends, Go", self.cluster.processes.values(), self._produce_with_go)
            stored = [log["messages"] for log in self.cluster.cli("log", "list")["logs"]]
            # One more message precedes the measurement.
            require(stored == [self.messages + 1], f"the Go producer stored {stored} of {self.messages + 1} messages")

    @contextmanager
    def _log(self) -> Iterator[None]:
        """Deletes the log after its use, as `Kafka.topic` deletes its topic."""
        yield
        self.cluster.run("log", "delete", LOG)

    def _measure(self, cluster: Cluster, command: str, messages: int) -> Any:
        return self.setup.measure(cluster, command, log=LOG, messages=messages, message_bytes=MESSAGE_BYTES)

    def _produce_with_go(self) -> dict[str, float]:
        flags = [f"-endpoints={self.cluster.endpoints}", f"-log={LOG}", f"-messages={self.messages}", f"-bytes={MESSAGE_BYTES}"]
        return {"messages_per_s": float(run(self.go_producer, *flags))}

    def _throughput(self, name: str, processes: Iterable[Process], load: Callable[[], Any]) -> None:
        """Records the rate of `load`, and the CPU time of `processes` and of the programs that `load` runs."""
        running = list(processes)
        before = cpu_seconds(running) + exited_cpu_seconds()
        rate = load()["messages_per_s"]
        used = cpu_seconds(running) + exited_cpu_seconds() - before
        self.results[name, "messages/s"].append(rate)
        self.results[f"CPU time of {name}", "µs per message"].append(used * 1e6 / self.messages)
        note(f"round {len(self.results[name, 'messages/s'])}: {name}", rate, "messages/s")

    def _latency(self, name: str, report: Any) -> None:
        for percentile in ("p50", "p99"):
            self.results[f"tail {percentile}, {name}", "ms"].append(report[f"{percentile}_us"] / 1e3)


def alternate(rounds: int, contenders: list[Callable[[], None]]) -> None:
    for _ in range(rounds):
        for contender in contenders:
            os.sync()
            contender()
        contenders.reverse()


def beside_kafka(setup: Setup, class_path: str, go_producer: Path) -> Iterator[Figure]:
    with brokers.running(class_path, setup.work, MESSAGE_BYTES) as kafka, setup.cluster(3).running() as cluster:
        rounds = Rounds(setup, kafka, cluster, go_producer)
        rounds.warm_up_holdfast()
        rounds.warm_up_kafka()
        alternate(setup.rounds, [rounds.kafka_without_sync, rounds.rust, rounds.kafka_with_sync, rounds.go, rounds.rust_on_new_cluster])
        # A virtual machine's disk can stall for some seconds after a round has freed much memory, so the latency has its own rounds.
        alternate(setup.rounds, [rounds.kafka_tail, rounds.rust_tail])
    medians = {name: note_median(name, values, unit) for (name, unit), values in sorted(rounds.results.items())}

    def ratio(name: str, other: str) -> tuple[str, float]:
        return f"{name} ÷ {other}", medians[name] / medians[other]

    note(*ratio("appends, Rust", "appends, Kafka with a sync"))
    note(*ratio("appends, Rust on a new cluster", "appends, Kafka without a sync"))
    note(*ratio("cold reads, holdfast", "cold reads, Kafka"))
    yield Figure(*ratio("cold reads, holdfast", "warm reads, Kafka"), minimum=1.2)
    yield Figure(*ratio("appends, Rust", "appends, Kafka without a sync"), minimum=2)
    yield Figure(*ratio("appends, Go", "appends, Rust"), minimum=0.7)
    yield Figure(*ratio("warm reads, holdfast", "warm reads, Kafka"), minimum=1.2)
    yield Figure(*ratio("tail p99, holdfast", "tail p99, Kafka with a sync"), maximum=1)
