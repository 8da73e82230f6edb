"""Fills and drains a limit, with restarts and replacements while it is reached."""

import itertools
import math
import time
from collections.abc import Iterator, Sequence
from enum import Enum

from harness.checks import require

from limits.figures import Figure
from limits.records import Records, Shape, connect
from limits.resources import Limit, LimitedCluster

ACCEPTED_RATIO_MIN = 0.9
# How long a new node must refuse writes before it counts as full.
NEW_NODE_PATIENCE_S = 3
# How long a drained cluster may refuse writes while it has less than the required data.
RELIEF_PATIENCE_S = 20
# How long a cluster with the required data must refuse writes before it counts as full.
FULL_PATIENCE_S = 0.5


class Event(Enum):
    """What happens to the members while the cluster is full."""

    NONE = "no restart"
    KILL_LEADER = "the leader is killed"
    RESTART_ALL = "all members restart"
    REPLACE = "a follower is replaced"
    # The follower keeps one full state, and must then catch up with another.
    STOP_FOLLOWER = "a follower stops"
    START_FOLLOWER = "the stopped follower returns"


EVENTS = [Event.NONE, Event.KILL_LEADER, Event.REPLACE, Event.STOP_FOLLOWER, Event.START_FOLLOWER]
EVENTS += [Event.RESTART_ALL, Event.STOP_FOLLOWER, Event.START_FOLLOWER, Event.KILL_LEADER, Event.REPLACE]


def new_node_capacity(program: str, limit: Limit, shape: Shape) -> int:
    """The number of records that a new node accepts."""
    with LimitedCluster(program, limit, size=1).running() as cluster, connect(cluster) as records:
        records.fill(shape, NEW_NODE_PATIENCE_S)
        require(records.stored, f"a new node accepts no {shape.name}: {records.refusal}")
        return len(records.stored)


def refill(records: Records, shape: Shape, capacity: int) -> float:
    """Fills an empty cluster, and returns the accepted data divided by `capacity`."""
    records.fill(shape, RELIEF_PATIENCE_S, until=math.ceil(capacity * ACCEPTED_RATIO_MIN))
    records.fill(shape, FULL_PATIENCE_S)
    return len(records.stored) / capacity


def disturb(cluster: LimitedCluster, event: Event) -> int:
    """Returns the running node that `event` has affected most."""
    leader = cluster.leader()
    follower = leader % len(cluster.nodes) + 1
    match event:
        case Event.NONE:
            pass
        case Event.KILL_LEADER:
            cluster.kill(leader)
            cluster.start(leader)
        case Event.RESTART_ALL:
            cluster.stop(*cluster.nodes)
            cluster.start()
        case Event.REPLACE:
            cluster.replace(follower)
            return follower
        case Event.STOP_FOLLOWER:
            cluster.stop(follower)
        case Event.START_FOLLOWER:
            (stopped,) = set(cluster.nodes) - set(cluster.processes)
            cluster.start(stopped)
            return stopped
    return leader


def consumes_at_limit(records: Records, shape: Shape) -> bool:
    """Uses up any space that a restart has freed, and then runs a consumer."""
    records.fill(shape, FULL_PATIENCE_S)
    if not (has_worked := records.consume()):
        print(f"  the consumer was refused: {records.refusal}", flush=True)
    return has_worked


def memory_figures(cluster: LimitedCluster) -> Iterator[Figure]:
    if cluster.limit.cgroup_bytes:
        yield Figure("peak resident memory / limit", cluster.peak_bytes() / cluster.limit.cgroup_bytes, maximum=1)


def run_cycles(program: str, limit: Limit, shapes: Sequence[Shape]) -> Iterator[Figure]:
    """Runs one cycle for each of `EVENTS`. Every cycle must meet the targets, not only the last one."""
    capacities = {shape: new_node_capacity(program, limit, shape) for shape in dict.fromkeys(shapes)}
    ratios, refused = [], 0
    with LimitedCluster(program, limit).running() as cluster, connect(cluster) as records:
        for number, event, shape in zip(itertools.count(1), EVENTS, itertools.cycle(shapes)):
            begun = time.monotonic()
            ratios.append(refill(records, shape, capacities[shape]))
            print(f"  cycle {number}: {len(records.stored)} of {capacities[shape]} {shape.name}; {event.value}", end="", flush=True)
            records.verify(disturb(cluster, event))
            print(f" ({time.monotonic() - begun:.0f} s)", flush=True)
            refused += not consumes_at_limit(records, shape)
            records.drain()
            records.begin_cycle()
        yield Figure("data accepted in the last cycles / by a new node", min(ratios[-len(shapes) :]), minimum=ACCEPTED_RATIO_MIN)
        yield Figure("data accepted in the worst cycle / by a new node", min(ratios), minimum=ACCEPTED_RATIO_MIN)
        yield Figure("consumers refused at the limit", refused, maximum=0)
        yield from memory_figures(cluster)


def upgrade_when_full(program: str, old_program: str, limit: Limit, shapes: Sequence[Shape]) -> Iterator[Figure]:
    """The old release fills its limit with the first shape. The new one drains it, and fills it with the second shape."""
    old_shape, new_shape = shapes
    capacity = new_node_capacity(program, limit, new_shape)
    cluster = LimitedCluster(program, limit)
    cluster.server_program = old_program
    with cluster.running(), connect(cluster) as records:
        records.fill(old_shape, NEW_NODE_PATIENCE_S)
        print(f"  the old release stores {len(records.stored)} {old_shape.name}", flush=True)
        # Only a clean stop ends with a checkpoint.
        cluster.kill(1)
        cluster.stop(2, 3)
        cluster.server_program = program
        cluster.start()
        for node in cluster.nodes:
            records.verify(node)
        yield Figure("consumers refused at the limit", not consumes_at_limit(records, old_shape), maximum=0)
        records.drain()
        records.begin_cycle()
        yield Figure("data accepted after the drain / by a new node", refill(records, new_shape, capacity), minimum=ACCEPTED_RATIO_MIN)
        records.verify(cluster.leader())
        yield from memory_figures(cluster)
