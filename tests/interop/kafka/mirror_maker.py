"""MirrorMaker 2 moves topics and the offsets of groups from a Kafka broker to holdfast, with the configuration in docs/kafka.md."""

import re
from collections.abc import Sequence
from functools import partial

from confluent_kafka import Producer  # type: ignore[import-not-found]
from harness.checks import TIMEOUT_S, check, require, retry_until, wait_until
from harness.processes import ROOT, WORK, Process
from kafka_differential.servers import kafka_broker

from interop.kafka.brokers import Brokers
from interop.kafka.clients import TOPIC, Message, java_command
from interop.kafka.librdkafka import Admin, Librdkafka

PAGE = ROOT / "docs/kafka.md"
COMPACTED = "prices"
# holdfast would refuse the compression type, so the configuration must exclude it.
TOPICS = {TOPIC: {"retention.ms": "86400000", "compression.type": "lz4"}, COMPACTED: {"cleanup.policy": "compact"}}
# One group stops in the middle of the topic, and the other one at its end.
LAGGING, CURRENT = "lagging", "current"
ROUND = 1500


def documented_settings(bootstraps: dict[str, str]) -> str:
    """The manual's configuration. Only the addresses differ."""
    blocks = re.findall(r"^```properties\n(.*?)^```", PAGE.read_text().partition("\n## Move from Kafka\n")[2], re.DOTALL | re.MULTILINE)
    require(len(blocks) == 1, f"expected one configuration in {PAGE}, but found {len(blocks)}")
    text: str = blocks[0]
    for cluster, bootstrap in bootstraps.items():
        text, count = re.subn(rf"^({cluster}\.bootstrap\.servers = ).*", rf"\g<1>{bootstrap}", text, flags=re.MULTILINE)
        require(count == 1, f"{PAGE} must have one address of {cluster}")
    return text


def new_messages(name: str) -> list[Message]:
    return [Message(f"{name}-{number}", f"order {number} was paid", (("round", name),)) for number in range(ROUND)]


def abort_transaction(bootstrap: str) -> None:
    """Leaves messages that must not be copied, and gaps in the offsets."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "aborted"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    for message in new_messages("aborted"):
        producer.produce(TOPIC, message.value, message.key)
    producer.flush(TIMEOUT_S)
    producer.abort_transaction(TIMEOUT_S)


class Side:
    """The clients of one cluster."""

    def __init__(self, bootstrap: str) -> None:
        self.bootstrap, self.client = bootstrap, Librdkafka(bootstrap)
        self.admin = Admin(bootstrap)

    def messages(self, topic: str) -> list[tuple[int, bytes | None, bytes | None]]:
        """The partition, key and value of each message, in the order of partitions and offsets."""
        return [(it.partition, it.key, it.value) for it in sorted(self.admin.contents(topic).records)]


def wait_for_copy(mirror: Process, kafka: Side, holdfast: Side) -> None:
    def has_arrived(topic: str, count: int) -> bool:
        mirror.require_running()
        return topic in holdfast.admin.topics() and sum(holdfast.admin.end_offsets(topic)) >= count

    for topic in TOPICS:
        expected = kafka.messages(topic)
        wait_until(f"{topic} is copied", partial(has_arrived, topic, len(expected)))
        require(holdfast.messages(topic) == expected, f"the copy of {topic} differs")


def wait_for_offsets(holdfast: Side, group: str) -> None:
    admin = Admin(holdfast.bootstrap, group=group)
    wait_until(f"{group} has no lag on holdfast", lambda: admin.committed(TOPIC) == admin.end_offsets(TOPIC))


def resume(holdfast: Side, group: str, read: Sequence[Message], everything: set[Message]) -> int:
    """Reads the rest of the topic in a group that has `read` a part on Kafka. Returns the number of repeated messages."""
    lag = sum(holdfast.admin.end_offsets(TOPIC)) - sum(Admin(holdfast.bootstrap, group=group).committed(TOPIC))
    received = holdfast.client.consume(TOPIC, group, lag)
    require(not (missed := everything - {*read, *received}), f"{group} missed {len(missed)} messages: {sorted(missed)[:3]}")
    require(not (unknown := set(received) - everything), f"{group} received {len(unknown)} unknown messages: {sorted(unknown)[:3]}")
    return len(set(read) & set(received))


def move(kafka: Side, holdfast: Side) -> None:
    rounds = {name: new_messages(name) for name in ("backlog", "live", "unread", "moved")}
    with check("topics-and-settings-are-copied"):
        retry_until("Kafka serves", lambda: kafka.admin.topics() is not None)
        for topic, settings in TOPICS.items():
            kafka.admin.create(topic, settings, replicas=1)
        # The offsets of the two clusters then differ, so an offset that is not translated skips messages.
        kafka.client.produce(TOPIC, "none", new_messages("deleted"))
        kafka.admin.delete_records(TOPIC, before=-1)
        abort_transaction(kafka.bootstrap)
        for topic in TOPICS:
            kafka.client.produce(topic, "zstd", rounds["backlog"])
        read = {group: kafka.client.consume(TOPIC, group, ROUND, "read_committed") for group in (LAGGING, CURRENT)}
        path = WORK / "mirror.properties"
        path.write_text(documented_settings({"kafka": kafka.bootstrap, "holdfast": holdfast.bootstrap}))
        mirror = Process("mirror-maker", *java_command("org.apache.kafka.connect.mirror.MirrorMaker", str(path)))
        wait_for_copy(mirror, kafka, holdfast)
        for topic, name in ((TOPIC, "retention.ms"), (COMPACTED, "cleanup.policy")):
            require((value := holdfast.admin.setting(topic, name)) == TOPICS[topic][name], f"the copy of {topic} has {name}={value}")
    with check("offsets-are-translated"):
        for group in read:
            wait_for_offsets(holdfast, group)
    with check("new-messages-and-offsets-follow"):
        kafka.client.produce(TOPIC, "none", rounds["live"])
        read[LAGGING] += kafka.client.consume(TOPIC, LAGGING, ROUND // 2, "read_committed")
        kafka.client.produce(TOPIC, "none", rounds["unread"])
        read[CURRENT] += kafka.client.consume(TOPIC, CURRENT, 2 * ROUND, "read_committed")
        wait_for_copy(mirror, kafka, holdfast)
        wait_for_offsets(holdfast, CURRENT)
        mirror.terminate()
        mirror.wait(TIMEOUT_S)
    with check("groups-continue-without-missing-a-message"):
        holdfast.client.produce(TOPIC, "none", rounds["moved"])
        everything = {message for messages in rounds.values() for message in messages}
        repeated = {group: resume(holdfast, group, messages, everything) for group, messages in read.items()}
        require(repeated[CURRENT] == 0, f"{CURRENT} had no lag, but received {repeated[CURRENT]} messages again")
        require(repeated[LAGGING] <= ROUND // 2, f"{LAGGING} received {repeated[LAGGING]} messages again, also from the backlog")
    with check("mirror-maker-creates-no-topic-on-kafka"):
        topics = {name for name in kafka.admin.topics() if not name.startswith("__")}
        require(topics == set(TOPICS), f"Kafka has the topics {sorted(topics)}")
    print(f"result: {len(everything)} messages; the lagging group received {repeated[LAGGING]} of {len(read[LAGGING])} again")


def main() -> None:
    with Brokers().running() as brokers, kafka_broker() as ((host, port), _):
        move(Side(f"{host}:{port}"), Side(brokers.bootstrap))
        brokers.require_running()


if __name__ == "__main__":
    main()
