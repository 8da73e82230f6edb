"""Starts holdfast from etcd's flags. `holdfast config from-etcd` translates them; the shim answers no request.

usage: shim.py HOLDFAST STATE_DIRECTORY [ETCD_FLAG...]

The process becomes holdfast, so that signals reach the server itself. A child prints the line that etcd logs when it is ready.
The shim adds only what a test cluster needs: private addresses, the IDs of members that join, and generated certificates.
"""

import fcntl
import os
import socket
import subprocess
import sys
import time
import tomllib
from pathlib import Path

VERSION = "3.7.4"
READY_LINE = "ready to serve client requests"
# etcd has no counterpart of the native port, nor by default of the metrics port. They get the client port's number on these addresses.
NATIVE_HOST, METRICS_HOST = "127.0.0.2", "127.0.0.3"
# The longest time that a new member waits for its peers to listen; a test may start them later or never.
PEER_WAIT_S = 5
# The suites use JWTs as the only login, a CA without --client-cert-auth, no gateway, and client certificates without TLS between peers.
ACCEPTED_WEAKER = "auth-token,client-cert-auth,enable-grpc-gateway,listen-peer-urls"

Flags = dict[str, str]


def parse(arguments: list[str]) -> Flags:
    flags: Flags = {}
    while arguments:
        name, equals, value = arguments.pop(0).lstrip("-").partition("=")
        if not equals:
            value = arguments.pop(0) if arguments and not arguments[0].startswith("-") else "true"
        flags[name] = value
    return flags


def address(urls: str) -> str:
    """The host and port of the first URL."""
    return urls.split(",")[0].partition("://")[2]


def has_data(directory: str) -> bool:
    data = Path(directory)
    return data.is_dir() and any(data.iterdir())


def membership(flags: Flags, state: Path) -> Flags:
    """Numbers the initial members from 1. A member that joins gets the next ID, as MemberAdd has reserved it."""
    own = address(flags["initial-advertise-peer-urls"])
    peers = [address(member.partition("=")[2]) for member in flags["initial-cluster"].split(",")]
    is_joining = flags.get("initial-cluster-state", "new") == "existing"
    if not has_data(flags["data-dir"]):
        if is_joining:
            highest = max(int(path.read_text()) for peer in peers if (path := state / f"{peer}.id").exists())
            (state / f"{own}.id").write_text(str(highest + 1))
        else:
            # etcd's tests isolate the first member by blocking its incoming connections. In holdfast the lower ID connects to the
            # higher one, so the first member gets the highest ID.
            for number, peer in enumerate(reversed(peers), 1):
                (state / f"{peer}.id").write_text(str(number))
    ids = {peer: (state / f"{peer}.id").read_text() for peer in peers}
    return {"id": ids[own], "peers": ",".join(f"{number}={peer}" for peer, number in ids.items()), "join": str(is_joining).lower()}


def generated_certificate(state: Path) -> tuple[str, str, str]:
    """A certificate for localhost, its key and its CA, in place of the self-signed certificates that etcd generates."""
    ca, ca_key, certificate, key = (str(state / name) for name in ("ca.crt", "ca.key", "auto.crt", "auto.key"))
    if not os.path.exists(certificate):
        create = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-noenc"]
        subprocess.run([*create, "-subj", "/CN=ca", "-keyout", ca_key, "-out", ca], check=True, capture_output=True)
        create += [
            "-CA",
            ca,
            "-CAkey",
            ca_key,
            "-addext",
            "basicConstraints=CA:FALSE",
            "-addext",
            "subjectAltName=DNS:localhost,IP:127.0.0.1",
        ]
        subprocess.run([*create, "-subj", "/CN=member", "-keyout", key, "-out", certificate], check=True, capture_output=True)
    return certificate, key, ca


def translate(holdfast: str, flags: Flags, state: Path) -> Path:
    """Writes the member's configuration file, and returns its path."""
    if flags.pop("auto-tls", None):
        flags["cert-file"], flags["key-file"], _ = generated_certificate(state)
    if flags.pop("peer-auto-tls", None):
        flags["peer-cert-file"], flags["peer-key-file"], flags["peer-trusted-ca-file"] = generated_certificate(state)
    port = address(flags["listen-client-urls"]).rpartition(":")[2]
    # Small log files keep the data directories, which are on tmpfs, small.
    own = {"data": flags["data-dir"], "slot_bytes": "16MiB", "listen": f"{NATIVE_HOST}:{port}", "metrics_listen": f"{METRICS_HOST}:{port}"}
    options = [f"--set={key}={value}" for key, value in (own | membership(flags, state)).items()]
    command = [holdfast, "config", "from-etcd", f"--accept-weaker={ACCEPTED_WEAKER}", *options]
    result = subprocess.run(
        [*command, "--", *(f"--{name}={value}" for name, value in flags.items())], check=False, capture_output=True, text=True
    )
    if result.returncode != 0:
        sys.exit(f"shim: {result.stderr}")
    file = state / f"{port}.toml"
    file.write_text(result.stdout)
    return file


def is_ready(metrics_address: str) -> bool:
    host, _, port = metrics_address.rpartition(":")
    try:
        with socket.create_connection((host, int(port)), timeout=5) as connection:
            connection.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            return connection.recv(64).startswith(b"HTTP/1.1 200")
    except OSError:
        return False


def is_listening(record: Path) -> bool:
    """Whether a member accepts connections at the address in the file `record`."""
    try:
        host, _, port = record.read_text().rpartition(":")
        socket.create_connection((host, int(port)), timeout=1).close()
    except OSError, ValueError:
        return False
    return True


def wait_for_higher_ids(settings: Flags, state: Path) -> None:
    """Delays the first start of a member behind a peer proxy until the members that it dials are listening.

    etcd's proxy leaves a connection hanging if the member behind it is not listening yet. That member then dials in the opposite
    direction, which bypasses its proxy, so a test can no longer isolate it.
    """
    peers = dict(peer.split("=") for peer in settings["peers"].split(","))
    own = peers[settings["id"]]
    if own.rpartition(":")[2] == settings["peer_listen"].rpartition(":")[2] or has_data(settings["data"]):
        return
    (state / f"{own}.listen").write_text(settings["peer_listen"])
    higher = [state / f"{peer}.listen" for number, peer in peers.items() if int(number) > int(settings["id"])]
    deadline = time.monotonic() + PEER_WAIT_S
    while not all(map(is_listening, higher)) and time.monotonic() < deadline:
        time.sleep(0.02)


def announce_readiness(server: int, metrics_address: str) -> None:
    while os.getppid() == server:
        if is_ready(metrics_address):
            print(READY_LINE, file=sys.stderr, flush=True)
            return
        time.sleep(0.02)


def main() -> None:
    holdfast, state, flags = sys.argv[1], Path(sys.argv[2]), parse(sys.argv[3:])
    if "version" in flags:
        print(f"etcd Version: {VERSION}")
        return
    # The members of a cluster start concurrently and share the state directory.
    with (state / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        file = translate(holdfast, flags, state)
    values = tomllib.loads(file.read_text())
    settings = {key: ",".join(value) if isinstance(value, list) else str(value) for key, value in values.items()}
    wait_for_higher_ids(settings, state)
    server = os.getpid()
    if os.fork() == 0:
        announce_readiness(server, settings["metrics_listen"])
        return
    os.execv(holdfast, [holdfast, "serve", "--config", str(file)])


if __name__ == "__main__":
    main()
