"""The client accepts the same CA files and secret files as the command line."""

import os
import shutil
import ssl
import subprocess
import tempfile
import threading
import unittest
from contextlib import suppress
from unittest import mock

from support import (
    missing,
)

from holdfast_client._credentials import Credentials


class InDirectory(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.directory)

    def path(self, name: str) -> str:
        return os.path.join(self.directory, name)

    def write(self, name: str, content: bytes) -> str:
        with open(self.path(name), "wb") as file:
            file.write(content)
        return self.path(name)


class CertificateAuthorities(InDirectory):
    def setUp(self) -> None:
        super().setUp()
        if not shutil.which("openssl"):
            raise missing("openssl")
        self.write("config", b"[req]\ndistinguished_name=name\n[name]\n[ca]\nbasicConstraints=CA:true\n[node]\nsubjectAltName=DNS:node\n")
        self.issue("root", "ca", None)

    def issue(self, name: str, section: str, issuer: str | None) -> None:
        """Creates a certificate without the key usage extension, as a plain `openssl req -x509` does."""
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -subj /CN={name}"
        signer = f"-CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial" if issuer else f"-signkey {name}.key"
        for command in (
            f"req -new -config config {key} -out request",
            f"x509 -req -in request {signer} -days 2 -extfile config -extensions {section} -out {name}.crt",
        ):
            subprocess.run(["openssl", *command.split()], cwd=self.directory, check=True, capture_output=True)

    def handshake(self, authority: str) -> None:
        trusting = Credentials(self.path(f"{authority}.crt"), None, None, None, None, None).context()
        assert trusting
        serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        serving.load_cert_chain(self.path("node.crt"), self.path("node.key"))
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = trusting.wrap_bio(to_client, to_server, server_hostname="node")
        for side in (client, serving.wrap_bio(to_server, to_client, server_side=True)):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        client.do_handshake()

    def test_intermediate_ca_is_trusted_without_its_root(self) -> None:
        self.issue("intermediate", "ca", "root")
        self.issue("node", "node", "intermediate")
        self.handshake("intermediate")

    def test_root_without_key_usage_is_trusted(self) -> None:
        # Regression: with the default verification flags, the TLS handshake failed with "CA cert does not include key usage extension".
        self.issue("node", "node", "root")
        self.handshake("root")

    def test_certificate_of_another_ca_is_rejected(self) -> None:
        self.issue("other", "ca", None)
        self.issue("node", "node", "other")
        self.assertRaises(ssl.SSLCertVerificationError, self.handshake, "root")


class SecretFiles(InDirectory):
    def login(self, content: bytes, user: str = "") -> bytes:
        path = self.write("secret", content)
        with mock.patch.dict(os.environ, HOLDFAST_USER=user, HOLDFAST_TOKEN_FILE=path, HOLDFAST_PASSWORD_FILE=path):
            return Credentials(None, None, None, None, None, None).login("127.0.0.1:1")

    def test_token_is_trimmed_but_a_password_is_not(self) -> None:
        # Regression: a valid token was rejected if its file had a trailing space.
        self.assertEqual(self.login(b" token \t\r\n"), self.login(b"token"))
        self.assertTrue(self.login(b" password \n", "app").endswith(b" password "))

    def test_pipe_is_read_once(self) -> None:
        # Regression: each connection reopened the pipe, and blocked beyond the timeout because no writer was left.
        os.mkfifo(path := self.path("pipe"))
        threading.Thread(target=self.write, args=("pipe", b"token\n"), daemon=True).start()
        with mock.patch.dict(os.environ, HOLDFAST_USER="", HOLDFAST_TOKEN_FILE=path):
            credentials = Credentials(None, None, None, None, None, None)
            with mock.patch("builtins.open", side_effect=AssertionError("the pipe was reopened")):
                self.assertTrue(credentials.login("127.0.0.1:1").endswith(b"token"))

    def test_byte_order_mark_selects_the_encoding(self) -> None:
        # Regression: a file from Windows PowerShell raised UnicodeDecodeError. In UTF-16, one byte of the last character is a newline.
        for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
            with self.subTest(encoding):
                self.assertTrue(self.login("\ufeffpässword上\r\nmore\r\n".encode(encoding), "app").endswith("\0pässword上".encode()))

    def test_utf_16_without_a_byte_order_mark_is_refused(self) -> None:
        # In little-endian order, the third secret starts with the bytes of the line "-N".
        for secret in ("password", "pässword\r\n", "中上\n"):
            for encoding in ("utf-16-le", "utf-16-be", "utf-32"):
                with self.subTest(secret=secret, encoding=encoding):
                    self.assertRaisesRegex(ValueError, "UTF-16 with a byte order mark; save", self.login, secret.encode(encoding), "app")

    def test_pipe_that_stays_open_yields_its_first_line(self) -> None:
        os.mkfifo(path := self.path("pipe"))
        with open(path, "r+b", buffering=0) as pipe, mock.patch.dict(os.environ, HOLDFAST_USER="", HOLDFAST_TOKEN_FILE=path):
            for encoding in ("utf-8", "utf-16"):
                pipe.write("token\r\n".encode(encoding))
                self.assertTrue(Credentials(None, None, None, None, None, None).login("127.0.0.1:1").endswith(b"token"))

    def test_undecodable_file_is_named_with_the_remedy(self) -> None:
        self.assertRaisesRegex(ValueError, "secret is neither .* save the file as UTF-8", self.login, b"p\xe4ssword\n", "app")
