"""The speed of each feature of logs through the CLI, Python, Go and Rust, with small and large messages.

The timers of Python and Go take a `Job` as JSON, with the field `endpoints`. They print the seconds that it took after they had
connected, and the number of messages that they have read. The CLI's time includes the start of its processes.
"""

import itertools
import json
import os
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path

from harness.checks import require
from harness.cluster import Cluster
from harness.processes import ROOT, run
from limits.figures import Figure

from logs.commands import TIMEOUT_S, append_lines, cli, stored_messages, time_shell, write_lines
from logs.comparison import alternate
from logs.setup import Setup, number

SMALL_BYTES, LARGE_BYTES = 100, 10_000
LAST_COUNT = 10
# The CLI starts a process for each call, so it makes fewer calls.
CLI_CALLS_DIVISOR = 5
INTERFACES = ["CLI", "Python", "Go", "Rust"]
# The features, and the labels of their rows.
FEATURES = {
    "append": "append of one message, calls/s",
    "transaction": "transaction on two logs, calls/s",
    "last": f"last {LAST_COUNT} messages, calls/s",
    "producer": "producer, messages/s",
    "keyed-producer": "producer with keys, messages/s",
    "read": "read, messages/s",
    "json-read": "read as JSON, messages/s",
    "keyed-read": "read with keys, messages/s",
    "prefix-read": "read of a prefix, messages/s",
    "consumer": "consumer with commits, messages/s",
    "copy": "copy with keys, messages/s",
}
CALLS = ("append", "transaction", "last")
# The messages that a feature stores per call or message. The other features only read.
WRITES = {"append": 1, "transaction": 2, "producer": 1, "keyed-producer": 1, "copy": 1}
# The logs that the features read, and the prefix. Any other feature reads the log `plain`.
SOURCES = {"keyed-read": "keyed", "copy": "keyed", "prefix-read": "events/"}


@dataclass(frozen=True)
class Job:
    feature: str
    source: str
    # The log to write, or the name of the consumer. A transaction also appends to this name with `-2`.
    target: str
    # The number of calls or messages, and the bytes of each message.
    count: int
    size: int


# The seconds that a job took and the number of messages that it has read, or None if the interface lacks the feature.
type Timing = tuple[float, int] | None


class Timers:
    """Runs jobs with `messages` messages of one size on a new cluster, and collects their rates by feature and interface."""

    def __init__(self, setup: Setup, cluster: Cluster, go_timer: Path, directory: Path, size: int, messages: int) -> None:
        self.setup, self.cluster, self.go_timer, self.size, self.messages = setup, cluster, go_timer, size, messages
        self.events = min(messages, setup.sizes.interface_events)
        self.lines, self.keyed_lines, self.transaction = directory / "lines", directory / "keyed", directory / "transaction"
        self.targets = (f"target-{index}/" for index in itertools.count())
        self.rates = defaultdict[tuple[str, str], list[float]](list)

    def prepare(self) -> None:
        """Writes the CLI's input, and the logs that the jobs read."""
        value, headers = "x" * self.size, [{"name": "type", "value": "paid"}]
        write_lines(self.lines, itertools.repeat(value, self.messages))
        write_lines(self.keyed_lines, (json.dumps({"value": value, "key": str(key), "headers": headers}) for key in range(self.messages)))
        self.go(Job("producer", "", "plain", self.messages, self.size))
        self.go(Job("keyed-producer", "", "keyed", self.messages, self.size))
        self.go(Job("scatter", "", "events/", self.events, self.size))
        # `holdfast-bench` reads only its own messages.
        self.rust(Job("producer", "", "numbered", self.messages, self.size))

    def measure(self, feature: str, interface: str) -> None:
        count = self.events if feature == "prefix-read" else self.messages
        if feature in CALLS:
            count = -(-self.setup.sizes.interface_calls // (CLI_CALLS_DIVISOR if interface == "CLI" else 1))
        timers: dict[str, Callable[[Job], Timing]] = {"CLI": self.cli, "Python": self.python, "Go": self.go, "Rust": self.rust}
        job = Job(feature, SOURCES.get(feature, "plain"), next(self.targets), count, self.size)
        if timing := timers[interface](job):
            seconds, read = timing
            self._require_complete(job, interface, read)
            self.rates[feature, interface].append(count / seconds)

    def cli(self, job: Job) -> Timing:
        command, value = partial(cli, self.cluster), "x" * job.size
        read = partial(command, "log", "read")
        appends = [{"log_append": {"log": log, "messages": [value]}} for log in (job.target, f"{job.target}-2")]
        self.transaction.write_text(json.dumps(appends))
        script = {
            "append": command("log", "append", job.target, value),
            "transaction": command("txn", "--file", self.transaction),
            "last": read(job.source, "--last", LAST_COUNT),
            "producer": append_lines(self.cluster, job.target, self.lines),
            "keyed-producer": append_lines(self.cluster, job.target, self.keyed_lines, "--from-json"),
            "read": read(job.source),
            "json-read": read(job.source, "--output=json"),
            "keyed-read": read(job.source, "--output=json"),
            "prefix-read": read("--prefix", job.source),
            "consumer": read(job.source, "--as", job.target),
            "copy": f"{read(job.source, '--output=json')} | {command('log', 'append', job.target, '--lines', '--from-json')} >/dev/null",
        }[job.feature]
        if job.feature in CALLS:
            script = f"for _ in {{1..{job.count}}}; do {script}; done"
        seconds, lines = time_shell(f"{{ {script}; }} | wc -l")
        return seconds, int(lines)

    def python(self, job: Job) -> Timing:
        environment = os.environ | {"PYTHONPATH": str(ROOT / "clients/python")}
        return self._run_timer(job, [sys.executable, "-BP", Path(__file__).with_name("python_timer.py")], environment)

    def go(self, job: Job) -> Timing:
        return self._run_timer(job, [self.go_timer])

    def rust(self, job: Job) -> Timing:
        measure = partial(self.setup.measure, self.cluster, messages=job.count, message_bytes=job.size)
        match job.feature:
            case "append":
                report = measure("log produce", log=job.target, appends=1)
            case "producer":
                report = measure("log produce", log=job.target)
            case "read":
                report = measure("log read", log="numbered")
            case _:
                return None
        return report["seconds"], report["messages"]

    def _run_timer(self, job: Job, command: Sequence[str | Path], environment: dict[str, str] | None = None) -> Timing:
        if job.feature == "json-read":
            return None
        argument = json.dumps(asdict(job) | {"endpoints": self.cluster.endpoints})
        seconds, read = run(*command, argument, timeout_s=TIMEOUT_S, env=environment).split()
        return float(seconds), int(read)

    def _require_complete(self, job: Job, interface: str, read: int) -> None:
        """Requires that a job has read or stored all its messages, and deletes the logs that it has written."""
        if job.feature in WRITES:
            stored = stored_messages(self.cluster, job.target)
            handled, wanted = sum(stored.values()), job.count * WRITES[job.feature]
            for log in stored:
                self.cluster.run("log", "delete", log)
        else:
            handled, wanted = read, job.count * (min(LAST_COUNT, self.messages) if job.feature == "last" else 1)
        require(handled == wanted, f"{interface} handled {handled} of {wanted} messages in {job}")


def every_feature(setup: Setup, go_timer: Path) -> Iterator[Figure]:
    medians: dict[tuple[int, str, str], float] = {}
    counts = {SMALL_BYTES: setup.sizes.small_messages, LARGE_BYTES: setup.sizes.large_messages}
    for size, messages in counts.items():
        with tempfile.TemporaryDirectory(dir=setup.work) as directory, setup.cluster(setup.nodes).running() as cluster:
            timers = Timers(setup, cluster, go_timer, Path(directory), size, messages)
            timers.prepare()
            alternate(setup.rounds, [partial(timers.measure, *pair) for pair in itertools.product(FEATURES, INTERFACES)])
        medians |= {(size, *pair): statistics.median(rates) for pair, rates in timers.rates.items()}

    rows = [["feature", "bytes", *INTERFACES]]
    for (feature, label), size in itertools.product(FEATURES.items(), counts):
        rates = (medians.get((size, feature, interface)) for interface in INTERFACES)
        rows.append([label, number(size), *(number(rate) if rate else "-" for rate in rates)])
    print_table(rows)
    for size in counts:
        ratio = medians[size, "json-read", "CLI"] / medians[size, "read", "CLI"]
        yield Figure(f"`log read -o json` ÷ plain output, {size:,} bytes", ratio, minimum=0.4)


def print_table(rows: list[list[str]]) -> None:
    """Prints Markdown, in which all columns but the first align to the right."""
    first, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
    rule = ["-" * first, *(":".rjust(width, "-") for width in widths)]
    for label, *cells in (rows[0], rule, *rows[1:]):
        print("  |", " | ".join([label.ljust(first), *map(str.rjust, cells, widths)]), "|", flush=True)
