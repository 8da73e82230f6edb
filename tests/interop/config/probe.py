"""Finds out which clients a running server admits, by connecting to each of its sockets."""

import functools
import socket
import ssl
from collections.abc import Mapping
from dataclasses import dataclass

from harness.checks import TIMEOUT_S
from harness.processes import run

from interop.config.exposure import ANONYMOUS, PLAINTEXT, TLS_CLIENTS, Admission, Client, Exposure, Service
from interop.config.machine import ADDRESSES, Authority


@dataclass(frozen=True)
class Greeting:
    """A request, and the start of the reply that an admitted client gets."""

    request: bytes
    reply: bytes


def listening_ports() -> set[int]:
    """The TCP ports with a listening socket in this network namespace."""
    return {int(line.split()[3].rpartition(":")[2]) for line in run("ss", "--listening", "--tcp", "--numeric", "--no-header").splitlines()}


def observe(services: Mapping[int, Service], greetings: Mapping[Service, Greeting]) -> Exposure:
    """Tries every client at every address of each port in `services`.

    A service without a greeting is judged by its TLS handshake alone, and admits plaintext if it does not speak TLS.
    """
    found = set()
    for port, service in services.items():
        for address in filter(functools.partial(is_open, port=port), ADDRESSES):
            if greeting := greetings.get(service):
                clients = {client for client in (PLAINTEXT, *TLS_CLIENTS) if answers(address, port, client, greeting)}
            elif speaks_tls(address, port):
                clients = {client for client in TLS_CLIENTS if accepts_handshake(address, port, client)}
            else:
                clients = {PLAINTEXT}
            found |= {Admission(service, address, port, client) for client in clients}
    return frozenset(found)


@functools.cache
def context(client: Client) -> ssl.SSLContext:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    if client.authority:
        tls.load_cert_chain(*Authority(client.authority).identity("revoked" if client.is_revoked else "client"))
    return tls


def connect(address: str, port: int, client: Client) -> socket.socket:
    connection = socket.create_connection((address, port), timeout=TIMEOUT_S)
    return context(client).wrap_socket(connection) if client.has_tls else connection


def is_open(address: str, port: int) -> bool:
    try:
        connect(address, port, PLAINTEXT).close()
    except ConnectionRefusedError:
        return False
    return True


def answers(address: str, port: int, client: Client, greeting: Greeting) -> bool:
    try:
        with connect(address, port, client) as connection, connection.makefile("rb") as reader:
            connection.sendall(greeting.request)
            return reader.read(len(greeting.reply)) == greeting.reply
    except ssl.SSLError, ConnectionError:
        return False


def speaks_tls(address: str, port: int) -> bool:
    """Whether the server answers a ClientHello with a handshake or an alert."""
    outgoing = ssl.MemoryBIO()
    try:
        context(ANONYMOUS).wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    except ssl.SSLWantReadError:
        pass
    try:
        with connect(address, port, PLAINTEXT) as connection, connection.makefile("rb") as reader:
            connection.sendall(outgoing.read())
            connection.shutdown(socket.SHUT_WR)
            return reader.read(2) in (b"\x16\x03", b"\x15\x03")
    except TimeoutError:
        raise
    except OSError:
        return False


def accepts_handshake(address: str, port: int, client: Client) -> bool:
    """In TLS 1.3 the alert for a rejected certificate follows the handshake, so this reads until the server closes."""
    try:
        connection = connect(address, port, client)
    except ssl.SSLError, ConnectionError:
        return False
    with connection:
        try:
            # The method of the TLS socket would also discard the TLS state.
            socket.socket.shutdown(connection, socket.SHUT_WR)
        except OSError:
            pass
        try:
            while connection.recv(4096):
                pass
        except ssl.SSLError as error:
            return "ALERT" not in (error.reason or "") or "DECODE" in error.reason
        except ConnectionError:
            pass
        return True
