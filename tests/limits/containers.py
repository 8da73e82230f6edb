"""Nodes in memory cgroups, under loads that ordinary clients can cause."""

import asyncio
from collections.abc import Iterator, Sequence

from harness.checks import require, retry_until
from harness.processes import run
from harness.servers import Port
from holdfast_client import Client

from limits import floods
from limits.figures import Figure
from limits.floods import Flood, Keys
from limits.resources import MIB, Limit, LimitedCluster, memory_cgroup

PEAK_RATIO_MAX = 0.95
CAPACITY_RATIO_MIN = 0.85
# Regression: the memory that a burst had freed stayed resident, and left a small node room for few keys.
KEYS_PER_MIB_MIN = 600
# The first batch of a second fill, so that its keys are new.
SECOND_FILL = 1 << 24
CATCH_UP_S = 180


def peak(cluster: LimitedCluster, load: str) -> Figure:
    """The peak of all nodes since the last call."""
    cluster.require_running()
    return Figure(f"peak resident memory / limit, {load}", cluster.take_peak_bytes() / cluster.limit.cgroup_bytes, maximum=PEAK_RATIO_MAX)


def count_keys(cluster: LimitedCluster, node: int) -> int:
    cluster.require_running()
    return int(run(cluster.program, "count", "k/", "--stale", f"--endpoints={cluster.address(node)}"))


def await_keys(cluster: LimitedCluster, count: int) -> None:
    """Waits until every node has at least `count` keys."""
    retry_until(f"every node has {count} keys", lambda: all(count_keys(cluster, node) >= count for node in cluster.nodes), CATCH_UP_S)


async def all_at_once(cluster: LimitedCluster, nodes: Sequence[int], loads: Sequence[Sequence[Flood]], keys: Keys) -> None:
    """Runs all `loads` against each of `nodes` in turn, while a writer adds keys."""
    for number, node in enumerate(nodes, 1):
        together = [flood for load in loads for flood in load]
        await asyncio.gather(floods.flood(cluster, node, together), keys.fill(cluster, node, number * SECOND_FILL))


def survive_loads(program: str, limit: Limit, keys: Keys) -> Iterator[Figure]:
    """Runs each load on a new cluster, fills it while a follower is down, and then runs all loads while that follower catches up."""
    loads = floods.NATIVE_LOADS | (floods.OTHER_LOADS if Port.ETCD in limit.listeners else {})
    with LimitedCluster(program, limit).running() as cluster:
        floods.store_large_values(cluster)
        for name, load in loads.items():
            received = asyncio.run(floods.flood(cluster, cluster.leader(), load))
            require(received > 10_000, f"the {name} got only {received} bytes")
            yield peak(cluster, f"{name} ({received // MIB} MiB of replies)")
        leader = cluster.leader()
        absent, follower = (node for node in cluster.nodes if node != leader)
        cluster.stop(absent)
        stored = asyncio.run(keys.fill(cluster, leader))
        yield peak(cluster, f"{stored} {keys.name}")
        yield Figure("keys per MiB of the limit, after those loads", stored * MIB / limit.cgroup_bytes, minimum=KEYS_PER_MIB_MIN)
        cluster.start(absent)
        asyncio.run(all_at_once(cluster, [leader, follower], list(loads.values()), keys))
        await_keys(cluster, stored)
        yield peak(cluster, "all loads and a snapshot on full nodes")
        with Client(cluster.endpoints) as client:
            require(client.get(floods.LARGE_KEY), "the cluster does not serve after the loads")


def compare_capacity(program: str, old_program: str, limit: Limit, keys: Keys) -> Iterator[Figure]:
    """Fills one node of each release. The new release then opens the directory of the old one, and gets all loads."""
    with LimitedCluster(program, limit, size=1).running() as cluster:
        stored = asyncio.run(keys.fill(cluster, 1))
        yield peak(cluster, f"{stored} {keys.name}")
    cluster = LimitedCluster(old_program, limit, size=1)
    with cluster.running():
        floods.store_large_values(cluster)
        old_stored = asyncio.run(keys.fill(cluster, 1, may_exit=True))
        yield Figure(f"{keys.name} / the {old_stored} of the previous release", stored / old_stored, minimum=CAPACITY_RATIO_MIN)
        cluster.kill(1)
        cluster.take_peak_bytes()
        # The kernel may have killed the previous release.
        cluster.cgroups[1] = memory_cgroup(limit.cgroup_bytes)
        cluster.program = cluster.server_program = program
        cluster.start()
        await_keys(cluster, old_stored)
        asyncio.run(all_at_once(cluster, [1], list(floods.NATIVE_LOADS.values()), keys))
        yield Figure("peak resident memory / limit, on the old directory", cluster.take_peak_bytes() / limit.cgroup_bytes, maximum=1)


def follow_limit(program: str) -> Iterator[Figure]:
    """Lowers the limit of a running node, fills the node, and raises the limit again."""
    with LimitedCluster(program, Limit([], cgroup_bytes=2048 * MIB), size=1).running() as cluster:
        cluster.resize(256 * MIB)
        stored = asyncio.run(floods.LONG_KEYS.fill(cluster, 1))
        yield peak(cluster, "after the limit was lowered")
        cluster.resize(512 * MIB)
        added = asyncio.run(floods.LONG_KEYS.fill(cluster, 1, SECOND_FILL))
        yield Figure("keys added after the limit was doubled / before", added / stored, minimum=1)
        yield peak(cluster, "after the limit was raised")
