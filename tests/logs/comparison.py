"""Throughput and latency beside Kafka: one log with three replicas, and one call per message."""

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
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

MESSAGE_BYTES = 256
TAIL_RATE = 1000
# Kafka's default limit for a request is 1 MiB.
BATCH_SIZES = [128 << 10, 512 << 10, 1_000_000]
WARM_UP_PASSES = 3


class Rounds:
    """The contenders, and the results of their rounds by name and unit."""

    def __init__(self, setup: Setup, kafka: Kafka, go_producer: Path) -> None:
        self.setup, self.kafka, self.go_producer = setup, kafka, go_producer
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
        with self.kafka.topic(is_synced=True) as topic:
            self._latency("Kafka with a sync", self.kafka.call("tail", topic, self.tail_messages, self.tail_warm_up, TAIL_RATE))

    def rust(self) -> None:
        with self.setup.cluster(3).running() as cluster:
            measure = partial(self.setup.measure, cluster, messages=self.messages, message_bytes=MESSAGE_BYTES)
            self._throughput("appends, Rust", cluster.processes.values(), partial(measure, "log produce"))
            self._throughput("warm reads, holdfast", cluster.processes.values(), partial(measure, "log read"))
            self._latency(
                "holdfast", measure("log tail", log="tail", messages=self.tail_messages, warm_up=self.tail_warm_up, rate=TAIL_RATE)
            )
            # A node has a cache of its own, which only a restart empties.
            cluster.stop(*cluster.nodes)
            cluster.launch()
            evict(cluster.directory)
            self._throughput("cold reads, holdfast", cluster.processes.values(), partial(measure, "log read"))

    def go(self) -> None:
        with self.setup.cluster(3).running() as cluster:
            self._throughput("appends, Go", cluster.processes.values(), partial(self._produce_with_go, cluster))
            stored = [log["messages"] for log in cluster.cli("log", "list")["logs"]]
            # One more message precedes the measurement.
            require(stored == [self.messages + 1], f"the Go producer stored {stored} of {self.messages + 1} messages")

    def _produce_with_go(self, cluster: Cluster) -> dict[str, float]:
        output = run(
            self.go_producer, f"-endpoints={cluster.endpoints}", "-log=bench", f"-messages={self.messages}", f"-bytes={MESSAGE_BYTES}"
        )
        return {"messages_per_s": float(output)}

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


def beside_kafka(setup: Setup, class_path: str, go_producer: Path) -> Iterator[Figure]:
    with brokers.running(class_path, setup.work, MESSAGE_BYTES) as kafka:
        rounds = Rounds(setup, kafka, go_producer)
        rounds.warm_up_kafka()
        contenders = [rounds.kafka_without_sync, rounds.rust, rounds.kafka_with_sync, rounds.go]
        for _ in range(setup.rounds):
            for contender in contenders:
                os.sync()
                contender()
            contenders.reverse()
    medians = {name: note_median(name, values, unit) for (name, unit), values in sorted(rounds.results.items())}

    def ratio(name: str, other: str) -> tuple[str, float]:
        return f"{name} ÷ {other}", medians[name] / medians[other]

    note(*ratio("appends, Rust", "appends, Kafka with a sync"))
    note(*ratio("cold reads, holdfast", "cold reads, Kafka"))
    yield Figure(*ratio("appends, Rust", "appends, Kafka without a sync"), minimum=1.2)
    yield Figure(*ratio("appends, Go", "appends, Rust"), minimum=0.7)
    yield Figure(*ratio("warm reads, holdfast", "warm reads, Kafka"), minimum=1)
    yield Figure(*ratio("tail p99, holdfast", "tail p99, Kafka with a sync"), maximum=1)
