"""Boots this machine's own systemd as process 1 of private namespaces, on a temporary overlay of the root file system.

A test machine starts none of the host's services, has no route out, and sees /proc/sys and /sys read-only.
"""

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from deployment import documented, mount_tmpfs
from harness.checks import Failure, require, retry_until, wait_until
from harness.processes import ROOT, WORK, Process, attempt, describe, run
from workspace import child_cgroups

# The operator's working directory.
HOME = "/operator"
# A directory on the host's disk. All other files of a machine are in memory.
DISK = "/disk"
READY = "holdfast status --ready --timeout 60s >/dev/null"

# Runs in the overlay. It keeps only systemd's targets, journal and shutdown, and drops the host's settings and triggers for dpkg and apt.
PREPARE = """
rm -rf /etc/systemd/* /usr/local/lib/systemd /var/log/journal /var/lib/systemd/*
rm -rf /usr/sbin/policy-rc.d /etc/apt/apt.conf.d/* /etc/apt/sources.list* /var/lib/apt/lists/* /etc/dpkg/dpkg.cfg.d/*
find /lib/systemd/system -mindepth 1 -maxdepth 1 ! -name '*.target' ! -name systemd-poweroff.service \
    ! -name systemd-journald.service ! -name systemd-journald.socket -exec rm -r {} +
find /lib/systemd/system-generators -mindepth 1 ! -name systemd-fstab-generator -delete
mkdir -p /etc/systemd/system/sysinit.target.wants /host
ln -s /lib/systemd/system/systemd-journald.service /etc/systemd/system/sysinit.target.wants/
: >/etc/fstab
: >/var/lib/dpkg/triggers/File
"""

# Runs as process 1, with the overlay as its working directory.
BOOT = """
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev/
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs tmpfs tmp
pivot_root . host
umount --lazy /host
# Without shared mounts, no service sees its credentials.
mount --make-rshared /
exec setpriv --bounding-set -sys_boot,-sys_module,-sys_time,-sys_rawio,-audit_control,-mac_admin \
    env -i container=other /lib/systemd/systemd --unit=multi-user.target
"""

# The signal that makes systemd start poweroff.target.
POWER_OFF = signal.SIGRTMIN + 4
SERIALS = itertools.count(1)


def build_package(program: Path, source: Path = ROOT) -> Path:
    """Builds the Debian package with the `scripts/deb` of a source tree."""
    output = Path(tempfile.mkdtemp(prefix="package-", dir=WORK))
    settings = ["DEBFULLNAME=Test", "DEBEMAIL=test@example.org", "DPKG_DEB_COMPRESSOR_TYPE=none", f"CARGO_TARGET_DIR={output}"]
    run("env", *settings, source / "scripts/deb", program)
    [package] = output.glob("*.deb")
    return package


class Site:
    """The network of a check's machines. Create it once, inside the sandbox."""

    def __init__(self) -> None:
        # `ip netns` keeps its names there. The mount is private to the sandbox.
        mount_tmpfs(Path("/run"), "mode=0755")
        run("ip", "-batch", "-", stdin="link add name site type bridge\nlink set dev site up\n")

    @contextmanager
    def machines(self, count: int) -> Iterator[list[Machine]]:
        """Boots new machines with the addresses of the manual, from 10.0.0.1."""
        machines = [Machine(number) for number in range(1, count + 1)]
        try:
            yield machines
        except Failure:
            for machine in machines:
                print(f"== end of the journal of {machine.address}", machine.attempt("journalctl --lines=20").stdout, sep="\n")
            raise
        finally:
            for machine in machines:
                machine.remove()


class Machine:
    def __init__(self, number: int) -> None:
        self.number, self.address = number, f"10.0.0.{number}"
        self.name = f"machine{next(SERIALS)}"
        self.environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": HOME}
        self.create_files()
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", "name", self.name, "master", "site", "up", "type", "veth", "peer", "name", "eth0", "netns", self.name)
        setup = f"link set dev lo up\naddress add {self.address}/24 dev eth0\nlink set dev eth0 up\n"
        run("ip", "-netns", self.name, "-batch", "-", stdin=setup)
        self.boot()

    def create_files(self) -> None:
        mount_tmpfs(WORK / self.name, "mode=0755")
        upper, work, self.root = (WORK / self.name / name for name in ("upper", "work", "root"))
        disk = WORK / f"{self.name}-disk"
        for directory in (upper, work, self.root, disk):
            directory.mkdir()
        run("mount", "-t", "overlay", "-o", f"lowerdir=/,upperdir={upper},workdir={work}", "overlay", self.root)
        run("chroot", self.root, "sh", "-ec", f"{PREPARE}\nmkdir {HOME} {DISK}\necho {uuid.uuid4().hex} >/etc/machine-id")
        run("mount", "--bind", disk, self.path(DISK))

    def boot(self) -> None:
        cgroup = child_cgroups(f"boot{next(SERIALS)}")[0]
        cgroup.mkdir()
        join = ["sh", "-ec", 'echo 0 >"$0/cgroup.procs"; exec "$@"', str(cgroup), "nsenter", f"--net=/run/netns/{self.name}"]
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--cgroup", "--fork", "--kill-child", f"--wd={self.root}"]
        self.process = Process(self.name, *join, *unshare, "sh", "-ec", BOOT)

        def find_systemd() -> str | None:
            children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
            return next((child for child in children if Path(f"/proc/{child}/comm").read_text() == "systemd\n"), None)

        # Until systemd runs, its mount namespace may still show the host's files, so no command may enter it.
        self.pid = int(retry_until("systemd runs", lambda: self.process.poll() is not None or find_systemd()))
        self.process.require_running()
        self.enter = ["nsenter", f"--target={self.pid}", "--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup", "--root"]
        retry_until("the machine has booted", lambda: self.run("systemctl is-active multi-user.target"))

    def power_off(self) -> None:
        """Shuts down through systemd. Processes from `spawn` delay this, because systemd does not learn of their exit."""
        os.kill(self.pid, POWER_OFF)
        wait_until("the machine is off", lambda: self.process.poll() is not None)

    def crash(self) -> None:
        """Kills every process. The host's page cache survives, so this is not a power cut."""
        os.kill(self.pid, signal.SIGKILL)
        wait_until("the machine is off", lambda: self.process.poll() is not None)

    def remove(self) -> None:
        if self.process.poll() is None:
            self.crash()
        run("ip", "link", "delete", self.name)
        run("ip", "netns", "delete", self.name)
        run("umount", "--lazy", WORK / self.name)

    def command(self, script: str) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return [*self.enter, "env", "-i", f"--chdir={HOME}", *variables, "bash", "-ec", script]

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs shell commands as root, up to the first that fails."""
        done = attempt(*self.command(script))
        done.args = [f"{self.address}: {script}"]
        return done

    def run(self, script: str) -> str:
        done = self.attempt(script)
        require(done.returncode == 0, describe(done))
        return done.stdout.strip()

    def spawn(self, name: str, script: str) -> Process:
        return Process(f"{self.name}-{name}", *self.command(script))

    def path(self, path: str) -> Path:
        """A file of the machine, relative to `HOME`. The host cannot see the machine's /run and /tmp."""
        return self.root / Path(HOME, path).relative_to("/")

    def has(self, path: str) -> bool:
        return os.path.lexists(self.path(path))

    def install(self, package: Path, marker: str = "apt install ./holdfast_") -> None:
        """Installs or upgrades the package with the manual's command that contains `marker`."""
        self.run("rm -f ./*.deb")
        shutil.copy(package, self.path(package.name))
        self.run(documented(marker))

    def show(self, unit: str, name: str) -> str:
        """A property of a unit."""
        return self.run(f"systemctl show --value --property={name} {unit}")

    def require_unit(self, unit: str, **expected: str) -> None:
        found = {name: self.show(unit, name) for name in expected}
        require(found == expected, f"{unit} on {self.address} has {found}, expected {expected}")

    def wait_for_unit(self, unit: str, **expected: str) -> None:
        wait_until(f"{unit} on {self.address} has {expected}", lambda: all(self.show(unit, it) == expected[it] for it in expected))

    def edit(self, unit: str, drop_in: str) -> None:
        """Sets a unit's drop-in with `systemctl edit`, which needs a terminal."""
        self.path("drop-in").write_text(drop_in)
        self.run(f"SYSTEMD_EDITOR='cp drop-in' script --quiet --return --command 'systemctl edit {unit}' /dev/null")

    def wait_for_log(self, unit: str, text: str, options: str = "") -> None:
        wait_until(f"{unit} on {self.address} logs `{text}`", lambda: text in self.run(f"journalctl -u {unit} {options}"))
