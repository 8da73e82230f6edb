"""A cluster that serves ZooKeeper's client protocol, with faults. It must run inside a job's sandbox."""

import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from interop.etcd.members import WORK, require, run, spawn, wait_until
from interop.java_tools import JAVA

IS_HOLDFAST = bool(shutil.which("holdfast"))
# The digest of `super:test`.
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
# A member's other ports are at these distances from its client port. holdfast's native port takes the place of the election port.
PEER, ELECTION, NATIVE = 100, 200, 200
ZOOKEEPER_PROPERTIES = [
    "-Dzookeeper.extendedTypesEnabled=true",
    "-Dzookeeper.authProvider.2=org.apache.zookeeper.server.auth.X509AuthenticationProvider",
    "-Dzookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
    f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
    "-Dznode.container.checkIntervalMs=86400000",
    "-Dzookeeper.digest.enabled=false",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
    # The differential test makes these classes log a stack trace for every malformed request.
    *(f"-Dorg.slf4j.simpleLogger.log.org.apache.zookeeper.server.{name}RequestProcessor=off" for name in ("Prep", "Final")),
]
ZOOKEEPER_SETTINGS = [
    "tickTime=500",
    "initLimit=20",
    "syncLimit=8",
    "maxSessionTimeout=600000",
    "maxClientCnxns=0",
    "admin.enableServer=false",
]
HOLDFAST_FLAGS = [
    f"--zookeeper-super-digest={SUPER_DIGEST}",
    "--zookeeper-container-grace=24h",
    "--zookeeper-session-timeout-max=600s",
    "--slot-bytes=16MiB",
]


class Ensemble:
    """holdfast or ZooKeeper, with client ports from `port`. Neither deletes empty containers, which would depend on timing."""

    def __init__(self, size: int, port: int = 2181, is_holdfast: bool = IS_HOLDFAST, holdfast_flags: Sequence[str] = ()) -> None:
        self.is_holdfast, self.holdfast_flags = is_holdfast, [*HOLDFAST_FLAGS, *holdfast_flags]
        self.ports = [port + index for index in range(size)]
        self.client_ports = self.ports
        self.processes = [self.start(index) for index in range(size)]
        self.wait_until_serving()

    def addresses(self) -> list[str]:
        return [f"127.0.0.1:{port}" for port in self.client_ports]

    def native_addresses(self) -> list[str]:
        return [f"127.0.0.1:{port + NATIVE}" for port in self.ports]

    def start(self, index: int) -> subprocess.Popen[bytes]:
        name = f"{'holdfast' if self.is_holdfast else 'zookeeper'}-{self.ports[index]}"
        command = (self.holdfast_command if self.is_holdfast else self.zookeeper_command)(index, WORK / name)
        # Each member has its own user ID, by which `isolated` recognizes its packets. The capability preserves its access to files.
        user = [f"--reuid={self.ports[index]}", "--securebits=+no_setuid_fixup", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
        return spawn(name, "setpriv", *user, *command)

    def holdfast_command(self, index: int, data: Path) -> list[str]:
        peers = ",".join(f"{number}=127.0.0.1:{port + PEER}" for number, port in enumerate(self.ports, 1))
        member = [f"--id={index + 1}", f"--data={data}", f"--peers={peers}", f"--peer-listen=127.0.0.1:{self.ports[index] + PEER}"]
        listeners = [f"--listen={self.native_addresses()[index]}", f"--zookeeper-listen={self.addresses()[index]}"]
        return ["holdfast", "serve", *member, *listeners, *self.holdfast_flags]

    def zookeeper_command(self, index: int, data: Path) -> list[str]:
        settings = [*ZOOKEEPER_SETTINGS, f"dataDir={data}", "clientPortAddress=127.0.0.1", f"clientPort={self.client_ports[index]}"]
        if len(self.ports) > 1:
            settings += [f"server.{number}=127.0.0.1:{port + PEER}:{port + ELECTION}" for number, port in enumerate(self.ports, 1)]
        data.mkdir(exist_ok=True)
        (data / "myid").write_text(str(index + 1))
        (data / "zoo.cfg").write_text("\n".join(settings))
        main = ["-cp", os.environ["ZOOKEEPER_JARS"], "org.apache.zookeeper.server.quorum.QuorumPeerMain"]
        return [*JAVA, "-Xmx512m", *ZOOKEEPER_PROPERTIES, *main, str(data / "zoo.cfg")]

    def modes(self) -> list[str]:
        """The role of each member according to `srvr`, or an empty string for a member that does not serve."""

        def mode(port: int) -> str:
            with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=2) as connection:
                connection.sendall(b"srvr")
                if found := re.search(r"^Mode: (\w+)", connection.makefile().read(), re.MULTILINE):
                    return found[1]
            return ""

        return [mode(port) for port in self.client_ports]

    def wait_until_serving(self) -> int:
        """Waits until every member serves, and returns the index of the leader."""
        leaders: list[int] = []

        def is_serving() -> bool:
            modes = self.modes()
            leaders[:] = [index for index, mode in enumerate(modes) if mode in ("leader", "standalone")]
            return all(modes) and len(leaders) == 1 or self.has_exited()

        wait_until("all members serve", is_serving)
        require(not self.has_exited(), "a member has exited")
        return leaders[0]

    def has_exited(self) -> bool:
        return any(process.poll() is not None for process in self.processes)

    def kill(self, indexes: Sequence[int]) -> None:
        for index in indexes:
            self.processes[index].kill()
        for index in indexes:
            self.processes[index].wait()

    @contextmanager
    def killed(self, *indexes: int) -> Iterator[None]:
        self.kill(indexes)
        yield
        for index in indexes:
            self.processes[index] = self.start(index)
        self.wait_until_serving()

    @contextmanager
    def isolated(self, index: int) -> Iterator[None]:
        """Drops all packets between a member and its peers. Clients still reach the member."""
        own = self.ports[index]
        pairs = [pair for other in self.ports if other != own for pair in ((own, other), (other, own))]
        offsets = [PEER] if self.is_holdfast else [PEER, ELECTION]
        rules = [["uidrange", f"{source}-{source}", "dport", str(target + offset)] for source, target in pairs for offset in offsets]
        # A reply does not show to which user it goes, so the rules also name the other end of each established connection.
        for source, target in pairs:
            listing = run("ss", "--no-header", "--tcp", "--numeric", "--extended", "state", "established")
            for offset in offsets:
                ports = re.findall(rf":(\d+) +\S+:{target + offset} .*\buid:{source}\b", listing)
                rules += [["sport", str(target + offset), "dport", port] for port in ports]
        if "0:" in run("ip", "rule", "show", "pref", "0"):
            # The rule that delivers loopback packets must follow ours.
            run("ip", "rule", "add", "pref", "2", "lookup", "local")
            run("ip", "rule", "del", "pref", "0")
        for rule in rules:
            run("ip", "rule", "add", "pref", "1", *rule, "blackhole")
        yield
        for rule in rules:
            run("ip", "rule", "del", "pref", "1", *rule, "blackhole")

    def kill_leader(self, downtime_s: float = 3) -> None:
        with self.killed(self.wait_until_serving()):
            time.sleep(downtime_s)

    def replace(self, other: "Ensemble") -> None:
        """Stops `other`, and restarts this ensemble on its client ports."""
        other.kill(range(len(other.ports)))
        with self.killed(*range(len(self.ports))):
            self.client_ports = other.client_ports


@contextmanager
def paused(*processes: subprocess.Popen[bytes]) -> Iterator[None]:
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    yield
    for process in processes:
        process.send_signal(signal.SIGCONT)
