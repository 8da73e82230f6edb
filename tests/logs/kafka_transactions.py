"""Transactions on the Kafka port beside Kafka, both with three nodes and with Kafka's Java client."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial

from harness.checks import require
from harness.servers import Port, Servers
from limits.figures import Figure

from logs import brokers
from logs.brokers import Kafka
from logs.comparison import MESSAGE_BYTES, alternate
from logs.kafka_port import Results
from logs.probes import cpu_seconds
from logs.setup import Setup, note, number

TOPIC = "transactions"
MESSAGES, PARTITIONS = 10, 3
PRODUCERS = {"one producer": 1, "eight producers": 8}
# The number of producers in each pass of the warm-up. With holdfast, only the client has code to compile.
WARM_UP = {"holdfast": [8, 1], "Kafka": [8] * 5 + [1] + [8] * 5 + [1]}


@dataclass
class Side:
    name: str
    servers: Servers
    load: Kafka
    # The number of messages that each producer has committed.
    committed: dict[str, int] = field(default_factory=dict)

    def transact(self, results: Results, figure: str, length_ms: int, producers: int) -> None:
        before = cpu_seconds(self.servers.processes.values())
        report = self.load.call("transact", TOPIC, length_ms, producers, MESSAGES, PARTITIONS)
        cpu_ms = (cpu_seconds(self.servers.processes.values()) - before) * 1e3
        results[figure, self.name].append(report["transactions_per_s"])
        results[f"servers' CPU time of {figure}", self.name].append(cpu_ms * MESSAGES / sum(report["messages"].values()))
        self.committed |= report["messages"]

    def warm_up(self, results: Results, pass_ms: int) -> None:
        """Records and prints the rate of each pass, which shows whether the warm-up was long enough."""
        figures = {producers: f"warm-up of {name}" for name, producers in PRODUCERS.items()}
        for producers in WARM_UP[self.name]:
            self.transact(results, figures[producers], pass_ms, producers)
        for figure in figures.values():
            print(f"  {figure}, {self.name}:", *map(number, results[figure, self.name]), "transactions/s", flush=True)

    def verify(self) -> None:
        read = self.load.call("committed", TOPIC, PARTITIONS)
        require(read == self.committed, f"{self.name}: the producers have committed {self.committed} messages, but a consumer read {read}")
        note(f"read with read_committed, {self.name}", sum(read.values()), "messages")


def beside_kafka(setup: Setup, class_path: str, kafka_settings: Mapping[str, str], results: Results) -> Iterator[Figure]:
    """Yields the figures that have a target, and adds every round and every pass of the warm-up to `results`."""
    length_ms = setup.sizes.transactions_ms
    contenders: dict[str, Callable[[], Servers]] = {
        "holdfast": partial(setup.cluster, 3, listeners=[Port.KAFKA]),
        "Kafka": partial(brokers.Brokers, class_path, setup.work, kafka_settings),
    }
    with ExitStack() as stack:
        sides = []
        for name, new in contenders.items():
            servers = stack.enter_context(brokers.started(new()))
            sides.append(Side(name, servers, stack.enter_context(brokers.loading(class_path, servers, MESSAGE_BYTES))))
        for side in sides:
            side.load.call("partition", TOPIC, False, PARTITIONS)
            side.warm_up(results, setup.sizes.transactions_warm_up_ms)
        for name, producers in PRODUCERS.items():
            figure = f"transactions of {name}"
            alternate(setup.rounds, [partial(side.transact, results, figure, length_ms, producers) for side in sides])
            yield Figure(*results.ratio(figure, "transactions/s"), minimum=2)
            note(*results.ratio(f"servers' CPU time of {figure}", "ms per transaction"))
        for side in sides:
            side.verify()
