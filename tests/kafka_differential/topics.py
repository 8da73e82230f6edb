"""Requests that create, describe, change and delete topics."""

from harness.checks import wait_until

from kafka_differential.pair import Pair
from kafka_differential.servers import NODE, TOPIC
from kafka_differential.wire import Error, Message

STEPS = 40
TIMEOUT_MS = 10_000
BROKER = 4
SET, DELETE, APPEND, SUBTRACT = range(4)

# For each setting, values that Kafka accepts.
VALID = {
    "cleanup.policy": ["delete", "compact", "compact,delete", "delete, compact"],
    "compression.type": ["producer"],
    "delete.retention.ms": ["0", "1000"],
    "file.delete.delay.ms": ["0"],
    "flush.messages": ["1", "1000"],
    "flush.ms": ["0"],
    "index.interval.bytes": ["0", "8192"],
    "max.compaction.lag.ms": ["86400000"],
    "max.message.bytes": ["0", "1000", "1000000", "10000000"],
    "message.timestamp.after.max.ms": ["0", "9223372036854775807"],
    "message.timestamp.before.max.ms": ["0", "60000"],
    "message.timestamp.type": ["CreateTime", "LogAppendTime"],
    "min.cleanable.dirty.ratio": ["0.1", "1"],
    "min.compaction.lag.ms": ["0", "1000"],
    "min.insync.replicas": ["1"],
    "preallocate": ["false", "FALSE"],
    "retention.bytes": ["-1", "0", "1000000", "-2"],
    "retention.ms": ["-1", "0", "3600000", " 5000 ", "+7", "007"],
    "segment.bytes": ["1048576", "52428800"],
    "segment.index.bytes": ["1024"],
    "segment.jitter.ms": ["0", "10"],
    "segment.ms": ["600000"],
    "unclean.leader.election.enable": ["false"],
}
INVALID = ["", "text", "-2", "-1", "0", "1.5", "9223372036854775808", None]
# Features of Kafka that holdfast lacks.
UNSUPPORTED = [
    ("compression.type", "gzip"),
    ("min.insync.replicas", "2"),
    ("unclean.leader.election.enable", "true"),
]


def create(pair: Pair, name: str, partitions: int, settings: dict[str, str] | None = None) -> None:
    configs = [{"name": name, "value": value} for name, value in (settings or {}).items()]
    topic = {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": configs}
    pair.call("CreateTopics", topics=[topic], timeout_ms=TIMEOUT_MS)


class Topics:
    def __init__(self, pair: Pair) -> None:
        self.pair, self.random = pair, pair.random
        self.names = [pair.prefix + name for name in ("a", "B", "c.d")] + [pair.prefix.ljust(248, "x")]
        self.invalid_names = ["", ".", "..", f"{pair.prefix}a/0", f"{pair.prefix}ü", f"{pair.prefix} ", pair.prefix.ljust(250, "x")]

    def run(self) -> None:
        steps = [self.create, self.create, self.metadata, self.metadata, self.describe, self.describe, self.alter, self.alter_incrementally]
        steps += [self.alter_incrementally, self.add_partitions, self.delete, self.first_use, self.rare]
        create(self.pair, self.names[0], 2)
        for _ in range(STEPS):
            self.random.choice(steps)()

    def pick_names(self) -> list[str]:
        names = [self.pair.mostly(name, *self.invalid_names) for name in self.pair.some(self.names, 2)]
        return self.pair.mostly(names, names, names + names[:1], [])

    def pick_distinct_names(self) -> list[str]:
        """Kafka does not answer some changes of settings that repeat a topic."""
        return list(dict.fromkeys(self.pick_names()))

    def settings(self) -> list[Message]:
        def value(name: str) -> str | None:
            invalid = [value for value in INVALID if (name, value) not in UNSUPPORTED]
            return self.pair.mostly(self.random.choice(VALID[name]), *invalid)

        settings = [{"name": name, "value": value(name)} for name in self.random.sample(list(VALID), self.random.randrange(3))]
        return self.pair.mostly(settings, settings + settings[:1], [*settings, {"name": "no.such.setting", "value": "1"}])

    def create(self) -> None:
        version = self.pair.version("CreateTopics")

        def topic(name: str) -> Message:
            partitions, replicas = self.pair.mostly(self.random.randint(1, 3), -1, 0, -2), self.pair.mostly(1, -1, -1, 0, 2, -2)
            return {"name": name, "num_partitions": partitions, "replication_factor": replicas, "configs": self.settings()}

        topics = list(map(topic, self.pick_names()))
        self.pair.call("CreateTopics", version, topics=topics, timeout_ms=TIMEOUT_MS, validate_only=self.pair.chance(0.2))

    def delete(self) -> None:
        self.pair.call("DeleteTopics", topic_names=self.pick_names(), timeout_ms=TIMEOUT_MS)

    def add_partitions(self) -> None:
        topics = [{"name": name, "count": self.random.randint(-1, 6), "assignments": None} for name in self.pick_names()]
        self.pair.call("CreatePartitions", topics=topics, timeout_ms=TIMEOUT_MS, validate_only=self.pair.chance(0.2))

    def metadata(self) -> None:
        version = self.pair.version("Metadata")
        topics: list[Message] | None
        # Before version 4, naming a topic creates it.
        if version >= 4 and self.pair.chance(0.7):
            topics = [{"name": name} for name in self.pick_names()]
        else:
            topics = self.random.choice([[], None]) if version else []
        flags = {f"include_{kind}_authorized_operations": self.pair.chance(0.2) for kind in ("cluster", "topic")}
        self.pair.call("Metadata", version, "", topics=topics, allow_auto_topic_creation=False, **flags)

    def first_use(self) -> None:
        name = self.pair.mostly(self.random.choice(self.names), *self.invalid_names)
        topics = [{"name": name}]
        response = self.pair.call("Metadata", note="first use", topics=topics, allow_auto_topic_creation=True)
        if any(topic["error_code"] == Error.UNKNOWN_TOPIC_OR_PARTITION for topic in response["topics"].values()):
            kafka = self.pair.link[0]
            wait_until(f"Kafka creates {name}", lambda: kafka.call("Metadata", 1, topics=topics)["topics"][0]["partitions"])
            self.pair.wait_for_kafka()
            self.pair.call("Metadata", topics=topics)

    def describe(self) -> None:
        def resource(name: str) -> Message:
            keys = self.random.choice([None, [], [*self.pair.some(list(VALID), 8), "no.such.setting"]])
            return {"resource_type": TOPIC, "resource_name": name, "configuration_keys": keys}

        flags = {"include_synonyms": self.pair.chance(0.3), "include_documentation": self.pair.chance(0.3)}
        self.pair.call("DescribeConfigs", None, "", resources=list(map(resource, self.pick_names())), **flags)

    def alter(self) -> None:
        resources = [{"resource_type": TOPIC, "resource_name": name, "configs": self.settings()} for name in self.pick_distinct_names()]
        self.pair.call("AlterConfigs", resources=resources, validate_only=self.pair.chance(0.2))

    def alter_incrementally(self) -> None:
        def operation() -> int:
            return self.pair.mostly(self.random.choice([SET, SET, DELETE]), APPEND, SUBTRACT)

        def changes() -> list[Message]:
            return [setting | {"config_operation": operation()} for setting in self.settings()]

        resources = [{"resource_type": TOPIC, "resource_name": name, "configs": changes()} for name in self.pick_distinct_names()]
        self.pair.call("IncrementalAlterConfigs", resources=resources, validate_only=self.pair.chance(0.2))

    def rare(self) -> None:
        """Requests that change nothing, and many of which holdfast refuses on purpose."""
        call, name = self.pair.call, self.random.choice(self.names)
        new: Message = {"name": f"{self.pair.prefix}new", "num_partitions": 1, "replication_factor": 1}
        match self.random.randrange(8):
            case 0:
                setting = dict(zip(("name", "value"), self.random.choice(UNSUPPORTED), strict=True))
                call("CreateTopics", note="unsupported setting", topics=[new | {"configs": [setting]}], validate_only=True)
            case 1:
                assignments = [{"partition_index": 0, "broker_ids": [self.pair.mostly(NODE, 7)]}]
                placed = new | {"num_partitions": -1, "replication_factor": -1, "assignments": assignments}
                call("CreateTopics", note="placement", topics=[placed], validate_only=True)
            case 2:
                topic = {"name": name, "count": 3, "assignments": [{"broker_ids": [NODE]}]}
                call("CreatePartitions", note="placement", topics=[topic], timeout_ms=TIMEOUT_MS, validate_only=True)
            case 3:
                large: list[Message] = [{"num_partitions": 1_025}, {"name": self.pair.prefix.ljust(249, "x")}]
                call("CreateTopics", note="limit", topics=[new | self.random.choice(large)], validate_only=True)
            case 4:
                call("CreateTopics", note="similar name", topics=[new | {"name": f"{self.pair.prefix}c_d"}], validate_only=True)
            case 5:
                keys = ["auto.create.topics.enable", "num.partitions", "default.replication.factor", "message.max.bytes"]
                broker = {"resource_type": BROKER, "resource_name": self.random.choice([str(NODE), "", "7", "x"])}
                call("DescribeConfigs", note="broker", resources=[broker | {"configuration_keys": keys}])
            case 6:
                broker = {"resource_type": BROKER, "resource_name": "", "configs": [{"name": "log.retention.ms", "value": "1000"}]}
                call("IncrementalAlterConfigs", note="broker", resources=[broker], validate_only=True)
            case _:
                api = self.random.choice(["DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs"])
                call(api, note="unknown resource type", resources=[{"resource_type": 99, "resource_name": name}])
