"""The README's figures for logs: Kafka's client on both systems, holdfast's own client, and every row that holdfast does not win."""

import re
from collections.abc import Iterator, Sequence
from statistics import median

from figures import blocks, kafka_client
from figures.markdown import listed, middle, paragraphs, table
from figures.results import Results

ROWS = {"appends with the default batch size": "Producer's defaults", "appends to 1 partitions": "Kafka's best batch size"}


def rows(results: Results) -> Iterator[tuple[str, list[list[float]]]]:
    """The label of every row that compares holdfast with Kafka, and the rounds of its columns, of which holdfast's is the first."""
    for figure, label in (kafka_client.ROWS | kafka_client.TRANSACTION_ROWS).items():
        yield label.replace("Reads/s", "Reads/s with the Java client"), kafka_client.rounds(results, figure)
    for label, names in blocks.LOG_ROWS.items():
        # The other tables have rates with the same labels, and a comma would split a name in the list.
        name = re.sub(r"Reads/s, (\w+) cache", r"\1-cache reads/s", label).replace("/s", "/s with the Rust client")
        yield name, [blocks.log_rounds(results, name) for name in names]


def overlap(first: Sequence[float], second: Sequence[float]) -> bool:
    return min(first) <= max(second) and min(second) <= max(first)


def not_won(results: Results) -> str:
    """Names the rows in which Kafka's best column has the better median, and those in which holdfast's lead may be noise."""
    lost, tied = [], []
    for label, (holdfast, *others) in rows(results):
        if not (holdfast and any(others)):
            continue
        name, _, unit = label.partition(", in ")
        name, unit = name if name.startswith("CPU") else name[0].lower() + name[1:], f" {unit}".rstrip()
        # A row with a unit is a cost, and the others are rates.
        best = min if unit else max
        kafka = best(filter(None, others), key=median)
        is_equal = middle(holdfast) == middle(kafka)
        if not is_equal and best(holdfast, kafka, key=median) is kafka:
            lost.append(f"{name} ({middle(kafka)}{unit} against {middle(holdfast)}{unit})")
        elif is_equal or overlap(holdfast, kafka):
            tied.append(name)
    sentences = [f"Kafka was ahead in {listed(lost)}."] if lost else []
    sentences += [f"The two systems were within the noise of each other in {listed(tied)}."] if tied else []
    return "\n".join(sentences)


def block(results: Results) -> str:
    corner = "Appends/s with [Kafka's Java client](docs/benchmarks.md#kafkas-client)"
    appends = ([label, *map(middle, kafka_client.rounds(results, figure))] for figure, label in ROWS.items())
    holdfast, unsynced, synced = (middle(blocks.log_rounds(results, name)) for name in blocks.LOG_ROWS["Appends/s"])
    native = (
        f"With [its own Rust client](docs/benchmarks.md#logs), holdfast stored {holdfast} durable messages/s; "
        f"in those rounds, Kafka stored {unsynced} without a sync and {synced} with a sync."
    )
    return paragraphs(
        table([corner, "holdfast, synced to disk", "Kafka without a sync", "Kafka with a sync"], appends),
        "\n".join(filter(None, [native, not_won(results)])),
    )
