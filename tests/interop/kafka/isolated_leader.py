"""Clients with their default timeouts leave an isolated leader, and their groups do not rebalance.

Regression test: an isolated node named only itself as a broker, so its clients stayed until the partition ended.
"""

from collections.abc import Sequence
from functools import partial

from harness.checks import check, require, wait_until

from interop.isolation import isolated
from interop.kafka.brokers import Brokers
from interop.kafka.clients import GROUP, TIMEOUT_S, TOPIC, now_ms
from interop.kafka.librdkafka import Admin, Echo
from interop.kafka.verifiable import Member, Producer

ROUNDS = 4
# This is below the request timeouts, so a client can leave in time only because of the node's behavior.
LIMIT_S = 20


def wait_for_progress(echo: Echo, tools: Sequence[Producer | Member], timeout_s: float) -> None:
    """Waits twice, because the first progress may stem from a request before the partition."""
    for _ in range(2):
        since_ms = now_ms()
        echo.exchange(timeout_s)
        for tool in tools:
            wait_until(f"{tool.process.name} makes progress", partial(tool.has_progressed, since_ms), timeout_s)


def main() -> None:
    brokers = Brokers()
    with check("clients-leave-an-isolated-leader"):
        brokers.launch()
        for topic in (TOPIC, "echo"):
            Admin(brokers.bootstrap).create(topic)
        member = Member(brokers.bootstrap, TOPIC, GROUP, "member", timeouts={})
        echo, tools = Echo(brokers.bootstrap, "echo"), (Producer(brokers.bootstrap, TOPIC, timeouts={}), member)
        for _ in range(ROUNDS):
            wait_for_progress(echo, tools, TIMEOUT_S)
            with isolated(brokers, brokers.leader()):
                wait_for_progress(echo, tools, LIMIT_S)
    with check("groups-do-not-rebalance"):
        counts = {"Java": len(member.events("partitions_assigned")), "librdkafka": len(echo.assignments)}
        require(set(counts.values()) == {1}, f"the numbers of assignments are {counts}")


if __name__ == "__main__":
    main()
