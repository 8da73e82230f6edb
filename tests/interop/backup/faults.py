"""Follows a cluster through faults, and compares restores to random revisions with reads at those revisions.

usage: faults.py MINIO SEED SCALE

At scale 1, the load runs for three minutes, the store is down for one of them, and 100 revisions are restored.
"""

import base64
import http.client
import json
import logging
import os
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness.checks import Failure, check, require, retry_until
from harness.network import fetch
from harness.processes import run
from harness.servers import Port
from harness.worker import Worker
from holdfast_client import Client, Delete, HoldfastError, KeyRange, Put
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from kazoo.security import make_acl, make_digest_acl

from interop.backup.servers import BUCKET, S3, URL, Follower, Nodes, holdfast, use_new_key

LOAD_S, OUTAGE_S, RESTORES = 180, 60, 100
SPOOL_WAIT_S = 5
# Every key, value, user name and znode of the load contains this text.
MARKER = "canary"
# The values of ephemeral keys start with this text.
EPHEMERAL = b"ephemeral"
# All ephemeral znodes are children of this znode, whose child statistics a restore therefore changes.
EPHEMERAL_PARENT = f"/{MARKER}/live"
# Users and roles are stored in the reserved keys below those of the znode tree.
USER_KEYS = KeyRange(b"\xff" * 33, b"\xff" * 33 + b"z")
# The errors of a request to a node that was killed, and of operations that conflict with earlier ones.
REQUEST_ERRORS = (OSError, http.client.HTTPException, Failure, HoldfastError, KazooException)

State = dict[tuple[str, object], object]


class Load:
    """Random writes through each API. The native and etcd clients share their keys, so a key moves between all kinds of lifetime."""

    def __init__(self, nodes: Nodes, seed: int) -> None:
        self.nodes, self.seed = nodes, seed
        self.succeeded = Counter[str]()
        self.client = Client(nodes.endpoints)
        self.session = self.client.session(ttl=600)
        self.leases: list[str] = []
        self.zookeeper = KazooClient(",".join(nodes.addresses(Port.ZOOKEEPER)), timeout=30)
        self.zookeeper.start()
        self.zookeeper.ensure_path(EPHEMERAL_PARENT)
        self.zookeeper.ensure_path(f"/{MARKER}/queue")
        self.writers = [(self.native, 0.005), (self.etcd, 0.01), (self.znodes, 0.02), (self.users, 0.3)]

    def start(self, write: Callable[[random.Random], None], pause_s: float) -> Worker:
        choices = random.Random(f"{self.seed} {write.__name__}")

        def step() -> None:
            with suppress(*REQUEST_ERRORS):
                write(choices)
                self.succeeded[write.__name__] += 1

        return Worker(write.__name__, step, pause_s)

    def native(self, choices: random.Random) -> None:
        key, value, kind = random_key(choices), random_value(choices), choices.random()
        if kind < 0.5:
            self.client.put(key, value)
        elif kind < 0.6:
            self.client.put(key, value, ttl=7200)
        elif kind < 0.7:
            self.session.put_ephemeral(key, EPHEMERAL + value)
        elif kind < 0.85:
            self.client.transaction([Put(key, value), Put(random_key(choices), b""), Delete(random_key(choices))])
        elif kind < 0.995:
            self.client.delete(key)
        else:
            self.client.delete(KeyRange.prefix(key[:-1]))

    def etcd(self, choices: random.Random) -> None:
        address, kind = choices.choice(self.nodes.addresses(Port.ETCD)), choices.random()
        put = {"key": encode(random_key(choices)), "value": encode(random_value(choices))}
        if kind < 0.04 or not self.leases:
            self.leases.append(gateway(address, "lease/grant", {"TTL": 7200})["ID"])
        elif kind < 0.07:
            gateway(address, "lease/revoke", {"ID": self.leases.pop(choices.randrange(len(self.leases)))})
        elif kind < 0.6:
            gateway(address, "kv/put", put | {"lease": choices.choice(self.leases)})
        elif kind < 0.9:
            gateway(address, "kv/put", put)
        else:
            gateway(address, "kv/deleterange", {"key": put["key"]})

    def znodes(self, choices: random.Random) -> None:
        path = f"/{MARKER}/" + "/".join(choices.choice("ab") for _ in range(choices.randint(1, 2)))
        data, kind, queue = f"{MARKER}-{choices.random()}".encode(), choices.random(), f"/{MARKER}/queue"
        if kind < 0.25:
            self.zookeeper.create(path, data, makepath=True)
        elif kind < 0.55:
            self.zookeeper.set(path, data)
        elif kind < 0.65:
            self.zookeeper.set_acls(path, [make_acl("world", "anyone", all=True), make_digest_acl(MARKER, str(kind), read=True)])
        elif kind < 0.75:
            self.zookeeper.delete(path, recursive=True)
        elif kind < 0.9:
            transaction = self.zookeeper.transaction()
            for child in sorted(self.zookeeper.get_children(queue))[:-1]:
                transaction.delete(f"{queue}/{child}")
            transaction.create(f"{queue}/item-", data, sequence=True)
            transaction.commit()
        elif self.zookeeper.exists(f"{EPHEMERAL_PARENT}/member"):
            self.zookeeper.delete(f"{EPHEMERAL_PARENT}/member")
        else:
            self.zookeeper.create(f"{EPHEMERAL_PARENT}/member", data, ephemeral=True)

    def users(self, choices: random.Random) -> None:
        user, role = f"{MARKER}-user-{choices.randrange(4)}", f"{MARKER}-role-{choices.randrange(2)}"
        commands = [
            ["user", "add", user, "--no-password"],
            ["user", "add", user, "--no-password", f"--role={role}"],
            ["user", "grant", user, role],
            ["user", "remove", user],
            ["role", "grant", role, "read,write", f"--prefix={MARKER}/{choices.randrange(10)}"],
        ]
        run("holdfast", *choices.choice(commands), self.nodes.flag)


def random_key(choices: random.Random) -> bytes:
    return f"{MARKER}/{choices.randrange(400)}".encode()


def random_value(choices: random.Random) -> bytes:
    return MARKER.encode() + choices.randbytes(20_000 if choices.random() < 0.01 else choices.randrange(100))


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def gateway(address: str, method: str, request: object) -> Any:
    return json.loads(fetch(f"http://{address}/v3/{method}", request))


def read_state(nodes: Nodes, revision: int = 0) -> State:
    """Reads everything that a restore must preserve, at `revision` or now. It uses neither a watch nor a backup."""
    state: State = {}
    with Client(nodes.endpoints, timeout=60) as client:
        for key, item in client.range(KeyRange.all(), revision=revision):
            if not (revision and item.value.startswith(EPHEMERAL)):
                state["key", key] = (item.value, item.expires is not None)
        state.update((("user", key), item.value) for key, item in client.range(USER_KEYS, revision=revision))
    everything = {"key": encode(b"\0"), "range_end": encode(b"\0"), "revision": revision, "keys_only": False}
    for pair in gateway(nodes.address(1, Port.ETCD), "kv/range", everything).get("kvs", []):
        key = base64.b64decode(pair["key"])
        if "lease" in pair and ("key", key) in state:
            state["lease", key] = (pair["lease"], pair["create_revision"], pair["mod_revision"], pair["version"])
    flags = [nodes.flag, *([f"--revision={revision}"] if revision else [])]
    for path in run("holdfast", "znode", "ls", "--recursive", "/", *flags).splitlines():
        if not (revision and path.startswith(f"{EPHEMERAL_PARENT}/")):
            ignored = {"revision", *(("num_children", "cversion") if path == EPHEMERAL_PARENT else ())}
            stat = {name: value for name, value in holdfast("znode", "stat", path, *flags).items() if name not in ignored}
            state["znode", path] = (stat, run("holdfast", "znode", "get", path, *flags))
    return state


def inject_faults(nodes: Nodes, followers: list[Follower], choices: random.Random, seconds: float) -> Counter[str]:
    """Kills the leader or a follower every few seconds."""
    kills, deadline = Counter[str](), time.monotonic() + seconds
    while time.monotonic() < deadline or len(kills) < 2:
        time.sleep(choices.uniform(1, 8))
        if choices.random() < 0.4:
            nodes.kill_leader(choices.uniform(0, 3))
            kills["leader"] += 1
        else:
            follower = choices.choice(followers)
            follower.kill()
            time.sleep(choices.uniform(0, 2))
            follower.start()
            kills["follower"] += 1
    return kills


def interrupt_store(store: S3, followers: list[Follower], delay_s: float, seconds: float) -> bytes:
    """The store hangs for the first half of the outage, and refuses connections for the second half. Returns the spools at its end."""
    time.sleep(delay_s)
    store.process.send_signal(signal.SIGSTOP)
    time.sleep(seconds / 2)
    store.process.kill()
    time.sleep(seconds / 2)
    # A follower that was just killed has not spooled anything yet.
    deadline = time.monotonic() + SPOOL_WAIT_S
    while not (spools := b"".join(follower.spooled() for follower in followers)) and time.monotonic() < deadline:
        time.sleep(0.2)
    store.start()
    return spools


def spans() -> list[tuple[int, int]]:
    (cluster,) = holdfast("backup", "list", URL)["clusters"]
    return [(span["first"]["revision"], span["last"]["revision"]) for span in cluster["spans"]]


def compare_restore(source: Nodes, revision: int) -> set[str]:
    """Returns the kinds of data that were compared."""
    target = Nodes(1)
    run("holdfast", "backup", "restore", URL, f"--revision={revision}", target.flag)
    expected, found = read_state(source, revision), read_state(target)
    for name in sorted(expected.keys() | found.keys(), key=repr):
        difference = f"revision {revision}, {name}: expected {expected.get(name)!r:.600}, found {found.get(name)!r:.600}"
        require(expected.get(name) == found.get(name), difference)
    target.destroy()
    return {kind for kind, _ in expected}


def files_with_marker(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file() and MARKER.encode() in path.read_bytes()]


def main() -> None:
    minio, seed, scale = Path(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    choices = random.Random(seed)
    with check("followers-start"):
        store, nodes = S3(minio), Nodes(3, ["--history=keep"])
        use_new_key()
        load = Load(nodes, seed)
        flags = ["--every=1s", f"--base-every={max(10, int(45 * scale))}s", "--keep=forever", "--store-timeout=5s"]
        followers = [Follower(nodes, *flags)]
        followers[0].wait_for(first := nodes.revision())
        followers.append(Follower(nodes, *flags, port=7491))
    with check("load-runs-through-faults"), ThreadPoolExecutor(1) as pool:
        workers = [load.start(*writer) for writer in load.writers]
        outage = pool.submit(interrupt_store, store, followers, choices.uniform(0.1, 0.5) * LOAD_S * scale, OUTAGE_S * scale)
        kills = inject_faults(nodes, followers, choices, LOAD_S * scale)
        spools = outage.result()
        for worker in workers:
            worker.stop()
        require(len(load.succeeded) == len(load.writers), f"an API accepted no write: {load.succeeded}")
    with check("archive-has-no-gap"):
        last = nodes.revision()
        retry_until(f"revision {last} is restorable", lambda: spans()[-1][1] >= last)
        require(len(spans()) == 1 and spans()[0][0] <= first, f"the restorable spans are {spans()}")
        for follower in reversed(followers):
            follower.stop()
        run("holdfast", "backup", "verify", URL, "--deep")
    with check("restores-equal-reads-at-their-revisions"):
        revisions = [last, *choices.sample(range(first, last), max(2, round(RESTORES * scale)) - 1)]
        kinds = {kind for revision in revisions for kind in compare_restore(nodes, revision)}
        require(kinds == {"key", "lease", "user", "znode"}, f"the restores contained only {kinds}")
        faults = f"{kills['leader']} leader kills, {kills['follower']} follower kills and an outage of {OUTAGE_S * scale:.0f} s"
        print(f"result: seed {seed}: {len(revisions)} restores among {last - first} revisions are exact after {faults}")
    with check("bucket-contains-no-plaintext"):
        require(not (found := files_with_marker(store.data)), f"plaintext in {found}")
        require(MARKER.encode() not in spools, "plaintext in a spool")
        print(f"searched {len(spools)} bytes of spools")
        # The same search must find an unencrypted backup.
        del os.environ["HOLDFAST_BACKUP_KEY_FILE"]
        run("holdfast", "backup", "save", f"s3://{BUCKET}/plain.hfb", nodes.flag)
        require(files_with_marker(store.data), "the search does not find plaintext")


if __name__ == "__main__":
    main()
