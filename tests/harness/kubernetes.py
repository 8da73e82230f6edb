"""A real kube-apiserver with its controllers, and a small client for its API. It must run inside a sandbox."""

import http.client
import json
import ssl
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness.checks import TIMEOUT_S, Failure, wait_until
from harness.network import certificates
from harness.processes import WORK, Process, run

Object = dict[str, Any]

PORT = 6443
SERVER = f"https://127.0.0.1:{PORT}"
CORE = "/api/v1/namespaces/default"
APPS = "/apis/apps/v1/namespaces/default"
SERVICE_NETWORK = "10.78.0.0/24"
KUBECONFIG = WORK / "kubeconfig"
# kube-apiserver refuses to advertise a loopback address, so the sandbox's loopback interface also gets this one.
ADVERTISED = "192.0.2.1"


class Rejected(Failure):
    """The API server has refused a request."""

    def __init__(self, request: str, status: int, content: bytes) -> None:
        super().__init__(f"{request}: {status} {content[:300]!r}")
        self.status, self.content = status, content


class ApiServer:
    """Runs the programs in the directory `programs`. `flags` are for kube-apiserver."""

    def __init__(self, programs: Path, flags: Sequence[str]) -> None:
        self.programs, self.flags = programs, flags
        # The keys of service-account tokens, each in NAME.crt and NAME.key. The first key signs.
        self.token_keys: Sequence[str] = ["server"]
        self.processes: list[Process] = []
        self.local = threading.local()
        authority, certificate, key = (str(certificates() / name) for name in ("ca.crt", "client.crt", "client.key"))
        self.tls = ssl.create_default_context(cafile=authority)
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.tls.load_cert_chain(certificate, key)
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": authority}}],
            "users": [{"name": "test", "user": {"client-certificate": certificate, "client-key": key}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        KUBECONFIG.write_text(json.dumps(config))
        KUBECONFIG.chmod(0o600)
        run("ip", "address", "add", f"{ADVERTISED}/32", "dev", "lo")

    def start(self, etcd_urls: Sequence[str]) -> None:
        """Starts kube-apiserver. It reaches its store with mutual TLS if the URLs start with https."""
        store_tls = ["--etcd-cafile=ca.crt", "--etcd-certfile=client.crt", "--etcd-keyfile=client.key"]
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers={','.join(etcd_urls)}",
            *(store_tls if etcd_urls[0].startswith("https:") else []),
            *("--client-ca-file=ca.crt", "--tls-cert-file=server.crt", "--tls-private-key-file=server.key"),
            *("--bind-address=127.0.0.1", f"--secure-port={PORT}", f"--advertise-address={ADVERTISED}", "--authorization-mode=RBAC"),
            *(f"--service-account-key-file={key}.crt" for key in self.token_keys),
            f"--service-account-signing-key-file={self.token_keys[0]}.key",
            *("--service-account-issuer=https://kubernetes.default.svc", f"--service-cluster-ip-range={SERVICE_NETWORK}"),
            *self.flags,
        )

        def is_ready() -> bool:
            self.require_running()
            return self.send("GET", "/readyz")[0] == 200

        wait_until("kube-apiserver is ready", is_ready)

    def start_controllers(self, *flags: str) -> None:
        self.spawn("kube-controller-manager", f"--kubeconfig={KUBECONFIG}", "--secure-port=0", *flags)
        wait_until("the controllers run", lambda: self.send("GET", f"{CORE}/serviceaccounts/default")[0] == 200)

    def spawn(self, name: str, *flags: str) -> None:
        self.processes.append(Process(name, self.programs / name, *flags, cwd=certificates()))

    def stop(self) -> None:
        while self.processes:
            self.processes.pop().kill()

    def require_running(self) -> None:
        for process in self.processes:
            process.require_running()

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", PORT, context=self.tls, timeout=90)

    def send(self, method: str, path: str, body: Object | None = None) -> tuple[int, bytes]:
        """One attempt on this thread's connection. The status is 0 if the connection failed."""
        connection = self.local.connection = getattr(self.local, "connection", None) or self.connect()
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": content_type})
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            return 0, str(error).encode()

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        """Repeats a request while the server or its store is unavailable."""
        deadline, is_repeated = time.monotonic() + TIMEOUT_S, False
        while True:
            status, content = self.send(method, path, body)
            # An earlier attempt may have taken effect.
            if 200 <= status < 300 or (is_repeated and (method, status) in (("POST", 409), ("DELETE", 404))):
                result: Object = json.loads(content)
                return result
            if (status not in (0, 429) and status < 500) or time.monotonic() > deadline:
                raise Rejected(f"{method} {path}", status, content)
            is_repeated = True
            time.sleep(0.2)
