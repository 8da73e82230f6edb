"""Logins with JWTs that expire, against a dedicated node."""

import asyncio
import base64
import json
import os
import shutil
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from nodes import SLOW_TIMERS, SmallCluster
from support import TIMEOUT, missing, wait_for

from holdfast_client import Client, aio

USER = "system:serviceaccount:jobs:nightly"
SESSION_TTL = 60.0


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Expiry(unittest.TestCase):
    def setUp(self) -> None:
        if not shutil.which("openssl"):
            raise missing("openssl")
        self.node = SmallCluster(1, *SLOW_TIMERS, "--jwt-issuer=issuer", "--jwt-audience=holdfast")
        self.addCleanup(self.node.destroy)
        self.openssl("genrsa", "-out", "issuer.key", "2048")
        self.openssl("rsa", "-in", "issuer.key", "-pubout", "-out", "issuer.pem")
        self.node.flags.append(f"--jwt-keys={self.node.directory}/issuer.pem")
        self.node.launch()
        self.node.run("user", "add", USER, "--role=admin", "--no-password")
        environment = mock.patch.dict(os.environ, HOLDFAST_USER="", HOLDFAST_TOKEN_FILE=f"{self.node.directory}/token")
        environment.start()
        self.addCleanup(environment.stop)
        self.renew(3600)
        self.observer = Client(self.node.endpoints, token=self.token(3600), timeout=TIMEOUT)
        self.addCleanup(self.observer.close)

    def openssl(self, *arguments: str, stdin: bytes = b"") -> bytes:
        return subprocess.run(["openssl", *arguments], cwd=self.node.directory, input=stdin, capture_output=True, check=True).stdout

    def token(self, seconds: float) -> str:
        claims = {"iss": "issuer", "aud": "holdfast", "sub": USER, "exp": time.time() + seconds}
        message = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
        return f"{message}.{encode(self.openssl('dgst', '-sha256', '-sign', 'issuer.key', stdin=message.encode()))}"

    def renew(self, seconds: float) -> None:
        (self.node.directory / "token").write_text(self.token(seconds))

    def expiries(self) -> int:
        return self.node.processes[1].output().count("the JWT has expired")

    def renew_late(self) -> None:
        """Makes the clients log in with a short token, and renews it only after the node has refused it."""
        wait_for(lambda: self.observer.lock_state("job").waiters == 1, "a session waits for the lock")
        self.renew(3)
        self.node.stop(1)
        self.node.start(1)
        wait_for(lambda: self.expiries() >= 4, "the token expires")
        self.renew(3600)
        self.observer.put("key", "after")

    def test_threads_keep_their_lock_their_wait_and_their_watch(self) -> None:
        with ThreadPoolExecutor(2) as pool, Client(self.node.endpoints, timeout=TIMEOUT) as client:
            with client.lock("job", ttl=SESSION_TTL) as lock, client.watch("key") as watcher:
                waiter = pool.submit(lambda: client.lock("job", ttl=SESSION_TTL).__enter__())
                event = pool.submit(next, iter(watcher))
                self.renew_late()
                self.assertEqual(event.result(TIMEOUT).key, b"key")
                lock.session.put("written", "while held")
                token = lock.token
            self.assertGreater(waiter.result(TIMEOUT).token, token)

    def test_tasks_keep_their_lock_their_wait_and_their_watch(self) -> None:
        async def wait(client: aio.Client) -> int:
            async with client.lock("job", ttl=SESSION_TTL) as lock:
                return lock.token

        async def hold() -> None:
            async with aio.Client(self.node.endpoints, timeout=TIMEOUT) as client:
                async with client.lock("job", ttl=SESSION_TTL) as lock, await client.watch("key") as watcher:
                    waiter, event = asyncio.ensure_future(wait(client)), asyncio.ensure_future(watcher.__anext__())
                    await asyncio.to_thread(self.renew_late)
                    self.assertEqual((await asyncio.wait_for(event, TIMEOUT)).key, b"key")
                    await lock.session.put("written", "while held")
                    token = lock.token
                self.assertGreater(await asyncio.wait_for(waiter, TIMEOUT), token)

        asyncio.run(hold())
