"""Requests of a consumer group's members and administrators.

No timeout expires during a scenario. A group has at most two members, because Kafka's choice of the next leader among several depends
on their random IDs.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass

from kafka_differential import topics
from kafka_differential.allowed import find_rule
from kafka_differential.messages import Partition, by_topic
from kafka_differential.pair import Diverged, Link, Pair, find_differences
from kafka_differential.servers import OWN
from kafka_differential.wire import Error, Message, Request

STEPS = 60
TIMEOUT_MS = 600_000
# The state of the group in which a request may wait for other members.
WAITS_IN = {"JoinGroup": "PreparingRebalance", "SyncGroup": "CompletingRebalance"}
# The time that a request gets to reach both coordinators before the next request is sent.
ARRIVAL_S = 0.05
# Once one server has answered or changed the group, the other gets this long to do the same.
LAG_S = 5
STRANGER = f"{OWN}_stranger"
# All lists have one order, because Kafka breaks a tied vote by the hashes of the names.
PROTOCOLS = [["range"], ["range", "sticky"], ["range", "sticky"], ["sticky"]]


@dataclass
class Member:
    instance: str | None
    protocols: list[Message]
    id: str = ""
    generation: int = -1


@dataclass
class Waiting:
    member: Member
    link: Link
    request: Request
    note: str


def subscription(names: list[str]) -> bytes:
    """Version 0 of a consumer's metadata, without user data."""
    return bytes(2) + len(names).to_bytes(4) + b"".join(len(name).to_bytes(2) + name.encode() for name in names) + b"\xff" * 4


class Groups:
    def __init__(self, pair: Pair) -> None:
        self.pair, self.random = pair, pair.random
        self.group, self.topics = f"{pair.prefix}group", [f"{pair.prefix}a", f"{pair.prefix}b"]
        self.kind = pair.mostly("consumer", "connect")
        for topic in self.topics:
            topics.create(pair, topic, 2)
        self.members = [Member(self.random.choice([None, None, name]), self.protocols()) for name in ("first", "second")]
        self.former_ids = [STRANGER]
        self.waiting: list[Waiting] = []
        self.described: Message = {}
        # The last generation in which a static member has restarted without a rebalance.
        self.restart_generation: int | None = None

    def run(self) -> None:
        steps: dict[Callable[[], None], float]
        steps = {self.progress: 10, self.join: 3, self.invalid_join: 1, self.sync: 2, self.heartbeat: 3, self.leave: 1, self.commit: 5}
        steps |= {self.fetch_offsets: 3, self.delete_offsets: 1, self.delete_groups: 1, self.inspect: 2, self.replace_topic: 0.3}
        self.settle()
        for step in self.random.choices(list(steps), list(steps.values()), k=STEPS):
            step()
            self.settle()

    def protocols(self) -> list[Message]:
        metadata = subscription(self.pair.some(self.topics))
        return [{"name": name, "metadata": metadata} for name in self.random.choice(PROTOCOLS)]

    def start(self, member: Member, request: Request, note: str = "") -> None:
        """Sends a request that may wait, on a connection of its own."""
        # Kafka never answers a waiting request once its member has sent another.
        same = [it for it in self.waiting if (it.request.api, it.request.fields["member_id"]) == (request.api, request.fields["member_id"])]
        if same and request.fields["member_id"]:
            return
        link = self.pair.connect()
        self.pair.send(link, request)
        self.waiting.append(Waiting(member, link, request, note))
        for connection in link:
            connection.has_answer(ARRIVAL_S)

    def settle(self) -> None:
        """Compares the descriptions of the group, and the responses to all requests that no longer wait."""
        request = Request("DescribeGroups", self.pair.version("DescribeGroups", 4), {"groups": [self.group]})
        deadline = time.monotonic() + (LAG_S if self.waiting else 0)
        while True:
            self.pair.send(self.pair.link, request)
            kafka, holdfast = self.pair.receive(self.pair.link, request)
            agree = all(map(find_rule, find_differences(request, "", kafka, holdfast)))
            if agree or time.monotonic() >= deadline:
                break
            time.sleep(ARRIVAL_S)
        self.described = self.pair.check(request, "", kafka, holdfast)["groups"][f"[{self.group}]"]
        for waiting in list(self.waiting):
            if self.described["group_state"] != WAITS_IN[waiting.request.api] or any(it.has_answer() for it in waiting.link):
                self.finish(waiting)
        if not agree:
            raise Diverged

    def finish(self, waiting: Waiting) -> None:
        self.waiting.remove(waiting)
        member, request = waiting.member, waiting.request
        answered = [connection.has_answer(LAG_S) for connection in waiting.link]
        if not all(answered):
            self.pair.check(request, waiting.note, *("answered" if it else "still waits" for it in answered))
            return
        response = self.pair.check(request, waiting.note, *self.pair.receive(waiting.link, request))
        if request.api == "JoinGroup" and response.get("error_code") in (Error.NONE, Error.MEMBER_ID_REQUIRED):
            member.id, member.generation = response["member_id"], response["generation_id"]
            if member.instance and not request.fields["member_id"] and self.described["group_state"] == "Stable":
                self.restart_generation = member.generation

    def is_waiting(self, member: Member) -> bool:
        return any(waiting.member is member for waiting in self.waiting)

    def forget(self, member: Member) -> None:
        for waiting in self.waiting:
            if waiting.member is member:
                waiting.note = "former member"
        if member.id:
            self.former_ids.append(member.id)
        member.id, member.generation = "", -1

    def identity(self, member: Member) -> Message:
        """The fields with which a member identifies itself, sometimes wrong ones."""
        return {
            "group_id": self.pair.mostly(self.group, self.group, self.group, f"{self.group}-missing", ""),
            "member_id": self.pair.mostly(member.id, "", self.random.choice(self.former_ids), self.random.choice(self.members).id),
            "group_instance_id": self.pair.mostly(member.instance, None, "first", "third"),
        }

    def generation(self, member: Member) -> int:
        return self.pair.mostly(member.generation, member.generation - 1, member.generation + 1, -1, 0)

    def progress(self) -> None:
        """Does what a correct client would do next."""
        member = self.random.choice([member for member in self.members if not self.is_waiting(member)] or self.members)
        if self.is_waiting(member):
            return
        state, is_member = self.described["group_state"], f"[{member.id}]" in self.described["members"]
        if is_member and state != WAITS_IN["JoinGroup"]:
            self.send_sync(
                member, {"group_id": self.group, "member_id": member.id, "group_instance_id": member.instance}, member.generation
            )
        else:
            self.send_join(member)

    def join(self) -> None:
        member = self.random.choice(self.members)
        if member.instance and self.pair.chance(0.5):
            # A static member restarts.
            self.forget(member)
        elif not member.id and self.is_waiting(member):
            return
        if self.pair.chance(0.4):
            member.protocols = self.protocols()
        self.send_join(member)

    def invalid_join(self) -> None:
        defects: dict[str, Message] = {
            "no group": {"group_id": ""},
            "unknown member": {"member_id": self.random.choice(self.former_ids)},
            "unknown group": {"group_id": f"{self.group}-missing", "member_id": STRANGER},
            "short session": {"session_timeout_ms": self.random.choice([-1, 0, 5_999])},
            "long session": {"session_timeout_ms": 1_800_001},
            "no protocols": {"protocols": []},
            "no protocol type": {"protocol_type": ""},
        }
        if self.described["members"]:
            defects["other protocol type"] = {"protocol_type": "other"}
        if len(self.described["members"]) > 1:
            defects["other protocol"] = {"protocols": [{"name": "other", "metadata": b""}]}
        note = self.random.choice(list(defects))
        self.send_join(self.random.choice(self.members), note, defects[note])

    def send_join(self, member: Member, note: str = "", overrides: Message | None = None) -> None:
        fields = {
            "group_id": self.group,
            "session_timeout_ms": TIMEOUT_MS,
            "rebalance_timeout_ms": TIMEOUT_MS,
            "member_id": member.id,
            "group_instance_id": member.instance,
            "protocol_type": self.kind,
            "protocols": member.protocols,
        }
        version = self.pair.version("JoinGroup", 5 if member.instance else 0)
        self.start(member, Request("JoinGroup", version, fields | (overrides or {})), note)

    def sync(self) -> None:
        member = self.random.choice(self.members)
        self.send_sync(member, self.identity(member), self.generation(member))

    def send_sync(self, member: Member, identity: Message, generation: int) -> None:
        ids = [it.id for it in self.members if it.id and self.pair.chance(0.9)] + self.pair.mostly([], [STRANGER])
        assignments = [{"member_id": it, "assignment": self.random.randbytes(4)} for it in ids]
        fields = identity | {"generation_id": generation, "assignments": assignments}
        self.start(member, Request("SyncGroup", self.pair.version("SyncGroup"), fields))

    def heartbeat(self) -> None:
        member = self.random.choice(self.members)
        self.pair.call("Heartbeat", generation_id=self.generation(member), **self.identity(member))

    def leave(self) -> None:
        version, leaving = self.pair.version("LeaveGroup"), self.pair.some(self.members)
        identities = list(map(self.identity, leaving))
        members = [{"member_id": it["member_id"], "group_instance_id": it["group_instance_id"]} for it in identities]
        group, first = identities[0]["group_id"], members[0]["member_id"]
        response = self.pair.call("LeaveGroup", version, group_id=group, member_id=first, members=members)
        results = list(response["members"].values()) if version >= 3 else [response | {"member_id": first, "group_instance_id": None}]
        for result in results:
            for member in self.members:
                is_named = result["member_id"] == member.id or (member.instance and result["group_instance_id"] == member.instance)
                if is_named and not result["error_code"]:
                    self.forget(member)

    def pick_partitions(self) -> list[Partition]:
        missing = [(self.topics[0], 2), (self.topics[0], -1), (f"{self.pair.prefix}missing", 0)]
        existing = self.pair.some([(topic, index) for topic in self.topics for index in range(2)])
        return list(dict.fromkeys(self.pair.mostly(partition, *missing) for partition in existing))

    def pick_group(self) -> str:
        return self.pair.mostly(self.random.choice([self.group, self.group, f"{self.group}/ü simple"]), f"{self.group}-missing")

    def commit(self) -> None:
        def offset() -> Message:
            return {
                "committed_offset": self.pair.mostly(self.random.randrange(100), -1, -5, (1 << 63) - 1),
                "committed_leader_epoch": self.pair.mostly(-1, 0, 5),
                "committed_metadata": self.pair.mostly(self.random.choice(["", "text"]), None, "x" * 4_096, "x" * 4_097, "ü" * 4_096),
            }

        member = self.random.choice(self.members)
        identity, generation = self.identity(member), self.generation(member)
        if self.pair.chance(0.3) or not identity["group_id"]:
            identity, generation = {"group_id": self.pick_group(), "member_id": ""}, -1
        offsets = by_topic([(partition, offset()) for partition in self.pick_partitions()], "name", "partitions", "partition_index")
        self.pair.call("OffsetCommit", generation_id_or_member_epoch=generation, topics=offsets, **identity)

    def fetch_offsets(self) -> None:
        version = self.pair.version("OffsetFetch")
        grouped = by_topic([(partition, {}) for partition in self.pick_partitions()], "name", "partitions", "index")
        named = [{"name": topic["name"], "partition_indexes": [it["index"] for it in topic["partitions"]]} for topic in grouped]
        wanted = None if version >= 2 and self.pair.chance(0.5) else named
        group = self.pair.mostly(self.pick_group(), "")
        self.pair.call("OffsetFetch", version, group_id=group, topics=wanted, require_stable=self.pair.chance(0.5))

    def delete_offsets(self) -> None:
        wanted = by_topic([(partition, {}) for partition in self.pick_partitions()], "name", "partitions", "partition_index")
        note = "after a restart" if any(member.generation == self.restart_generation for member in self.members) else ""
        self.pair.call("OffsetDelete", note=note, group_id=self.pair.mostly(self.pick_group(), ""), topics=wanted)

    def delete_groups(self) -> None:
        names = [self.pair.mostly(self.pick_group(), "") for _ in range(self.random.randint(1, 2))]
        results = self.pair.call("DeleteGroups", groups_names=names)["results"]
        if results.get(f"[{self.group}]", {}).get("error_code") == Error.NONE:
            for member in self.members:
                self.forget(member)

    def replace_topic(self) -> None:
        """The offsets of a deleted topic must not apply to a new topic with its name."""
        topic = self.random.choice(self.topics)
        self.pair.call("DeleteTopics", topic_names=[topic], timeout_ms=topics.TIMEOUT_MS)
        topics.create(self.pair, topic, 2)
        self.pair.call("OffsetFetch", self.pair.version("OffsetFetch", 2), "new topic", group_id=self.group, topics=None)

    def inspect(self) -> None:
        match self.random.randrange(3):
            case 0:
                states = self.random.choice([[], [], ["Stable"], ["empty", "PreparingRebalance"], ["CompletingRebalance"], ["unknown"]])
                self.pair.call("ListGroups", states_filter=states)
            case 1:
                groups = [self.pick_group(), self.pair.mostly(self.pick_group(), "")]
                self.pair.call("DescribeGroups", groups=groups, include_authorized_operations=self.pair.chance(0.2))
            case _:
                version = self.pair.version("FindCoordinator")
                kind = self.pair.mostly(0, 1, 9) if version else 0
                key = self.pair.mostly(self.pick_group(), "")
                self.pair.call("FindCoordinator", version, "transaction" if kind == 1 else "", key=key, key_type=kind)
