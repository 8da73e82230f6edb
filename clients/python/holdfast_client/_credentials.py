"""TLS configuration and credentials: CA and client certificates, and a password or token."""

from __future__ import annotations

import codecs
import io
import ipaddress
import os
import ssl
from typing import NamedTuple

from ._codec import codec_of
from ._platform import split_endpoint
from .errors import Code

Path = str | os.PathLike[str] | None

PASSWORD = 1
TOKEN = 2
"""`PASSWORD` and `TOKEN` are the tags of the extension fields that carry credentials in the `Hello` message."""

SECRET_LENGTH_MAX = 64 * 1024


class _Password(NamedTuple):
    user: str
    password: str


class _Token(NamedTuple):
    token: str


class Credentials:
    """A client's TLS files and its password or token. Changed files are reloaded for new connections."""

    def __init__(self, cacert: Path, cert: Path, key: Path, user: str | None, password: str | None, token: str | None) -> None:
        """Missing arguments default to the same environment variables as in the CLI."""
        self._cacert = cacert or os.environ.get("HOLDFAST_CACERT") or None
        self._cert = cert or os.environ.get("HOLDFAST_CERT") or None
        self._key = key or os.environ.get("HOLDFAST_KEY") or None
        self._stamp: list[tuple[int, int, int]] = []
        self._context: ssl.SSLContext | None = None
        self._named = (user, password, token)
        self._login = _login(*self._named, reread=False)
        if (self._cert is None) != (self._key is None):
            raise ValueError("cert and key must be specified together")
        if self._cert and not self._cacert:
            raise ValueError("cert and key require cacert, the CA certificate file that verifies the nodes")
        self.context()

    def context(self) -> ssl.SSLContext | None:
        """The TLS context for a new connection, or `None` if TLS is off."""
        if not self._cacert:
            return None
        try:
            files = [os.stat(file) for file in (self._cacert, self._cert, self._key) if file]
            stamp = [(file.st_ino, file.st_mtime_ns, file.st_size) for file in files]
            if self._context is None or stamp != self._stamp:
                self._context, self._stamp = self._read(), stamp
        except OSError:
            # A certificate renewal replaces the certificate and the key one after the other. Keep the old TLS context until the two
            # files match. This handler also catches `SSLError`, which is an `OSError`.
            if self._context is None:
                raise
        return self._context

    def _read(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self._cacert)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Trust every certificate in the file, as the nodes do. The default flags accept an intermediate CA as the trust anchor, but
        # their strict mode rejects a CA without a key usage extension.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if self._cert:
            context.load_cert_chain(self._cert, self._key)
        return context

    def login(self, address: str) -> bytes:
        """Returns the encoded credentials for the handshake with `address`. Without TLS, only loopback addresses get credentials."""
        if not self._cacert and not _is_on_this_machine(address):
            return b""
        try:
            self._login = _login(*self._named, reread=True)
        except OSError, ValueError:
            pass  # The secret file is being replaced or is a pipe. Keep the previous secret.
        return self._login


def _login(user: str | None, password: str | None, token: str | None, *, reread: bool) -> bytes:
    if user is None and token is None:
        user = os.environ.get("HOLDFAST_USER") or None
        token = _first_line("HOLDFAST_TOKEN_FILE", reread) if user is None else None
    if token is not None:
        return _extension(TOKEN, _Token(token.strip()))
    if user is None:
        return b""
    password = password if password is not None else _first_line("HOLDFAST_PASSWORD_FILE", reread)
    if password is None:
        raise ValueError(f"no password for user {user}; pass password or set HOLDFAST_PASSWORD_FILE")
    return _extension(PASSWORD, _Password(user, password))


def _first_line(variable: str, reread: bool) -> str | None:
    path = os.environ.get(variable)
    if not path:
        return None
    if reread and not os.path.isfile(path):
        raise ValueError(f"{path} is not a regular file, so it can be read only once")
    try:
        line = _read_line(path)
    except UnicodeError:
        raise ValueError(f"{path} is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8") from None
    if not line or (variable == "HOLDFAST_TOKEN_FILE" and line.isspace()):
        raise ValueError(f"{path}: the first line is empty; it must contain the password or token")
    return line


def _read_line(path: str) -> str:
    """Returns the first line of a file, which may be a pipe that stays open. Windows PowerShell writes UTF-16 with a byte order mark."""
    with open(path, "rb") as file:
        start = file.peek()
        is_utf_16 = start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        with io.TextIOWrapper(file, "utf-16" if is_utf_16 else "utf-8-sig") as text:
            line = text.readline(SECRET_LENGTH_MAX).removesuffix("\n")
    # UTF-16 without a mark is often valid UTF-8, and its zero bytes may all follow the first newline byte.
    if "\0" in line or (b"\0" in start and not is_utf_16):
        raise UnicodeError("the text has zero bytes")
    return line


def _extension(tag: int, fields: _Password | _Token) -> bytes:
    data = bytearray()
    codec_of(type(fields)).write(data, fields)
    return tag.to_bytes(2, "little") + len(data).to_bytes(4, "little") + data


def _is_on_this_machine(address: str) -> bool:
    host, _ = split_endpoint(address)
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def code_of(problem: BaseException | None) -> Code:
    """The error code for a failed connection: `UNAUTHENTICATED` if TLS failed, otherwise `UNAVAILABLE`."""
    if isinstance(problem, ssl.SSLError) and not isinstance(problem, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        return Code.UNAUTHENTICATED
    return Code.UNAVAILABLE
