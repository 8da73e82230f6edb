#!/usr/bin/env python3
"""Measures a log beside Kafka, and prints the result of each round as one JSON object.

The PATH needs holdfast, holdfast-bench and Java, and Maven downloads Kafka. The data goes into the current directory.
"""

import argparse
import json
import math
import signal
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

sys.path[:1] = [str(Path(__file__).resolve().parents[1])]
sys.dont_write_bytecode = True
from harness.checks import exit_on_failure
from logs import brokers
from logs.comparison import MESSAGE_BYTES, TAIL_RATE, Rounds, alternate
from logs.setup import Setup, Sizes


class PublishedRounds(Rounds):
    """The rounds of `scripts/check-logs kafka`, and Kafka's latency with its default durability."""

    def kafka_tail_without_sync(self) -> None:
        with self.kafka.topic(is_synced=False) as topic:
            self._latency("Kafka without a sync", self.kafka.call("tail", topic, self.tail_messages, self.tail_warm_up, TAIL_RATE))


def measure(setup: Setup) -> dict[str, list[float]]:
    with brokers.running(brokers.download(), setup.work, MESSAGE_BYTES) as kafka, setup.cluster(3).running() as cluster:
        # No round uses the Go producer.
        rounds = PublishedRounds(setup, kafka, cluster, go_producer=Path())
        rounds.warm_up_holdfast()
        rounds.warm_up_kafka()
        alternate(setup.rounds, [rounds.kafka_without_sync, rounds.rust, rounds.kafka_with_sync, rounds.rust_on_new_cluster])
        # A virtual machine's disk can stall for some seconds after a round has freed much memory, so the latency has its own rounds.
        alternate(setup.rounds, [rounds.kafka_tail_without_sync, rounds.kafka_tail, rounds.rust_tail])
    return {name: values for (name, _), values in rounds.results.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="default: %(default)s")
    parser.add_argument("--scale", type=float, default=1, metavar="FACTOR", help="multiplies the numbers of messages")
    given = parser.parse_args()
    if given.rounds < 1 or not 0 < given.scale <= 100:
        parser.error("--rounds must be positive, and --scale above 0 and at most 100")
    sizes = Sizes(**{name: math.ceil(default * given.scale) for name, default in vars(Sizes()).items()})
    # An exception stops the servers and deletes their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with redirect_stdout(sys.stderr), exit_on_failure(), tempfile.TemporaryDirectory(prefix="logs-", dir=Path.cwd()) as work:
        results = measure(Setup(Path("holdfast"), Path("holdfast-bench"), Path(work), sizes, given.rounds, nodes=3))
    print(json.dumps(results))


if __name__ == "__main__":
    main()
