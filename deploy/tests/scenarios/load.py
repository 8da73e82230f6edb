"""The writers that run during the scenarios, and the check that no acknowledged write is lost."""

import functools
import itertools
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from harness.checks import passed, require
from harness.worker import Worker
from holdfast_client import Client, HoldfastError, KeyRange, Session


def connect(user: str, timeout_s: float = 60) -> Client:
    # The timeout is for a busy test machine; the check prints the slowest request.
    return Client("holdfast:7400", cacert="ca.crt", cert=f"{user}.crt", key=f"{user}.key", timeout=timeout_s)


class Load:
    """Clients that write new keys through the Service and read them back.

    Only the library retries. The writes are in sessions, because it does not repeat other writes that a crash has interrupted.
    """

    PAUSE_S = 0.25
    # The pause of each client. One is short, so that faults are likely to meet a write in flight.
    PAUSES_S = (PAUSE_S, PAUSE_S, 0.02)

    def __init__(self) -> None:
        self.acknowledged: list[str] = []
        self.slowest_s = 0.0
        self.keys = itertools.count()
        self.start()

    def start(self) -> None:
        self.clients = [connect("app") for _ in self.PAUSES_S]
        self.workers = [
            Worker("a client", functools.partial(self.write, client, client.session(ttl=60)), pause_s)
            for client, pause_s in zip(self.clients, self.PAUSES_S, strict=True)
        ]

    def write(self, client: Client, session: Session) -> None:
        key, began = f"app/{next(self.keys)}", time.monotonic()
        session.put(key, key)
        self.acknowledged.append(key)
        require(client.get(key) is not None, f"{key} is missing after its write")
        self.slowest_s = max(self.slowest_s, time.monotonic() - began)

    def passed(self, claim: str) -> None:
        """Requires that the clients still make progress, that no request has failed, and that no write is lost."""
        for worker in self.workers:
            worker.wait_for_steps(4)
        self.require_no_lost_write()
        passed(f"{claim} ({len(self.acknowledged)} writes so far, none lost; slowest write and read {self.slowest_s:.1f} s)")
        self.slowest_s = 0

    def require_no_lost_write(self) -> None:
        expected = {key.encode() for key in self.acknowledged.copy()}
        with connect("app") as client:
            lost = expected - {key for key, item in client.range(KeyRange.prefix("app/")) if item.value == key}
        require(not lost, f"{len(lost)} acknowledged writes are lost, such as {sorted(lost)[:3]}")

    def stop(self) -> None:
        for worker, client in zip(self.workers, self.clients, strict=True):
            worker.stop()
            client.close()

    @contextmanager
    def during_outage(self) -> Iterator[None]:
        """Lets requests fail during the block. Each write has a new client, because a recovery changes the cluster ID."""

        def write() -> None:
            key = f"app/{next(self.keys)}"
            with suppress(HoldfastError), connect("app", timeout_s=5) as client:
                client.put(key, key)
                self.acknowledged.append(key)

        worker = Worker("a client", write, self.PAUSE_S)
        self.stop()
        before = len(self.acknowledged)
        worker.wait_until("the new writer's writes are acknowledged", lambda: len(self.acknowledged) > before)
        yield
        self.start()
        worker.stop()
