"""Runs the backup commands under the conditions of real providers: Object Lock, a bad link, renewed credentials and foreign objects.

usage: providers.py MINIO AZURITE
"""

import base64
import hashlib
import hmac
import http.client
import os
import sys
import threading
import time
import urllib.request
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import patch

from harness.checks import check, require, retry_until
from harness.processes import WORK, Process, run
from holdfast_client import Client

from interop.backup.servers import ACCESS_KEY, BUCKET, S3, S3_PORT, Follower, Nodes
from interop.backup.stores import require_restore

PROXY_PORT, AZURITE_PORT = 9100, 10000
AZURE_ACCOUNT, AZURE_KEY = "interop", b"interop-secret"
# A backup of this many values of 512 KiB needs a multipart upload.
LARGE_VALUES = 40
SLOW_BYTES_PER_S = 250_000
NO_CHECKSUM = b"""<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object
 requests with Object Lock parameters</Message></Error>"""


class Proxy(BaseHTTPRequestHandler):
    """Forwards requests to MinIO, with the rules and faults that its class attributes select."""

    needs_checksum = False
    """Amazon's rule for a bucket with a default retention, which MinIO does not apply."""
    loses_completion = False
    is_slow = False
    uplink = threading.Lock()

    def forward(self) -> None:
        body = self.read_body()
        if len(body) < int(self.headers.get("Content-Length", 0)) or self.intercept(body):
            return
        store = http.client.HTTPConnection("127.0.0.1", S3_PORT)
        store.request(self.command, self.path, body or None, dict(self.headers))
        response = store.getresponse()
        contents = response.read()
        if Proxy.loses_completion and self.command == "POST" and "uploadId=" in self.path:
            Proxy.loses_completion = False
            self.respond(502, [], b"")
            return
        self.respond(response.status, [it for it in response.getheaders() if it[0].lower() != "transfer-encoding"], contents)

    def intercept(self, body: bytes) -> bool:
        """Returns whether the request fails without reaching MinIO."""
        has_checksum = any(name.lower().startswith(("content-md5", "x-amz-checksum-")) for name in self.headers)
        is_refused = Proxy.needs_checksum and self.command == "PUT" and not has_checksum
        if is_refused:
            self.respond(400, [("Content-Length", str(len(NO_CHECKSUM)))], NO_CHECKSUM)
        return is_refused

    def read_body(self) -> bytes:
        body, size = bytearray(), int(self.headers.get("Content-Length", 0))
        while part := self.rfile.read(min(size - len(body), 1 << 16)):
            body += part
            if Proxy.is_slow:
                with Proxy.uplink:
                    time.sleep(len(part) / SLOW_BYTES_PER_S)
        return bytes(body)

    def respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = forward


def require_archive(url: str, nodes: Nodes, client: Client) -> None:
    agent = Follower(nodes, "--every=1s", "--keep=forever", url=url)
    for value in ("base", "change"):
        agent.wait_for(client.put("key", value))
    agent.stop()


def check_object_lock(store: S3, nodes: Nodes, client: Client) -> None:
    rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
    lock = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</ObjectLockConfiguration>"
    digest = base64.b64encode(hashlib.md5(lock.encode()).digest()).decode()
    store.request("PUT", "-locked", "--header", "x-amz-bucket-object-lock-enabled: true")
    store.request("PUT", "-locked?object-lock=", "--header", f"Content-MD5: {digest}", "--data", lock)
    with patch.object(Proxy, "needs_checksum", True):
        run("holdfast", "backup", "save", f"s3://{BUCKET}-locked/one.hfb", nodes.flag)
        require_archive(f"s3://{BUCKET}-locked/archive", nodes, client)
    require("COMPLIANCE" in store.request("GET", "-locked/one.hfb?retention="), "the backup is not locked")
    run("holdfast", "backup", "verify", f"s3://{BUCKET}-locked/one.hfb")
    require_restore(nodes, f"s3://{BUCKET}-locked/archive")


def check_lost_completion(nodes: Nodes) -> None:
    Proxy.loses_completion = True
    run("holdfast", "backup", "save", f"s3://{BUCKET}/completed.hfb", nodes.flag)
    require(not Proxy.loses_completion, "the backup was not a multipart upload")
    require_restore(nodes, f"s3://{BUCKET}/completed.hfb")


def check_slow_uplink(nodes: Nodes, client: Client) -> None:
    with patch.object(Proxy, "is_slow", True):
        require_archive(f"s3://{BUCKET}/slow", nodes, client)
    require_restore(nodes, f"s3://{BUCKET}/slow")


def check_profile(store: S3, nodes: Nodes, client: Client) -> None:
    def renew(secret: str) -> None:
        store.process.kill()
        store.secret, store.region = secret, "eu-west-3"
        store.start()
        (WORK / "credentials").write_text(f"[backup]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {secret}\n")

    (WORK / "config").write_text(f"[profile backup]\nregion = eu-west-3\nendpoint_url = {store.endpoint}\n")
    with patch.dict(os.environ, AWS_PROFILE="backup", AWS_CONFIG_FILE=f"{WORK}/config", AWS_SHARED_CREDENTIALS_FILE=f"{WORK}/credentials"):
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "HOLDFAST_STORE_ENDPOINT"):
            del os.environ[name]
        renew("first-secret")
        agent = Follower(nodes, "--every=1s", url=f"s3://{BUCKET}/profile")
        agent.wait_for(client.put("key", "first"))
        renew("second-secret")
        agent.wait_for(client.put("key", "second"))
        agent.stop()
        require_restore(nodes, f"s3://{BUCKET}/profile")


def azure_put(path: str, *, is_container: bool) -> None:
    """Creates a container or an empty blob, without holdfast's client."""
    headers = {"x-ms-blob-type": "BlockBlob", "x-ms-date": formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
    resource = [f"/{AZURE_ACCOUNT}/{AZURE_ACCOUNT}/{path}", *["restype:container"] * is_container]
    signed = "\n".join(["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items()), *resource])
    headers["Authorization"] = f"SharedKey {AZURE_ACCOUNT}:{base64.b64encode(hmac.digest(AZURE_KEY, signed.encode(), 'sha256')).decode()}"
    url = f"http://127.0.0.1:{AZURITE_PORT}/{AZURE_ACCOUNT}/{path}{'?restype=container' * is_container}"
    urllib.request.urlopen(urllib.request.Request(url, headers=headers, method="PUT"), timeout=60).close()


def check_azure(program: Path, nodes: Nodes, client: Client) -> None:
    key = base64.b64encode(AZURE_KEY).decode()
    flags = ["--blobHost=127.0.0.1", f"--blobPort={AZURITE_PORT}", "--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck"]
    Process("azurite", "env", f"AZURITE_ACCOUNTS={AZURE_ACCOUNT}:{key}", program, *flags)

    def has_container() -> bool:
        azure_put(BUCKET, is_container=True)
        return True

    retry_until("the container is created", has_container)
    connection = f"AccountName={AZURE_ACCOUNT};AccountKey={key};BlobEndpoint=http://127.0.0.1:{AZURITE_PORT}/{AZURE_ACCOUNT};"
    with patch.dict(os.environ, AZURE_STORAGE_CONNECTION_STRING=connection):
        del os.environ["HOLDFAST_STORE_ENDPOINT"]
        require_archive(f"az://{BUCKET}/archive", nodes, client)
        azure_put(f"{BUCKET}/archive//note.txt", is_container=False)
        run("holdfast", "backup", "verify", f"az://{BUCKET}/archive", "--deep")
        require_restore(nodes, f"az://{BUCKET}/archive")


def main() -> None:
    with check("store-starts"):
        store, nodes = S3(Path(sys.argv[1])), Nodes(1)
        threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", PROXY_PORT), Proxy).serve_forever, daemon=True).start()
        os.environ["HOLDFAST_STORE_ENDPOINT"] = f"http://127.0.0.1:{PROXY_PORT}"
        client = Client(nodes.endpoints, timeout=60)
        for number in range(LARGE_VALUES):
            client.put(f"large-{number}", os.urandom(512 << 10))
    with check("bucket-with-object-lock-takes-backups"):
        check_object_lock(store, nodes, client)
    with check("upload-whose-last-response-is-lost-succeeds"):
        check_lost_completion(nodes)
    with check("base-is-stored-over-a-slow-uplink"):
        check_slow_uplink(nodes, client)
    with check("profile-supplies-region-endpoint-and-renewed-keys"):
        check_profile(store, nodes, client)
    with check("azure-archive-ignores-a-stray-object"):
        check_azure(Path(sys.argv[2]), nodes, client)


if __name__ == "__main__":
    main()
