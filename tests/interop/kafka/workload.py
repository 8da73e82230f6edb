"""Clients that run and read transactions, and record a history for `holdfast-chaos check-transactions`.

Writers fill the topic `INPUT`. Copiers consume it as one group, and write to `OUTPUT` in the transactions that commit their offsets.
"""

import itertools
import json
import random
import shutil
import subprocess
import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

from harness.checks import Failure, require, wait_until
from harness.processes import WORK, Process, attempt, describe
from harness.servers import Port
from harness.worker import Worker

from interop.kafka.brokers import Brokers
from interop.kafka.clients import GROUP, TIMEOUT_S, Outcome
from interop.kafka.librdkafka import PARTITIONS, Admin
from interop.kafka.proxy import HOST, Delay, Proxy
from interop.kafka.shells import LIBRARIES, ClientError, Killed, Polled, Shell
from interop.kafka.verifiable import MEMBER_TIMEOUTS, TIMEOUTS
from interop.programs import LOGS

INPUT, OUTPUT = TOPICS = "input", "output"
LIBRDKAFKA_TIMEOUTS = {"socket.timeout.ms": 2000, "socket.connection.setup.timeout.ms": 2000, "reconnect.backoff.max.ms": 300}
# By default, librdkafka discards its brokers when all are down, and then waits forever for the group's cached coordinator.
PRODUCER_SETTINGS: dict[str, Mapping[str, object]] = {
    "java": TIMEOUTS,
    "librdkafka": {**LIBRDKAFKA_TIMEOUTS, "metadata.recovery.strategy": "none"},
}
CONSUMER_TIMEOUTS = {
    "java": MEMBER_TIMEOUTS,
    "librdkafka": LIBRDKAFKA_TIMEOUTS | {name: value for name, value in MEMBER_TIMEOUTS.items() if name not in TIMEOUTS},
}
# The distance of a node's port on the proxy from its Kafka port.
PROXY_PORT_OFFSET = 5


class ProxiedBrokers(Brokers):
    """Nodes that direct their clients to the proxy."""

    def __init__(self) -> None:
        super().__init__()
        self.proxy = Proxy({self._proxy_port(node): self.port(node, Port.KAFKA) for node in self.nodes})
        self.bootstrap = ",".join(f"{HOST}:{self._proxy_port(node)}" for node in self.nodes)

    def command(self, node: int) -> list[str]:
        return [*super().command(node), f"--kafka-advertise={HOST}:{self._proxy_port(node)}"]

    def _proxy_port(self, node: int) -> int:
        return self.port(node, Port.KAFKA) + PROXY_PORT_OFFSET


class History:
    """The events of all clients, in real-time order."""

    def __init__(self) -> None:
        self.path = WORK / "transactions.history"
        self._file, self._lock = self.path.open("w", buffering=1), threading.Lock()
        self.add("realtime")

    def add(self, *fields: object) -> None:
        with self._lock:
            self._file.write(" ".join(map(str, fields)) + "\n")

    def add_read(self, reader: str, record: Polled) -> None:
        self.add("read", reader, f"{record.topic}/{record.partition}", record.offset, record.value)

    def add_offsets(self, kind: str, offsets: Sequence[int]) -> None:
        for partition, offset in enumerate(offsets):
            if offset:
                self.add(kind, GROUP, f"{INPUT}/{partition}", offset)

    def check(self, checker: Path) -> str:
        """Returns the checker's counts. A history that fails is copied, because the job's directory is deleted."""
        if (done := attempt(checker, "check-transactions", self.path)).returncode != 0:
            (LOGS / "failed").mkdir(parents=True, exist_ok=True)
            kept = shutil.copy(self.path, LOGS / "failed" / f"{WORK.name}.history")
            raise Failure(f"{describe(done)[:3000]}\nthe history is in {kept}")
        return done.stdout.strip().removeprefix("ok: ")


class Writer:
    """A transactional producer that restarts after an error or a kill."""

    role = "writer"

    def __init__(self, scene: Scene, library: str) -> None:
        self.library, self.name = library, f"{library}-{self.role}"
        self.scene, self.history, self.random = scene, scene.history, random.Random(scene.random.random())
        self.shell = Shell(library, self.name, scene.brokers.bootstrap)
        # The next transaction that begins releases this request between its writes.
        self.due: Delay | None = None
        self.flushes_before_abort = False
        self.commits, self.errors = 0, list[str]()
        # The last offset that this client has committed for each partition of `INPUT`.
        self.offsets: dict[int, int] = {}
        self._instances, self._numbers = itertools.count(1), itertools.count(1)
        # The producer's name in the history, while the producer is usable.
        self._instance: str | None = None
        self._unacknowledged: list[str] = []

    def step(self, outcome: Outcome) -> None:
        """Runs one transaction, unless there is nothing to write."""
        try:
            if not self._instance:
                self.connect()
                self._instance = f"{self.name}-{next(self._instances)}"
            self.transact(f"{self.name}-t{next(self._numbers)}", outcome)
        except ClientError as error:
            # The next producer with this ID aborts an open transaction.
            self._instance = None
            self.errors.append(str(error))
            if isinstance(error, Killed):
                self.shell = Shell(self.library, self.name, self.shell.bootstrap)

    def connect(self) -> None:
        self.shell.start_producer(self.name, {**PRODUCER_SETTINGS[self.library], "transaction.timeout.ms": self.scene.timeout_s * 1000})

    def transact(self, transaction: str, outcome: Outcome) -> None:
        self.run(transaction, INPUT, self.random.randint(2, 6), {}, outcome)

    def run(self, transaction: str, topic: str, count: int, consumed: Mapping[int, range], outcome: Outcome) -> None:
        """Writes `count` messages, and commits the end of each range in `consumed` as the offset of that partition of `INPUT`."""
        values, due = [f"{transaction}.{number}" for number in range(count)], self.due
        self._unacknowledged.clear()
        self.history.add("begin", transaction, self._instance)
        self.shell.call("begin")
        self._send(transaction, topic, values[: (count + 1) // 2])
        self._flush()
        if consumed:
            for partition, offsets in consumed.items():
                self.history.add("consume", transaction, GROUP, f"{INPUT}/{partition}", offsets.start, offsets.stop)
            self.shell.call_with_offsets("offsets", {(INPUT, partition): offsets.stop for partition, offsets in consumed.items()})
        if due:
            self.due = None
            due.release()
        # These messages are still buffered or in flight when the client ends the transaction.
        self._send(transaction, topic, values[(count + 1) // 2 :])
        if outcome == "commit":
            self.history.add("commit", transaction)
        elif self.flushes_before_abort:
            self._flush()
        self.shell.call(outcome)
        self.history.add("end", transaction, "committed" if outcome == "commit" else "aborted")
        if outcome == "commit":
            self.commits += 1
            self.offsets |= {partition: offsets.stop for partition, offsets in consumed.items()}
        self._flush()

    def _send(self, transaction: str, topic: str, values: Sequence[str]) -> None:
        for value in values:
            partition = self.random.choice(PARTITIONS)
            self.history.add("send", transaction, f"{topic}/{partition}", value)
            self.shell.call("send", topic, partition, "", value)
            self._unacknowledged.append(value)

    def _flush(self) -> None:
        for value, offset in zip(self._unacknowledged, self.shell.call("flush"), strict=True):
            if offset != "?":
                self.history.add("ack", value, offset)
        self._unacknowledged.clear()


class Copier(Writer):
    """A static member of the group. Only the group's generation fences it from the other copiers, as in Kafka Streams."""

    role = "copier"

    def connect(self) -> None:
        super().connect()
        self.shell.start_consumer(GROUP, CONSUMER_TIMEOUTS[self.library] | {"group.instance.id": self.name, "max.poll.records": 20})
        self.shell.call("subscribe", INPUT)

    def transact(self, transaction: str, outcome: Outcome) -> None:
        if not (records := self.shell.poll()):
            return
        consumed: dict[int, range] = {}
        for record in records:
            self.history.add_read(transaction, record)
            start = consumed[record.partition].start if record.partition in consumed else record.offset
            consumed[record.partition] = range(start, record.offset + 1)
        self.run(transaction, OUTPUT, len(records), consumed, outcome)
        if outcome == "abort":
            self.shell.call_with_offsets("seek", {(INPUT, partition): offsets.start for partition, offsets in consumed.items()})


class Scene:
    """Three nodes behind the proxy, with readers of both topics. `timeout_s` is the timeout of the transactions."""

    def __init__(self, seed: int, timeout_s: int) -> None:
        self.random, self.timeout_s = random.Random(seed), timeout_s
        self.brokers, self.history = ProxiedBrokers(), History()
        self.brokers.launch()
        # With `read_committed`, librdkafka would wait for a moment without pending offsets.
        self.observer = Admin(self.brokers.bootstrap, LIBRDKAFKA_TIMEOUTS | {"isolation.level": "read_uncommitted", "log_level": 0})
        for topic in TOPICS:
            self.observer.create(topic)
        self._reads = Counter[str]()
        self._readers = [*map(self._start_reader, LIBRARIES), *map(self._start_native_reader, TOPICS)]

    def require_running(self) -> None:
        self.brokers.require_running()
        for reader in self._readers:
            reader.require_running()

    def finish(self, checker: Path) -> str:
        """Checks the history once no transaction is open and the readers have caught up, and returns the checker's counts."""
        admin = Admin(self.brokers.bootstrap)
        total = sum(self._add_final(admin, topic) for topic in TOPICS)
        self.history.add_offsets("final-position", admin.committed(INPUT))
        try:
            wait_until(f"each reader gets {total} messages", lambda: self._have_read(total), TIMEOUT_S)
        finally:
            # An anomaly explains more than a reader that is stuck.
            counts = self.history.check(checker)
        return counts

    def _add_final(self, admin: Admin, topic: str) -> int:
        wait_until(f"no transaction is open in {topic}", lambda: admin.contents(topic).ends == admin.end_offsets(topic), TIMEOUT_S)
        for record in (records := admin.contents(topic).records):
            self.history.add("final", f"{topic}/{record.partition}", record.offset, (record.value or b"").decode())
        return len(records)

    def _have_read(self, total: int) -> bool:
        self.require_running()
        reads = self._reads
        return min(*(reads[f"{library}-reader"] for library in LIBRARIES), sum(reads[f"native-{it}-reader"] for it in TOPICS)) >= total

    def _start_reader(self, library: str) -> Worker:
        shell = Shell(library, f"{library}-reader", self.brokers.bootstrap)
        shell.start_consumer("unused", CONSUMER_TIMEOUTS[library] | {"auto.offset.reset": "none" if library == "java" else "error"})
        shell.call_with_offsets("assign", dict.fromkeys(itertools.product(TOPICS, PARTITIONS), 0))

        def read() -> None:
            for record in shell.poll():
                self.history.add_read(shell.name, record)
                self._reads[shell.name] += 1

        return Worker(shell.name, read, 0.02)

    def _start_native_reader(self, topic: str) -> Worker:
        command = self.brokers.client_command("log", "read", f"--prefix={topic}/", "--follow", "--output=json")
        process = Process(f"native-{topic}-reader", *command, stdout=subprocess.PIPE)

        def read() -> None:
            assert process.stdout
            require(line := process.stdout.readline(), "`holdfast log read` has exited")
            message = json.loads(line)
            self.history.add("read", process.name, message["log"], "?", message["value"])
            self._reads[process.name] += 1

        return Worker(process.name, read, 0)
