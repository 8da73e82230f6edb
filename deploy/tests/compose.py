"""Runs the services of the Compose file and the image's health check: as shipped, and with the TLS lines that the file suggests."""

import json
import re
from collections.abc import Iterable
from pathlib import Path

from containers import Container, Image, Network, Volume, secret_mount
from deployment import main, tool
from harness.checks import passed, require, wait_until
from harness.processes import ROOT, run

FILE = ROOT / "deploy/docker/compose.yaml"
NUMBERS = {"node1": 1, "node2": 2, "node3": 3}


def start(project: str, text: str, image: Image, network: Network) -> list[Container]:
    Path("compose.yaml").write_text(text)
    services = json.loads(run(tool("docker-compose"), "--file", "compose.yaml", "config", "--format", "json"))["services"]
    containers = []
    for name, service in services.items():
        require("healthcheck" not in service, f"{name} overrides the health check, which this script does not support")
        mounts = {}
        for mount in service["volumes"]:
            if mount["type"] == "volume":
                mounts[mount["target"]] = Volume(f"{project}-{mount['source']}", image.user).path
            else:
                files = {"node.crt": f"{name}.crt", "node.key": f"{name}.key", "ca.crt": "ca.crt"}
                mounts[mount["target"]] = secret_mount(name, image.user, {to: Path(source).read_bytes() for to, source in files.items()})
        container = Container(f"{project}-{name}", image, network.holders[NUMBERS[name]].pid, service["environment"], mounts)
        container.start((service.get("entrypoint") or image.entrypoint) + (service.get("command") or image.arguments))
        containers.append(container)
    return containers


def wait_until_healthy(image: Image, containers: Iterable[Container]) -> None:
    wait_until("all containers are healthy", lambda: all(container.exec(image.health_check).returncode == 0 for container in containers))


def check_variant(project: str, text: str, image: Image, network: Network) -> None:
    containers = start(project, text, image, network)
    first, *others = containers
    wait_until_healthy(image, containers)
    status = first.exec(["holdfast", "status", "-o", "json"])
    require(status.returncode == 0 and [node["reachable"] for node in json.loads(status.stdout)] == [True] * 3, f"status: {status}")
    passed(f"{project}: all containers become healthy, and `status` reaches every node")

    added = first.exec(["holdfast", "user", "add", "root", "--role", "admin", "--new-password-file", "-"], "secret\n")
    require(added.returncode == 0, f"user add: {added}")
    wait_until("every node requires a login", lambda: all(it.exec(["holdfast", "get", "a"]).returncode == 1 for it in containers))
    wait_until_healthy(image, containers)
    passed(f"{project}: they are healthy after the first administrator is added")

    for container in others:
        container.remove()
    wait_until("the last container is unhealthy", lambda: first.exec(image.health_check).returncode != 0)
    first.remove()
    passed(f"{project}: a container without a quorum is unhealthy, and all stop cleanly")


def check(program: Path) -> None:
    image = Image(program)
    network = Network(image, NUMBERS)
    text = FILE.read_text()
    check_variant("plain", text, image, network)

    run(program, "cert", "authority")
    for name in NUMBERS:
        run(program, "cert", "node", name)
    with_tls = re.sub(r"# (HOLDFAST_\w+: |- \./tls)", r"\1", re.sub(r".*HOLDFAST_INSECURE.*\n", "", text))
    check_variant("tls", with_tls, image, network)


if __name__ == "__main__":
    main(check)
