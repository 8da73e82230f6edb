"""The disk use of nodes that are not at a limit."""

import itertools
import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from harness.checks import require, wait_until
from harness.cluster import Cluster
from holdfast_client import Client, Put

from limits.figures import Figure
from limits.records import LARGE, LONG_KEYS, Shape, connect
from limits.resources import MIB

SMALL_FILES = ["--slot-bytes=4MiB", "--value-bytes-max=192KiB"]
IDLE_RATIO_MAX = 1.5
IDLE_S = 60
RESERVE_MIB_MAX = 120
# A size counts as final once it has not changed for this long.
SETTLED_S = 3

STEADY_KEYS = 4_000
STEADY_BATCH_KEYS = 80
STEADY_VALUE_BYTES = 1_000
STEADY_BATCHES_PER_S = 50
# Each period spans several rounds of compaction, checkpoints and garbage collection.
WARM_UP_S = 60
WATCHED_S = 45


def used_bytes(directory: Path) -> int:
    """The blocks of all files below `directory`, while a node may be renaming and deleting them."""
    blocks = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return blocks * 512


def settled(measure: Callable[[], int]) -> int:
    """Waits until `measure` returns a positive value that stays the same, and returns that value."""
    last, changed_at = 0, time.monotonic()

    def is_settled() -> bool:
        nonlocal last, changed_at
        if (value := measure()) != last:
            last, changed_at = value, time.monotonic()
        return last > 0 and time.monotonic() - changed_at >= SETTLED_S

    wait_until("the size of the files settles", is_settled)
    return last


def idle_after_drain(program: str) -> Iterator[Figure]:
    """The data stays below the checkpoint interval, so only the idle nodes' own checkpoints can free its log files."""
    with Cluster(program, flags=SMALL_FILES).running() as cluster:

        def largest() -> int:
            cluster.require_running()
            return max(used_bytes(cluster.data(node)) for node in cluster.nodes)

        with connect(cluster) as records:
            new_bytes = settled(largest)
            records.fill(LARGE, 0, until=1_500)
            records.fill(LONG_KEYS, 0, until=150_000)
            peak_bytes = largest()
            require(peak_bytes > 2 * IDLE_RATIO_MAX * new_bytes, f"the data takes only {peak_bytes} bytes, against {new_bytes} when new")
            records.drain()
        begun = time.monotonic()
        wait_until("a minute has passed", lambda: largest() <= IDLE_RATIO_MAX * new_bytes or time.monotonic() - begun >= IDLE_S)
        idle_bytes, idle_s = largest(), time.monotonic() - begun
        print(f"  {new_bytes >> 20} MiB when new, {peak_bytes >> 20} MiB when filled, {idle_bytes >> 20} MiB after {idle_s:.0f} s")
        yield Figure("disk use within a minute of the drain / of a new node", idle_bytes / new_bytes, maximum=IDLE_RATIO_MAX)


def checkpoint_reserve(program: str) -> Iterator[Figure]:
    """The short interval gives the node its two checkpoints. Until it has them, it also reserves their space."""
    with Cluster(program, size=1, flags=["--checkpoint-interval-bytes=64MiB"]).running() as cluster, connect(cluster) as records:
        records.fill(Shape("256-byte records", 256, batch_bytes=MIB // 2), 0, until=1_000_000)
        require(len(records.stored) >= 1_000_000, f"the node stores only {len(records.stored)} records: {records.refusal}")
        checkpoints = cluster.data(1) / "ckpt"

        def reserve_bytes() -> int:
            with suppress(FileNotFoundError):
                return (checkpoints / "spare.tmp").stat().st_size if len(list(checkpoints.glob("*.ckpt"))) == 2 else 0
            return 0

        yield Figure("MiB reserved for a million 256-byte records", settled(reserve_bytes) / MIB, maximum=RESERVE_MIB_MAX)


def log_files(cluster: Cluster) -> set[tuple[int, str, int]]:
    """The node, the name and the inode of every log file."""
    return {(node, entry.name, entry.inode()) for node in cluster.nodes for entry in os.scandir(cluster.data(node) / "seg")}


def steady_load(program: str) -> Iterator[Figure]:
    """Overwrites the same keys at a fixed rate. The history is short, so that it reaches its size during the warm-up."""
    flags = [*SMALL_FILES, "--checkpoint-interval-bytes=16MiB", "--history-bytes-max=16MiB"]
    with Cluster(program, flags=flags).running() as cluster, Client(cluster.endpoints, timeout=60) as client:
        numbers = itertools.cycle(range(STEADY_KEYS))

        def overwrite() -> None:
            due = time.monotonic() + 1 / STEADY_BATCHES_PER_S
            keys = itertools.islice(numbers, STEADY_BATCH_KEYS)
            client.transaction([Put(f"key/{number}", bytes(STEADY_VALUE_BYTES)) for number in keys])
            time.sleep(max(0, due - time.monotonic()))

        for _ in range(WARM_UP_S * STEADY_BATCHES_PER_S):
            overwrite()
        files, created, deleted = log_files(cluster), 0, 0
        for _ in range(WATCHED_S * STEADY_BATCHES_PER_S):
            overwrite()
            before, files = files, log_files(cluster)
            created, deleted = created + len(files - before), deleted + len(before - files)
        print(f"  three nodes have {len(files)} log files")
        yield Figure("log files created under a steady load", created, maximum=0)
        yield Figure("log files deleted under a steady load", deleted, maximum=0)
