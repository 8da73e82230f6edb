"""Runs Kafka's VerifiableProducer and VerifiableConsumer, and turns their events into the parts of a history."""

import json
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from harness.checks import require
from harness.processes import WORK, Process

from interop.kafka.clients import TIMEOUT_S, Java
from interop.kafka.history import Commit, Record

MESSAGES_PER_S = 200
# A key is written again after 10 s, which is longer than a fault.
KEYS = 10 * MESSAGES_PER_S
SESSION_TIMEOUT_S = 6
# Clients notice a paused node only by a timeout, and the default of 30 s would outlast every fault.
TIMEOUTS = {"request.timeout.ms": 2000, "socket.connection.setup.timeout.ms": 2000, "reconnect.backoff.max.ms": 300}
# The tool turns retries off. Without a limit on them, every message must be acknowledged.
PRODUCER = {"enable.idempotence": "true", "retries": 2**31 - 1, "delivery.timeout.ms": 2**31 - 1, "max.block.ms": 2**31 - 1}
# A JoinGroup request to a paused node times out only after the poll interval.
MEMBER_TIMEOUTS = TIMEOUTS | {"session.timeout.ms": SESSION_TIMEOUT_S * 1000, "heartbeat.interval.ms": 500, "max.poll.interval.ms": 15_000}


class Tool:
    """A process that prints one JSON event per line."""

    def __init__(self, name: str, command: list[str]) -> None:
        path = WORK / f"{name}.events"
        with path.open("w") as output:
            self.process = Process(name, *command, stdout=output)
        self._file, self._partial_line = path.open(), ""
        self._events: list[dict[str, Any]] = []

    def events(self, *names: str) -> list[dict[str, Any]]:
        *lines, self._partial_line = (self._partial_line + self._file.read()).split("\n")
        self._events += map(json.loads, lines)
        return [event for event in self._events if event["name"] in names]

    def stop(self) -> None:
        self.process.require_running()
        self.process.terminate()
        self.process.wait(TIMEOUT_S)


class Producer(Tool):
    def __init__(self, bootstrap: str, topic: str, timeouts: Mapping[str, int] = TIMEOUTS) -> None:
        arguments = [f"--topic={topic}", f"--throughput={MESSAGES_PER_S}", "--acks=-1", f"--repeating-keys={KEYS}"]
        super().__init__(f"producer-{topic}", Java(bootstrap, {**PRODUCER, **timeouts}).command("VerifiableProducer", *arguments))

    def acknowledged(self) -> list[Record]:
        require(not (errors := self.events("producer_send_error")), f"{self.process.name} gave up on a message: {errors[:1]}")
        return [record(event) for event in self.events("producer_send_success")]

    def has_progressed(self, since_ms: int) -> bool:
        self.process.require_running()
        return any(event["timestamp"] > since_ms for event in self.events("producer_send_success")[-1:])


class Member(Tool):
    """A consumer that commits synchronously after each poll."""

    def __init__(self, bootstrap: str, topic: str, group: str, name: str, timeouts: Mapping[str, int] = MEMBER_TIMEOUTS) -> None:
        arguments = [f"--topic={topic}", f"--group-id={group}", "--group-protocol=classic", "--reset-policy=earliest", "--verbose"]
        super().__init__(name, Java(bootstrap, timeouts).command("VerifiableConsumer", *arguments, log_level="info"))
        self.topic = topic

    def has_progressed(self, since_ms: int) -> bool:
        self.process.require_running()
        return any(event["success"] and event["timestamp"] > since_ms for event in self.events("offsets_committed")[-1:])

    def readings(self) -> list[list[Record]]:
        readings: list[list[Record]] = []
        current: dict[int, list[Record]] = {}
        for event in self.events("partitions_assigned", "record_data"):
            if event["name"] == "record_data":
                current[event["partition"]].append(record(event))
            else:
                current = {assigned["partition"]: [] for assigned in event["partitions"]}
                readings += current.values()
        return readings

    def commits(self, may_skip: bool) -> Iterator[Commit]:
        """The acknowledged commits, and the offsets at which the member resumed, which it fetched after each assignment.

        If the member `may_skip` removed records, its first record is only an upper bound of the fetched offset.
        Such an observation never ends, so that it is no lower bound for others.
        """
        assigned_ms: dict[int, int] = {}
        polled_ms, name = 0, self.process.name
        for event in self.events("partitions_assigned", "record_data", "records_consumed", "offsets_committed"):
            now_ms = event["timestamp"]
            match event["name"]:
                case "partitions_assigned":
                    assigned_ms = {assigned["partition"]: now_ms for assigned in event["partitions"]}
                case "record_data" if event["partition"] in assigned_ms:
                    ended_ms = sys.maxsize if may_skip else now_ms
                    yield Commit(event["partition"], event["offset"], assigned_ms.pop(event["partition"]), ended_ms, f"{name} resumed")
                case "records_consumed":
                    polled_ms = now_ms
                case "offsets_committed" if event["success"]:
                    yield from (Commit(it["partition"], it["offset"], polled_ms, now_ms, f"{name} committed") for it in event["offsets"])


def record(event: dict[str, Any]) -> Record:
    return Record(event["partition"], event["offset"], int(event["value"]), event["key"])
