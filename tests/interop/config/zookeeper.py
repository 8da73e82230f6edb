"""Checks `holdfast config from-zookeeper` against ZooKeeper.

ZooKeeper's start script runs with a stand-in for `java`, which records its arguments. `zookeeper_oracle/` passes them to ZooKeeper's
configuration classes.
"""

import functools
import ipaddress
import os
import random
import re
import shutil
import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import parse_qs, quote_plus

from harness.checks import require, wait_until
from harness.processes import WORK, Process, attempt, run

from interop.config import probe
from interop.config.differential import Case, Meaning, System, main
from interop.config.exposure import ANONYMOUS, PLAINTEXT, TLS_CLIENTS, Admission, Client, Exposure, Service, admissions, covered
from interop.config.machine import AUTHORITIES, HOSTS, Authority
from interop.config.translation import Translation
from interop.config.zookeeper_cases import STORE_PASSWORD, Server, key_store, trust_store
from interop.java_tools import JAVA, OPTIONS

# The oracle's fields.
Report = dict[str, list[str]]

MAIN = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
STAND_IN = WORK / "stand-in"
RECORDER = """#!/bin/sh
printf '%s\\0' java "$@" > proc/cmdline
printf '%s\\0' "JAVA_TOOL_OPTIONS=$JAVA_TOOL_OPTIONS" "_JAVA_OPTIONS=$_JAVA_OPTIONS" > proc/environ
"""
# A request for a new session, and the length and protocol version of its reply.
CONNECT = probe.Greeting(struct.pack(">iiqiqi16s?", 45, 0, 0, 30_000, 0, 16, b"", False), struct.pack(">ii", 37, 0))
SIDES = {"client": "ssl", "peer": "ssl.quorum"}


@functools.cache
def prepare_files() -> None:
    """Creates the stand-in for `java`, and the key stores and trust stores."""
    java = STAND_IN / "bin" / "java"
    java.parent.mkdir(parents=True)
    java.write_text(RECORDER)
    java.chmod(0o755)
    for authority in AUTHORITIES[:2]:
        pem = key_store(authority, "pem")
        pem.write_text("".join(path.read_text() for path in authority.identity("server")))
        run("openssl", "pkcs12", "-export", "-in", pem, "-out", key_store(authority, "p12"), "-passout", f"pass:{STORE_PASSWORD}")
        store = ["-keystore", str(trust_store(authority)), "-storepass", STORE_PASSWORD]
        run("keytool", "-importcert", "-noprompt", "-alias", authority.name, "-file", authority.ca, *store)


def start_command(server: Server, **variables: str) -> list[str]:
    """Runs the start script with no variables other than the service's."""
    variables |= {"PATH": os.environ["PATH"], "ZOO_LOG_DIR": "logs", "ZOOPIDFILE": "pid", **server.environment}
    script = f"{os.environ['ZOOKEEPER_SCRIPTS']}/zkServer.sh"
    return ["env", "-i", *map("=".join, variables.items()), "bash", script, "--config", str(server.conf), "start-foreground"]


def recorded_input(directory: Path) -> str | None:
    """The oracle's input for the recorded command line; None if the JVM would not start ZooKeeper."""
    if not (directory / "proc/cmdline").exists():
        return None
    words = (directory / "proc/cmdline").read_bytes().decode().split("\0")[1:-1]
    del words[words.index("-cp") : words.index("-cp") + 2]
    first, last = (it.partition("=")[2].split() for it in (directory / "proc/environ").read_text().split("\0")[:-1])
    options = [*first, *words[:-2], *last]
    if words[-2] != MAIN or not all(it.startswith("-") for it in options):
        return None
    return " ".join(map(quote_plus, [words[-1], *(it[2:] for it in options if it.startswith("-D"))]))


def is_set(report: Report, name: str) -> bool:
    return report.get(name) == ["true"]


def tls_clients(report: Report, side: str) -> frozenset[Client]:
    """With revocation checks, this assumes that the distribution points serve the lists of the machine's CAs."""
    mode, authorities = report[f"{side}.certificates"][0], report.get(f"{side}.authorities", [])
    if is_set(report, f"{side}.lacksProvider"):
        authorities = []
    has_checks = is_set(report, f"{side}.crl") or is_set(report, f"{side}.ocsp")
    verified = frozenset(it for it in TLS_CLIENTS if it.authority in authorities and not (has_checks and it.is_revoked))
    return {"NEED": verified, "WANT": verified | {ANONYMOUS}, "NONE": TLS_CLIENTS}[mode]


def exposure(report: Report) -> Exposure | None:
    """None if the server cannot bind one of its addresses."""
    plain = frozenset({PLAINTEXT})
    secure = tls_clients(report, "client") if "client.keys" in report else frozenset()
    peers = tls_clients(report, "peer") if "peer.keys" in report else plain
    peers = frozenset() if is_set(report, "peer.saslRequired") else peers | plain if is_set(report, "peer.unified") else peers
    ports: dict[str, tuple[Service, frozenset[Client]]] = {
        "plain": ("client", plain | secure if is_set(report, "client.unified") else plain),
        "secure": ("client", secure),
        "quorum": ("peer", peers),
        "election": ("peer", peers),
        "metrics": ("metrics", plain),
    }
    found: Exposure = frozenset()
    for name, (service, clients) in ports.items():
        for host, _, port in (it.rpartition(":") for it in report.get(name, [])):
            addresses = covered(host, is_dual_stack=True)
            if is_set(report, "ipv4Only"):
                # The oracle's JVM has IPv6, so it shows the default wildcard as either family.
                addresses = [it for it in addresses if ipaddress.ip_address(it).version == 4]
            if not addresses:
                return None
            found |= admissions(service, addresses, int(port), clients)
    return found


def is_serving(meaning: Meaning) -> bool:
    """Whether all ports are open, and the server opens sessions."""
    if not {it.port for it in meaning.exposure} <= probe.listening_ports():
        return False
    first = min(it for it in meaning.exposure if it.service == "client")
    # A starting ZooKeeper may never answer a connection, so each attempt has a short timeout.
    with (
        suppress(OSError),
        socket.create_connection((first.address, first.port), timeout=5) as plain,
        probe.context(first.client).wrap_socket(plain) if first.client.has_tls else plain as connection,
    ):
        connection.sendall(CONNECT.request)
        return connection.recv(len(CONNECT.reply)) == CONNECT.reply
    return False


class ZooKeeper(System):
    command = "from-zookeeper"
    translated_share_min = 0.7
    greetings = node_greetings = {"client": CONNECT}  # noqa: RUF012

    def generate(self, rng: random.Random, directory: Path) -> Case:
        prepare_files()
        server = Server(rng, directory)
        (directory / "proc").mkdir()
        attempt(*start_command(server, JAVA_HOME=str(STAND_IN)), cwd=directory, errors="replace")
        with suppress(FileNotFoundError):
            (directory / "proc/ps").write_bytes((directory / "proc/cmdline").read_bytes().replace(b"\0", b" ") + b"\n")
        return Case(directory, server.arguments, must_translate=server.is_ordinary, details=server)

    def interpret(self, cases: Sequence[Case]) -> list[list[Meaning]]:
        inputs = [recorded_input(case.directory) for case in cases]
        oracle = [*JAVA, "-Dorg.slf4j.simpleLogger.defaultLogLevel=off", "-cp", os.environ["ZOOKEEPER_JARS"], "Oracle"]
        replies = iter(run(*oracle, stdin="".join(f"{line}\n" for line in inputs if line), timeout_s=None).splitlines())
        meanings = []
        for case, line in zip(cases, inputs, strict=True):
            report = parse_qs(next(replies), keep_blank_values=True) if line else {"error": []}
            for side, setting in (("client", "zookeeper_tls_crl"), ("peer", "tls_crl")):
                for name in report.get(f"{side}.authorities", []):
                    case.details.use_list(setting, Authority(name))
            has_tls = "secure" in report or is_set(report, "client.unified")
            if not has_tls or report.get("client.certificates") == ["NONE"]:
                case.details.drop_list("zookeeper_tls_crl")
            found = None if "error" in report else exposure(report)
            meanings.append([] if found is None else [Meaning(found, report)])
        return meanings

    def differences(self, case: Case, meaning: Meaning, translation: Translation) -> Iterator[str]:
        report, get = meaning.details, translation.settings.get
        is_ensemble, shift = "id" in report, int(translation.has_note("server.0", "raised"))
        is_observer = report.get("role") == ["OBSERVER"]
        members = {int(it) + shift for it in report.get("voters", []) + report.get("id", [])}
        users = (case.directory / "users").read_text(encoding="utf-8").splitlines() if get("zookeeper_sasl_users") else []
        timeouts = [get(f"zookeeper_session_timeout_{end}", "").removesuffix("ms") for end in ("min", "max")]
        pairs = {
            "members": (members, {int(it) for it in re.findall(r"(\d+)=", get("peers", ""))}),
            "ID": ([str(int(it) + shift) for it in report.get("id", [])], [get("id")] if get("peers") else []),
            "observer": (is_observer, get("join") == "true"),
            "required SASL": (is_set(report, "enforced"), get("zookeeper_require_sasl") == "true"),
            "digest scheme": (is_set(report, "digest"), True),
            "SASL users": (sorted(report.get("users", [])), sorted(users)),
            "session timeouts": (report["timeouts"], timeouts),
        }
        yield from (f"{name}: the source has {source}, the node {node}" for name, (source, node) in pairs.items() if source != node)
        if is_set(report, "enforced") and not is_ensemble and not get("tls_ca") and not translation.has_note("listen", "requires SASL"):
            yield "the native port bypasses the required SASL"
        if get("zookeeper_servers") and not is_ensemble:
            yield "the node publishes servers, unlike the standalone source"
        if users and get("zookeeper_sasl_superuser", "none") not in report.get("superusers", ["none"]):
            yield f"the superusers of the source are {report.get('superusers')}"
        for side, setting in (("client", "zookeeper_tls_cert"), ("peer", "tls_cert")):
            is_announced = translation.has_note(f"{SIDES[side]}.keyStore.location")
            if get(setting) and get(setting) not in report.get(f"{side}.keys", [get(setting)]) and not is_announced:
                yield f"{setting} is not the source's {report[f'{side}.keys']}"

    def is_expected(self, added: Admission, meaning: Meaning, translation: Translation) -> bool:
        """The native and peer ports of a single node are on loopback, and as protected as its least protected client port."""
        clients = {it.client for it in meaning.exposure if it.service == "client"}
        is_own = added.address == "127.0.0.1" and (added.service, added.port) in (("native", 7400), ("peer", 7410))
        return is_own and "id" not in meaning.details and (added.client in clients or bool(clients & {PLAINTEXT, ANONYMOUS}))

    def is_announced(self, lost: Admission, meaning: Meaning, translation: Translation) -> bool:
        report, has_note = meaning.details, translation.has_note
        if lost.service == "metrics":
            return False
        if lost.client.authority and has_note(f"{SIDES[lost.service]}.trustStore.location"):
            return True
        if lost.client.is_revoked and translation.settings.keys() & {"tls_crl", "zookeeper_tls_crl"}:
            # The operator has set a list, which may cover both ports.
            return True
        if lost.service == "client":
            return has_note("myid")
        is_election = any(it.endswith(f":{lost.port}") for it in report["election"])
        is_second = len(report["quorum"]) > 1 and has_note(f"server.{report['id'][0]}", "first address")
        # ZooKeeper's plaintext peers also accept TLS with `portUnification`.
        is_optional_tls = lost.client.has_tls and is_set(report, "peer.unified") and "tls_cert" not in translation.settings
        settings = ("portUnification", "quorum.auth.enableSasl", "ssl.quorum.clientAuth")
        return is_election or is_second or is_optional_tls or any(map(has_note, settings))

    def can_run(self, case: Case, meaning: Meaning, translation: Translation) -> bool:
        """A server needs its quorum and its files. The probes know neither distribution points nor the peers' protocol."""
        report = meaning.details
        files = [value for name, value in translation.settings.items() if name.endswith(("tls_cert", "tls_ca"))]
        unseen = ("client.crl", "peer.crl", "peer.sasl", "peer.unified")
        return (
            report.get("voters") == report.get("id")
            and all(map(os.path.exists, files))
            and not any(is_set(report, name) for name in unseen)
            and case.must_translate
            # The first case that is eligible runs, so this raises the share of TLS in the sample.
            and (bool(files) or int(case.directory.name) % 4 == 0)
        )

    @contextmanager
    def running(self, case: Case, meaning: Meaning) -> Iterator[None]:
        # JMX and the AdminServer open ports that have no counterpart.
        options = " ".join([*OPTIONS, "-Dzookeeper.admin.enableServer=false"])
        command = start_command(case.details, CLASSPATH=os.environ["ZOOKEEPER_JARS"], JMXDISABLE="true", JDK_JAVA_OPTIONS=options)
        server = Process("zookeeper", *command, directory=case.directory)
        try:
            wait_until("ZooKeeper serves clients", lambda: server.poll() is not None or is_serving(meaning), 180)
            require(server.poll() is None, f"ZooKeeper exited with {server.returncode}:\n{server.output()[-4000:]}")
            yield
        finally:
            server.kill()
            shutil.rmtree(case.directory / "data/version-2", ignore_errors=True)


if __name__ == "__main__":
    HOSTS["dual"] = ("192.0.2.2", "2001:db8::1")
    main(ZooKeeper())
