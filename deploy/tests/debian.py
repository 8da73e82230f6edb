"""Installs, removes and purges the Debian package with the real dpkg, in a temporary overlay of this machine's root file system.

It also installs the files of the tarball there, with the commands of the manual.
No systemd is running there: `systemctl` records its arguments, and only its offline verbs reach the real program.
"""

import os
import re
import runpy
import shutil
import tempfile
from pathlib import Path

from deployment import documented, main, mount_tmpfs, tool
from harness.checks import passed, require
from harness.processes import ROOT, run

SYSTEMCTL = """#!/bin/sh
echo "$*" >>/systemctl.calls
case "$*" in *enable* | *disable*) SYSTEMD_OFFLINE=1 exec /real-systemctl "$@" ;; esac
"""
ENABLED = "etc/systemd/system/multi-user.target.wants/holdfast.service"


def build(program: Path) -> Path:
    settings = ["DEBFULLNAME=Test", "DEBEMAIL=test@example.org", "DPKG_DEB_COMPRESSOR_TYPE=none", f"CARGO_TARGET_DIR={Path.cwd()}"]
    run("env", *settings, ROOT / "scripts/deb", program)
    [package] = Path().glob("*.deb")
    require(run("dpkg-deb", "--field", package, "Maintainer") == "Test <test@example.org>\n", "the maintainer is not DEBEMAIL")
    return package


def check_links(manual: Path) -> None:
    for page in manual.rglob("*.md"):
        for link in re.findall(r"\]\(([^):#]+)[)#]", page.read_text()):
            require((page.parent / link).exists(), f"{page} links to {link}, which scripts/copy-sources does not package")


def check_contents(package: Path) -> None:
    run("dpkg-deb", "--extract", package, "contents")
    run("md5sum", "--check", "--strict", stdin=run("dpkg-deb", "--info", package, "md5sums"), cwd="contents")
    manual = Path("contents/usr/share/doc/holdfast").resolve()
    for path in manual.rglob("*"):
        require(path.stat().st_mode & 0o777 == (0o755 if path.is_dir() else 0o644), f"{path} has the wrong mode")
    check_links(manual)
    [start] = re.findall(r"Documentation=file:(.*)", Path("contents/usr/lib/systemd/system/holdfast.service").read_text())
    require(Path(f"contents{start}").exists(), f"the unit refers to {start}, which is not in the package")
    passed("the package has a maintainer address and a readable manual whose links resolve")


class Machine:
    def __init__(self, package: Path) -> None:
        mount_tmpfs(Path("machine"), "mode=0755")
        upper, work, self.root = (Path("machine", name).resolve() for name in ("upper", "work", "root"))
        for directory in (upper, work, self.root):
            directory.mkdir()
        run("mount", "-t", "overlay", "-o", f"lowerdir=/,upperdir={upper},workdir={work}", "overlay", self.root)
        for name in ("proc", "dev"):
            run("mount", "--rbind", f"/{name}", self.root / name)
        mount_tmpfs(self.root / "run", "mode=0755")
        (self.root / "run/systemd/system").mkdir(parents=True)
        shutil.copy(package, self.root / "holdfast.deb")
        shutil.copy(tool("systemctl"), self.root / "real-systemctl")
        self.script(os.path.realpath(tool("systemctl")).lstrip("/"), SYSTEMCTL)

    def script(self, path: str, text: str) -> None:
        (self.root / path).write_text(text)
        (self.root / path).chmod(0o755)

    def run(self, *command: str, policy: int = 0) -> str:
        """Runs a command while policy-rc.d exits with `policy`. Returns the calls of systemctl."""
        self.script("usr/sbin/policy-rc.d", f"#!/bin/sh\nexit {policy}\n")
        (self.root / "systemctl.calls").write_text("")
        run("chroot", self.root, *command)
        return (self.root / "systemctl.calls").read_text()

    def install(self) -> None:
        calls = self.run("dpkg", "--install", "/holdfast.deb")
        require(not re.search(r"start|stop|enable", calls), f"the installation changed the service: {calls}")

    def has(self, path: str) -> bool:
        return os.path.lexists(self.root / path)


def check_tarball(machine: Machine, tarball: Path) -> None:
    # Regression: repeating the manual's commands overwrote the settings, and the units referred to pages that were not installed.
    shutil.copytree(tarball, machine.root / "tarball")
    _unpack, commands = documented("tar -xzf holdfast-").split("\n", 1)
    settings = [machine.root / "etc/holdfast.toml", machine.root / "etc/holdfast-backup.env"]
    machine.run("sh", "-ec", f"cd /tarball\n{commands}")
    for file in settings:
        require(file.exists(), f"{file.name} was not installed")
        file.write_text("# edited")
    machine.run("sh", "-ec", f"cd /tarball\n{commands}")
    require(all(file.read_text() == "# edited" for file in settings), "an upgrade from the tarball overwrote the settings")
    for unit in machine.root.glob("etc/systemd/system/holdfast*.service"):
        [page] = re.findall(r"Documentation=file:/(.*)", unit.read_text())
        require(machine.has(page), f"{unit.name} refers to /{page}, which was not installed")
    passed("the manual's commands install the tarball, and keep the settings in an upgrade")


def check_without_systemd(machine: Machine) -> None:
    # Regression: the installation failed without systemd-tmpfiles or with an existing group, and created no TLS directory.
    for program, setup in [("systemd-tmpfiles", ":"), ("systemd-sysusers", ":"), ("systemd-sysusers", "groupadd --system holdfast")]:
        machine.run("sh", "-c", f"rm -rf /etc/holdfast /bin/{program} /usr/bin/{program} && userdel holdfast && {setup}")
        machine.install()
        machine.run("runuser", "-u", "holdfast", "--", "ls", "/etc/holdfast/tls")
        require((machine.root / "etc/holdfast/tls").stat().st_mode & 0o777 == 0o750, "the TLS directory has the wrong mode")
    passed("installation creates the user and the TLS directory without systemd's tools")


def check(program: Path) -> None:
    # Regression: the release files included untracked files, such as private keys. Without Git, no file is known to be untracked.
    with tempfile.NamedTemporaryFile(dir=ROOT / "deploy/kubernetes" if (ROOT / ".git").exists() else None, suffix=".key") as key:
        package = build(program)
        tarball = Path("tarball").resolve()
        runpy.run_path(str(ROOT / "scripts/release"))["stage_tarball"](program, tarball)
    name = Path(key.name).name
    require(name not in run("dpkg-deb", "--contents", package) and not any(tarball.rglob(name)), "an untracked file was packaged")
    # Regression: the filter for deploy/tests also removed the pod of `helm test` from the tarball's chart.
    require((tarball / "deploy/helm/holdfast/templates/tests/cluster.yaml").exists(), "the tarball's chart has no test")
    check_links(tarball)
    check_contents(package)
    machine = Machine(package)
    machine.install()
    require(machine.has("etc/holdfast/tls") and not machine.has(ENABLED), "the TLS directory is missing, or the unit is enabled")
    machine.run("runuser", "-u", "holdfast", "--", "holdfast", "config", "check", "--config", "/etc/holdfast.toml")
    machine.run("systemctl", "enable", "holdfast")
    machine.install()
    passed("installation and upgrade create the user and directories, and leave the service alone")

    require(not re.search(r"stop|--now", machine.run("dpkg", "--remove", "holdfast", policy=101)), "removal ignores policy-rc.d")
    machine.install()
    require(machine.has(ENABLED), "removal and reinstallation disabled the unit")
    require("stop holdfast.service" in machine.run("dpkg", "--remove", "holdfast"), "removal does not stop the service")
    passed("removal stops the service unless policy-rc.d forbids it, and keeps it enabled for a reinstallation")

    (machine.root / "var/lib/holdfast").mkdir(exist_ok=True)
    (machine.root / "etc/holdfast/tls").rmdir()
    machine.run("dpkg", "--purge", "holdfast")
    require(not machine.has(ENABLED) and not machine.has("etc/holdfast"), "the purge left configuration behind")
    require(machine.has("var/lib/holdfast"), "the purge removed the data")
    machine.install()
    (machine.root / "etc/holdfast/tls/node.key").touch()
    machine.run("env", "HOLDFAST_PURGE_DATA=yes", "dpkg", "--purge", "holdfast")
    require(machine.has("etc/holdfast/tls/node.key") and not machine.has("var/lib/holdfast"), "the purge removed a key, or kept the data")
    # Regression: the purge failed if the data directory was a mount point.
    machine.install()
    mount_tmpfs(machine.root / "var/lib/holdfast", "mode=0700")
    (machine.root / "var/lib/holdfast/log").touch()
    machine.run("env", "HOLDFAST_PURGE_DATA=yes", "dpkg", "--purge", "holdfast")
    require(not machine.has("var/lib/holdfast/log"), "the purge kept the data on a mounted volume")
    passed("a purge works without the TLS directory, keeps keys, and removes data only on request")

    check_tarball(machine, tarball)
    check_without_systemd(machine)


if __name__ == "__main__":
    main(check)
