"""Runs the container image without a container engine.

The image's file system is assembled by the Dockerfile's own command. A container is a process in a read-only chroot of it, with the
image's user and environment and with its own network namespace. Seccomp profiles and resource limits are not applied.
"""

import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from deployment import mount_tmpfs, tool
from harness.checks import wait_until
from harness.processes import ROOT, Process, attempt, run

GATEWAY = "10.77.0.254"

# Small files, so that volumes fill quickly, and elections that tolerate a busy machine.
TEST_SETTINGS = {
    "HOLDFAST_SLOT_BYTES": "5MiB",
    "HOLDFAST_CHECKPOINT_INTERVAL_BYTES": "10MiB",
    "HOLDFAST_ELECTION_TIMEOUT_MS": "1000",
}


def address(number: int) -> str:
    return f"10.77.0.{number}"


class Image:
    """The last stage of the Dockerfile, with a program that is already built."""

    def __init__(self, program: Path) -> None:
        lines = (ROOT / "deploy/docker/Dockerfile").read_text().replace("\\\n", " ").splitlines()
        # The last instruction of each kind.
        last = dict(line.split(" ", 1) for line in lines if line and not line.startswith("#"))
        self.environment = dict(pair.split("=", 1) for pair in shlex.split(last["ENV"]))
        self.user = last["USER"]
        self.entrypoint: list[str] = json.loads(last["ENTRYPOINT"])
        self.arguments: list[str] = json.loads(last["CMD"])
        self.health_check: list[str] = json.loads(last["HEALTHCHECK"].split(" CMD ")[1])
        self.root = Path("image").resolve()
        (self.root / "usr/bin").mkdir(parents=True)
        shutil.copy(program, self.root / "usr/bin/holdfast")
        assemble = last["RUN"].replace("/image", str(self.root)).replace(" /data", f" {self.root}{last['VOLUME']}")
        run("bash", "-o", "pipefail", "-c", f"cd {shlex.quote(str(ROOT))} && {assemble}")


class Network:
    """A bridge with one network namespace per container.

    `names` maps host names to container numbers, and `services` to numbers without a container.
    """

    def __init__(self, image: Image, names: Mapping[str, int], services: Mapping[str, int] | None = None) -> None:
        hosts = ["127.0.0.1 localhost", *(f"{address(number)} {name}" for name, number in {**names, **(services or {})}.items())]
        (image.root / "etc/hosts").write_text("\n".join(hosts) + "\n")
        run("ip", "link", "add", "name", "pods", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "pods")
        run("ip", "link", "set", "dev", "pods", "up")
        # The checks' own commands use these names too. The mount is private to the sandbox.
        run("mount", "--bind", image.root / "etc/hosts", "/etc/hosts")
        self.holders = {number: self.attach(number) for number in sorted(set(names.values()))}

    @staticmethod
    def attach(number: int) -> subprocess.Popen[bytes]:
        holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        wait_until("the namespace exists", lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        run("ip", "link", "add", "name", f"pod{number}", "type", "veth", "peer", "name", "eth0", "netns", str(holder.pid))
        run("ip", "link", "set", "dev", f"pod{number}", "master", "pods", "up")
        setup = f"link set dev lo up\naddress add {address(number)}/24 dev eth0\nlink set dev eth0 up\n"
        run("nsenter", "--target", str(holder.pid), "--net", "ip", "-batch", "-", stdin=setup)
        return holder


class Volume:
    """A small dedicated file system, so that a test can really fill it."""

    SIZE = "512m"

    def __init__(self, name: str, owner: str) -> None:
        self.path = Path("volumes", name).resolve()
        user, group = owner.split(":")
        mount_tmpfs(self.path, f"size={self.SIZE},uid={user},gid={group},mode=0770")

    def remove_free_space(self) -> None:
        # A running node may allocate between the measurement and the remount.
        def shrink() -> bool:
            size = shutil.disk_usage(self.path).used + (1 << 20)
            return attempt("mount", "-o", f"remount,size={size}", self.path).returncode == 0

        wait_until("the volume has shrunk", shrink)

    def restore_free_space(self) -> None:
        run("mount", "-o", f"remount,size={self.SIZE}", self.path)

    def wipe(self) -> None:
        run("find", self.path, "-mindepth", "1", "-delete")


class Container:
    """A root file system and an environment, in which the main process and further commands run."""

    def __init__(self, name: str, image: Image, holder: int, environment: Mapping[str, str], mounts: Mapping[str, Path]) -> None:
        self.name = name
        self.environment = {**image.environment, **TEST_SETTINGS, **environment}
        self.process: Process | None = None
        self.root = Path("containers", name).resolve()
        self.root.mkdir(parents=True, exist_ok=True)
        run("mount", "--bind", "-o", "ro", image.root, self.root)
        for target, source in {"/proc": Path("/proc"), "/dev": Path("/dev"), **mounts}.items():
            Path(f"{image.root}{target}").mkdir(parents=True, exist_ok=True)
            run("mount", "--rbind", source, f"{self.root}{target}")
        self.enter = [tool("nsenter"), "--target", str(holder), "--net", tool("chroot"), f"--userspec={image.user}", str(self.root)]

    def start(self, command: Sequence[str]) -> None:
        self.process = Process(self.name, *self.enter, *command, env=self.environment)

    def exec(self, command: Sequence[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        return attempt(*self.enter, *command, stdin=stdin, env=self.environment)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()

    def remove(self) -> None:
        """Sends SIGTERM, and unmounts the container once its process has exited cleanly."""
        if self.process is not None and self.process.poll() is None:
            self.process.stop()
        run("umount", "--lazy", self.root)


def secret_mount(name: str, owner: str, files: Mapping[str, bytes]) -> Path:
    """A directory with files that the container's group can read."""
    directory = Path("secrets", name).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    for file, content in files.items():
        (directory / file).write_bytes(content)
        (directory / file).chmod(0o440)
        os.chown(directory / file, 0, int(owner.split(":")[1]))
    return directory
