"""Saves a large backup to MinIO through a proxy that fails every tenth part, while the credentials expire.

usage: bad_link.py MINIO DIRECTORY BYTES

The data is kept in DIRECTORY, which should be on a disk. MinIO issues the tokens, but none for less than 15 minutes, so the proxy
expires them.
"""

import itertools
import os
import re
import sys
import tempfile
import threading
import time
from http.server import ThreadingHTTPServer
from pathlib import Path
from unittest.mock import patch

from harness.checks import check, require
from harness.processes import WORK, run
from holdfast_client import Client

from interop.backup.providers import PROXY_PORT, Proxy
from interop.backup.servers import ACCESS_KEY, BUCKET, S3, Nodes, use_new_key

BACKUP = f"s3://{BUCKET}/large.hfb"
VALUE_BYTES = 500_000
SENT_RATIO_MAX = 1.3
# The status and the code of each kind of failure. With the status 0, the proxy closes the connection instead.
FAILURES = [(400, "RequestTimeout"), (0, ""), (500, "InternalError"), (503, "SlowDown")]


class Link:
    """The faults and the counters of one upload. The token expires after each third of the bytes, and before the completion."""

    def __init__(self, store: S3, expected_bytes: int) -> None:
        self.store, self.lock, self.kinds = store, threading.Lock(), itertools.cycle(FAILURES)
        self.expiry_bytes = [expected_bytes // 3, expected_bytes * 2 // 3]
        self.sent_bytes = self.parts = self.failures = self.expiries = 0
        self.has_seen_completion = False
        self.renew()

    def renew(self) -> None:
        signature = ["--aws-sigv4", f"aws:amz:{self.store.region}:sts", "--user", f"{ACCESS_KEY}:{self.store.secret}"]
        issued = run("curl", "-sS", "--fail-with-body", *signature, "--data", "Action=AssumeRole&Version=2011-06-15", self.store.endpoint)
        key, secret, self.token = (re.findall(f"<{name}>(.*?)<", issued)[0] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
        settings = f"aws_access_key_id = {key}\naws_secret_access_key = {secret}\naws_session_token = {self.token}\n"
        (WORK / "credentials").write_text(f"[default]\n{settings}")

    def fault(self, method: str, path: str, token: str, size: int) -> tuple[int, str] | None:
        """Counts a request whose whole body has arrived, and returns how it fails."""
        with self.lock:
            self.sent_bytes += size
            if self.expiry_bytes and self.sent_bytes >= self.expiry_bytes[0]:
                del self.expiry_bytes[0]
                self.renew()
            elif method == "POST" and "uploadId=" in path and not self.has_seen_completion:
                self.has_seen_completion = True
                self.renew()
            if token != self.token:
                self.expiries += 1
                return 400, "ExpiredToken"
            if "partNumber=" in path:
                self.parts += 1
                if self.parts % 10 == 0:
                    self.failures += 1
                    return next(self.kinds)
            return None


class BadProxy(Proxy):
    link: Link

    def intercept(self, body: bytes) -> bool:
        fault = self.link.fault(self.command, self.path, self.headers.get("X-Amz-Security-Token", ""), len(body))
        if fault and fault[0]:
            error = f"<Error><Code>{fault[1]}</Code></Error>".encode()
            self.respond(fault[0], [("Content-Length", str(len(error)))], error)
        return fault is not None


def save(store: S3, nodes: Nodes, expected_bytes: int) -> None:
    link = BadProxy.link = Link(store, expected_bytes)
    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", PROXY_PORT), BadProxy).serve_forever, daemon=True).start()
    with patch.dict(
        os.environ, AWS_SHARED_CREDENTIALS_FILE=f"{WORK}/credentials", HOLDFAST_STORE_ENDPOINT=f"http://127.0.0.1:{PROXY_PORT}"
    ):
        del os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
        begun = time.monotonic()
        saved = run("holdfast", "backup", "save", BACKUP, nodes.flag, "-o", "json", timeout_s=None)
        seconds = time.monotonic() - begun
    [size] = map(int, re.findall(r"<Size>(\d+)<", store.request("GET", "?list-type=2")))
    ratio = link.sent_bytes / size
    faults = f"{link.failures} failed parts and {link.expiries} expired tokens"
    print(f"result: {size:,} bytes saved in {seconds:.0f} s through {faults}, {ratio:.2f} times the size sent")
    require(link.failures > 0 and link.expiries >= 3, f"the backup is too small for the faults: {faults}")
    require(size >= expected_bytes and ratio <= SENT_RATIO_MAX, f"{link.sent_bytes:,} bytes were sent for {size:,}")
    require(run("holdfast", "backup", "verify", BACKUP, "-o", "json", timeout_s=None) == saved, "the summaries differ")
    require("<Upload>" not in store.request("GET", "?uploads="), "a multipart upload is incomplete")


def main() -> None:
    minio, directory, values = Path(sys.argv[1]), sys.argv[2], -(-int(sys.argv[3]) // VALUE_BYTES)
    with tempfile.TemporaryDirectory(prefix="data-", dir=directory, ignore_cleanup_errors=True) as root, check("bad-link"):
        use_new_key()
        store, nodes = S3(minio, Path(root)), Nodes(1, root=Path(root))
        with Client(nodes.endpoints, timeout=60) as client:
            for number in range(values):
                client.put(f"large-{number}", os.urandom(VALUE_BYTES))
        save(store, nodes, values * VALUE_BYTES)


if __name__ == "__main__":
    main()
