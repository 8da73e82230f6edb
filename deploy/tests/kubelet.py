"""Stand-ins for the scheduler, the kubelet, cluster DNS and kube-proxy, for a release named `holdfast` in the namespace `default`.

Containers run as `containers.Container`. Probes run twice a second, whatever `periodSeconds` says, and a container that exits is
restarted without a backoff. Mounted secrets are not refreshed.
"""

import contextlib
import os
import random
import re
import select
import socket
import threading
import time
import traceback
import urllib.error
import urllib.request
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from containers import Container, Image, Network, Volume, address, secret_mount
from control_plane import ControlPlane
from harness.checks import require, wait_until
from harness.kubernetes import CORE, Object
from harness.processes import run

ORDINALS = range(1, 6)
SERVICE_NUMBER = 100
PERIOD_S = 0.5


def background(work: Callable[[], None]) -> None:
    def guarded() -> None:
        try:
            work()
        except Exception:  # noqa: BLE001 - nothing else would report the failure of this thread
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=guarded, daemon=True).start()


def http_get(number: int, port: int, path: str, timeout_s: float) -> tuple[int, str]:
    """The status and body of a response from a pod; the status is 0 without one."""
    try:
        with urllib.request.urlopen(f"http://{address(number)}:{port}{path}", timeout=timeout_s) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


class Pod:
    """One incarnation of a pod, from its first init container to its deletion."""

    container: Container
    """The running init container, or else the main one."""

    def __init__(self, kubelet: "Kubelet", definition: Object, number: int) -> None:
        self.kubelet, self.api, self.number = kubelet, kubelet.api, number
        self.metadata: Object = definition["metadata"]
        self.spec: Object = definition["spec"]
        self.name: str = self.metadata["name"]
        self.uid: str = self.metadata["uid"]
        self.labels: Object = self.metadata.get("labels", {})
        self.phase = "Pending"
        self.is_deleted = False
        self.is_ready = False
        self.probes = 0
        self.restarts = 0
        self.times_unready = 0
        """How many times the pod went from ready to unready."""
        self.lock = threading.Lock()
        """Holding it keeps the container from being restarted."""

    def run(self) -> None:
        path = f"{CORE}/pods/{self.name}"
        # Only a pod that is bound to a host is deleted gracefully.
        self.api.request("POST", f"{path}/binding", {"metadata": {"name": self.name}, "target": {"kind": "Node", "name": "host"}})
        wait_until(f"the secrets and claims of {self.name} exist", lambda: self.is_deleted or self.has_sources())
        if not self.is_deleted:
            volumes = {volume["name"]: self.volume(volume) for volume in self.spec.get("volumes", [])}
            [main] = self.spec["containers"]
            has_succeeded = all(self.run_container(spec, volumes, spec is main) for spec in [*self.spec.get("initContainers", []), main])
            self.report("Succeeded" if has_succeeded else "Failed")
        while not self.is_deleted:
            time.sleep(PERIOD_S)
        self.api.request("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def has_sources(self) -> bool:
        volumes = self.spec.get("volumes", [])
        paths = [f"secrets/{volume['secret']['secretName']}" for volume in volumes if "secret" in volume]
        claims = [volume["persistentVolumeClaim"] for volume in volumes if "persistentVolumeClaim" in volume]
        paths += [f"persistentvolumeclaims/{claim['claimName']}" for claim in claims]
        return all(self.api.get(f"{CORE}/{path}") for path in paths)

    def volume(self, volume: Object) -> Path:
        name, owner = f"{self.uid}-{volume['name']}", self.kubelet.image.user
        security = self.spec["securityContext"]
        require(f"{security['runAsUser']}:{security['fsGroup']}" == owner, f"{self.name} does not run as the image's user")
        if "secret" in volume:
            return secret_mount(name, owner, self.api.secret(volume["secret"]["secretName"]))
        if "emptyDir" in volume:
            return Volume(name, owner).path
        return self.kubelet.volume(volume["persistentVolumeClaim"]["claimName"]).path

    def environment(self, spec: Object) -> dict[str, str]:
        fields = {f"metadata.{name}": self.metadata[name] for name in ("name", "namespace")}
        fields |= {f"metadata.labels['{name}']": value for name, value in self.labels.items()}
        variables: dict[str, str] = {}
        for source in spec.get("envFrom", []):
            if "secretRef" in source:
                variables |= {name: value.decode() for name, value in self.api.secret(source["secretRef"]["name"]).items()}
            else:
                variables |= self.api.get(f"{CORE}/configmaps/{source['configMapRef']['name']}").get("data", {})
        for variable in spec.get("env", []):
            if "valueFrom" in variable:
                value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), variable.get("value", ""))
            variables[variable["name"]] = value
        return variables

    def run_container(self, spec: Object, volumes: dict[str, Path], is_main: bool) -> bool:
        """Runs a container until it has finished for good or the pod is deleted. Returns whether it succeeded."""
        image, policy = self.kubelet.image, self.spec["restartPolicy"]
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in spec.get("volumeMounts", [])}
        name = self.name if is_main else f"{self.name}.{spec['name']}"
        self.container = container = Container(name, image, self.kubelet.holder(self.number), self.environment(spec), mounts)
        command = spec.get("command", image.entrypoint) + spec.get("args", image.arguments)
        container.start(command)
        self.report("Running" if is_main else "Pending")
        code, failures_in_a_row = None, 0
        while not self.is_deleted:
            time.sleep(PERIOD_S)
            with self.lock:
                assert container.process is not None
                code = container.process.poll()
                if code is not None:
                    self.set_ready(False)
                    if policy == "Never" or (code == 0 and not (is_main and policy == "Always")):
                        break
                    self.restarts += 1
                    container.start(command)
                elif probe := spec.get("readinessProbe"):
                    failures_in_a_row = 0 if self.probe(spec, probe) else failures_in_a_row + 1
                    self.set_ready(failures_in_a_row == 0 or (self.is_ready and failures_in_a_row < probe["failureThreshold"]))
                    self.probes += 1
        # A process that is still starting may not handle SIGTERM yet.
        if not self.is_ready:
            container.kill()
        self.is_ready = False
        container.remove()
        return code == 0 and not self.is_deleted

    def probe(self, spec: Object, probe: Object) -> bool:
        if "exec" in probe:
            return self.container.exec(probe["exec"]["command"]).returncode == 0
        ports = {port["name"]: port["containerPort"] for port in spec["ports"]}
        port = ports.get(probe["httpGet"]["port"], probe["httpGet"]["port"])
        return 200 <= http_get(self.number, port, probe["httpGet"]["path"], probe["timeoutSeconds"])[0] < 400

    def set_ready(self, is_ready: bool) -> None:
        if is_ready != self.is_ready:
            self.times_unready += self.is_ready
            self.is_ready = is_ready
            self.report("Running")

    def report(self, phase: str) -> None:
        self.phase = phase
        now, ip = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"), address(self.number)
        conditions = [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}]
        status = {"phase": phase, "podIP": ip, "podIPs": [{"ip": ip}], "conditions": conditions}
        self.api.request("PATCH", f"{CORE}/pods/{self.name}/status", {"metadata": {"uid": self.uid}, "status": status})


class Kubelet:
    """Runs every pod of the namespace, one thread each. A pod of the StatefulSet has its ordinal as its container number."""

    def __init__(self, api: ControlPlane, image: Image) -> None:
        self.api, self.image = api, image
        names = {f"holdfast-{number}.holdfast-nodes{suffix}": number for number in ORDINALS for suffix in ("", ".default.svc")}
        self.network = Network(image, names, {"holdfast": SERVICE_NUMBER, "holdfast.default.svc": SERVICE_NUMBER})
        self.pods: dict[str, Pod] = {}
        """The latest incarnation of each pod, by name."""
        self.volumes: dict[str, Volume] = {}
        self.lock = threading.Lock()
        background(self.watch)

    def watch(self) -> None:
        started: dict[str, Pod] = {}
        while True:
            listed = {definition["metadata"]["uid"]: definition for definition in self.api.get(f"{CORE}/pods")["items"]}
            for uid, definition in listed.items():
                if uid not in started:
                    number = definition["metadata"].get("labels", {}).get("apps.kubernetes.io/pod-index", SERVICE_NUMBER + 1 + len(started))
                    pod = started[uid] = Pod(self, definition, int(number))
                    self.pods[pod.name] = pod
                    background(pod.run)
            for uid, pod in started.items():
                pod.is_deleted = uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]
            time.sleep(PERIOD_S)

    def holder(self, number: int) -> int:
        """The process that holds the network namespace of a container number."""
        with self.lock:
            if number not in self.network.holders:
                self.network.holders[number] = self.network.attach(number)
            return self.network.holders[number].pid

    def volume(self, claim: str) -> Volume:
        """The volume of a claim. A claim that is deleted and created again gets an empty one."""
        uid = self.api.get(f"{CORE}/persistentvolumeclaims/{claim}")["metadata"]["uid"]
        with self.lock:
            if uid not in self.volumes:
                self.volumes[uid] = Volume(uid, self.image.user)
            return self.volumes[uid]

    def ready(self, selector: Object) -> list[Pod]:
        """The ready pods with these labels, ordered by name."""
        pods = (pod for _, pod in sorted(self.pods.copy().items()) if pod.is_ready and not pod.is_deleted)
        return [pod for pod in pods if selector.items() <= pod.labels.items()]


class ServiceProxy:
    """Forwards each connection to the Service `holdfast` to a random ready pod, through the ports that the Service declares."""

    def __init__(self, kubelet: Kubelet, port: int) -> None:
        self.kubelet, self.port = kubelet, port
        run("ip", "address", "replace", f"{address(SERVICE_NUMBER)}/24", "dev", "pods")
        self.listener = socket.create_server((address(SERVICE_NUMBER), port))
        background(self.accept)

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.forward, args=(self.listener.accept()[0],), daemon=True).start()

    def forward(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            service = self.kubelet.api.get(f"{CORE}/services/holdfast").get("spec", {"ports": []})
            names = [port["targetPort"] for port in service["ports"] if port["port"] == self.port]
            if not names or not (pods := self.kubelet.ready(service["selector"])):
                return
            pod = random.choice(pods)
            [target] = (port["containerPort"] for port in pod.spec["containers"][0]["ports"] if port["name"] in names)
            with socket.create_connection((address(pod.number), target)) as server:
                other = {client: server, server: client}
                while True:
                    for source in select.select(list(other), [], [])[0]:
                        if not (data := source.recv(1 << 16)):
                            return
                        other[source].sendall(data)
