"""Takes three Kafka brokers through topic creation, a controller failover and a reassignment, while a client produces records.

usage: scenarios.py BROKER_CLASS_PATH DRIVER_CLASS_PATH faults|import
"""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from harness.checks import check, require, retry_until
from harness.processes import WORK, Process, paused

from interop.java_tools import JAVA
from interop.zookeeper.ensemble import IS_HOLDFAST, Ensemble

BROKERS = (1, 2, 3)
TOPIC = "records"
QUIET = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"


class Kafka:
    def __init__(self, ensemble: Ensemble, broker_class_path: str, driver_class_path: str) -> None:
        self.class_path, self.connect = broker_class_path, f"{ensemble.hosts()}/kafka"
        self.brokers = {number: self.start(number) for number in BROKERS}
        servers = ",".join(f"127.0.0.1:{9090 + number}" for number in BROKERS)
        command = [*JAVA, "-Xmx256m", QUIET, "-cp", driver_class_path, "KafkaDriver", servers]
        self.driver = Process("driver", *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        retry_until("all brokers have registered", lambda: self.ask("brokers") == "1,2,3")

    def start(self, number: int) -> Process:
        settings = {
            "broker.id": number,
            "listeners": f"PLAINTEXT://127.0.0.1:{9090 + number}",
            "log.dirs": WORK / f"broker-{number}",
            "zookeeper.connect": self.connect,
            "zookeeper.connection.timeout.ms": 60_000,
            "auto.create.topics.enable": "false",
            "min.insync.replicas": 2,
            "log.cleaner.enable": "false",
        }
        file = WORK / f"broker-{number}.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        return Process(f"broker-{number}", *JAVA, "-Xmx384m", QUIET, "-cp", self.class_path, "kafka.Kafka", file)

    def ask(self, *words: object) -> str:
        """Executes a command of KafkaDriver.java."""
        assert self.driver.stdin and self.driver.stdout
        print(*words, file=self.driver.stdin, flush=True)
        status, _, result = str(self.driver.stdout.readline()).strip().partition(" ")
        require(status == "ok", f"{words[0]} failed: {result}")
        return result

    def wait_for_replicas(self, topic: str, replicas: str) -> None:
        retry_until(f"{topic} is in sync on {replicas}", lambda: set(self.ask("replicas", topic).split()) == {f"{replicas}/{replicas}"})

    def wait_for_records(self) -> None:
        wanted = int(self.ask("acknowledged")) + 2000
        retry_until("more records are acknowledged", lambda: int(self.ask("acknowledged")) >= wanted)

    def create(self, topic: str) -> None:
        self.ask("create", topic, len(BROKERS))
        self.wait_for_replicas(topic, "1,2,3")

    def start_producing(self) -> None:
        self.create(TOPIC)
        self.ask("produce", TOPIC)
        self.wait_for_records()


def create_topics(kafka: Kafka, ensemble: Ensemble) -> None:
    with check("topics-are-created-and-deleted-during-a-leader-change"), ThreadPoolExecutor() as pool:
        topics = [f"topic-{number}" for number in range(8)]
        kafka.create(topics[0])
        fault = pool.submit(ensemble.kill_leader)
        for topic in topics[1:]:
            kafka.create(topic)
        for topic in topics[:4]:
            kafka.ask("delete", topic)
        fault.result()
        retry_until("the deleted topics are gone", lambda: set(kafka.ask("topics").split()) == {TOPIC, *topics[4:]})


def replace_controller(kafka: Kafka, ensemble: Ensemble) -> None:
    with check("new-controller-is-elected-during-a-leader-change"):
        former = int(kafka.ask("controller"))
        kafka.brokers[former].kill()
        ensemble.kill_leader()
        others = [number for number in BROKERS if number != former]
        retry_until("another broker is the controller", lambda: int(kafka.ask("controller")) in others)
        in_sync = f"1,2,3/{others[0]},{others[1]}"
        retry_until("the former controller is out of sync", lambda: set(kafka.ask("replicas", TOPIC).split()) == {in_sync})
        kafka.wait_for_records()
        kafka.brokers[former] = kafka.start(former)
        kafka.wait_for_replicas(TOPIC, "1,2,3")


def reassign_partitions(kafka: Kafka, ensemble: Ensemble) -> None:
    with check("partitions-are-reassigned-during-leader-changes"):
        for brokers in ((1, 2), (2, 3), BROKERS):
            kafka.ask("reassign", TOPIC, *brokers)
            ensemble.kill_leader()
            kafka.wait_for_replicas(TOPIC, ",".join(map(str, brokers)))
            kafka.wait_for_records()


def import_ensemble(kafka: Kafka, source: Ensemble) -> Ensemble:
    """Moves the running brokers to holdfast. They are paused during the switch, and find holdfast at ZooKeeper's addresses."""
    with check("import"):
        target = Ensemble(3)
        importer = target.start_import(source)
        importer.wait_for_output("following")
        kafka.create("created-during-the-import")
        with paused(*kafka.brokers.values()):
            importer.stop(signal.SIGUSR1)
            target.replace(source)
        print(importer.output())
    with check("running-brokers-continue-on-holdfast"):
        # The brokers' cached metadata would also answer a query, but only a new controller can create a topic.
        retry_until("a topic is created", lambda: "imported" in kafka.ask("topics") or kafka.ask("create", "imported", len(BROKERS)))
        for topic in ("imported", "created-during-the-import", TOPIC):
            kafka.wait_for_replicas(topic, "1,2,3")
        kafka.ask("delete", "imported")
        kafka.ask("delete", "created-during-the-import")
        kafka.wait_for_records()
    return target


def main() -> None:
    broker_class_path, driver_class_path, scenario = sys.argv[1:]
    with check("brokers-start"):
        ensemble = Ensemble(3, is_holdfast=IS_HOLDFAST and scenario != "import")
        kafka = Kafka(ensemble, broker_class_path, driver_class_path)
        kafka.start_producing()
    if scenario == "import":
        if not IS_HOLDFAST:
            print("--- SKIP: import (only holdfast imports)")
            return
        ensemble = import_ensemble(kafka, ensemble)
    create_topics(kafka, ensemble)
    replace_controller(kafka, ensemble)
    reassign_partitions(kafka, ensemble)
    with check("no-acknowledged-record-is-lost"):
        missing = int(kafka.ask("missing", TOPIC))
        print(f"result: {kafka.ask('acknowledged')} acknowledged records, {missing} lost")
        require(missing == 0, f"{missing} records are lost")


if __name__ == "__main__":
    main()
