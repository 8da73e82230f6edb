"""A Kubernetes control plane on an etcd cluster, and a small client for its API."""

import http.client
import json
import re
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote

from interop.etcd.members import TIMEOUT_S, WORK, Failure, require, run, spawn, wait_until

Object = dict[str, Any]

PORT = 6443
# kube-apiserver refuses to advertise a loopback address, so the sandbox's loopback interface also gets this one.
ADVERTISED = "192.0.2.1"
PAGE = 500


class Store(Protocol):
    """A cluster that serves the etcd API, with mutual TLS if its URLs start with https."""

    urls: list[str]


class ControlPlane:
    """kube-apiserver, kube-controller-manager and kube-scheduler. They use the certificates of `make_certificates`."""

    def __init__(self, prefix: Path, store: Store, compaction_s: int, event_ttl_s: int, has_controllers: bool = True) -> None:
        self.programs, self.compaction_s, self.event_ttl_s = prefix / "bin", compaction_s, event_ttl_s
        self.has_controllers = has_controllers
        self.tls = ssl.create_default_context(cafile=WORK / "ca.crt")
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.tls.load_cert_chain(WORK / "client.crt", WORK / "client.key")
        self.local = threading.local()
        run("ip", "address", "add", f"{ADVERTISED}/32", "dev", "lo")
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"client-certificate": "client.crt", "client-key": "client.key"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (WORK / "kubeconfig").write_text(json.dumps(config))
        self.processes: list[subprocess.Popen[bytes]] = []
        self.start(store)

    def start(self, store: Store) -> None:
        store_tls = ["--etcd-cafile=ca.crt", "--etcd-certfile=client.crt", "--etcd-keyfile=client.key"]
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers={','.join(store.urls)}",
            *(store_tls if store.urls[0].startswith("https:") else []),
            *("--client-ca-file=ca.crt", "--tls-cert-file=server.crt", "--tls-private-key-file=server.key"),
            *("--bind-address=127.0.0.1", f"--secure-port={PORT}", f"--advertise-address={ADVERTISED}"),
            *("--service-account-key-file=server.crt", "--service-account-signing-key-file=server.key"),
            *("--service-account-issuer=https://kubernetes.default.svc", "--service-cluster-ip-range=10.78.0.0/24"),
            *(f"--etcd-compaction-interval={self.compaction_s}s", f"--event-ttl={self.event_ttl_s}s", "--authorization-mode=RBAC"),
            # Without a cache, every list and watch of Secrets reaches the store.
            "--watch-cache-sizes=secrets#0",
        )
        wait_until("kube-apiserver is ready", lambda: self.send("GET", "/readyz")[0] == 200)
        if not self.has_controllers:
            return
        # The nodes have no kubelet, so the node lifecycle controller would evict their pods.
        self.spawn("kube-controller-manager", "--kubeconfig=kubeconfig", "--secure-port=0", "--controllers=*,-node-lifecycle-controller")
        self.spawn("kube-scheduler", "--kubeconfig=kubeconfig", "--secure-port=0")
        wait_until("the controllers run", lambda: self.send("GET", "/api/v1/namespaces/default/serviceaccounts/default")[0] == 200)

    def spawn(self, name: str, *flags: str) -> None:
        self.processes.append(spawn(name, self.programs / name, *flags))

    def stop(self) -> None:
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait()

    def require_running(self) -> None:
        for process in self.processes:
            require(process.poll() is None, f"{process.args!r} exited with {process.returncode}")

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
                raise Failure(f"{method} {path}: {status} {content[:300]!r}")
            is_repeated = True
            time.sleep(0.2)

    def list(self, path: str) -> tuple[dict[str, Object], str]:
        """A consistent list in pages: the objects by name, and the resource version."""
        objects: dict[str, Object] = {}
        token = ""
        while True:
            page = self.request("GET", f"{path}?limit={PAGE}&continue={quote(token)}")
            objects.update((item["metadata"]["name"], item) for item in page["items"])
            if not (token := page["metadata"].get("continue", "")):
                return objects, page["metadata"]["resourceVersion"]

    def watch(self, path: str, version: str) -> Iterator[Object]:
        """The events after `version`, for a few seconds or until the connection fails."""
        connection = self.connect()
        try:
            connection.request("GET", f"{path}?watch=1&allowWatchBookmarks=1&timeoutSeconds=10&resourceVersion={version}")
            response = connection.getresponse()
            if response.status == 200:
                yield from map(json.loads, response)
        except (OSError, http.client.HTTPException):
            time.sleep(0.2)
        finally:
            connection.close()

    def metric(self, name: str, label: str) -> int:
        """The sum of a counter's series that have `label`."""
        status, text = self.send("GET", "/metrics")
        require(status == 200, f"/metrics answered {status}")
        return sum(int(float(value)) for value in re.findall(rf"^{name}{{.*{label}.*}} (\S+)$", text.decode(), re.MULTILINE))
