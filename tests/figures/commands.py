"""The commands that measure the published figures. The documents show the same command lines that run."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

BENCH = "holdfast-bench"
CHECK_LOGS = "scripts/check-logs"
# The conditions of `holdfast-bench degraded`, with their labels.
FAILOVERS = {"leader-crash": "The leader crashes", "leader-hang": "The leader hangs"}
LASTING_FAULTS = {
    "flush-800ms": "The leader crashes, and all flushes take 800 ms",
    "slow-leader-disk": "The leader's flushes take 1 s",
    "full-leader-disk": "The leader's disk is full",
    "one-way-partition": "The leader receives nothing from its peers",
    "latency": "Round trips between nodes take 300 ms",
    "packet-loss": "The links between nodes lose 10% of the packets",
}


@dataclass(frozen=True)
class Command:
    """A command line that runs in the directory of the results, where `programs.prepare` has put the files that it names."""

    name: str
    line: str
    # The expected duration of one run on two cores.
    seconds: int
    # A command that does not alternate its own rounds makes one round per run, and takes turns with the section's other commands.
    runs: int = 1
    # Whether the exit code 1 comes with a complete report, for example because holdfast missed a target.
    is_judged: bool = False


def schedule(commands: Sequence[Command]) -> list[tuple[Command, int]]:
    """Each run of the commands with its number, in alternating order."""
    numbers = range(1, max(command.runs for command in commands) + 1)
    return [(command, number) for number in numbers for command in commands if number <= command.runs]


def degraded(name: str, flags: str, conditions: Iterable[str], seconds: int) -> Command:
    line = f"{BENCH} degraded --zookeeper jars --rounds 1 {flags} --conditions {','.join(conditions)}"
    return Command(name, line, seconds, runs=3, is_judged=True)


def kubernetes(system: str, nodes: int, seconds: int) -> Command:
    # The lists begin after 10, 20 and 30 s, and the compaction after 35 s. A shorter run would leave the compaction too little time.
    line = f"{BENCH} kubernetes --seconds 40 --systems {system} --nodes-simulated {nodes}"
    return Command(f"kubernetes-{system}-{nodes}", line, seconds, runs=3, is_judged=True)


def scale(name: str, flags: str, seconds: int) -> Command:
    return Command(f"scale-{name}", f"{BENCH} scale --rounds 1 --settle 0.3 {flags}", seconds, runs=3)


def restart(keys: int, seconds: int) -> Command:
    return Command(f"restart-{keys}", f"{BENCH} restart --stop worst --keys {keys}", seconds)


COMPARE = f"{BENCH} compare --age 10 --settle 0.3"
WORK = "put:1x1,put:30x33,get:1x1,get:30x33"

WAL = Command(
    "write-ahead-log",
    "cargo bench --features rivals --bench append-rivals -- --rounds 7 --millis 700 --only one,together,batches,recovery,space,flushes",
    295,
)
KAFKA = Command("kafka", "tests/figures/kafka.py --rounds 5", 235)
KAFKA_CLIENT = Command("kafka-client", f"{CHECK_LOGS} kafka-port --round-messages 500000", 1160, is_judged=True)
# Kafka's rate rises for minutes, and its default retry interval of 20 ms would delay every transaction.
KAFKA_TRANSACTIONS = Command(
    "kafka-transactions",
    f"{CHECK_LOGS} kafka-transactions --transactions-warm-up-ms 25000 --kafka-setting add.partitions.to.txn.retry.backoff.ms=1",
    435,
    is_judged=True,
)
LIBRARIES = Command(
    "libraries", f"{COMPARE} --rounds 5 --api native,etcd --rivals etcd --library --etcd-client etcd-load --work {WORK}", 280
)
RAW = Command(
    "raw", f"{COMPARE} --rounds 3 --api native,etcd,zookeeper --rivals etcd,zookeeper --zookeeper jars --work {WORK},lock:30x33", 415
)
DEGRADED = [
    degraded("failovers", "--failovers 1 --rival-failovers 1", FAILOVERS, 30),
    degraded("lasting-faults", "--jobs 6 --backends uring", LASTING_FAULTS, 110),
]
KUBERNETES = [
    kubernetes("holdfast", 5_000, 42),
    kubernetes("etcd", 5_000, 44),
    kubernetes("holdfast", 20_000, 43),
    kubernetes("etcd", 20_000, 58),
    kubernetes("holdfast", 50_000, 45),
]
# No point repeats the workload of another point, or of the comparison with etcd and ZooKeeper.
SCALE = {
    "connections": scale("connections", "--age 3 --warmup 1 --axis connections=10,100,1000,10000", 40),
    # The load of --age would have 2 GiB of the largest values in flight.
    "value-bytes": scale("value-bytes", "--warmup 2 --axis value-bytes=16,4096,65536,1048576", 45),
    "nodes": scale("nodes", "--age 3 --axis nodes=1,3,5 --value-bytes 1024", 35),
}
RESTARTS = {1_000_000: restart(1_000_000, 35), 10_000_000: restart(10_000_000, 125)}

# The commands of each section, in the order of the page.
COMMANDS = {
    "write-ahead-log": [WAL],
    "logs": [KAFKA],
    "kafka-client": [KAFKA_CLIENT],
    "kafka-transactions": [KAFKA_TRANSACTIONS],
    "keys-and-locks": [LIBRARIES, RAW],
    "failures": DEGRADED,
    "kubernetes": KUBERNETES,
    "scale": [*SCALE.values(), *RESTARTS.values()],
}
