"""A Kubernetes cluster for the checks of the manifest and the chart, and the operations that both use."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from control_plane import ControlPlane
from deployment import BLOCKS_IO_URING
from harness.checks import LOGS, passed, require, wait_until
from harness.kubernetes import APPS, CORE, SERVICE_NETWORK, Object
from harness.processes import ROOT, WORK, Process, attempt, describe, run
from hosts import Host, address, create_network, pause_image
from pods import Pod
from volumes import Volume, create_storage_class

VOLUMES_PER_HOST = 4
# Each pod of a rollout may wait for a DNS cache and for its probe.
ROLLOUT_TIMEOUT_S = 600
# The check's own connections to a Service pass through kube-proxy's rules on this host.
ENTRY_HOST = 1


class Cluster:
    """Three hosts with the image `archives`, by name. With `can_fill`, each volume is a file system of its own.

    `credentials` is the path, without an extension, of the certificate and key with which commands outside the pods log in.
    """

    def __init__(self, program: Path, archives: dict[str, Path], credentials: str, *, dns_ttl_s: int, can_fill: bool = False) -> None:
        self.archives, self.credentials, self.can_fill = archives | pause_image(), credentials, can_fill
        self.hosts: dict[str, Host] = {}
        Path("bin").mkdir()
        Path("bin/holdfast").symlink_to(program)
        os.environ["PATH"] = f"{WORK}/bin:{os.environ['PATH']}"
        shutil.copytree(ROOT / "deploy", "deploy")
        # Dozens of mostly idle Go programs share the cores, and use less of them this way.
        os.environ.update(GOMAXPROCS="1", GOGC="200")
        create_network()
        run("ip", "route", "add", SERVICE_NETWORK, "via", address(ENTRY_HOST))
        self.api = ControlPlane(program, dns_ttl_s)
        run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        create_storage_class(self.api)
        self.add_hosts(3)
        info = self.api.get("/api/v1/nodes/host1")["status"]["nodeInfo"]
        passed(f"three hosts with kubelet {info['kubeletVersion']} and {info['containerRuntimeVersion']} join a control plane on holdfast")

    def add_hosts(self, count: int) -> None:
        names = {number: f"host{number}" for number in range(len(self.hosts) + 1, len(self.hosts) + 1 + count)}
        for number, name in names.items():
            for index in range(VOLUMES_PER_HOST):
                Volume(f"{name}-{index}").create(self.api, name, can_fill=self.can_fill)
            self.hosts[name] = Host(number, self.archives)
            self.api.join(self.hosts[name])
        wait_until("the hosts have registered", lambda: all(self.api.get(f"/api/v1/nodes/{name}") for name in names.values()))
        run("kubectl", "wait", "node", *names.values(), "--for=condition=Ready", "--timeout=3m")

    @contextmanager
    def observed(self) -> Iterator[None]:
        """Requires that the control plane survives the block, and describes the pods if the block fails."""
        try:
            yield
        except Exception:
            LOGS.update(WORK.glob("host*/var/log/pods/*/*/*.log"))
            print(*attempt("kubectl", "events").stdout.splitlines()[-40:], sep="\n")
            print(attempt("kubectl", "get", "pods,pvc", "--output=wide").stdout)
            raise
        self.api.require_running()
        self.api.store.require_running()

    @contextmanager
    def stopping_cleanly(self, *numbers: int, agents: Sequence[Pod] = ()) -> Iterator[None]:
        """Requires that the block stops these nodes and backup agents, and that they exit with 0."""
        uids = [*self.uids(*numbers), *(agent.uid for agent in agents)]
        line = '{.metadata.uid} exit={.status.containerStatuses[0].state.terminated.exitCode}{"\\n"}'
        watch = Process("exit-codes", "kubectl", "get", "pods", "--watch", f"--output=jsonpath={line}")
        watch.wait_for_output(uids[0])
        yield
        for uid in uids:
            watch.wait_for_output(f"{uid} exit=0")
        watch.kill()

    def follow(self, recipe: str) -> str:
        """Runs the lines of a recipe, and returns the output of the last one."""
        return [run("bash", "-c", line, timeout_s=ROLLOUT_TIMEOUT_S) for line in recipe.replace("\\\n", " ").splitlines()][-1]

    def admin(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command outside the pods, through the Service."""
        tls = ["--cacert", "ca.crt", "--cert", f"{self.credentials}.crt", "--key", f"{self.credentials}.key"]
        return attempt("holdfast", *arguments, "--endpoints", "holdfast:7400", *tls, stdin=stdin)

    def must(self, *arguments: str, stdin: str = "") -> str:
        done = self.admin(*arguments, "--timeout", "30s", stdin=stdin)
        require(done.returncode == 0, describe(done))
        return done.stdout

    def status(self) -> list[Object]:
        nodes: list[Object] = json.loads(self.must("status", "-o", "json"))
        return nodes

    def require_backend(self) -> None:
        """Requires that the pods and the store use io_uring, unless the check blocks it."""
        backends = {node["disk"]["backend"] for node in [*self.status(), *self.api.store.status()] if node["reachable"]}
        require(backends == {"syscall" if BLOCKS_IO_URING else "uring"}, f"the I/O backends are {backends}")
        passed(f"the pods and the store use the I/O backend `{backends.pop()}`")

    def pod(self, number: int) -> Pod:
        return Pod(self.api.get(f"{CORE}/pods/holdfast-{number}"))

    def ready_pods(self, application: str) -> list[Pod]:
        pods = map(Pod, self.api.get(f"{CORE}/pods?labelSelector=app.kubernetes.io/name={application}")["items"])
        return [pod for pod in pods if pod.is_ready]

    def volume(self, number: int) -> Volume:
        return Volume(self.api.get(f"{CORE}/persistentvolumeclaims/data-holdfast-{number}")["spec"]["volumeName"])

    def uids(self, *numbers: int) -> list[str]:
        return [self.pod(number).uid for number in numbers]

    def disruptions_allowed(self) -> int:
        return int(self.api.get("/apis/policy/v1/namespaces/default/poddisruptionbudgets/holdfast")["status"]["disruptionsAllowed"])

    def lose_volumes(self, *numbers: int) -> None:
        """Empties the volumes of paused nodes, kills the nodes, and waits until the kubelets have restarted them."""
        pods = {number: self.pod(number) for number in numbers}
        pids = [pod.pid() for pod in pods.values()]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        for number in numbers:
            self.volume(number).wipe()
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        wait_until("the nodes are restarted", lambda: all(self.pod(number).restarts > pod.restarts for number, pod in pods.items()))

    def wait_for_endpoints(self, *numbers: int) -> None:
        """Waits until exactly these pods are ready and are the endpoints of the client Service."""
        path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?labelSelector=kubernetes.io/service-name=holdfast"

        def has_endpoints() -> bool:
            endpoints = (endpoint for part in self.api.get(path)["items"] for endpoint in part["endpoints"] or [])
            serving = {endpoint["targetRef"]["name"] for endpoint in endpoints if endpoint["conditions"]["ready"]}
            return serving == {f"holdfast-{number}" for number in numbers} and all(self.pod(number).is_ready for number in numbers)

        wait_until(f"the Service has the pods {numbers}", has_endpoints)

    def wait_for_rollout(self) -> None:
        """Waits until the StatefulSet has exactly its replicas, and all are ready and up to date."""

        def is_complete() -> bool:
            found = self.api.get(f"{APPS}/statefulsets/holdfast")
            counts = {found["status"].get(name) for name in ("replicas", "updatedReplicas", "readyReplicas")}
            return bool(
                found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == {found["spec"]["replicas"]}
            )

        wait_until("the rollout is complete", is_complete, ROLLOUT_TIMEOUT_S)

    def wait_for_probes(self) -> None:
        """Waits for as many readiness probes as a kubelet needs to change its verdict."""
        probe = self.pod(1).spec["containers"][0]["readinessProbe"]
        time.sleep(probe["periodSeconds"] * probe["failureThreshold"] + probe["timeoutSeconds"])
