"""Our own tests of the ZooKeeper port: the differential test, the lock under faults, the import, Kafka and ClickHouse."""

from collections.abc import Callable
from pathlib import Path

from harness import tools

from interop import java_tools, programs
from interop.jobs import Job, Options, script

KAFKA = "org.apache.kafka:kafka_2.13:3.9.2"
# Kafka logs through version 1 of SLF4J.
KAFKA_LOGGER = "org.slf4j:slf4j-simple:1.7.36"
# The lock test injects every kind of fault once for each this many runs.
RUNS_PER_ROUND = 100
IMPORTED_ZNODES = 100_000


def job(name: str, command: list[str | Path], timeout_s: float | None, is_exclusive: bool = False) -> Job:
    """A job whose script uses ensemble.py."""
    return Job(name, command, timeout_s, env={"ZOOKEEPER_JARS": java_tools.zookeeper_class_path()}, is_exclusive=is_exclusive)


def live_import(options: Options) -> list[Job]:
    return [job("import", script("zookeeper.live_import", str(max(10, round(IMPORTED_ZNODES * options.scale)))), 1800, is_exclusive=True)]


def differential(options: Options) -> list[Job]:
    """A fifth of the requests go to three members, with different seeds."""
    program, replicated = programs.go_build("zookeeper", "./differential", "zookeeper-differential"), options.requests // 5

    def run(name: str, members: int, seed: int, requests: int) -> Job:
        return job(name, script("zookeeper.run_differential", str(members), program, f"-seed={seed}", f"-requests={requests}"), None)

    return [run("one-member", 1, options.seed, options.requests - replicated), run("three-members", 3, options.seed + 10**6, replicated)]


def lock(options: Options) -> list[Job]:
    python, rounds = programs.python_environment("kazoo") / "bin" / "python", max(1, options.runs // RUNS_PER_ROUND)
    return [
        job(
            "lock",
            script("zookeeper.lock_contention", python, java_tools.build("zookeeper/curator_lock"), str(options.seed), str(rounds)),
            900 * rounds,
        )
    ]


def kafka_job(scenario: str) -> Job:
    broker, driver = java_tools.class_path([KAFKA, KAFKA_LOGGER]), java_tools.build("kafka_broker/driver")
    return job(scenario, script("kafka_broker.scenarios", broker, driver, scenario), 1500)


def clickhouse(_: Options) -> list[Job]:
    return [job("clickhouse", script("clickhouse.replication", tools.debian("clickhouse-server")), 900)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {
    "zookeeper-import": live_import,
    "zookeeper-differential": differential,
    "zookeeper-lock": lock,
    "zookeeper-kafka": lambda _: [kafka_job("faults")],
    "zookeeper-kafka-import": lambda _: [kafka_job("import")],
    "clickhouse": clickhouse,
}
