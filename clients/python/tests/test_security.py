"""TLS and authentication, against a dedicated node."""

import asyncio
import os
import shutil
import unittest
from typing import Any
from unittest import mock

from nodes import SmallCluster
from support import (
    TIMEOUT,
    extra,
)

from holdfast_client import Client, Code, HoldfastError, aio
from holdfast_client._credentials import Credentials


class TlsNode(SmallCluster):
    """A node with TLS that runs until all tests of `tests` have ended."""

    def __init__(self, tests: type[unittest.TestCase]) -> None:
        super().__init__(1)
        tests.addClassCleanup(self.destroy)
        self.require_tls()
        self.client_flags.append(f"--timeout={TIMEOUT:.0f}s")
        self.launch()

    def file(self, name: str) -> str:
        return str(self.directory / name)

    def secret(self, name: str, text: str) -> str:
        """Writes `text` to a file and returns its path."""
        (self.directory / name).write_text(f"{text}\n")
        return self.file(name)

    def admin(self) -> dict[str, Any]:
        """The `Client` arguments for connecting as the administrator."""
        return {**self.tls_files("admin"), "timeout": TIMEOUT}


class Security(unittest.TestCase):
    secured: TlsNode

    @classmethod
    def setUpClass(cls) -> None:
        cls.secured = TlsNode(cls)

    def test_certificate_authenticates_both_clients(self) -> None:
        with Client(self.secured.endpoints, **self.secured.admin()) as client:
            client.put("secured", "yes")

        async def read() -> bytes:
            async with aio.Client(self.secured.endpoints, **self.secured.admin()) as client:
                item = await client.get("secured")
                assert item
                return item.value

        self.assertEqual(asyncio.run(read()), b"yes")

    def test_tls_works_under_uvloop(self) -> None:
        async def write() -> int:
            async with aio.Client(self.secured.endpoints, **self.secured.admin()) as client:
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
            with self.subTest(given=given), Client(self.secured.endpoints, timeout=TIMEOUT, **given) as client:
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
        shutil.copy(self.secured.file(f"{self.secured.host}.key"), given["key"])
        self.assertIs(credentials.context(), before)
        with self.assertRaises(OSError):
            Credentials(*files, None, None, None)

    def test_incomplete_credentials_are_rejected_by_the_constructor(self) -> None:
        cases: list[dict[str, Any]] = [{"cert": "a"}, {"cert": "a", "key": "b"}, {"user": "a"}]
        for given in cases:
            with self.subTest(given=given), self.assertRaises(ValueError):
                Client(self.secured.endpoints, **given)


class Logins(unittest.TestCase):
    """Tests logins as the user `app`, which may read and write keys under `app/` and has no client certificate."""

    secured: TlsNode
    token: str

    @classmethod
    def setUpClass(cls) -> None:
        secured = cls.secured = TlsNode(cls)
        secured.run("role", "grant", "app", "read,write", "--prefix", "app/")
        secured.run("user", "add", "app", "--role", "app", "--new-password-file", secured.secret("password", "opened"))
        secured.run("user", "add", "root", "--role", "admin", "--no-password")
        cls.token = secured.run("user", "token", "app").strip()

    def assert_is_app(self, **login: Any) -> None:
        """Asserts that both clients have exactly the permissions of the user `app`."""
        given: dict[str, Any] = {"cacert": self.secured.file("ca.crt"), "timeout": TIMEOUT, **login}
        with Client(self.secured.endpoints, **given) as client:
            client.put("app/last", self.id())
            with self.assertRaises(HoldfastError) as refused:
                client.get("other")
        self.assertEqual(refused.exception.code, Code.PERMISSION_DENIED)
        self.assertIn("user app may not", refused.exception.message)

        async def read() -> bytes:
            async with aio.Client(self.secured.endpoints, **given) as client:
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
