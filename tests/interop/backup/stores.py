"""Runs the backup commands against a real S3 server, with good and bad input. MinIO is reached over TLS.

usage: stores.py PROGRAM
"""

import os
import sys
from pathlib import Path

from harness.checks import check, require
from harness.processes import WORK, attempt, paused, run
from holdfast_client import Client, KeyRange

from interop.backup.servers import BUCKET, S3, URL, Follower, Nodes, holdfast, use_new_key

BACKUP = f"s3://{BUCKET}/daily backups/monday+1.hfb"
# A backup of this many values of 512 KiB needs a multipart upload.
LARGE_VALUES = 70


def require_error(arguments: list[str], *parts: str, **env: str) -> None:
    """Requires that a backup command fails with all `parts` in its message. An empty value in `env` removes the variable."""
    variables = {name: value for name, value in (os.environ | env).items() if value}
    done = attempt("holdfast", "backup", *arguments, env=variables)
    output = done.stdout + done.stderr
    require(done.returncode not in (0, 101) and all(part in output for part in parts), f"{arguments}: exit {done.returncode}: {output}")


def contents(nodes: Nodes) -> dict[bytes, bytes]:
    with Client(nodes.endpoints, timeout=60) as client:
        return {key: item.value for key, item in client.range(KeyRange.all())}


def require_restore(source: Nodes, url: str) -> None:
    target = Nodes(1)
    run("holdfast", "backup", "restore", url, target.flag)
    require(contents(target) == contents(source), f"the restore of {url} differs")
    target.destroy()


def check_single_backup(store: S3, nodes: Nodes) -> None:
    with check("large-backup-is-saved-and-restored"):
        saved = holdfast("backup", "save", BACKUP, nodes.flag)
        require(holdfast("backup", "verify", BACKUP) == saved, "the summaries differ")
        require_restore(nodes, BACKUP)
        require("<Upload>" not in store.request("GET", "?uploads="), "a multipart upload is incomplete")
    with check("existing-backup-is-replaced-only-with-force"):
        require_error(["save", BACKUP, nodes.flag], "already exists", "--force")
        run("holdfast", "backup", "save", BACKUP, nodes.flag, "--force")
    with check("errors-name-their-cause"):
        for command in (["verify", BACKUP], ["list", URL], ["save", f"s3://{BUCKET}/new.hfb", nodes.flag]):
            require_error(command, "rejected the credentials", AWS_SECRET_ACCESS_KEY="wrong")
            require_error(command, "rejected the credentials", AWS_ACCESS_KEY_ID="unknown")
            require_error([part.replace(BUCKET, "missing", 1) for part in command], "the bucket does not exist")
            require_error(command, "Connection refused", HOLDFAST_STORE_ENDPOINT="https://127.0.0.1:9", HOLDFAST_STORE_TIMEOUT="8s")
        require_error(["verify", f"s3://{BUCKET}/missing.hfb"], "the object does not exist")
        require_error(["verify", BACKUP], "encrypted with key", "--key-file", HOLDFAST_BACKUP_KEY_FILE="")
        run("holdfast", "backup", "keygen", WORK / "other-keys")
        require_error(["verify", BACKUP], "wrong key", HOLDFAST_BACKUP_KEY_FILE=str(WORK / "other-keys"))
    with check("store-that-hangs-times-out"), paused(store.process):
        require_error(["verify", BACKUP, "--store-timeout=1s"], "did not respond within 1 s")
    with check("connection-needs-trust-but-no-system-certificates"):
        (WORK / "empty").mkdir()
        run("env", "SSL_CERT_FILE=/dev/null", f"SSL_CERT_DIR={WORK}/empty", "holdfast", "backup", "verify", BACKUP)
        if store.tls:
            require_error(["verify", BACKUP], "certificate", "--store-ca-file", HOLDFAST_STORE_CA_FILE="")
        else:
            require_error(["verify", BACKUP], "--store-allow-http", HOLDFAST_STORE_ALLOW_HTTP="")


def check_archive(store: S3, nodes: Nodes, client: Client) -> None:
    with check("archive-is-followed-and-restored-across-a-key-rotation"):
        client.delete(KeyRange.all())
        client.put("first", "value")
        for generation in range(2):
            follower = Follower(nodes, "--every=1s")
            for number in range(3):
                follower.wait_for(client.put(f"key-{generation}-{number}", "value"))
            follower.stop()
            run("holdfast", "backup", "keygen", "--rotate", WORK / "keys")
        run("holdfast", "backup", "verify", URL, "--deep")
        require_restore(nodes, URL)
    with check("damaged-archive-restores-nothing"):
        target, names = Nodes(1), store.names("/changes/")
        name, original = names[2], store.read(names[2])
        for damaged, cause in [
            (original[:-1], "truncated"),
            (original[:-20] + bytes([original[-20] ^ 1]) + original[-19:], "altered"),
            (store.read(names[1]), "swapped"),
            (b"plain data", "not encrypted"),
        ]:
            store.write(name, damaged)
            require_error(["verify", URL, "--deep"], cause)
            require_error(["restore", URL, target.flag], cause, name.rpartition("/")[2])
        store.request("DELETE", f"/{name}")
        require_error(["restore", URL, target.flag], "revision")
        require(not contents(target), "a failed restore wrote keys")


def main() -> None:
    program = Path(sys.argv[1])
    with check("store-starts"):
        store, nodes = S3(program, tls=program.name == "minio"), Nodes(1)
        use_new_key()
        client = Client(nodes.endpoints, timeout=60)
        for number in range(LARGE_VALUES):
            client.put(f"large-{number}", os.urandom(512 << 10))
    check_single_backup(store, nodes)
    check_archive(store, nodes, client)


if __name__ == "__main__":
    main()
