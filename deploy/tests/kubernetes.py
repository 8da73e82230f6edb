"""Applies the manifest to a real kube-apiserver as the manual says, and takes its pods through users, lag, full disks and a lost volume.

Not covered: scheduling, kube-proxy, cluster DNS and the enforcement of the NetworkPolicy.
"""

import itertools
import os
import re
import subprocess
from pathlib import Path
from urllib.parse import quote

from containers import Image, Network, Volume
from kubelet import CORE, ControlPlane, Kubelet, http_get
from sandbox import ROOT, TIMEOUT_S, documented, main, passed, require, run, wait_until

NUMBERS = (1, 2, 3)
SUFFIXES = ("holdfast-nodes", "holdfast-nodes.default.svc")
METRICS_PORT = 7430
VALUE = "v" * (1 << 20)


class Cluster:
    def __init__(self, program: Path) -> None:
        image = Image(program)
        network = Network(image, {f"holdfast-{number}.{suffix}": number for number in NUMBERS for suffix in SUFFIXES})
        self.program = program
        self.api = ControlPlane()
        self.kubelet = Kubelet(self.api, image, network)
        self.keys = (f"key-{number}" for number in itertools.count())
        os.environ["PATH"] = f"{image.root}/usr/bin:{os.environ['PATH']}"
        Path("deploy").symlink_to(ROOT / "deploy")

    def follow(self, recipe: str) -> None:
        """Runs the lines of a recipe. `kubectl exec` needs a real kubelet, so it goes straight to the container."""
        for line in recipe.replace("\\\n", " ").splitlines():
            remote = re.fullmatch(r"(?:cat (\S+) \| )?kubectl exec (-i )?holdfast-(\d) -- (.*)", line.split(" #")[0].strip())
            if remote is None:
                run("bash", "-c", line)
                continue
            file, is_interactive, number, command = remote.groups()
            done = self.kubelet.pods[int(number)].container.exec(command.split(), Path(file).read_text() if is_interactive else "")
            require(done.returncode == 0, f"`{line}` exited with {done.returncode}: {done.stderr}")

    def admin(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command outside the pods, with the administrator's certificate."""
        endpoints = ",".join(f"holdfast-{number}.holdfast-nodes:7400" for number in NUMBERS)
        command = [
            str(self.program),
            *arguments,
            "--endpoints",
            endpoints,
            "--cacert",
            "ca.crt",
            "--cert",
            "admin.crt",
            "--key",
            "admin.key",
        ]
        return subprocess.run(command, check=False, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)

    def must(self, *arguments: str, stdin: str = "") -> str:
        done = self.admin(*arguments, "--timeout", "30s", stdin=stdin)
        require(done.returncode == 0, f"`holdfast {' '.join(arguments)}` exited with {done.returncode}: {done.stderr}")
        return done.stdout

    def volume(self, number: int) -> Volume:
        return self.kubelet.volumes[f"data-holdfast-{number}"]

    def uids(self, *numbers: int) -> list[str | None]:
        return [self.api.get(f"{CORE}/pods/holdfast-{number}").get("metadata", {}).get("uid") for number in numbers]

    def wait_for_endpoints(self, *numbers: int) -> None:
        """Waits until exactly these pods are ready and selected by the client Service."""
        selector = ",".join(f"{name}={value}" for name, value in self.api.get(f"{CORE}/services/holdfast")["spec"]["selector"].items())

        def endpoints() -> list[str]:
            pods = self.api.get(f"{CORE}/pods?labelSelector={quote(selector)}")["items"]
            conditions = ((pod["metadata"]["name"], condition) for pod in pods for condition in pod["status"].get("conditions", []))
            return sorted(name for name, condition in conditions if (condition["type"], condition["status"]) == ("Ready", "True"))

        wait_until(f"the Service has the pods {numbers}", lambda: endpoints() == [f"holdfast-{number}" for number in numbers])

    def wait_for_probes(self, count: int, *numbers: int) -> None:
        goals = [(self.kubelet.pods[number], self.kubelet.pods[number].probes + count) for number in numbers]
        wait_until("the probes have run", lambda: all(pod.probes >= goal for pod, goal in goals))

    def require_all_stay_ready(self, when: str) -> None:
        before = [self.kubelet.pods[number].times_unready for number in NUMBERS]
        self.wait_for_probes(6, *NUMBERS)
        for number, times in zip(NUMBERS, before, strict=True):
            pod = self.kubelet.pods[number]
            reason = http_get(number, METRICS_PORT, "/readyz", 5)[1]
            require(pod.is_ready and pod.times_unready == times, f"holdfast-{number} became unready {when}: {reason}")

    def disruptions_allowed(self) -> int:
        return int(self.api.get("/apis/policy/v1/namespaces/default/poddisruptionbudgets/holdfast")["status"]["disruptionsAllowed"])


def install(cluster: Cluster) -> None:
    run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    setup, separator, usage = documented("kubectl create secret generic holdfast-tls").partition("kubectl exec")
    cluster.follow(setup)
    cluster.wait_for_endpoints(*NUMBERS)
    cluster.follow(separator + usage)
    wait_until("the disruption budget allows one drain", lambda: cluster.disruptions_allowed() == 1)
    passed("the manifest is accepted under the restricted Pod Security Standard, and all pods become ready with TLS")


def first_administrator(cluster: Cluster) -> None:
    run("holdfast", "cert", "user", "admin")
    Path("password").write_text("secret\n")
    cluster.must("user", "add", "root", "--role", "admin", "--new-password-file", "password")
    cluster.require_all_stay_ready("after the first administrator was added")
    passed("pods stay ready after the first administrator is added")


def metrics(cluster: Cluster) -> None:
    ports = cluster.api.get(f"{CORE}/services/holdfast-nodes")["spec"]["ports"]
    require(any(port["targetPort"] == "metrics" for port in ports), "the headless Service has no metrics port")
    rules = cluster.api.get("/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/holdfast")["spec"]["ingress"]
    require(any(port["port"] == "metrics" for rule in rules if "from" not in rule for port in rule["ports"]), "scraping is not allowed")
    for number in NUMBERS:
        require("\nholdfast_ready 1\n" in http_get(number, METRICS_PORT, "/metrics", 5)[1], f"holdfast-{number} exports no metrics")
    passed("every pod exports metrics, and the NetworkPolicy allows scraping")


def lost_volume(cluster: Cluster) -> None:
    cluster.must("put", "before", "the loss")
    healthy, template = cluster.uids(1, 3), run("kubectl", "get", "controllerrevisions", "-o", "name")
    process = cluster.kubelet.pods[2].container.process
    assert process is not None
    with cluster.kubelet.locks[2]:
        process.kill()
        process.wait()
        cluster.volume(2).wipe()
    wait_until("the pod reports the loss", lambda: "member replace 2" in Path("holdfast-2.log").read_text())
    cluster.wait_for_endpoints(1, 3)
    cluster.follow(documented("kubectl delete pod holdfast-2"))
    cluster.wait_for_endpoints(*NUMBERS)
    cluster.require_all_stay_ready("after the replacement")
    require(cluster.uids(1, 3) == healthy, "the recipe stopped a healthy pod")
    require(run("kubectl", "get", "controllerrevisions", "-o", "name") == template, "the recipe changed the pod template")
    login = ["--user", "root", "--password-file", "-"]
    read = cluster.kubelet.pods[2].container.exec(["holdfast", "get", "before", "--stale", *login], "secret\n")
    require(read.stdout == "the loss\n", f"the new node lacks the data: {read}")
    passed("the documented recipe replaces a lost volume without stopping a healthy pod")


def lagging_pod(cluster: Cluster) -> None:
    cluster.must("member", "transfer", "1")
    cluster.volume(3).remove_free_space()

    # The node first uses up its preallocated log files.
    def lags() -> bool:
        cluster.must("put", next(cluster.keys), "-", stdin=VALUE)
        return not cluster.kubelet.pods[3].is_ready

    wait_until("the pod with the full disk is unready", lags)
    cluster.wait_for_endpoints(1, 2)
    wait_until("the disruption budget blocks drains", lambda: cluster.disruptions_allowed() == 0)
    passed("a lagging pod is unready, and blocks drains")

    before = cluster.uids(*NUMBERS)
    run("kubectl", "rollout", "restart", "statefulset/holdfast")
    wait_until("the lagging pod is recreated", lambda: 3 in cluster.kubelet.pods and cluster.kubelet.pods[3].uid != before[2])
    wait_until("it reports its lag", lambda: "has not caught up" in http_get(3, METRICS_PORT, "/readyz", 5)[1])
    cluster.wait_for_probes(2, 3)
    require(cluster.uids(1, 2) == before[:2], "the rollout stopped a second pod while one was lagging")
    cluster.volume(3).restore_free_space()
    wait_until("the rollout has reached the last pod", lambda: cluster.uids(1)[0] not in (before[0], None))
    cluster.wait_for_endpoints(*NUMBERS)
    passed("a rollout waits for the lagging pod, and completes once that has caught up")


def full_disks(cluster: Cluster) -> None:
    for number in NUMBERS:
        cluster.volume(number).remove_free_space()

    def is_full() -> bool:
        while cluster.admin("put", next(cluster.keys), "-", stdin=VALUE).returncode == 0:
            pass
        ready = cluster.admin("status", "--ready", "--timeout", "2s")
        return ready.returncode == 5 and "the disk is full" in ready.stderr

    wait_until("`status --ready` reports the full disks", is_full)
    cluster.wait_for_endpoints(*NUMBERS)
    cluster.require_all_stay_ready("because of full disks")
    scrapes = [http_get(number, METRICS_PORT, "/metrics", 5)[1] for number in NUMBERS]
    require(any("\nholdfast_writes_refused 1\n" in text for text in scrapes), "no metric reports the full disks")
    cluster.must("get", "before")
    cluster.must("del", "--prefix", "key-")
    passed("full disks leave all pods ready for reads and deletes, and show in the metrics")


def check(program: Path) -> None:
    cluster = Cluster(program)
    passed("the control plane is running")
    for step in (install, first_administrator, metrics, lost_volume, lagging_pod, full_disks):
        step(cluster)


if __name__ == "__main__":
    main(check)
