"""Processes and etcd clusters for the scripts that run inside a job's sandbox, which ends every process when the script exits."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

WORK = Path(os.environ.get("TMPDIR", "."))
TIMEOUT_S = 180


class Failure(Exception):
    """A check did not hold."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


@contextmanager
def check(name: str) -> Iterator[None]:
    """Reports a block as one test. A failure prints the end of every log and ends the script."""
    begun = time.monotonic()
    try:
        yield
    except (Failure, OSError) as failure:
        for log in sorted(WORK.glob("*.log")):
            print(f"== end of {log.name}", *(line[:400] for line in log.read_text(errors="replace").splitlines()[-25:]), sep="\n")
        sys.exit(f"--- FAIL: {name} ({failure})")
    print(f"--- PASS: {name} ({time.monotonic() - begun:.0f} s)")


def wait_until(claim: str, condition: Callable[[], object]) -> None:
    """Polls `condition`, which may raise while a server is down."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        with suppress(Failure, OSError):
            if condition():
                return
        require(time.monotonic() < deadline, f"timed out waiting until {claim}")
        time.sleep(0.3)


def run(*command: str | Path) -> str:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    require(done.returncode == 0, f"`{' '.join(map(str, command))}` exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def spawn(name: str, *command: str | Path) -> subprocess.Popen[bytes]:
    with (WORK / f"{name}.log").open("a") as log:
        return subprocess.Popen(command, cwd=WORK, stdout=log, stderr=log)


def make_certificates() -> None:
    """Writes ca.crt, and server.crt and client.crt with their keys. Both are valid for the addresses of the etcd and native ports."""
    create = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-noenc", "-days", "2"]
    signed = ["-CA", f"{WORK}/ca.crt", "-CAkey", f"{WORK}/ca.key", "-addext", "basicConstraints=CA:FALSE"]
    signed += ["-addext", "subjectAltName=IP:127.0.0.1,IP:127.0.0.2", "-addext", "extendedKeyUsage=serverAuth,clientAuth"]
    for name, flags in {"ca": [], "server": signed, "client": signed}.items():
        run(*create, *flags, "-subj", f"/O=system:masters/CN={name}", "-keyout", WORK / f"{name}.key", "-out", WORK / f"{name}.crt")


class Cluster:
    """A cluster of `program`, which takes etcd's flags. With `tls`, it requires the certificates of `make_certificates`."""

    def __init__(self, size: int, flags: Sequence[str] = (), tls: bool = False, program: str = "etcd", port: int = 2379) -> None:
        scheme = "https" if tls else "http"
        self.program, self.flags = program, list(flags)
        self.urls = [f"{scheme}://127.0.0.1:{port + 10 * index}" for index in range(size)]
        self.peer_urls = [f"{scheme}://127.0.0.1:{port + 10 * index + 1}" for index in range(size)]
        self.client_flags = [f"--cacert={WORK}/ca.crt", f"--cert={WORK}/client.crt", f"--key={WORK}/client.key"] if tls else []
        for side in ("--", "--peer-") if tls else ():
            self.flags += [f"{side}cert-file={WORK}/server.crt", f"{side}key-file={WORK}/server.key"]
            self.flags += [f"{side}trusted-ca-file={WORK}/ca.crt", f"{side}client-cert-auth"]
        self.processes = [self.start(index) for index in range(size)]
        self.wait_until_healthy()

    def start(self, index: int) -> subprocess.Popen[bytes]:
        name, url, peer_url = f"{self.program}-{index}", self.urls[index], self.peer_urls[index]
        members = ",".join(f"{self.program}-{other}={url}" for other, url in enumerate(self.peer_urls))
        addresses = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        addresses += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster={members}"]
        return spawn(name, self.program, f"--name={name}", f"--data-dir={WORK / name}", *addresses, *self.flags)

    def etcdctl(self, *arguments: str) -> str:
        return run("etcdctl", f"--endpoints={','.join(self.urls)}", *self.client_flags, *arguments)

    def wait_until_healthy(self) -> None:
        wait_until("all members are healthy", lambda: self.etcdctl("endpoint", "health", "--command-timeout=1s") is not None)

    def kill_leader(self, downtime_s: float) -> None:
        """Kills the leader, and restarts it after `downtime_s`."""
        statuses = json.loads(self.etcdctl("endpoint", "status", "--write-out=json"))
        leaders = [status["Endpoint"] for status in statuses if status["Status"].get("leader") == status["Status"]["header"]["member_id"]]
        require(leaders, "the cluster has no leader")
        index = self.urls.index(leaders[0])
        self.processes[index].kill()
        self.processes[index].wait()
        time.sleep(downtime_s)
        self.processes[index] = self.start(index)
        self.wait_until_healthy()

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
