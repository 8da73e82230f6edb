"""TLS and authentication, against a dedicated node."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import tempfile
import unittest
from typing import Any
from unittest import mock

from support import TIMEOUT, cluster, extra

from holdfast_client import Client, Code, HoldfastError, aio
from holdfast_client._credentials import Credentials


class TlsNode:
    """A node with TLS that listens for clients on `port` and for peers on the next port."""

    def __init__(self, port: int = 19521) -> None:
        self.program = cluster().program
        self.dir = tempfile.mkdtemp(prefix="secured-", dir=os.path.dirname(cluster().data))
        self.endpoint = f"{cluster().address}:{port}"
        for kind in (["authority"], ["node", cluster().address], ["user", "admin"]):
            self.run("cert", *kind, "--dir", self.dir)
        node = self.file(cluster().address)
        serve = [self.program, "serve", "--listen", self.endpoint, "--peer-listen", f"{cluster().address}:{port + 1}"]
        serve += ["--data", f"{self.dir}/data", "--tls-cert", f"{node}.crt", "--tls-key", f"{node}.key", "--tls-ca", self.file("ca.crt")]
        with open(self.file("log"), "w") as log:
            self.node = subprocess.Popen(serve, stdout=log, stderr=log)

    def file(self, name: str) -> str:
        return os.path.join(self.dir, name)

    def run(self, *arguments: str) -> None:
        subprocess.run([self.program, *arguments], check=True, stdout=subprocess.PIPE)

    def secret(self, name: str, text: str) -> str:
        """Writes `text` to a file and returns its path."""
        with open(self.file(name), "w") as file:
            file.write(f"{text}\n")
        return self.file(name)

    def command(self, *arguments: str) -> str:
        """Runs a CLI command as the administrator and returns its output."""
        shown = ["--cacert", self.file("ca.crt"), "--cert", self.file("admin.crt"), "--key", self.file("admin.key")]
        command = [self.program, *arguments, "--endpoints", self.endpoint, "--timeout", f"{TIMEOUT:.0f}s", *shown]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()

    def admin(self) -> dict[str, Any]:
        """The `Client` arguments for connecting as the administrator."""
        return {"cacert": self.file("ca.crt"), "cert": self.file("admin.crt"), "key": self.file("admin.key"), "timeout": TIMEOUT}


class Security(unittest.TestCase):
    secured: TlsNode

    @classmethod
    def setUpClass(cls) -> None:
        cls.secured = TlsNode()
        cls.addClassCleanup(shutil.rmtree, cls.secured.dir)
        cls.addClassCleanup(cls.secured.node.wait)
        cls.addClassCleanup(cls.secured.node.kill)

    def test_certificate_authenticates_both_clients(self) -> None:
        with Client(self.secured.endpoint, **self.secured.admin()) as client:
            client.put("secured", "yes")

        async def read() -> bytes:
            async with aio.Client(self.secured.endpoint, **self.secured.admin()) as client:
                item = await client.get("secured")
                assert item
                return item.value

        self.assertEqual(asyncio.run(read()), b"yes")

    def test_tls_works_under_uvloop(self) -> None:
        async def write() -> int:
            async with aio.Client(self.secured.endpoint, **self.secured.admin()) as client:
                return await client.put("secured", "yes")

        self.assertGreater(extra("uvloop").run(write()), 0)

    def test_authentication_errors_name_the_missing_credential(self) -> None:
        ca = self.secured.file("ca.crt")
        cases: list[tuple[dict[str, Any], str]] = [
            ({}, "requires TLS"),
            ({"cacert": ca}, "certificate"),
            ({"cacert": ca, "token": "guess"}, "token is unknown"),
        ]
        for given, says in cases:
            with self.subTest(given=given), Client(self.secured.endpoint, timeout=TIMEOUT, **given) as client:
                with self.assertRaises(HoldfastError) as refused:
                    client.get("secured")
                self.assertEqual(refused.exception.code, Code.UNAUTHENTICATED)
                self.assertIn(says, refused.exception.message)

    def test_old_certificate_is_used_until_the_new_files_match(self) -> None:
        given = self.secured.admin()
        for name in ("cert", "key"):
            given[name] = shutil.copy(given[name], self.secured.file(f"renewed.{name}"))
        files = given["cacert"], given["cert"], given["key"]
        credentials = Credentials(*files, None, None, None)
        before = credentials.context()
        shutil.copy(self.secured.file(f"{cluster().address}.key"), given["key"])
        self.assertIs(credentials.context(), before)
        with self.assertRaises(OSError):
            Credentials(*files, None, None, None)

    def test_incomplete_credentials_are_rejected_by_the_constructor(self) -> None:
        cases: list[dict[str, Any]] = [{"cert": "a"}, {"cert": "a", "key": "b"}, {"user": "a"}]
        for given in cases:
            with self.subTest(given=given), self.assertRaises(ValueError):
                Client(self.secured.endpoint, **given)


class Logins(unittest.TestCase):
    """Tests logins as the user `app`, which may read and write keys under `app/` and has no client certificate."""

    secured: TlsNode
    token: str

    @classmethod
    def setUpClass(cls) -> None:
        secured = cls.secured = TlsNode(19523)
        cls.addClassCleanup(shutil.rmtree, secured.dir)
        cls.addClassCleanup(secured.node.wait)
        cls.addClassCleanup(secured.node.kill)
        secured.command("role", "grant", "app", "read,write", "--prefix", "app/")
        secured.command("user", "add", "app", "--role", "app", "--new-password-file", secured.secret("password", "opened"))
        secured.command("user", "add", "root", "--role", "admin", "--no-password")
        cls.token = secured.command("user", "token", "app")

    def assert_is_app(self, **login: Any) -> None:
        """Asserts that both clients have exactly the permissions of the user `app`."""
        given: dict[str, Any] = {"cacert": self.secured.file("ca.crt"), "timeout": TIMEOUT, **login}
        with Client(self.secured.endpoint, **given) as client:
            client.put("app/last", self.id())
            with self.assertRaises(HoldfastError) as refused:
                client.get("other")
        self.assertEqual(refused.exception.code, Code.PERMISSION_DENIED)
        self.assertIn("user app may not", refused.exception.message)

        async def read() -> bytes:
            async with aio.Client(self.secured.endpoint, **given) as client:
                item = await client.get("app/last")
                assert item
                return item.value

        self.assertEqual(asyncio.run(read()), self.id().encode())

    def test_password_authenticates_a_user(self) -> None:
        self.assert_is_app(user="app", password="opened")

    def test_token_authenticates_a_user(self) -> None:
        self.assert_is_app(token=self.token)

    def test_password_comes_from_the_file_that_the_environment_names(self) -> None:
        with mock.patch.dict(os.environ, HOLDFAST_USER="app", HOLDFAST_PASSWORD_FILE=self.secured.file("password")):
            self.assert_is_app()

    def test_token_comes_from_the_file_that_the_environment_names(self) -> None:
        with mock.patch.dict(os.environ, HOLDFAST_USER="", HOLDFAST_TOKEN_FILE=self.secured.secret("token", self.token)):
            self.assert_is_app()


if __name__ == "__main__":
    unittest.main()
