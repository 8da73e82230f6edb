"""Counts the costs of native requests on the leader and the followers of three nodes.

A change to the workloads makes the counts incomparable with the fixed references, which must then be recorded again.
"""

import itertools
import platform
import re
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import mean
from typing import Any, NamedTuple

from harness.checks import TIMEOUT_S, require
from harness.processes import TARGET
from harness.servers import Port
from holdfast_client import Consistency
from holdfast_client import _messages as messages
from holdfast_client._frames import FrameReader, encode_body, encode_frame

from counts import callgrind
from counts.baseline import Counts
from counts.lockstep import TICK_US, LockstepCluster, one_core

PROFILES = TARGET / "costs"
# Enough that one pass of the state's self-check outlasts the workloads. The ticks between two passes are cheaper than the others.
KEYS = 19_800
# A prime, so that successive requests visit all keys in a scattered order.
KEY_STRIDE = 6_133
VALUE_BYTES = 256
RECEIVE_BYTES = 1 << 16
# The workloads begin at this virtual time, when the nodes have finished the work that follows an election.
START_US = 3_000_000
# The functions of a pipelined put that have their own counts. An inlined or renamed function has none, which fails the check.
PUT_STAGES = {"encode": "encode_command_ref", "append": "next_frame", "apply": "apply_step"}


class Shape(NamedTuple):
    """In each round, each of the `clients` sends `depth` requests. The interval between rounds is about that of a real cluster."""

    clients: int
    depth: int
    rounds: int
    interval_us: int


ONE = Shape(clients=1, depth=1, rounds=500, interval_us=200)
MANY = Shape(clients=30, depth=33, rounds=10, interval_us=5_500)
FILL = MANY._replace(rounds=KEYS // (MANY.clients * MANY.depth), interval_us=500)


class Driver:
    """Sends rounds of requests to the leader, and verifies every reply."""

    def __init__(self, cluster: LockstepCluster, sockets: Sequence[socket.socket]) -> None:
        self._cluster, self._sockets = cluster, sockets
        self._ids, self._sequences = itertools.count(1), itertools.count(1)
        self._keys = (b"costs/%010d" % (number % KEYS) for number in itertools.count(step=KEY_STRIDE))
        self._values: dict[bytes, bytes] = {}
        self._held: tuple[bytes, int] | None = None
        hello = messages.Hello(messages.VERSION_MIN, messages.VERSION_MAX, None, "costs")
        self._exchange(Shape(len(sockets), 1, 1, 0), [hello] * len(sockets), messages.Welcome)
        tick = ONE._replace(interval_us=TICK_US)
        [opened] = self._exchange(tick, [messages.SessionOpen(1, 60_000, "")], messages.SessionOpened)
        self._session = opened.session
        while cluster.elapsed_us < START_US:
            self._exchange(tick, [messages.Get(Consistency.LINEARIZABLE, "absent")], messages.Got)

    def put(self, shape: Shape) -> None:
        values = {key: (b"%d" % next(self._ids)).ljust(VALUE_BYTES) for key in self._take_keys(shape)}
        self._exchange(shape, [messages.Put(messages.NO_SESSION, key, value) for key, value in values.items()], messages.PutDone)
        self._values |= values

    def get(self, shape: Shape) -> None:
        keys = self._take_keys(shape)
        replies = self._exchange(shape, [messages.Get(Consistency.LINEARIZABLE, key) for key in keys], messages.Got)
        for key, got in zip(keys, replies, strict=True):
            require(got.item and got.item.value == self._values[key], f"a get of {key!r} did not return the stored value")

    def lock(self, shape: Shape) -> None:
        """Alternately acquires and releases a lock."""
        sequence = next(self._sequences)
        origin = messages.Origin(self._session, sequence, sequence)
        if self._held:
            self._exchange(shape, [messages.LockRelease(origin, *self._held)], messages.LockReleased)
            self._held = None
        else:
            [name] = self._take_keys(shape)
            [granted] = self._exchange(shape, [messages.LockAcquire(origin, name, 0)], messages.LockGranted)
            self._held = name, granted.token

    def _take_keys(self, shape: Shape) -> list[bytes]:
        return list(itertools.islice(self._keys, shape.clients * shape.depth))

    def _exchange[R](self, shape: Shape, requests: Sequence[object], expected: type[R]) -> list[R]:
        """Runs one round, and returns the replies in the order of the requests."""
        ids = [next(self._ids) for _ in requests]
        frames = map(encode_frame, ids, map(encode_body, requests))
        sockets = self._sockets[: shape.clients]
        with self._cluster.round(shape.interval_us):
            for connection in sockets:
                connection.sendall(b"".join(itertools.islice(frames, shape.depth)))
        replies: dict[int, Any] = {}
        for position, connection in enumerate(sockets, 1):
            reader = FrameReader(RECEIVE_BYTES)
            while len(replies) < position * shape.depth:
                data = connection.recv(RECEIVE_BYTES)
                require(data, "the leader closed a connection")
                replies.update(reader.receive(data))
        unexpected = [reply for reply in replies.values() if not isinstance(reply, expected)]
        require(not unexpected, f"expected {expected.__name__}, but the leader replied with {unexpected[:1]}")
        return [replies[request] for request in ids]


WORKLOADS: list[tuple[Callable[[Driver, Shape], None], Shape]] = [
    (Driver.put, MANY),
    (Driver.get, MANY),
    (Driver.get, ONE),
    (Driver.put, ONE),
    (Driver.lock, ONE),
]


def count(program: str) -> Counts:
    """The counts per request. It leaves the profiles in `PROFILES`."""
    numbers: dict[str, float] = {}
    with one_core(), LockstepCluster(program).running() as cluster, ExitStack() as stack:
        leader = cluster.leader()
        address = cluster.host, cluster.port(leader, Port.NATIVE)
        driver = Driver(cluster, [stack.enter_context(socket.create_connection(address, TIMEOUT_S)) for _ in range(MANY.clients)])
        for _ in range(FILL.rounds):
            driver.put(FILL)
        for request, shape in WORKLOADS:
            # The first pass is a warm-up: buffers grow, and a lone connection moves to the replica's thread.
            for rounds in (shape.rounds // 5, shape.rounds):
                for _ in range(rounds):
                    request(driver, shape)
                # Followers apply the last entry only once a later message tells them that it is committed.
                driver.get(ONE)
                profiles = cluster.take_profiles()
            name, requests = f"{request.__name__} {shape.clients}x{shape.depth}", shape.clients * shape.depth * shape.rounds
            if (request, shape) == (Driver.put, MANY):
                stages = {stage: callgrind.instructions_in(profiles[leader], function) for stage, function in PUT_STAGES.items()}
                numbers |= {f"{name} {stage}: instructions": total / requests for stage, total in stages.items() if total}
            numbers |= per_request(f"{name} leader", [profiles.pop(leader)], requests)
            # A follower confirms a whole round of gets at once, so its counts would show little but its timers.
            if (request, shape) != (Driver.get, MANY):
                numbers |= per_request(f"{name} follower", list(profiles.values()), requests)
    return Counts(numbers, toolchain(program))


def per_request(name: str, profiles: Sequence[str], requests: int) -> dict[str, float]:
    """The mean counts of the profiles, of which it saves the first."""
    PROFILES.mkdir(parents=True, exist_ok=True)
    # callgrind_annotate mistakes a call that began before the profile for the caller's own cost.
    (PROFILES / name.replace(" ", "-")).write_text(profiles[0].replace("\ncalls=0 ", "\ncalls=1 "))
    nodes = [callgrind.totals(profile) for profile in profiles]
    return {f"{name}: {unit}": mean(node[unit] for node in nodes) / requests for unit in nodes[0]}


def toolchain(program: str) -> str:
    versions = re.findall(rb"rustc version (\d\S+)", Path(program).read_bytes())
    require(versions, f"{program} does not name its compiler; do not strip it")
    return f"rustc {versions[0].decode()}, {platform.machine()}"
