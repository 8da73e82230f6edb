"""The tables of Kafka's Java client on both systems. A figure without a result appears as a dash."""

from figures.commands import KAFKA_CLIENT, KAFKA_TRANSACTIONS
from figures.markdown import listed, number, paragraphs, ranged, table
from figures.results import Results

# The name of each column in the reports of scripts/check-logs, and its title.
SIDES = {"holdfast": "holdfast", "Kafka": "Kafka without a sync", "Kafka with a sync": "Kafka with a sync"}
# The name of each row in those reports, and its label.
ROWS = {
    "appends with the default batch size": "Appends/s with the producer's defaults",
    "appends to 1 partitions": "Appends/s with Kafka's best batch size",
    "appends to 100 partitions": "Appends/s to 100 partitions",
    "appends to 1000 partitions": "Appends/s to 1,000 partitions",
    "reads": "Reads/s",
    "servers' CPU time of appends with the default batch size": "CPU time per message with the producer's defaults, in µs",
    "servers' CPU time of appends to 1 partitions": "CPU time per message with Kafka's best batch size, in µs",
    "servers' CPU time of appends to 100 partitions": "CPU time per message with 100 partitions, in µs",
    "servers' CPU time of appends to 1000 partitions": "CPU time per message with 1,000 partitions, in µs",
    "memory of a node": "Memory of the largest node with 1,000 partitions, in MiB",
    "start": "Time from the start to the first acknowledged message, in s",
    "pause after a kill": "Pause of a producer after its partition's leader is killed, in s",
}
TRANSACTION_ROWS = {
    "transactions of one producer": "Transactions/s of one producer",
    "transactions of eight producers": "Transactions/s of eight producers",
    "servers' CPU time of transactions of one producer": "CPU time per transaction with one producer, in ms",
    "servers' CPU time of transactions of eight producers": "CPU time per transaction with eight producers, in ms",
}


def rounds(results: Results, figure: str) -> list[list[float]]:
    """The rounds of a figure for each of `SIDES`."""
    reports = results.reports(KAFKA_CLIENT, KAFKA_TRANSACTIONS)
    return [[value for report in reports for value in report.get(f"{figure}, {side}", [])] for side in SIDES]


def block(results: Results) -> str:
    return table(["Figure", *SIDES.values()], ([label, *map(ranged, rounds(results, figure))] for figure, label in ROWS.items()))


def transactions(results: Results) -> str:
    rows = ([label, *map(ranged, rounds(results, figure)[:2])] for figure, label in TRANSACTION_ROWS.items())
    # These passes show whether Kafka's rate was still rising.
    passes = [number(rate) for rate in rounds(results, "warm-up of eight producers")[1][-3:]]
    return paragraphs(
        table(["Figure", SIDES["holdfast"], SIDES["Kafka"]], rows),
        f"In the last passes of its warm-up with eight producers, Kafka reached {listed(passes)} transactions/s." if passes else "",
    )
