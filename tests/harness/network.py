"""Free addresses, HTTP probes and certificates."""

import functools
import itertools
import json
import os
import random
import re
import socket
import urllib.request
from contextlib import suppress
from pathlib import Path

from harness.processes import WORK, run

# A group of servers, or `holdfast dev`, uses this many ports from its base port.
PORT_SPAN = 60
# Below the ephemeral range, so that no outgoing connection takes the port of a server that is restarting.
_BASE_PORTS = range(20_000, 32_000, PORT_SPAN)
_CANDIDATES = itertools.cycle(random.sample(_BASE_PORTS, len(_BASE_PORTS)))


def private_host(network: int = 196) -> str:
    """A loopback address derived from the process ID, so that concurrent tests do not collide. All such addresses have one length."""
    return f"127.{network}.{100 + os.getpid() // 150 % 150}.{100 + os.getpid() % 150}"


def free_base_port(host: str = "127.0.0.1") -> int:
    """The first of `PORT_SPAN` free ports. Successive calls return different ranges, even if the earlier ones are not bound yet."""
    while True:
        base = next(_CANDIDATES)
        with suppress(OSError):
            for port in range(base, base + PORT_SPAN):
                socket.create_server((host, port)).close()
            return base


def fetch(url: str, body: object = None) -> str:
    """The response to a GET request, or to a POST request with `body` as JSON."""
    with urllib.request.urlopen(url, None if body is None else json.dumps(body).encode(), timeout=10) as response:
        return str(response.read().decode())


def metric(exposition: str, series: str) -> float:
    """The value of a series in Prometheus's text format, or 0 if there is none."""
    found = re.search(rf"^{re.escape(series)} (\S+)$", exposition, re.MULTILINE)
    return float(found[1]) if found else 0


@functools.cache
def certificates() -> Path:
    """A directory of the sandbox with ca.crt, and with server.crt and client.crt and their keys, both for 127.0.0.1 and 127.0.0.2.

    They also name the Service address of the Kubernetes API, through which pods reach it.
    """
    directory = WORK / "certificates"
    directory.mkdir()
    create = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-noenc", "-days", "2"]
    signed = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    signed += ["-addext", "subjectAltName=IP:127.0.0.1,IP:127.0.0.2,IP:10.78.0.1", "-addext", "extendedKeyUsage=serverAuth,clientAuth"]
    for name, flags in {"ca": [], "server": signed, "client": signed}.items():
        run(*create, *flags, "-subj", f"/O=system:masters/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt", cwd=directory)
    return directory


def client_tls_flags(prefix: str = "") -> list[str]:
    """The flags with which etcdctl or holdfast presents the client certificate of `certificates`."""
    files = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}
    return [f"--{prefix}{flag}={certificates() / file}" for flag, file in files.items()]
