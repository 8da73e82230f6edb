"""A delayed request neither ends nor joins a later transaction, and does not make it fail (KAFKA-17754).

usage: delayed_requests.py CHECKER java|librdkafka
"""

import itertools
import sys
from collections.abc import Callable
from pathlib import Path

from harness.checks import check, require, wait_until

from interop.kafka.clients import OUTCOMES, TIMEOUT_S, Outcome
from interop.kafka.proxy import Api, Delay
from interop.kafka.workload import INPUT, Copier, Scene, Writer

# The first version of EndTxn that raises the epoch.
KIP_890_VERSION = 5


def delay_request(scene: Scene, client: Writer, api: Api, first: Outcome, second: Outcome, kills: bool = False) -> None:
    """Captures a request of a transaction that ends with `first`, and delivers it during one that ends with `second`."""
    delay = scene.brokers.proxy.arm(client.name, Delay(api, client.shell.process.kill) if kills else Delay(api))

    def run_until(claim: str, outcome: Outcome, condition: Callable[[], bool]) -> None:
        def step() -> bool:
            client.step(outcome)
            errors = [error for error in client.errors if not error.endswith(": killed")]
            require(not errors, f"{client.name} failed in transactions that end with {first} and {second}: {errors}")
            return condition()

        wait_until(claim, step, TIMEOUT_S)

    run_until(f"{client.name} sends {api.name}", first, delay.is_captured.is_set)
    client.due, before = delay, scene.observer.committed(INPUT)
    run_until(f"{client.name} runs the next transaction", second, delay.is_released.is_set)
    require(delay.was_delivered, f"the node closed the connection before the delayed {api.name} request")
    # A later commit would hide wrong offsets from the checker.
    expected = [client.offsets.get(partition, offset) for partition, offset in enumerate(before)]
    require((found := scene.observer.committed(INPUT)) == expected, f"the group's offsets are {found} instead of {expected}")


def main() -> None:
    checker, library = Path(sys.argv[1]), sys.argv[2]
    with check(f"{library}-{'uses' if library == 'java' else 'lacks'}-kip-890"):
        scene = Scene(seed=1, timeout_s=TIMEOUT_S)
        writer, copier = Writer(scene, library), Copier(scene, library)
        # An abort in librdkafka can discard a batch that already has sequence numbers, so that the next transaction fails.
        writer.flushes_before_abort = copier.flushes_before_abort = library == "librdkafka"
        # The copier needs input for all its transactions.
        for _ in range(100):
            writer.step("commit")
        versions = {version for _, api, version in list(scene.brokers.proxy.requests) if api == Api.END_TXN}
        require(versions and (min(versions) >= KIP_890_VERSION) == (library == "java"), f"EndTxn has the versions {versions}")
    cases = [(writer, Api.END_TXN), (writer, Api.PRODUCE), (copier, Api.TXN_OFFSET_COMMIT)]
    if library != "java":
        cases.append((writer, Api.ADD_PARTITIONS_TO_TXN))
    for client, api in cases:
        name = f"{library}-delayed-{api.name.lower().replace('_', '-')}"
        with check(name):
            for first, second in itertools.product(OUTCOMES, repeat=2):
                delay_request(scene, client, api, first, second)
        # The node never sees a retry of this request.
        with check(f"{name}-of-a-killed-client"):
            for first, second in itertools.permutations(OUTCOMES):
                delay_request(scene, client, api, first, second, kills=True)
    with check(f"{library}-history-with-delayed-requests"):
        scene.finish(checker)


if __name__ == "__main__":
    main()
