"""Runs the projection of docs/guide/event-store.md through faults. As a program, it is that projection, and prints each of its requests."""

import ast
import itertools
import random
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from nodes import PACKAGE

# isort: split
from harness.checks import require, wait_until
from harness.cluster import Cluster

from holdfast_client import Appended, Client, KeyRange, LogAppend, Session
from holdfast_client._frames import Body, encode_frame

PAGE = PACKAGE.parents[1] / "docs" / "guide" / "event-store.md"
COMMANDS, PROJECTION = re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
TIMEOUT = 60.0
CATCH_UP_SECONDS = 600.0
WRITERS = 3
APPENDS_MAX = 500
"""How many appends one transaction has at most."""
IDLE_SECONDS = 3.0

Event = tuple[int, bytes, bytes]
"""The position, the log and the value of an acknowledged event."""


def load_projection() -> Callable[..., None]:
    """Returns the page's function, without running the example that follows it."""
    module = ast.parse(PROJECTION)
    while not isinstance(module.body[-1], ast.FunctionDef):
        module.body.pop()
    names: dict[str, Any] = {}
    exec(compile(module, PAGE, "exec"), names)  # noqa: S102 (it is ours)
    project: Callable[..., None] = names["project"]
    return project


def append_round(session: Session, logs: int, number: int) -> list[Event]:
    """Appends one event to each of `logs` logs, in a random order and from concurrent writers. No two events have the same value."""

    def append(accounts: Sequence[int]) -> list[Event]:
        events = [(b"account-%d" % account, b"%d" % (number * logs + account)) for account in accounts]
        results = session.transaction([LogAppend(log, [value]) for log, value in events]).results
        return [(result.first, *event) for result, event in zip(results, events, strict=True) if isinstance(result, Appended)]

    accounts = random.Random(number).sample(range(logs), logs)
    with ThreadPoolExecutor(WRITERS) as pool:
        return list(itertools.chain(*pool.map(append, itertools.batched(accounts, min(APPENDS_MAX, 1 + logs // 100)))))


def count_projected(client: Client) -> int:
    status = client.log("journal").status()
    return status.messages if status else 0


def require_projected(client: Client, events: Sequence[Event]) -> None:
    """Requires that the journal has each event once and in commit order, and that the balances are their sums."""
    journal = [(message.key, message.value) for message in client.log("journal").messages()]
    for index, (found, wanted) in enumerate(itertools.zip_longest(journal, [event[1:] for event in sorted(events)])):
        require(found == wanted, f"event {index} of the journal is {found}, but should be {wanted}")
    sums = Counter[bytes]()
    for _, log, value in events:
        sums[b"balance/" + log] += int(value)
    balances = {key: int(item.value) for key, item in client.range(KeyRange.prefix("balance/"))}
    require(balances == dict(sums), "the balances differ from the sums of the events")


def check_through_kills(cluster: Cluster, logs: int, rounds: int) -> None:
    """Kills the projection in each round of appends, and the leader in every second one. Then checks the results, and the idle projection."""
    events: list[Event] = []
    requests = cluster.directory / "projection-requests"
    with Client(cluster.endpoints, timeout=TIMEOUT) as client, client.session(ttl=TIMEOUT) as session, ThreadPoolExecutor(1) as writing:

        def await_projected(count: int, process: subprocess.Popen[bytes]) -> None:
            claim = f"the projection has {count} events"
            wait_until(claim, lambda: process.poll() is not None or count_projected(client) >= count, CATCH_UP_SECONDS)
            require(process.poll() is None, f"the projection exited with {process.returncode}")

        for number in range(rounds):
            with _running(cluster, requests) as process:
                await_projected(len(events), process)
                appending = writing.submit(append_round, session, logs, number)
                await_projected(len(events) + 1, process)
                if number % 2:
                    with cluster.killed(cluster.leader()):
                        await_projected(len(events) + logs // 2, process)
            events += appending.result()
        with _running(cluster, requests) as process:
            # The last round ensures that this process has started before its requests are counted.
            events += append_round(session, logs, rounds)
            await_projected(len(events), process)
            require_projected(client, events)
            time.sleep(1)
            before = len(requests.read_text().split())
            time.sleep(IDLE_SECONDS)
            sent = requests.read_text().split()
            # A long poll may expire during that time.
            require(before and len(sent) <= before + 1, f"the idle projection sent {sent[before:]} within {IDLE_SECONDS} s")


@contextmanager
def _running(cluster: Cluster, output: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs the projection, and kills it at the end of the block."""
    command = [sys.executable, "-B", __file__, cluster.endpoints]
    with output.open("wb") as file, subprocess.Popen(command, stdout=file) as process:
        try:
            yield process
        finally:
            process.kill()


def _print_request(request_id: int, body: Body) -> bytes:
    if body.name not in ("Hello", "Ping", "Status"):  # These only maintain the connection.
        print(body.name, flush=True)
    return encode_frame(request_id, body)


if __name__ == "__main__":
    with mock.patch("holdfast_client._protocol.encode_frame", _print_request):
        load_projection()(Client(sys.argv[1], timeout=TIMEOUT))
