"""The S3 servers, clusters and followers of the backup suites. They must run inside a job's sandbox."""

import json
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness.checks import retry_until
from harness.cluster import Cluster
from harness.network import certificates, fetch, metric
from harness.processes import WORK, Process, run
from harness.servers import Port

ACCESS_KEY, SECRET_KEY = "interop", "interop-secret"
BUCKET = "backups"
URL = f"s3://{BUCKET}/archive"
S3_PORT = 9000


def holdfast(*arguments: str | Path) -> Any:
    """Runs a command, and returns its JSON output."""
    return json.loads(run("holdfast", *arguments, "-o", "json"))


def use_new_key() -> None:
    """Makes all later backup commands encrypt."""
    run("holdfast", "backup", "keygen", WORK / "keys")
    os.environ["HOLDFAST_BACKUP_KEY_FILE"] = str(WORK / "keys")


class S3:
    """MinIO or SeaweedFS with one bucket. Later backup commands use it. With `tls`, MinIO uses the files of `certificates`."""

    def __init__(self, program: Path, root: Path = WORK, tls: bool = False) -> None:
        self.program, self.data, self.tls = program, root / "s3", tls
        self.secret, self.region = SECRET_KEY, "us-east-1"
        self.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{S3_PORT}"
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET_KEY, HOLDFAST_STORE_ENDPOINT=self.endpoint)
        os.environ.update({"HOLDFAST_STORE_CA_FILE": f"{certificates()}/ca.crt"} if tls else {"HOLDFAST_STORE_ALLOW_HTTP": "true"})
        self.data.mkdir()
        self.start()
        retry_until("the bucket is created", lambda: self.request("PUT", "") is not None)
        retry_until("the bucket accepts objects", lambda: self.request("PUT", "/probe", "--data", "probe") is not None)
        self.request("DELETE", "/probe")

    def start(self) -> None:
        self.process = Process("s3", *(self.minio_command() if self.program.name == "minio" else self.seaweedfs_command()))

    def minio_command(self) -> list[str | Path]:
        directory = WORK / "minio-certificates"
        directory.mkdir(exist_ok=True)
        for source, target in {"server.crt": "public.crt", "server.key": "private.key"}.items() if self.tls else ():
            shutil.copy(certificates() / source, directory / target)
        settings = [f"MINIO_ROOT_USER={ACCESS_KEY}", f"MINIO_ROOT_PASSWORD={self.secret}", f"MINIO_SITE_REGION={self.region}"]
        settings += ["MINIO_UPDATE=off", "MINIO_BROWSER=off"]
        return ["env", *settings, self.program, "server", f"--address=127.0.0.1:{S3_PORT}", f"--certs-dir={directory}", self.data]

    def seaweedfs_command(self) -> list[str | Path]:
        identity = {"name": "interop", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}], "actions": ["Admin"]}
        (WORK / "s3.json").write_text(json.dumps({"identities": [identity]}))
        storage = [f"-dir={self.data}", "-master.volumeSizeLimitMB=256", "-volume.max=32", "-master.telemetry=false"]
        return [self.program, "server", "-ip=127.0.0.1", *storage, "-s3", f"-s3.port={S3_PORT}", f"-s3.config={WORK}/s3.json"]

    def request(self, method: str, path: str, *flags: str | Path) -> str:
        """Sends a request for the bucket with curl, so that it does not depend on holdfast's client."""
        signature = ["--aws-sigv4", f"aws:amz:{self.region}:s3", "--user", f"{ACCESS_KEY}:{self.secret}"]
        signature += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", *(["--cacert", f"{certificates()}/ca.crt"] if self.tls else [])]
        return run(
            "curl", "-sS", "--fail-with-body", "--max-time", "60", *signature, "-X", method, *flags, f"{self.endpoint}/{BUCKET}{path}"
        )

    def names(self, part: str) -> list[str]:
        """The sorted names that contain `part`, among the first 1,000 objects."""
        return sorted(name for name in re.findall(r"<Key>(.*?)</Key>", self.request("GET", "?list-type=2")) if part in name)

    def read(self, name: str) -> bytes:
        self.request("GET", f"/{name}", "--output", WORK / "object")
        return (WORK / "object").read_bytes()

    def write(self, name: str, contents: bytes) -> None:
        (WORK / "object").write_bytes(contents)
        self.request("PUT", f"/{name}", "--upload-file", WORK / "object")


class Nodes(Cluster):
    """A running cluster that serves all three APIs."""

    def __init__(self, size: int, flags: Sequence[str] = (), root: Path = WORK) -> None:
        super().__init__("holdfast", size, ["--slot-bytes=16MiB", *flags], [Port.ETCD, Port.ZOOKEEPER], "127.0.0.1", root)
        self.flag = f"--endpoints={self.endpoints}"
        self.launch()

    def revision(self) -> int:
        return int(self.cli("count", "--prefix=none", "--timeout=60s")["revision"])


class Follower:
    """A process of `holdfast backup follow`, with metrics on `port`."""

    def __init__(self, nodes: Nodes, *flags: str, url: str = URL, port: int = 7490) -> None:
        self.port, self.spool = port, nodes.directory.parent / f"spool-{port}"
        self.spool.mkdir(exist_ok=True)
        self.command = ["backup", "follow", url, nodes.flag, f"--http=127.0.0.1:{port}", f"--spool-dir={self.spool}", *flags]
        self.start()

    def start(self) -> None:
        self.process = Process(f"follower-{self.port}", "holdfast", *self.command)

    def kill(self) -> None:
        self.process.require_running()
        self.process.kill()

    def stop(self) -> None:
        self.process.require_running()
        self.process.stop()

    def spooled(self) -> bytes:
        """The contents of the temporary files, which have no names."""
        contents = b""
        with suppress(OSError):
            for descriptor in Path(f"/proc/{self.process.pid}/fd").iterdir():
                with suppress(OSError):
                    contents += descriptor.read_bytes() if descriptor.readlink().is_relative_to(self.spool) else b""
        return contents

    def restorable_revision(self) -> float:
        return metric(fetch(f"http://127.0.0.1:{self.port}/metrics"), "holdfast_backup_restorable_revision")

    def wait_for(self, revision: int) -> None:
        claim = f"revision {revision} is restorable"
        retry_until(claim, lambda: self.process.poll() is not None or self.restorable_revision() >= revision)
        self.process.require_running()
