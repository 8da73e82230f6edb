"""Three Kafka brokers on loopback, and their load generator."""

import itertools
import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from harness.checks import Failure, print_logs, wait_until
from harness.network import free_base_port
from harness.processes import Process, run
from interop import java_tools
from interop.programs import HERE

LOAD = HERE / "kafka/load"
NODES = range(3)
CLUSTER_ID = "aG9sZGZhc3QtYmVzaWRlAA"


def download() -> str:
    """The class path of the broker, in the version of the load generator's client."""
    version = (LOAD / "dependencies.txt").read_text().strip().rpartition(":")[2]
    return java_tools.class_path([f"org.apache.kafka:kafka_2.13:{version}"])


class Kafka:
    """Running brokers and their load generator. KafkaLoad.java describes the commands."""

    def __init__(self, directory: Path, brokers: list[Process], load: Process) -> None:
        self.directory, self.processes, self._load = directory, [*brokers, load], load
        self._numbers = itertools.count()

    def call(self, *words: object) -> Any:
        assert self._load.stdin and self._load.stdout
        print(*words, file=self._load.stdin, flush=True)
        if not (answer := self._load.stdout.readline()):
            raise Failure(f"Kafka's load generator failed at `{' '.join(map(str, words))}`")
        return json.loads(answer)

    @contextmanager
    def topic(self, is_synced: bool) -> Iterator[str]:
        """A new topic, whose files are gone after the block."""
        name = f"topic{next(self._numbers)}"
        self.call("create", name, is_synced)
        yield name
        self.call("delete", name)
        wait_until(f"Kafka deletes {name}", lambda: not any(self.directory.glob(f"*/{name}-*")))


def write_settings(directory: Path, node: int, port: int) -> Path:
    settings = {
        "process.roles": "broker,controller",
        "node.id": node,
        "log.dirs": directory / str(node),
        "listeners": f"PLAINTEXT://127.0.0.1:{port + node},CONTROLLER://127.0.0.1:{port + 10 + node}",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": ",".join(f"{voter}@127.0.0.1:{port + 10 + voter}" for voter in NODES),
        # The files of a deleted topic go at once, and not during a later measurement.
        "log.initial.task.delay.ms": 100,
        "log.segment.delete.delay.ms": 100,
    }
    path = directory / f"{node}.properties"
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return path


@contextmanager
def running(class_path: str, parent: Path, message_bytes: int) -> Iterator[Kafka]:
    # `java_tools.JAVA` would turn off the optimizing compiler.
    java, port = ["java", "-Xmx1g", "-cp", class_path], free_base_port()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kafka-", dir=parent)))
        brokers = []
        for node in NODES:
            settings = write_settings(directory, node, port)
            run(*java_tools.JAVA, "-cp", class_path, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", settings)
            brokers.append(Process(f"kafka-{node}", *java, "kafka.Kafka", settings, directory=directory))
            stack.callback(brokers[-1].kill)
        command = [*java, str(LOAD / "KafkaLoad.java"), f"127.0.0.1:{port + NODES[-1]}", str(message_bytes)]
        load = Process("kafka-load", *command, directory=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.callback(load.kill)
        try:
            yield Kafka(directory, brokers, load)
        except Exception:
            print_logs(directory.glob("*.log"))
            raise
