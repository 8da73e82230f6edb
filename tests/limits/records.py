"""Data of several shapes, and a client that writes, verifies and deletes it."""

import itertools
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from harness.checks import require, retry_until, wait_until
from harness.cluster import Cluster
from harness.processes import attempt, run
from holdfast_client import Client, Code, Delete, HoldfastError, KeyRange, Put, Require, Session, holds, numbered_key

PREFIX = "data/"
POSITION_KEY = "position"
NUMBERED_KEY_BYTES = len(numbered_key(PREFIX, 0))
# What a record adds to the size of a write, besides its key and its value.
OPERATION_BYTES = 48
CONSUMED_RECORDS = 20
TIMEOUT_S = 60
RETRY_S = 0.1


@dataclass(frozen=True)
class Shape:
    name: str
    value_bytes: int
    # The length of random keys, or 0 for numbered keys.
    key_bytes: int = 0
    # The size of one write. It must be small against the limit, so that a fill ends close to that limit.
    batch_bytes: int = 96 << 10

    @property
    def batch_size(self) -> int:
        return max(1, self.batch_bytes // (OPERATION_BYTES + self.value_bytes + (self.key_bytes or NUMBERED_KEY_BYTES)))


# Ten of these fill a log file of 1 MiB, with room for the small writes between them. Otherwise the timing of those writes would
# decide whether a file holds one value more, which is as much as the margin of the target.
LARGE = Shape("large values", 96_000)
MEDIUM = Shape("medium values", 1_000)
TINY = Shape("tiny values", 8)
LONG_KEYS = Shape("random 200-byte keys", 8, 200)
HUGE_KEYS = Shape("random 2,000-byte keys", 100, 2_000)


class Records:
    """A client, and the data that the cluster has acknowledged to it. It writes in a session, so that every outcome is known."""

    def __init__(self, cluster: Cluster, client: Client, session: Session) -> None:
        self.cluster, self.client, self.session = cluster, client, session
        self.stored: dict[str, str] = {}
        # The last error with which the cluster has refused a write.
        self.refusal = ""
        self._random = random.Random(0)

    def write(self, shape: Shape) -> bool:
        """Writes one batch. Returns false if the cluster refuses it for lack of a resource."""
        values = self._texts(shape.batch_size, shape.value_bytes)
        try:
            if shape.key_bytes:
                keys = [PREFIX + text for text in self._texts(shape.batch_size, shape.key_bytes - len(PREFIX))]
                self.session.transaction(list(map(Put, keys, values)))
            else:
                keys = [f"{PREFIX}{number:020}" for number in self.session.put_numbered_batch(PREFIX, values)]
        except HoldfastError as error:
            if error.code is not Code.RESOURCE_EXHAUSTED:
                raise
            self.refusal = str(error)
            return False
        self.stored.update(zip(keys, values, strict=True))
        return True

    def fill(self, shape: Shape, patience_s: float, until: int | None = None) -> None:
        """Writes until the cluster has refused every write for `patience_s`, or stores `until` records."""
        accepted_at = time.monotonic()
        while until is None or len(self.stored) < until:
            if self.write(shape):
                accepted_at = time.monotonic()
            elif time.monotonic() - accepted_at >= patience_s:
                return
            else:
                time.sleep(RETRY_S)

    def verify(self, node: int) -> None:
        """Waits until a node has caught up, and compares its own copy with the acknowledged data."""
        own = [PREFIX, "--stale", f"--endpoints={self.cluster.address(node)}", f"--timeout={TIMEOUT_S}s"]

        def has_caught_up() -> bool:
            self.cluster.require_running()
            return attempt(self.cluster.program, "count", *own).stdout.strip() == str(len(self.stored))

        wait_until(f"node {node} has all {len(self.stored)} records", has_caught_up, TIMEOUT_S)
        # A node that has just started serves only the first page until it has heard from a leader.
        pages = retry_until(f"node {node} returns all records", lambda: run(self.cluster.program, "range", *own))
        found = dict(line.split("\t") for line in pages.splitlines())
        require(found == self.stored, f"the data of node {node} differs from the acknowledged writes")

    def consume(self) -> bool:
        """Takes a new lock in a new session, deletes records and stores a position. Returns false if the cluster refuses a step."""
        keys = list(itertools.islice(self.stored, CONSUMED_RECORDS))
        position = f"{len(self.stored):020}"
        try:
            with self.client.session() as session, session.lock(f"consumer/{self._random.random()}") as lock:
                # A consumer stores its position in a separate write or in the transaction that deletes.
                session.put(POSITION_KEY, position)
                session.transaction([Require(holds(lock.name, lock.token)), *map(Delete, keys), Put(POSITION_KEY, position)])
                for key in keys:
                    del self.stored[key]
        except HoldfastError as error:
            if error.code is not Code.RESOURCE_EXHAUSTED:
                raise
            self.refusal = str(error)
            return False
        return True

    def drain(self) -> None:
        """Deletes all data, and compacts its history."""
        done = self.session.delete(KeyRange.prefix(PREFIX))
        require(done.deleted == len(self.stored), f"the drain deleted {done.deleted} of {len(self.stored)} records")
        self.stored.clear()
        # A compaction keeps the changes of its own revision, so the delete must not be the last change.
        self.client.compact(self.session.delete(POSITION_KEY).revision)

    def begin_cycle(self) -> None:
        """Creates the consumer's position. A cluster that was just drained may need a moment to accept it."""

        def is_accepted() -> bool:
            try:
                return bool(self.session.put(POSITION_KEY, "0" * 20))
            except HoldfastError as error:
                if error.code is not Code.RESOURCE_EXHAUSTED:
                    raise
                return False

        wait_until("an empty cluster accepts a small key", is_accepted, TIMEOUT_S)

    def _texts(self, count: int, length: int) -> list[str]:
        text = self._random.randbytes((count * length + 1) // 2).hex()
        return [text[start : start + length] for start in range(0, count * length, length)]


@contextmanager
def connect(cluster: Cluster) -> Iterator[Records]:
    client = Client(cluster.endpoints, timeout=TIMEOUT_S)
    try:
        # The session is idle between its keep-alives, and outlasts every restart.
        records = Records(cluster, client, client.session(ttl=3600))
        records.begin_cycle()
        yield records
    finally:
        client.close(timeout=1)
