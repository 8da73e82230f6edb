"""Producers and consumers of the old release, which must store and deliver each message once during a rolling upgrade.

All logs are below `app/`. The caller chooses the Python client's release by putting it on `sys.path` before it imports this module.
"""

import subprocess
from collections.abc import Callable
from contextlib import ExitStack

from harness.checks import TIMEOUT_S, require, wait_until
from harness.cluster import Cluster
from harness.processes import Process, run
from harness.worker import Worker
from holdfast_client import Add, Client

# The pause between a worker's requests, which leaves the nodes enough CPU.
PACE_S = 0.05
# The producers do not wait for these messages, so several batches are in flight when a node stops.
BURST = 5
APPEND = ("log", "append", "app/rust", "--lines", "--as=rust")
READ = ("log", "read", "app/rust", "--as=rust")


def numbers(count: int, start: int = 0) -> list[str]:
    """The messages of every log are their own numbers."""
    return [str(number) for number in range(start, count)]


def lines(messages: list[str]) -> str:
    return "".join(f"{message}\n" for message in messages)


def values(output: str) -> list[str]:
    """The values in the complete lines of `log read`."""
    return [line.split("\t")[1] for line in output.split("\n")[:-1]]


class Logs:
    """A named producer and a consumer in Python, and two more as commands. `cli` builds an old command line with a login."""

    def __init__(self, cluster: Cluster, cli: Callable[..., list[str]], cleanup: ExitStack) -> None:
        self.cluster, self.cli = cluster, cli
        tls = cluster.tls_files("app")
        self.client = Client(cluster.endpoints, cacert=tls["cacert"], cert=tls["cert"], key=tls["key"])
        self.producer = self.client.log("app/python").producer("python")
        self.consumer = self.client.log("app/python").consumer("python")
        self.sent = self.committed = 0

        self.rust_producer = Process("log-append", *cli(*APPEND), directory=cluster.directory, stdin=subprocess.PIPE)
        cleanup.callback(self.rust_producer.kill)
        self.rust_consumer = Process("log-read", *cli(*READ, "--follow"), directory=cluster.directory, stderr=None)
        cleanup.callback(self.rust_consumer.kill)
        self.sender = Worker("the producers", self.send, PACE_S)
        self.copier = Worker("the Python consumer", self.copy, PACE_S)

    def send(self) -> None:
        messages = numbers(self.sent + BURST, self.sent)
        for message in messages:
            self.producer.send(message)
        print(lines(messages), end="", file=self.rust_producer.stdin, flush=True)
        self.sent += BURST

    def copy(self) -> None:
        if messages := [message.value for message in self.consumer.next(timeout=0.2)]:
            self.consumer.commit([Add("app/copied", len(messages))], appends={"app/copy": messages})
            self.committed += len(messages)

    def wait_for_consumers(self, count: int) -> None:
        def has_arrived() -> bool:
            self.sender.require_running()
            self.rust_producer.require_running()
            self.rust_consumer.require_running()
            return min(self.committed, len(values(self.rust_consumer.output()))) >= count

        self.copier.wait_until(f"both consumers have {count} messages", has_arrived)

    def progress(self) -> None:
        self.wait_for_consumers(self.sent + 4 * BURST)

    def end(self) -> None:
        """Stops the clients, and checks the logs. All nodes must run the new release."""
        self.progress()
        self.sender.stop()
        self.wait_for_consumers(self.sent)
        self.copier.stop()
        self.producer.close()
        self.rust_producer.communicate(timeout=TIMEOUT_S)
        require(self.rust_producer.returncode == 0, f"`log append` exited with {self.rust_producer.returncode}")
        require(values(self.rust_consumer.output()) == numbers(self.sent), "`log read` missed, repeated or reordered a message")
        rust_log = self.client.log("app/rust")
        wait_until("`log read` has committed", lambda: (status := rust_log.status()) and status.consumers[0].lag == 0)
        self.rust_consumer.kill()
        for name in ("app/python", "app/copy", "app/rust"):
            stored = values(self.cluster.run("log", "read", name, "--timeout=30s"))
            require(stored == numbers(self.sent), f"the log {name} has lost, repeated or reordered a message")
        require(int(self.cluster.run("get", "app/copied")) == self.sent, "the Python consumer's commits were not atomic")
        self.check_resumption()
        self.check_consumer_of_new_log()
        self.client.close()
        print(f"logs: {self.sent} messages from each producer were stored and consumed once")

    def check_resumption(self) -> None:
        """The commands of both releases take turns with one producer and one consumer, although only the new ones store checksums."""

        def new_cli(*arguments: str) -> list[str]:
            return self.cluster.client_command(*arguments, "--timeout=30s")

        for count, cli in enumerate((new_cli, self.cli, new_cli), start=self.sent + 1):
            run(*cli(*APPEND), stdin=lines(numbers(count)))
            found = values(run(*cli(*READ)))
            require(found == numbers(count, count - 1), f"after resuming at message {count - 1}, the consumer got {found}")

    def check_consumer_of_new_log(self) -> None:
        """An old consumer can be opened before its log exists, although the new release no longer creates the log for it."""
        log = self.client.log("app/later")
        with log.consumer("early") as consumer:
            require(consumer.try_next() == [], "a log without appends has a message")
            log.append("first")
            require([message.value for message in consumer.next(timeout=TIMEOUT_S)] == [b"first"], "an early consumer missed its message")
            consumer.commit()
