"""The S3 servers, clusters and followers of the backup suites. They must run inside a job's sandbox."""

import json
import os
import re
import shutil
import signal
import subprocess
import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from interop.etcd.members import WORK, require, run, spawn, wait_until

ACCESS_KEY, SECRET_KEY = "interop", "interop-secret"
BUCKET = "backups"
URL = f"s3://{BUCKET}/archive"
S3_PORT = 9000
LEADER = 'holdfast_raft_role{role="leader"}'
# A node's other ports are at these distances from its native port.
PEER, METRICS, ETCD, ZOOKEEPER = 10, 20, 30, 40


def holdfast(*arguments: str | Path) -> Any:
    """Runs a command, and returns its JSON output."""
    return json.loads(run("holdfast", *arguments, "-o", "json"))


def fetch(url: str, body: object = None) -> str:
    with urllib.request.urlopen(url, None if body is None else json.dumps(body).encode(), timeout=10) as response:
        return str(response.read().decode())


def use_new_key() -> None:
    """Makes all later backup commands encrypt."""
    run("holdfast", "backup", "keygen", WORK / "keys")
    os.environ["HOLDFAST_BACKUP_KEY_FILE"] = str(WORK / "keys")


class S3:
    """MinIO or SeaweedFS with one bucket. Later backup commands use it. With `tls`, MinIO uses the files of `make_certificates`."""

    def __init__(self, program: Path, root: Path = WORK, tls: bool = False) -> None:
        self.program, self.data, self.tls = program, root / "s3", tls
        self.secret, self.region = SECRET_KEY, "us-east-1"
        self.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{S3_PORT}"
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET_KEY, HOLDFAST_STORE_ENDPOINT=self.endpoint)
        os.environ.update({"HOLDFAST_STORE_CA_FILE": str(WORK / "ca.crt")} if tls else {"HOLDFAST_STORE_ALLOW_HTTP": "true"})
        self.data.mkdir()
        self.start()
        wait_until("the bucket is created", lambda: self.request("PUT", "") is not None)
        wait_until("the bucket accepts objects", lambda: self.request("PUT", "/probe", "--data", "probe") is not None)
        self.request("DELETE", "/probe")

    def start(self) -> None:
        self.process = spawn("s3", *(self.minio_command() if self.program.name == "minio" else self.seaweedfs_command()))

    def minio_command(self) -> list[str | Path]:
        certificates = WORK / "minio-certificates"
        certificates.mkdir(exist_ok=True)
        for source, target in {"server.crt": "public.crt", "server.key": "private.key"}.items() if self.tls else ():
            shutil.copy(WORK / source, certificates / target)
        settings = [f"MINIO_ROOT_USER={ACCESS_KEY}", f"MINIO_ROOT_PASSWORD={self.secret}", f"MINIO_SITE_REGION={self.region}"]
        settings += ["MINIO_UPDATE=off", "MINIO_BROWSER=off"]
        return ["env", *settings, self.program, "server", f"--address=127.0.0.1:{S3_PORT}", f"--certs-dir={certificates}", self.data]

    def seaweedfs_command(self) -> list[str | Path]:
        identity = {"name": "interop", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}], "actions": ["Admin"]}
        (WORK / "s3.json").write_text(json.dumps({"identities": [identity]}))
        storage = [f"-dir={self.data}", "-master.volumeSizeLimitMB=256", "-volume.max=32", "-master.telemetry=false"]
        return [self.program, "server", "-ip=127.0.0.1", *storage, "-s3", f"-s3.port={S3_PORT}", f"-s3.config={WORK}/s3.json"]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def request(self, method: str, path: str, *flags: str | Path) -> str:
        """Sends a request for the bucket with curl, so that it does not depend on holdfast's client."""
        signature = ["--aws-sigv4", f"aws:amz:{self.region}:s3", "--user", f"{ACCESS_KEY}:{self.secret}"]
        signature += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", *(["--cacert", f"{WORK}/ca.crt"] if self.tls else [])]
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


class Nodes:
    """A holdfast cluster that serves all three APIs, with native ports from `port`."""

    def __init__(self, size: int, port: int, flags: Sequence[str] = (), root: Path = WORK) -> None:
        self.ports, self.flags, self.root = [port + index for index in range(size)], flags, root
        self.endpoints = self.addresses(0)
        self.flag = f"--endpoints={self.endpoints}"
        # The URLs of the etcd API, if `flags` enable TLS for it.
        self.urls = [f"https://{address}" for address in self.addresses(ETCD).split(",")]
        self.processes = [self.start(index) for index in range(size)]
        self.wait_until_ready()

    def addresses(self, offset: int) -> str:
        return ",".join(f"127.0.0.1:{port + offset}" for port in self.ports)

    def start(self, index: int) -> subprocess.Popen[bytes]:
        port = self.ports[index]
        peers = ",".join(f"{number}=127.0.0.1:{other + PEER}" for number, other in enumerate(self.ports, 1))
        offsets = {"listen": 0, "peer-listen": PEER, "metrics-listen": METRICS, "etcd-listen": ETCD, "zookeeper-listen": ZOOKEEPER}
        listeners = [f"--{name}=127.0.0.1:{port + offset}" for name, offset in offsets.items()]
        member = [f"--id={index + 1}", f"--data={self.root}/node-{port}", f"--peers={peers}", "--slot-bytes=16MiB"]
        return spawn(f"node-{port}", "holdfast", "serve", *member, *listeners, *self.flags)

    def wait_until_ready(self) -> None:
        wait_until("all nodes are ready", lambda: all(fetch(f"http://127.0.0.1:{port + METRICS}/readyz") for port in self.ports))

    def leader(self) -> int:
        """The index of the leader."""
        leaders: list[int] = []

        def has_leader() -> bool:
            leaders[:] = [index for index, port in enumerate(self.ports) if metric(port + METRICS, LEADER) == 1]
            return len(leaders) == 1

        wait_until("the cluster has a leader", has_leader)
        return leaders[0]

    def revision(self) -> int:
        return int(holdfast("count", "--prefix=none", self.flag, "--timeout=60s")["revision"])

    def destroy(self) -> None:
        for process in self.processes:
            process.kill()
        for process, port in zip(self.processes, self.ports, strict=True):
            process.wait()
            shutil.rmtree(self.root / f"node-{port}")


class Follower:
    """A process of `holdfast backup follow`, with metrics on `port`."""

    def __init__(self, nodes: Nodes, *flags: str, url: str = URL, port: int = 7490) -> None:
        self.port, self.spool = port, nodes.root / f"spool-{port}"
        self.spool.mkdir(exist_ok=True)
        self.command = ["backup", "follow", url, nodes.flag, f"--http=127.0.0.1:{port}", f"--spool-dir={self.spool}", *flags]
        self.start()

    def start(self) -> None:
        self.process = spawn(f"follower-{self.port}", "holdfast", *self.command)

    def kill(self) -> None:
        self.require_running()
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        require(self.process.wait() == 0, f"the follower exited with {self.process.returncode} after SIGTERM")

    def require_running(self) -> None:
        require(self.process.poll() is None, f"the follower exited with {self.process.returncode}")

    def spooled(self) -> bytes:
        """The contents of the temporary files, which have no names."""
        contents = b""
        with suppress(OSError):
            for descriptor in Path(f"/proc/{self.process.pid}/fd").iterdir():
                with suppress(OSError):
                    contents += descriptor.read_bytes() if descriptor.readlink().is_relative_to(self.spool) else b""
        return contents

    def restorable_revision(self) -> float:
        return metric(self.port, "holdfast_backup_restorable_revision")

    def wait_for(self, revision: int) -> None:
        claim = f"revision {revision} is restorable"
        wait_until(claim, lambda: self.process.poll() is not None or self.restorable_revision() >= revision)
        self.require_running()


def metric(port: int, name: str) -> float:
    """The value of a series, or 0 if there is none."""
    found = re.search(rf"^{re.escape(name)} (\S+)$", fetch(f"http://127.0.0.1:{port}/metrics"), re.MULTILINE)
    return float(found[1]) if found else 0
