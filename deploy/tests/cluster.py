"""A Kubernetes cluster for the checks of the manifest and the chart, and the operations that both use."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path

from containers import Image, Volume
from control_plane import ControlPlane
from harness.checks import require, wait_until
from harness.kubernetes import APPS, CORE, Object
from harness.processes import ROOT, attempt, describe, run
from kubelet import Kubelet, Pod, ServiceProxy

METRICS_PORT = 7430


class Cluster:
    """`credentials` is the path, without an extension, of the certificate and key with which commands outside the pods log in."""

    def __init__(self, program: Path, credentials: str) -> None:
        image = Image(program)
        self.credentials = credentials
        self.api = ControlPlane()
        self.kubelet = Kubelet(self.api, image)
        for port in (7400, 2379, 2181):
            ServiceProxy(self.kubelet, port)
        os.environ["PATH"] = f"{image.root}/usr/bin:{os.environ['PATH']}"
        Path("deploy").symlink_to(ROOT / "deploy")
        run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")

    def follow(self, recipe: str) -> str:
        """Runs the lines of a recipe, and returns the output of the last one.

        `kubectl exec` needs a real kubelet, so it goes straight to the container, and `helm test` runs without `--logs`.
        """
        output = ""
        for line in recipe.replace("\\\n", " ").splitlines():
            remote = re.fullmatch(r"kubectl exec (?:deployment/)?(\S+) -- (.*)", line.split(" #")[0].strip())
            if remote is None:
                output = run("bash", "-c", line.replace(" --logs", ""))
                continue
            pod = self.kubelet.pods.get(remote[1]) or self.kubelet.ready({"app.kubernetes.io/name": remote[1]})[0]
            done = pod.container.exec(shlex.split(remote[2]))
            require(done.returncode == 0, describe(done))
            output = done.stdout
        return output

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

    def pod(self, number: int) -> Pod:
        return self.kubelet.pods[f"holdfast-{number}"]

    def volume(self, number: int) -> Volume:
        return self.kubelet.volume(f"data-holdfast-{number}")

    def uids(self, *numbers: int) -> list[str | None]:
        return [self.api.get(f"{CORE}/pods/holdfast-{number}").get("metadata", {}).get("uid") for number in numbers]

    def lose_volumes(self, *numbers: int) -> None:
        """Kills the nodes, and empties their volumes before any of them is restarted."""
        pods = [self.pod(number) for number in numbers]
        for pod in pods:
            pod.lock.acquire()
        for pod in pods:
            pod.container.kill()
        for pod in pods:
            self.volume(pod.number).wipe()
            pod.set_ready(False)
        for pod in pods:
            pod.lock.release()

    def wait_for_endpoints(self, *numbers: int) -> None:
        """Waits until exactly these pods are ready and selected by the client Service."""
        selector = self.api.get(f"{CORE}/services/holdfast")["spec"]["selector"]
        wait_until(f"the Service has the pods {numbers}", lambda: tuple(pod.number for pod in self.kubelet.ready(selector)) == numbers)

    def wait_for_rollout(self) -> None:
        """Waits until the StatefulSet has exactly its replicas, and all are ready and up to date."""

        def is_complete() -> bool:
            found = self.api.get(f"{APPS}/statefulsets/holdfast")
            counts = {found["status"].get(name) for name in ("replicas", "updatedReplicas", "readyReplicas")}
            return bool(
                found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == {found["spec"]["replicas"]}
            )

        wait_until("the rollout is complete", is_complete)

    def wait_for_probes(self, count: int, *numbers: int) -> None:
        goals = [(self.pod(number), self.pod(number).probes + count) for number in numbers]
        wait_until("the probes have run", lambda: all(pod.probes >= goal for pod, goal in goals))
