"""Installs, removes and purges the Debian package with apt, on a machine with a running systemd.

It also installs and starts the files of the tarball there, with the commands of the manual.
"""

import re
import runpy
import shutil
import tempfile
from pathlib import Path

from deployment import documented, main
from harness.checks import passed, require, wait_until
from harness.processes import ROOT, run
from machine import READY, Machine, Site, build_package

ENABLED = "/etc/systemd/system/multi-user.target.wants/holdfast.service"


def check_links(manual: Path) -> None:
    for page in manual.rglob("*.md"):
        for link in re.findall(r"\]\(([^):#]+)[)#]", page.read_text()):
            require((page.parent / link).exists(), f"{page} links to {link}, which scripts/copy-sources or the manual's commands omit")


def check_contents(package: Path) -> None:
    require(run("dpkg-deb", "--field", package, "Maintainer") == "Test <test@example.org>\n", "the maintainer is not DEBEMAIL")
    run("dpkg-deb", "--extract", package, "contents")
    run("md5sum", "--check", "--strict", stdin=run("dpkg-deb", "--info", package, "md5sums"), cwd="contents")
    manual = Path("contents/usr/share/doc/holdfast").resolve()
    for path in manual.rglob("*"):
        require(path.stat().st_mode & 0o777 == (0o755 if path.is_dir() else 0o644), f"{path} has the wrong mode")
    check_links(manual)
    [start] = re.findall(r"Documentation=file:(.*)", Path("contents/usr/lib/systemd/system/holdfast.service").read_text())
    require(Path(f"contents{start}").exists(), f"the unit refers to {start}, which is not in the package")
    passed("the package has a maintainer address and a readable manual whose links resolve")


def check_removal(machine: Machine, package: Path) -> None:
    machine.install(package)
    require(machine.has("/etc/holdfast/tls"), "the TLS directory is missing")
    for unit in ("holdfast", "holdfast-backup"):
        machine.require_unit(unit, ActiveState="inactive", UnitFileState="disabled")
    machine.run(f"systemctl enable --now holdfast && {READY} && holdfast put kept value")
    running = {"ActiveState": "active", "MainPID": machine.show("holdfast", "MainPID")}
    machine.run("apt reinstall --yes ./holdfast_*.deb")
    machine.require_unit("holdfast", **running)
    passed("installation creates the user and directories, and neither starts nor restarts a unit")

    machine.run("echo 'exit 101' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d")
    machine.run("apt remove --yes holdfast && rm /usr/sbin/policy-rc.d")
    machine.require_unit("holdfast", **running)
    machine.install(package)
    machine.run("sed -i 's|^BACKUP_URL=|&file:///var/lib/holdfast-backup/archive|' /etc/holdfast-backup.env")
    machine.run("systemctl start holdfast-backup")
    wait_until("the backup agent runs", lambda: machine.has("/var/lib/holdfast-backup/archive"))
    machine.run("apt remove --yes holdfast")
    require(machine.attempt("grep -x holdfast /proc/[0-9]*/comm").stdout == "", "the removal left a process running")
    machine.install(package)
    machine.require_unit("holdfast", ActiveState="inactive", UnitFileState="enabled")
    passed("removal stops both units unless policy-rc.d forbids it, and keeps them enabled for a reinstallation")


def check_purge(machine: Machine, package: Path) -> None:
    machine.run("rmdir /etc/holdfast/tls && apt purge --yes holdfast")
    require(not machine.has(ENABLED) and not machine.has("/etc/holdfast"), "the purge left configuration behind")
    machine.install(package)
    require(machine.run(f"systemctl start holdfast && {READY} && holdfast get kept") == "value", "the purge removed the data")
    machine.run("touch /etc/holdfast/tls/node.key && HOLDFAST_PURGE_DATA=yes apt purge --yes holdfast")
    require(machine.has("/etc/holdfast/tls/node.key") and not machine.has("/var/lib/holdfast"), "the purge removed a key, or kept the data")
    # Regression: the purge failed if the data directory was a mount point.
    machine.install(package)
    machine.run("mkdir /var/lib/holdfast && mount -t tmpfs tmpfs /var/lib/holdfast && touch /var/lib/holdfast/log")
    machine.run("HOLDFAST_PURGE_DATA=yes apt purge --yes holdfast")
    require(machine.run("ls -A /var/lib/holdfast") == "", "the purge kept the data on a mounted volume")
    passed("a purge works without the TLS directory, keeps keys, and removes data only on request")


def check_without_systemd(machine: Machine, package: Path) -> None:
    # Regression: the installation failed without systemd-tmpfiles or with an existing group, and created no TLS directory.
    for program, setup in [("systemd-tmpfiles", ":"), ("systemd-sysusers", ":"), ("systemd-sysusers", "groupadd --system holdfast")]:
        machine.run(f"dpkg --purge holdfast && rm -rf /etc/holdfast /bin/{program} /usr/bin/{program} && userdel holdfast && {setup}")
        machine.install(package)
        machine.run("runuser -u holdfast -- ls /etc/holdfast/tls")
        require(machine.run("stat --format=%a /etc/holdfast/tls") == "750", "the TLS directory has the wrong mode")
    passed("installation creates the user and the TLS directory without systemd's tools")


def check_tarball(machine: Machine, tarball: Path) -> None:
    # Regression: repeating the manual's commands overwrote the settings, and the units referred to pages that were not installed.
    shutil.copytree(tarball, machine.path("tarball"))
    _unpack, commands = documented("tar -xzf holdfast-").split("\n", 1)
    machine.run(f"cd tarball\n{commands}")
    machine.run(f"systemctl enable --now holdfast && {READY} && holdfast put kept value")
    settings = [machine.path("/etc/holdfast.toml"), machine.path("/etc/holdfast-backup.env")]
    for file in settings:
        file.write_text(f"{file.read_text()}# edited")
    machine.run(f"cd tarball\n{commands}")
    require(all(file.read_text().endswith("# edited") for file in settings), "an upgrade from the tarball overwrote the settings")
    require(machine.run(f"systemctl restart holdfast && {READY} && holdfast get kept") == "value", "the upgrade lost the data")
    # Regression: the commands omitted directories that the manual links to.
    check_links(machine.path("/usr/share/doc/holdfast"))
    for unit in ("holdfast", "holdfast-backup"):
        page = machine.show(unit, "Documentation").removeprefix("file:")
        require(page and machine.has(page), f"{unit} refers to {page}, which was not installed")
    passed("the manual's commands install the tarball, and keep the settings and the data in an upgrade")


def check(program: Path) -> None:
    # Regression: the release files included untracked files, such as private keys. Without Git, no file is known to be untracked.
    with tempfile.NamedTemporaryFile(dir=ROOT / "deploy/kubernetes" if (ROOT / ".git").exists() else None, suffix=".key") as key:
        package = build_package(program)
        tarball = Path("tarball").resolve()
        runpy.run_path(str(ROOT / "scripts/release"))["stage_tarball"](program, tarball)
    name = Path(key.name).name
    require(name not in run("dpkg-deb", "--contents", package) and not any(tarball.rglob(name)), "an untracked file was packaged")
    # Regression: the filter for deploy/tests also removed the pod of `helm test` from the tarball's chart.
    require((tarball / "deploy/helm/holdfast/templates/tests/cluster.yaml").exists(), "the tarball's chart has no test")
    check_links(tarball)
    check_contents(package)
    site = Site()
    with site.machines(1) as [machine]:
        check_removal(machine, package)
        check_purge(machine, package)
        check_without_systemd(machine, package)
    with site.machines(1) as [machine]:
        check_tarball(machine, tarball)


if __name__ == "__main__":
    main(check)
