"""An arm64 member joins two x86-64 members and leads them, and all three must have the same state hash."""

import json
import random
import urllib.request

from harness.checks import TIMEOUT_S, passed, require, wait_until
from harness.servers import Port
from holdfast_client import Client, KeyRange

from arm64.cluster import SMALL_SEGMENTS, EmulatedCluster, Programs

ARM_NODE = 3
# Small segments and frequent checkpoints, so that the new member needs a snapshot.
FLAGS = [*SMALL_SEGMENTS, "--checkpoint-interval-bytes=1MiB"]


def check(programs: Programs) -> None:
    written: dict[bytes, bytes] = {}
    with EmulatedCluster(programs, 2, FLAGS, native_nodes=(1, 2)).running() as cluster:
        write(cluster, written)
        cluster.start(ARM_NODE, flags=["--join"])
        cluster.nodes = range(1, ARM_NODE + 1)
        wait_until("the leader sees the new node", lambda: ARM_NODE in cluster.cli("member", "list")["waiting"])
        cluster.run("member", "add", str(ARM_NODE))
        require("snapshot installed" in cluster.processes[ARM_NODE].output(), "the new node got no snapshot")
        passed(f"an arm64 member joins two x86-64 members through a snapshot; state hash {common_hash(cluster)}")

        cluster.run("member", "transfer", str(ARM_NODE))
        write(cluster, written)
        require(cluster.leader() == ARM_NODE, "the arm64 member does not lead")
        passed(f"the arm64 member leads; state hash {common_hash(cluster)}")

        with cluster.killed(*cluster.nodes):
            cluster.native_nodes = (ARM_NODE,)
        with Client(cluster.addresses(), timeout=TIMEOUT_S) as client:
            require({key: item.value for key, item in client.range(KeyRange())} == written, "acknowledged writes were lost")
        passed(f"after a crash, each architecture recovers the other's data directories; state hash {common_hash(cluster)}")


def write(cluster: EmulatedCluster, written: dict[bytes, bytes]) -> None:
    """Writes values of many lengths, because checksums have separate code for short and for long inputs."""
    generator = random.Random(len(written))
    with Client(cluster.address(cluster.leader()), timeout=TIMEOUT_S) as client:
        for number in range(800):
            key = b"\xff/%d" % generator.randrange(600)
            if number % 10 == 0:
                client.delete(key)
                written.pop(key, None)
            else:
                written[key] = generator.randbytes(generator.randrange(2 << number % 16))
                client.put(key, written[key])


def common_hash(cluster: EmulatedCluster) -> str:
    def agreed() -> str | None:
        hashes = {state_hash(address) for address in cluster.addresses(Port.ETCD)}
        return hashes.pop() if len(hashes) == 1 else None

    common = wait_until("all members have the same state hash", agreed)
    # A node that diverges logs an error and reloads its state, which could hide the difference.
    for process in cluster.processes.values():
        require(" ERROR " not in process.output(), f"{process.name} logged an error")
    return common


def state_hash(address: str) -> str:
    """The etcd API's `Hash` call returns the node's own state hash, folded to 32 bits."""
    with urllib.request.urlopen(f"http://{address}/v3/maintenance/hash", b"{}", TIMEOUT_S) as response:
        reply = json.load(response)
    return f"{reply['hash']:08x} at revision {reply['header']['revision']}"
