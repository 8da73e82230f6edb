"""Runs the services of the Compose file and the image's health check: as shipped, and with the TLS lines that the file suggests.

Compose only parses the file. containerd runs each service on a host of its own, whose network the container shares.
"""

import json
import re
import subprocess
import uuid
from collections.abc import Iterable, Sequence
from pathlib import Path

import images
from deployment import main, tool
from harness import image
from harness.checks import passed, require, wait_until
from harness.kubernetes import Object
from harness.processes import ROOT, attempt, run
from hosts import CTR, Host, create_network

FILE = ROOT / "deploy/docker/compose.yaml"
NUMBERS = {"node1": 1, "node2": 2, "node3": 3}
RELEASE_IMAGE, DOCKERFILE_IMAGE = (f"{images.REGISTRY}/holdfast:{tag}" for tag in ("release", "dockerfile"))
SETTINGS = image.settings()
HEALTH_CHECK = SETTINGS["Healthcheck"]["Test"][1:]


class Service:
    """The running container of a service."""

    def __init__(self, project: str, name: str, definition: Object, image_name: str, host: Host) -> None:
        require("healthcheck" not in definition, f"{name} overrides the health check, which this script does not support")
        self.id, self.host = f"{project}-{name}", host
        flags = ["--rm", "--net-host", "--seccomp", *(["--read-only"] if definition.get("read_only") else [])]
        flags += [f"--env={variable}={value}" for variable, value in definition["environment"].items()]
        for mount in definition["volumes"]:
            source = host.directory / project / Path(mount["source"]).name
            source.mkdir(parents=True)
            if mount["type"] == "bind":
                for target, file in {"node.crt": f"{name}.crt", "node.key": f"{name}.key", "ca.crt": "ca.crt"}.items():
                    run("cp", file, source / target)
            run("chown", "--recursive", SETTINGS["User"], source)
            flags.append(f"--mount=type=bind,src={source},dst={mount['target']},options=rbind:{'ro' if mount.get('read_only') else 'rw'}")
        command = (definition.get("entrypoint") or SETTINGS["Entrypoint"]) + (definition.get("command") or SETTINGS["Cmd"])
        self.process = host.spawn(*CTR, "run", *flags, image_name, self.id, *command)

    def exec(self, command: Sequence[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        self.process.require_running()
        return attempt(*self.host.enter, *CTR, "tasks", "exec", f"--exec-id={uuid.uuid4().hex}", self.id, *command, stdin=stdin)

    def stop(self) -> None:
        self.host.run(*CTR, "tasks", "kill", f"--signal={SETTINGS['StopSignal']}", self.id)
        wait_until(f"{self.id} exits", lambda: self.process.poll() is not None)
        require(self.process.returncode == 0, f"{self.id} exited with {self.process.returncode}")


def wait_until_healthy(containers: Iterable[Service]) -> None:
    wait_until("all containers are healthy", lambda: all(container.exec(HEALTH_CHECK).returncode == 0 for container in containers))


def check_variant(project: str, text: str, image_name: str, hosts: dict[str, Host]) -> None:
    Path("compose.yaml").write_text(text)
    services = json.loads(run(tool("docker-compose"), "--file", "compose.yaml", "config", "--format", "json"))["services"]
    containers = [Service(project, name, definition, image_name, hosts[name]) for name, definition in services.items()]
    first, *others = containers
    wait_until_healthy(containers)
    status = first.exec(["holdfast", "status", "-o", "json"])
    require(status.returncode == 0 and [node["reachable"] for node in json.loads(status.stdout)] == [True] * 3, f"status: {status}")
    passed(f"{project}: all containers become healthy, and `status` reaches every node")

    added = first.exec(["holdfast", "user", "add", "root", "--role", "admin", "--new-password-file", "-"], "secret\n")
    require(added.returncode == 0, f"user add: {added}")
    wait_until("every node requires a login", lambda: all(it.exec(["holdfast", "get", "a"]).returncode == 1 for it in containers))
    wait_until_healthy(containers)
    passed(f"{project}: they are healthy after the first administrator is added")

    for container in others:
        container.stop()
    wait_until("the last container is unhealthy", lambda: first.exec(HEALTH_CHECK).returncode != 0)
    first.stop()
    passed(f"{project}: a container without a quorum is unhealthy, and all stop cleanly")


def check(program: Path, archive: Path) -> None:
    create_network(NUMBERS)
    archives = {RELEASE_IMAGE: archive, DOCKERFILE_IMAGE: images.of_dockerfile(program)}
    hosts = {name: Host(number, archives) for name, number in NUMBERS.items()}
    text = FILE.read_text()
    check_variant("plain", text, RELEASE_IMAGE, hosts)
    check_variant("dockerfile", text, DOCKERFILE_IMAGE, hosts)

    run(program, "cert", "ca")
    for name in NUMBERS:
        run(program, "cert", "node", name)
    with_tls = re.sub(r"# (HOLDFAST_\w+: |- \./tls)", r"\1", re.sub(r".*HOLDFAST_INSECURE.*\n", "", text))
    check_variant("tls", with_tls, RELEASE_IMAGE, hosts)


if __name__ == "__main__":
    main(check)
