"""Imports a live ZooKeeper ensemble under writes, measures how long the writers must stop, and compares both trees.

usage: live_import.py ZNODES
"""

import base64
import hashlib
import math
import signal
import struct
import sys
import time
from collections.abc import Sequence

from harness.checks import check, require
from harness.worker import Worker

from interop.zookeeper.ensemble import IS_HOLDFAST, Ensemble

STOP_S_MAX = 10
CHILDREN = 1000
DATA = bytes(200)
CREATE, DELETE, GET_DATA, SET_DATA, GET_ACL, SET_ACL, GET_CHILDREN, MULTI, AUTH, CLOSE = 1, 2, 4, 5, 6, 7, 8, 14, 100, -11
EPHEMERAL, SEQUENTIAL = 1, 2
# A request is an operation code and a body.
Request = tuple[int, bytes]


def text(value: str | bytes) -> bytes:
    data = value.encode() if isinstance(value, str) else value
    return struct.pack(">i", len(data)) + data


def acl(owner: str | None) -> bytes:
    """An ACL with all permissions for the digest user `owner`, or for anyone."""
    if owner is None:
        return struct.pack(">ii", 1, 31) + text("world") + text("anyone")
    digest = base64.b64encode(hashlib.sha1(f"{owner}:secret".encode()).digest()).decode()
    return struct.pack(">ii", 1, 31) + text("digest") + text(f"{owner}:{digest}")


def create(path: str, owner: str | None = None, flags: int = 0) -> Request:
    return CREATE, text(path) + text(DATA) + acl(owner) + struct.pack(">i", flags)


def update(operation: int, path: str, argument: bytes = b"") -> Request:
    """A delete, a write of data or a write of an ACL, at any version."""
    return operation, text(path) + argument + struct.pack(">i", -1)


def multi(requests: Sequence[Request]) -> Request:
    return MULTI, b"".join(struct.pack(">i?i", code, False, -1) + body for code, body in requests) + struct.pack(">i?i", -1, True, -1)


class Session:
    """A session of the superuser, which pipelines its requests."""

    def __init__(self, ensemble: Ensemble, node: int) -> None:
        self.socket = ensemble.connect(node)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(text(struct.pack(">iqiq", 0, 0, 600_000, 0) + text(bytes(16)) + b"\0"))
        self.receive()
        self.socket.sendall(text(struct.pack(">iii", -4, AUTH, 0) + text("digest") + text("super:test")))
        self.receive()

    def receive(self) -> bytes:
        length = self.input.read(4)
        require(length, "the server closed the connection")
        return self.input.read(int.from_bytes(length))

    def call(self, requests: Sequence[Request]) -> list[bytes]:
        """Sends requests that must succeed, and returns the bodies of their replies."""
        replies = []
        for start in range(0, len(requests), 500):
            batch = requests[start : start + 500]
            self.socket.sendall(b"".join(text(struct.pack(">ii", xid, code) + body) for xid, (code, body) in enumerate(batch, 1)))
            for request in batch:
                reply = self.receive()
                require(reply[12:16] == bytes(4), f"{request} failed with {int.from_bytes(reply[12:16], signed=True)}")
                replies.append(reply[16:])
        return replies

    def tree(self, root: str) -> dict[str, tuple[bytes, bytes]]:
        """The data, ACL and metadata of each znode, as the server encodes them."""
        found: dict[str, tuple[bytes, bytes]] = {}
        level = [root]
        while level:
            data = self.call([(GET_DATA, text(path) + b"\0") for path in level])
            found.update(zip(level, zip(data, self.call([(GET_ACL, text(path)) for path in level]), strict=True), strict=True))
            parents = [path for path, reply in zip(level, data, strict=True) if reply[-12:-8] != bytes(4)]
            listings = self.call([(GET_CHILDREN, text(path) + b"\0") for path in parents])
            level = [f"{path}/{name}" for path, listing in zip(parents, listings, strict=True) for name in names(listing)]
        return found


def names(listing: bytes) -> list[str]:
    found, at = [], 4
    while at < len(listing):
        end = at + 4 + int.from_bytes(listing[at : at + 4])
        found.append(listing[at + 4 : end].decode())
        at = end
    return found


def write(session: Session, leaves: Sequence[str], step: int) -> int:
    """Writes data, creates and deletes subtrees, and holds ephemeral znodes. Returns the number of writes."""
    new, old = f"/app/job-{step}", f"/app/job-{step - 20}"
    requests = [update(SET_DATA, leaves[step * 7919 % len(leaves)], text(str(step)))]
    requests += [create(new), create(f"{new}/state", "app"), create("/app/lock-", flags=EPHEMERAL | SEQUENTIAL)]
    requests += [update(DELETE, f"{old}/state"), update(DELETE, old)] if step >= 20 else []
    return len(session.call(requests))


def main() -> None:
    if not IS_HOLDFAST:
        print("--- SKIP: import (only holdfast imports)")
        return
    with check("zookeeper-is-filled"):
        source = Ensemble(3, is_holdfast=False)
        leaves = [f"/app/group-{number // CHILDREN}/znode-{number}" for number in range(int(sys.argv[1]))]
        parents = ["/app", *dict.fromkeys(leaf.rpartition("/")[0] for leaf in leaves)]
        session = Session(source, 1)
        creates = [*map(create, parents), *(create(leaf, None if index % 10 else "app") for index, leaf in enumerate(leaves))]
        for start in range(0, len(creates), CHILDREN):
            session.call([multi(creates[start : start + CHILDREN])])
        target = Ensemble(3)
    with check("import-follows-the-writes"):
        writing, writes = Session(source, 2), list[int]()
        writer = Worker("the writer", lambda: writes.append(write(writing, leaves, len(writes))), 0.1)
        begun, importer = time.monotonic(), target.start_import(source, "--from-user=super:test")
        # The copy may take long, so only the job's timeout limits it.
        importer.wait_for_output("following", math.inf)
        copy_s = time.monotonic() - begun
        # No watch reports a change of an ACL.
        session.call([update(SET_ACL, leaves[1], acl("other"))])
        writer.wait_for_steps(40)
        require("ACLs restrict access" in importer.output(), "the import does not warn that the cluster has no authentication")
    with check("switch-succeeds"):
        stopped = time.monotonic()
        writer.stop()
        writing.call([(CLOSE, b"")])
        importer.stop(signal.SIGUSR1)
        stop_s = time.monotonic() - stopped
        print(importer.output())
        print(f"result: {len(leaves)} znodes copied in {copy_s:.0f} s during {sum(writes)} writes; writers stopped for {stop_s:.1f} s")
    with check("trees-are-equal"):
        expected, found = session.tree("/app"), Session(target, 1).tree("/app")
        different = [path for path in expected | found if expected.get(path) != found.get(path)]
        require(len(expected) > len(leaves) and not different, f"{len(different)} znodes differ, such as {different[:3]}")
    with check(f"writers-stop-for-at-most-{STOP_S_MAX}-s"):
        require(stop_s <= STOP_S_MAX, f"{stop_s:.1f} s")


if __name__ == "__main__":
    main()
