"""Opens every data directory, backup and archive of tests/golden on arm64, and compares the keys and their history.

Locks, users and znodes are not listed here; a node verifies a checkpoint's state hash, which covers them, when it loads it.
"""

import base64
import hashlib
import json
import shutil
import tempfile
from pathlib import Path
from typing import Any

from harness.checks import TIMEOUT_S, passed, require, wait_until
from harness.processes import ROOT, WORK, run
from holdfast_client import Client, Consistency, Event, KeyRange

from arm64.cluster import EmulatedCluster, Programs

GOLDEN = ROOT / "tests/golden"
# The flags of the one sample that lists none.
DEFAULT_FLAGS = ["--slot-bytes=1MiB", "--value-bytes-max=128KiB"]
# A key of a native session, and a key that was written after the backup.
NOT_IN_BACKUPS = (b"ephemeral", b"/after")

# For each key: 16 digits of the value's SHA-256, the create revision, the mod revision and the version.
Keys = dict[bytes, tuple[str, int, int, int]]
# One of the layouts that tests/golden/README.md describes.
Contents = dict[str, Any]


def check(programs: Programs) -> None:
    # A node cannot open the directory of a `Wal`.
    archives = sorted(path for path in GOLDEN.rglob("*.tar.xz") if path.name != "wal.tar.xz")
    require(archives, f"{GOLDEN} has no data")
    for archive in archives:
        listing = "contents.json" if archive.name == "data.tar.xz" else archive.name.replace(".tar.xz", ".json")
        contents = json.loads(archive.with_name(listing).read_text())
        with tempfile.TemporaryDirectory(dir=WORK) as directory:
            run("tar", "--extract", "--no-same-owner", "--file", archive, cwd=directory)
            check_sample(programs, Path(directory), contents)
        if (backup := archive.with_name("backup.hfb")).exists():
            check_restore(programs, contents, backup)
        passed(f"arm64 opens {archive.relative_to(GOLDEN)}, and the backups that belong to it")


def check_sample(programs: Programs, root: Path, contents: Contents) -> None:
    key = root / "key"
    key.touch(0o600)
    if "encrypted" in contents:
        key.write_text(contents["data_test_key"])
        check_directories(programs, root / "encrypted", contents | contents["encrypted"], f"--data-key-file={key}")
        root, contents = root / "plain", contents | contents["plain"]
    check_directories(programs, root, contents)
    if (root / "backup.hfb").exists():
        check_restore(programs, contents, root / "backup.hfb")
    if "archive_test_key" in contents:
        key.write_text(contents["archive_test_key"])
        check_restore(programs, contents, root / "archive", f"--key-file={key}")
    elif (root / "archive").exists():
        check_restore(programs, contents, root / "archive")


def check_directories(programs: Programs, root: Path, contents: Contents, *flags: str) -> None:
    nodes = sorted(int(directory.name) for directory in root.glob("[0-9]"))
    cluster = EmulatedCluster(programs, len(nodes), [*contents.get("flags", DEFAULT_FLAGS), *flags])
    cluster.nodes = range(nodes[0], nodes[-1] + 1)
    for node in nodes:
        shutil.move(root / str(node), cluster.data(node))
    if password := contents.get("password of root and app"):
        (root / "password").write_text(password)
        cluster.client_flags = ["--user=root", f"--password-file={root / 'password'}"]
    with cluster.running():
        wait_until("all nodes have one revision", lambda: len({node["revision"] for node in cluster.status()}) == 1)
        for node in nodes:
            with connect(cluster.address(node), contents) as client:
                if has_logs(contents):
                    check_records(client, contents)
                    check_feed(client, contents)
                    continue
                for revision, keys in expected_keys(contents).items():
                    require(read_keys(client, revision) == keys, f"node {node} has other keys at revision {revision}")


def check_restore(programs: Programs, contents: Contents, source: Path, *flags: str) -> None:
    """Compares only the values, because a restore assigns new revisions."""
    with EmulatedCluster(programs, 1, contents["flags"]).running() as cluster:
        # The backup was saved on a machine whose clock may have been later than this one's.
        run(*programs.emulated(), "backup", "restore", source, *flags, "--skip-clock-check", f"--endpoints={cluster.endpoints}")
        with connect(cluster.address(1), contents) as client:
            if has_logs(contents):
                check_records(client, contents)
                return
            found = {key: fields[0] for key, fields in read_keys(client, 0).items()}
        expected = {key: fields[0] for key, fields in expected_keys(contents)[0].items() if key not in NOT_IN_BACKUPS}
        require(found == expected, f"the restore of {source.name} differs in {found.items() ^ expected.items()}")


def has_logs(contents: Contents) -> bool:
    """Whether the sample lists records and changes instead of keys."""
    return "feed_from" in contents


def check_records(client: Client, contents: Contents) -> None:
    keys = read_keys(client, 0)
    for prefix, expected in contents["state"]["records"].items():
        found = [[int(key[len(prefix) :]), fields[0]] for key, fields in keys.items() if key.startswith(prefix.encode())]
        require(found == expected, f"the records of {prefix} are {found}")


def check_feed(client: Client, contents: Contents) -> None:
    expected = contents["state"]["feed"]
    events: list[Event] = []
    with client.watch(KeyRange(), after=contents["feed_from"] - 1) as watcher:

        def has_all() -> bool:
            events.extend(watcher.next(timeout=1))
            return len(events) >= len(expected)

        wait_until("the watch delivers the whole feed", has_all)
    require(list(map(describe, events)) == expected, "the feed has other changes")


def describe(event: Event) -> list[object]:
    fields = (digest(item.value), item.create_revision, item.version) if (item := event.item) else (None, None, None)
    return [event.revision, event.time_ms, event.key.decode(), *fields]


def digest(value: bytes) -> str:
    return hashlib.sha256(value).hexdigest()[:16]


def connect(address: str, contents: Contents) -> Client:
    password = contents.get("password of root and app")
    return Client(address, timeout=TIMEOUT_S, user="root" if password else None, password=password)


def read_keys(client: Client, revision: int) -> Keys:
    """The keys in the state of the client's own node."""
    items = client.range(KeyRange(), revision=revision, consistency=Consistency.STALE)
    return {key: (digest(it.value), it.create_revision, it.mod_revision, it.version) for key, it in items}


def expected_keys(contents: Contents) -> dict[int, Keys]:
    """The keys by revision; 0 is the newest."""
    state = contents.get("now") or contents.get("state") or contents
    listings = {0: state["keys"]}
    if "past_revision" in contents:
        listings[contents["past_revision"]] = contents["then"]["keys"] if "then" in contents else state["keys_then"]
    return {revision: dict(map(parse_key, rows)) for revision, rows in listings.items()}


def parse_key(row: Any) -> tuple[bytes, tuple[str, int, int, int]]:
    if isinstance(row, list):
        return bytes.fromhex(row[0]), (row[1][:16], row[2], row[3], row[4])
    return base64.b64decode(row["key"]), (row["value"], int(row["create_revision"]), int(row["mod_revision"]), int(row["version"]))
