"""Requests that write, read, search and delete messages."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from kafka_differential import topics
from kafka_differential.batches import CODECS, DEFECTS, Batch, Record
from kafka_differential.pair import CLOSED, Diverged, Pair
from kafka_differential.wire import ANSWER_TIMEOUT_S, Message, Request

STEPS = 80
HOUR_MS = 3_600_000
LATEST, EARLIEST = -1, -2
SEQUENCES = 1 << 31
SETTINGS = [
    {"message.timestamp.type": "LogAppendTime"},
    {"cleanup.policy": "compact"},
    {"cleanup.policy": "compact,delete"},
    {"max.message.bytes": "600"},
    {"message.timestamp.before.max.ms": str(5 * HOUR_MS)},
    {"message.timestamp.after.max.ms": str(5 * HOUR_MS)},
]

type Partition = tuple[str, int]


@dataclass
class Producer:
    """The state of an idempotent producer for one partition."""

    id: int
    epoch: int = 0
    sequence: int = 0
    # Whether the last batch has failed.
    has_failed: bool = False
    accepted: list[Batch] = field(default_factory=list)


def by_topic(parts: list[tuple[Partition, Message]], name: str, partitions: str, index: str) -> list[Message]:
    """Groups the parts of a request. The other arguments are the API's names for the fields."""
    grouped: dict[str, list[Message]] = {}
    for (topic, number), part in parts:
        grouped.setdefault(topic, []).append({index: number} | part)
    return [{name: topic, partitions: items} for topic, items in grouped.items()]


def read(partition: Partition, offset: int) -> Message:
    return {"topics": by_topic([(partition, {"fetch_offset": offset, "partition_max_bytes": 1 << 20})], "topic", "partitions", "partition")}


def search(partition: Partition, timestamp: int) -> Message:
    return {"replica_id": -1, "topics": by_topic([(partition, {"timestamp": timestamp})], "name", "partitions", "partition_index")}


def base_offset(response: Message, partition: Partition) -> int:
    """The offset in the response to a produce request, or -1."""
    topic, index = partition
    return int(response["responses"][f"[{topic}]"]["partition_responses"][f"[{index}]"]["base_offset"]) if response else -1


class Messages:
    def __init__(self, pair: Pair) -> None:
        self.pair, self.random = pair, pair.random
        self.now_ms = int(time.time() * 1_000)
        plain, special = f"{pair.prefix}plain", f"{pair.prefix}special"
        topics.create(pair, plain, 2)
        topics.create(pair, special, 1, self.random.choice(SETTINGS))
        self.partitions = [(plain, 0), (plain, 1), (special, 0)]
        self.missing = [(plain, 2), (plain, -1), (f"{pair.prefix}missing", 0), (f"{pair.prefix}in valid", 0)]
        self.ends = dict.fromkeys(self.partitions, 0)
        # Neither server checks that it has issued an ID. With the same IDs, both store the same bytes.
        self.producers = {partition: [Producer(1_000_000), Producer(1_000_001)] for partition in self.partitions}
        self.timestamps = [self.now_ms - HOUR_MS]

    def run(self) -> None:
        steps: dict[Callable[[], None], float]
        steps = {self.produce: 5, self.produce_idempotently: 6, self.produce_without_acks: 1, self.fetch: 6, self.list_offsets: 4}
        steps |= {self.delete_records: 1, self.init_producer_id: 1, self.wait_for_batch: 0.5, self.replace_topic: 0.2, self.fill: 0.1}
        for step in self.random.choices(list(steps), list(steps.values()), k=STEPS):
            step()
        self.read_all()

    def read_all(self) -> None:
        for partition in self.partitions:
            self.pair.call("Fetch", **read(partition, self.find(partition, EARLIEST)))

    def find(self, partition: Partition, timestamp: int) -> int:
        topic, index = partition
        response = self.pair.call("ListOffsets", **search(partition, timestamp))
        return int(response["topics"][f"[{topic}]"]["partitions"][f"[{index}]"]["offset"])

    def pick_partitions(self) -> list[Partition]:
        return list(dict.fromkeys(self.pair.mostly(partition, partition, *self.missing) for partition in self.pair.some(self.partitions)))

    def pick_offset(self, partition: Partition) -> int:
        end = self.ends.get(partition, 0)
        return self.pair.mostly(self.random.randint(0, end), end, end + 1, -1, -2, 1 << 62)

    def data(self) -> bytes | None:
        size = self.random.choice([1, 5, 20, 100])
        return self.pair.mostly(self.random.randbytes(size), None, None, b"", b"text" * 300)

    def batch(self) -> Batch:
        # No timestamp is near a limit or the clock, and all lie within a week, after which Kafka would start another segment.
        base = self.now_ms + self.pair.mostly(-HOUR_MS, -9 * HOUR_MS, HOUR_MS // 2, 3 * HOUR_MS, 9 * HOUR_MS)
        has_timestamps = self.pair.chance(0.95)

        def record() -> Record:
            self.timestamps.append(base + self.random.randrange(-5_000, 5_000))
            names = self.random.choices([b"", b"name", "ü".encode()], k=self.random.choice([0, 0, 1, 3]))
            return Record(self.timestamps[-1] if has_timestamps else -1, self.data(), self.data(), [(name, self.data()) for name in names])

        return Batch([record() for _ in range(self.random.choice([1, 2, 3, 8]))], self.random.choice(["none", *CODECS]))

    def request(self, batches: dict[Partition, bytes], acks: int) -> Message:
        parts = [(partition, {"records": batch}) for partition, batch in batches.items()]
        return {"acks": acks, "timeout_ms": topics.TIMEOUT_MS, "topic_data": by_topic(parts, "name", "partition_data", "index")}

    def append(self, partition: Partition, batch: bytes, note: str, version: int | None = None) -> int:
        """Returns the offset of the batch, or -1."""
        response = self.pair.call("Produce", version, note, **self.request({partition: batch}, -1))
        return base_offset(response, partition)

    def advance(self, partition: Partition, offset: int, batch: Batch) -> bool:
        """Returns whether the batch is new in its partition."""
        is_new = offset >= self.ends.get(partition, 0)
        if is_new:
            self.ends[partition] = offset + len(batch.records)
        return is_new

    def produce(self) -> None:
        batches = {partition: self.batch() for partition in self.pick_partitions()}
        acks = self.pair.mostly(self.random.choice([-1, 1]), 2, -2)
        response = self.pair.call("Produce", **self.request({partition: batch.encode() for partition, batch in batches.items()}, acks))
        for partition, batch in batches.items():
            self.advance(partition, base_offset(response, partition), batch)

    def produce_without_acks(self) -> None:
        """The next request shows whether the server has appended the batch, or has closed the connection because of an error."""
        partition = self.pair.mostly(self.random.choice(self.partitions), *self.missing)
        produce = Request("Produce", self.pair.version("Produce"), self.request({partition: self.batch().encode()}, 0))
        probe, link = Request("ListOffsets", 1, search(partition, LATEST)), self.pair.connect()
        self.pair.send(link, produce)
        self.pair.send(link, probe)
        kafka, holdfast = self.pair.receive(link, probe)
        self.pair.check(produce, "acks=0", *(CLOSED if response == CLOSED else "stayed connected" for response in (kafka, holdfast)))
        if isinstance(kafka, dict) and partition in self.ends:
            self.ends[partition] = self.find(partition, LATEST)

    def produce_idempotently(self) -> None:
        partition = self.random.choice(self.partitions)
        producer = self.random.choice(self.producers[partition])
        epoch, sequence = producer.epoch, producer.sequence
        choices = {
            "gap": (epoch, (sequence + self.random.randint(1, 3)) % SEQUENCES),
            "overlap": (epoch, max(sequence - 1, 0)),
            "sequence 0": (epoch, 0),
            "last sequence": (epoch, SEQUENCES - 2),
            "new epoch": (epoch + 1, 0),
            "new epoch with a gap": (epoch + 1, sequence),
            "old epoch": (max(epoch - 1, 0), sequence),
        }
        note = self.random.choice(["next"] * 8 + ["repeat"] * 4 + list(choices))
        epoch, sequence = choices.get(note, (epoch, sequence))
        batch = replace(self.batch(), producer=producer.id, epoch=epoch, sequence=sequence)
        if note == "repeat" and producer.accepted:
            batch = self.random.choice(producer.accepted[-7:])
        if producer.has_failed and not producer.accepted:
            note = "first batch was refused"
        offset = self.append(partition, batch.encode(), note)
        producer.has_failed = offset < 0
        if self.advance(partition, offset, batch):
            producer.epoch, producer.sequence = batch.epoch, (batch.sequence + len(batch.records)) % SEQUENCES
            producer.accepted.append(batch)

    def fill(self) -> None:
        """Appends enough small batches that holdfast packs them."""
        partition = self.partitions[0]
        for _ in range(600):
            batch = self.batch()
            batch = replace(batch, records=[replace(record, key=None, value=b"value", headers=[]) for record in batch.records])
            self.advance(partition, self.append(partition, batch.encode(), ""), batch)

    def wait_for_batch(self) -> None:
        """A fetch at the end of a partition returns the next batch, whether that arrives before or after the fetch."""
        partition, link = self.random.choice(self.partitions[:2]), self.pair.connect()
        batch = Batch([Record(self.timestamps[0], None, b"value")])
        waits = {"min_bytes": 1, "max_wait_ms": 2 * ANSWER_TIMEOUT_S * 1_000}
        fetch = Request("Fetch", self.pair.version("Fetch"), read(partition, self.ends[partition]) | waits)
        self.pair.send(link, fetch)
        self.advance(partition, self.append(partition, batch.encode(), ""), batch)
        responses = self.pair.receive(link, fetch)
        # Kafka reads the end before the batches, so it may report the end from before a concurrent append.
        for response in responses:
            for topic in response["responses"].values() if isinstance(response, dict) else []:
                for data in topic["partitions"].values():
                    del data["high_watermark"], data["last_stable_offset"]
        self.pair.check(fetch, "waiting", *responses)

    def replace_topic(self) -> None:
        """A new topic must have none of the messages, producers and settings of a deleted one with its name."""
        partition = self.partitions[-1]
        self.pair.call("DeleteTopics", topic_names=[partition[0]], timeout_ms=topics.TIMEOUT_MS)
        topics.create(self.pair, partition[0], 1, self.random.choice(SETTINGS))
        self.ends[partition] = 0
        for producer in self.producers[partition]:
            producer.accepted.clear()

    def init_producer_id(self) -> None:
        name = self.pair.mostly(None, f"{self.pair.prefix}transaction", "")
        producer, epoch = self.pair.mostly((-1, -1), (1_000_000, 0), (1_000_000, -1), (-1, 0))
        fields = {"transactional_id": name, "transaction_timeout_ms": 60_000, "producer_id": producer, "producer_epoch": epoch}
        self.pair.call("InitProducerId", None, "" if name is None else "transaction", **fields)

    def fetch(self) -> None:
        def limit() -> int:
            return self.random.choice([0, 1, 200, 1_000, 5_000]) if self.pair.chance(0.3) else 1 << 20

        parts = [(it, {"fetch_offset": self.pick_offset(it), "partition_max_bytes": limit()}) for it in self.pick_partitions()]
        note, (session, epoch) = "", (0, -1)
        if self.pair.chance(0.08):
            note, (session, epoch) = "session", self.random.choice([(0, 0), (0, 1), (77, 1), (77, -1)])
        self.pair.call(
            "Fetch",
            note=note,
            max_wait_ms=self.pair.mostly(0, 10, -1),
            min_bytes=self.random.choice([0, 1, 1 << 20]),
            max_bytes=limit(),
            isolation_level=self.random.randrange(2),
            session_id=session,
            session_epoch=epoch,
            topics=by_topic(parts, "topic", "partitions", "partition"),
        )

    def list_offsets(self) -> None:
        def timestamp() -> int:
            near = self.random.choice(self.timestamps) + self.random.randint(-1, 1)
            return self.pair.mostly(self.random.choice([LATEST, EARLIEST, near, near, near]), 0, (1 << 63) - 1, -3, -4, -99)

        parts = [(partition, {"timestamp": timestamp()}) for partition in self.pick_partitions()]
        note = "repeated partition" if self.pair.chance(0.04) else ""
        wanted = by_topic(parts + parts[:1] if note else parts, "name", "partitions", "partition_index")
        self.pair.call("ListOffsets", note=note, replica_id=-1, isolation_level=self.random.randrange(2), topics=wanted)

    def delete_records(self) -> None:
        parts = [(partition, {"offset": self.pick_offset(partition)}) for partition in self.pick_partitions()]
        self.pair.call("DeleteRecords", topics=by_topic(parts, "name", "partitions", "partition_index"), timeout_ms=topics.TIMEOUT_MS)


def defects(pair: Pair) -> None:
    """Sends each defect to a partition of its own, so that one difference hides no other."""
    messages, topic = Messages(pair), f"{pair.prefix}defects"
    names = pair.random.sample(list(DEFECTS), 12)
    topics.create(pair, topic, len(names))
    for index, name in enumerate(names):
        batch = messages.batch()
        batch = replace(batch, records=[replace(record, timestamp=messages.timestamps[0] + n) for n, record in enumerate(batch.records)])
        with suppress(Diverged):
            messages.append((topic, index), DEFECTS[name](batch, pair.random), name, pair.version("Produce", 7))
            pair.call("Fetch", note=name, **read((topic, index), 0))
