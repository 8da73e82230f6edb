"""A real Kubernetes control plane on loopback, and a stand-in for the kubelet that runs its pods as `containers.Container`."""

import base64
import json
import os
import re
import ssl
import subprocess
import threading
import time
import traceback
import urllib.error
import urllib.request
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from containers import GATEWAY, Container, Image, Network, Volume, address, tls_mount
from sandbox import mount_tmpfs, run, tool, wait_until

Object = dict[str, Any]

SERVER = "https://127.0.0.1:6443"
CORE = "/api/v1/namespaces/default"
CONTROLLERS = "statefulset,disruption,serviceaccount"


def spawn(name: str, *arguments: str) -> None:
    with open(f"{name}.log", "w") as log:
        subprocess.Popen([tool(name), *arguments], stdout=log, stderr=log)


class ControlPlane:
    """etcd, kube-apiserver and the controllers that the manifest relies on. It also points `kubectl` at them."""

    def __init__(self) -> None:
        self.token = os.urandom(16).hex()
        Path("tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "accounts.key")
        mount_tmpfs(Path("etcd"), "mode=0700")
        spawn("etcd", "--data-dir=etcd", "--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379")
        spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            f"--advertise-address={GATEWAY}",
            "--cert-dir=apiserver",
            "--token-auth-file=tokens.csv",
            "--service-cluster-ip-range=10.78.0.0/24",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            # No controller is running that would remove the finalizer of this plugin.
            "--disable-admission-plugins=StorageObjectInUseProtection",
        )
        authority = Path("apiserver/apiserver.crt").resolve()
        wait_until("kube-apiserver has a certificate", Path("apiserver/apiserver.key").exists)
        self.tls = ssl.create_default_context(cafile=authority)
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(authority)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        Path("kubeconfig").write_text(json.dumps(config))
        os.environ.update(KUBECONFIG=os.path.abspath("kubeconfig"), KUBECACHEDIR=os.path.abspath("kubectl-cache"))
        wait_until("kube-apiserver is ready", self.is_ready)
        spawn(
            "kube-controller-manager", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0", f"--controllers={CONTROLLERS}"
        )
        wait_until("the controllers are running", lambda: self.get(f"{CORE}/serviceaccounts/default"))

    def is_ready(self) -> bool:
        try:
            return bool(self.get("/api/v1/namespaces/default"))
        except OSError:
            return False

    def get(self, path: str) -> Object:
        """An object, or an empty one if it does not exist."""
        return self.request("GET", path, None)

    def request(self, method: str, path: str, body: Object | None) -> Object:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/merge-patch+json"}
        data = None if body is None else json.dumps(body).encode()
        try:
            with urllib.request.urlopen(urllib.request.Request(SERVER + path, data, headers, method=method), context=self.tls) as response:
                result: Object = json.load(response)
                return result
        except urllib.error.HTTPError as error:
            # The object is gone, or another one has its name by now.
            if error.code in (404, 409) or (error.code == 422 and b"metadata.uid" in error.read()):
                return {}
            raise


def http_get(number: int, port: int, path: str, timeout_s: float) -> tuple[int, str]:
    """The status and body of a response from a pod; the status is 0 without one."""
    try:
        with urllib.request.urlopen(f"http://{address(number)}:{port}{path}", timeout=timeout_s) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


@dataclass
class Pod:
    """One incarnation of a pod."""

    uid: str
    spec: Object
    container: Container
    is_ready: bool = False
    probes: int = 0
    failures_in_a_row: int = 0
    times_unready: int = 0
    """How many times the pod went from ready to unready."""


class Kubelet:
    """Starts, probes and stops the pods, one thread each. It probes twice a second, whatever `periodSeconds` says."""

    def __init__(self, api: ControlPlane, image: Image, network: Network) -> None:
        self.api, self.image, self.network = api, image, network
        self.pods: dict[int, Pod] = {}
        self.volumes: dict[str, Volume] = {}
        # Holding a pod's lock keeps the kubelet from restarting its container.
        self.locks = {number: threading.Lock() for number in network.holders}
        for number in network.holders:
            threading.Thread(target=self.manage, args=(number,), daemon=True).start()

    def manage(self, number: int) -> None:
        try:
            while True:
                with self.locks[number]:
                    self.sync(number)
                time.sleep(0.5)
        except Exception:  # noqa: BLE001 - nothing else would report the failure of this thread
            traceback.print_exc()
            os._exit(1)

    def sync(self, number: int) -> None:
        path = f"{CORE}/pods/holdfast-{number}"
        wanted = self.api.get(path)
        pod = self.pods.get(number)
        if pod is not None and pod.uid != wanted.get("metadata", {}).get("uid"):
            del self.pods[number]
            pod.container.remove()
            pod = None
        if not wanted:
            return
        is_new = pod is None
        if pod is None:
            pod = self.pods[number] = self.create(number, wanted)
        if not pod.container.is_running():
            pod.container.start(pod.spec.get("command", self.image.entrypoint) + pod.spec.get("args", self.image.arguments))
        was_ready = pod.is_ready
        pod.failures_in_a_row = 0 if self.probe(number, pod) else pod.failures_in_a_row + 1
        pod.is_ready = pod.failures_in_a_row == 0 or (was_ready and pod.failures_in_a_row < pod.spec["readinessProbe"]["failureThreshold"])
        pod.times_unready += was_ready and not pod.is_ready
        pod.probes += 1
        if is_new or pod.is_ready != was_ready:
            now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            conditions = [{"type": "Ready", "status": str(pod.is_ready), "lastTransitionTime": now}]
            status = {"phase": "Running", "podIP": address(number), "podIPs": [{"ip": address(number)}], "conditions": conditions}
            self.api.request("PATCH", f"{path}/status", {"metadata": {"uid": pod.uid}, "status": status})

    def create(self, number: int, pod: Object) -> Pod:
        name, [spec] = pod["metadata"]["name"], pod["spec"]["containers"]
        security = pod["spec"]["securityContext"]
        owner = f"{security['runAsUser']}:{security['fsGroup']}"
        sources = {volume["name"]: self.volume(name, owner, volume) for volume in pod["spec"]["volumes"]}
        mounts = {mount["mountPath"]: sources[mount["name"]] for mount in spec["volumeMounts"]}
        container = Container(name, self.image, self.network.holders[number].pid, self.environment(pod["metadata"], spec), mounts)
        return Pod(pod["metadata"]["uid"], spec, container)

    def volume(self, pod: str, owner: str, volume: Object) -> Path:
        if "secret" in volume:
            files = self.api.get(f"{CORE}/secrets/{volume['secret']['secretName']}")["data"]
            return tls_mount(pod, owner, {name: base64.b64decode(content) for name, content in files.items()})
        claim = volume["persistentVolumeClaim"]["claimName"]
        if claim not in self.volumes:
            self.volumes[claim] = Volume(claim, owner)
        return self.volumes[claim].path

    def environment(self, metadata: Object, spec: Object) -> dict[str, str]:
        fields = {f"metadata.{name}": metadata[name] for name in ("name", "namespace")}
        fields |= {f"metadata.labels['{name}']": value for name, value in metadata["labels"].items()}
        variables: dict[str, str] = {}
        for source in (entry["configMapRef"] for entry in spec.get("envFrom", [])):
            found = self.api.get(f"{CORE}/configmaps/{source['name']}")
            variables |= found.get("data", {}) if source.get("optional") else found["data"]
        for variable in spec["env"]:
            if "valueFrom" in variable:
                variables[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                variables[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), variable["value"])
        return variables

    @staticmethod
    def probe(number: int, pod: Pod) -> bool:
        probe = pod.spec["readinessProbe"]
        if "exec" in probe:
            return pod.container.exec(probe["exec"]["command"]).returncode == 0
        ports = {port["name"]: port["containerPort"] for port in pod.spec["ports"]}
        port = ports.get(probe["httpGet"]["port"], probe["httpGet"]["port"])
        return 200 <= http_get(number, port, probe["httpGet"]["path"], probe["timeoutSeconds"])[0] < 400
