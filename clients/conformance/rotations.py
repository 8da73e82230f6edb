"""Rotates passwords, tokens, JWTs and their keys under load, in real time, with the second step of each rotation up to 30 s late.

No watch may end or miss a write, no lock with a session TTL of 60 s may be lost, and no write may have an unknown outcome. An expired
or revoked credential must write nothing, and must lose its lock within the TTL. The three kinds of credentials rotate in parallel.
"""

import argparse
import asyncio
import base64
import itertools
import json
import math
import os
import random
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from clusters import TARGET, Cluster, Failure, clear_settings, new_cluster, require
from driver import Driver, Json
from run import HERE, driver_commands
from users import ADMINISTRATOR, secure

TTL_SECONDS = 60
TIMEOUT_SECONDS = 50
"""The timeout of calls. It exceeds the longest gap, so that a watch has no reason to report an error."""
SETTLE_SECONDS = 8
"""The time between two rotations, in which every client must write again."""
EXPIRY_SECONDS, RELOAD_SECONDS = 1, 3
"""How long a loaded node may take to notice an expiry, and a new key file."""
RELEASE_SECONDS = 5
"""How long after its TTL a session may still hold a lock."""
WRITERS = 2
WRITE_PAUSE_SECONDS = 0.2


def replace(path: Path, text: str) -> None:
    written = path.with_suffix(".next")
    written.write_text(text)
    written.replace(path)


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Credential(ABC):
    """The credential of one user, in a file that all its clients read. The methods block, and times are Unix times."""

    def __init__(self, cluster: Cluster, user: str) -> None:
        self.user = user
        self.file = cluster.directory / f"{user}.secret"
        self.gaps: list[tuple[float, float]] = []
        """The periods in which no client had a valid credential."""
        self._cluster = cluster

    def login(self) -> Json:
        """The options of a driver's `connect`."""
        return {"token_file": str(self.file)}

    @abstractmethod
    def create(self) -> None:
        """Creates the user and its first credential."""

    @abstractmethod
    def invalidate(self) -> float:
        """Ends the current credential. Returns the time from which the nodes must refuse it."""

    @abstractmethod
    def rotate(self, number: int, late: float) -> str:
        """Runs both steps of a rotation, `late` seconds apart. Returns a description of their order."""

    def _finish_late(self, since: float, seconds: float, second_step: Callable[[], object]) -> None:
        time.sleep(max(0.0, seconds))
        self.gaps.append((since, time.time()))
        second_step()


class Password(Credential):
    def login(self) -> Json:
        return {"user": self.user, "password_file": str(self.file)}

    def create(self) -> None:
        replace(self.file, "the first password")
        self._cluster.run("user", "add", self.user, "--role=admin", f"--new-password-file={self.file}")

    def invalidate(self) -> float:
        return self._change("the last password")

    def rotate(self, number: int, late: float) -> str:
        password = f"password number {number}"
        if number % 3 == 2:
            replace(self.file, password)
            time.sleep(late)
            self._change(password)
            return "the file before the password"
        self._finish_late(self._change(password), late, lambda: replace(self.file, password))
        return "the password before the file"

    def _change(self, password: str) -> float:
        file = self.file.with_suffix(".new")
        file.write_text(password)
        self._cluster.run("user", "password", self.user, f"--new-password-file={file}")
        return time.time()


class Token(Credential):
    _id = ""

    def create(self) -> None:
        self._cluster.run("user", "add", self.user, "--role=admin", "--no-password")
        self._issue()

    def invalidate(self) -> float:
        return self._revoke(self._id)

    def rotate(self, number: int, late: float) -> str:
        if number % 3 == 2:
            old = self._id
            self._issue()
            time.sleep(late)
            self._revoke(old)
            return "the new token before the revocation"
        self._finish_late(self.invalidate(), late, self._issue)
        return "the revocation before the new token"

    def _issue(self) -> None:
        created = self._cluster.cli("user", "token", self.user)
        self._id = created["id"]
        replace(self.file, created["token"])

    def _revoke(self, token_id: str) -> float:
        self._cluster.run("user", "token", self.user, f"--revoke={token_id}")
        return time.time()


class Jwt(Credential):
    """The rotations cycle through a removed key, a late token and a late key. The last two begin when the previous token expires."""

    def __init__(self, cluster: Cluster, user: str, rotations: int) -> None:
        super().__init__(cluster, user)
        self._rotations = rotations
        self._keys = cluster.directory / "jwks.json"
        self._key_ids = map(str, itertools.count())
        self._key = self._new_key()
        self._expiry = 0.0
        self._publish(self._key)
        cluster.flags += [f"--jwt-keys={self._keys}", "--jwt-issuer=issuer", "--jwt-audience=holdfast"]

    def create(self) -> None:
        self._cluster.run("user", "add", self.user, "--role=admin", "--no-password")
        self._issue(3600)

    def invalidate(self) -> float:
        self._publish(self._new_key())
        return time.time() + RELOAD_SECONDS

    def rotate(self, number: int, late: float) -> str:
        expiry, lifetime = self._expiry, SETTLE_SECONDS + RELOAD_SECONDS if number + 1 < self._rotations else 3600
        if number % 3 == 0:
            self._key = self._new_key()
            self._publish(self._key)
            self._finish_late(time.time() + RELOAD_SECONDS, late, lambda: self._issue(lifetime))
            return "the removal of the key before the new token"
        if number % 3 == 1:
            self._finish_late(expiry + EXPIRY_SECONDS, expiry + late - time.time(), lambda: self._issue(lifetime))
            return "the expiry before the new token"
        old, self._key = self._key, self._new_key()
        self._issue(3600)
        self._finish_late(expiry + EXPIRY_SECONDS, expiry + late - time.time(), lambda: self._publish(old, self._key))
        return "the new token before its key"

    def _new_key(self) -> Json:
        name = next(self._key_ids)
        self._openssl("genrsa", "-out", f"{name}.key", "2048")
        modulus = self._openssl("rsa", "-in", f"{name}.key", "-noout", "-modulus").decode().split("=")[1]
        return {"kty": "RSA", "kid": name, "n": encode(bytes.fromhex(modulus.strip())), "e": "AQAB"}

    def _publish(self, *keys: Json) -> None:
        replace(self._keys, json.dumps({"keys": keys}))

    def _issue(self, seconds: float) -> None:
        self._expiry, name = math.ceil(time.time() + seconds), self._key["kid"]
        claims = {"iss": "issuer", "aud": "holdfast", "sub": self.user, "exp": self._expiry}
        message = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": name}, claims))
        signature = self._openssl("dgst", "-sha256", "-sign", f"{name}.key", stdin=message.encode())
        replace(self.file, f"{message}.{encode(signature)}")

    def _openssl(self, *arguments: str, stdin: bytes = b"") -> bytes:
        return subprocess.run(["openssl", *arguments], cwd=self._cluster.directory, input=stdin, capture_output=True, check=True).stdout


class Application:
    """A client in its own process, which holds a lock, writes keys and watches them."""

    def __init__(self, driver: Driver, credential: Credential) -> None:
        self.name = f"{credential.user}/{driver.name}"
        self.token = 0
        """The fencing token of the lock `name`."""
        self._driver, self._credential = driver, credential
        self._writes: dict[str, tuple[float, float]] = {}
        """When each acknowledged write began and ended, by its value."""
        self._events: list[str] = []
        self._is_writing = True
        self._tasks: list[asyncio.Future[None]] = []

    async def start(self, endpoints: Sequence[str]) -> None:
        await self._call("connect", None, "client", endpoints=endpoints, timeout=TIMEOUT_SECONDS, **self._credential.login())
        await self._call("session", "client", "session", ttl=TTL_SECONDS)
        self.token = await self._call("lock", "session", "lock", names=[self.name])
        await self._call("watch", "client", "watch", prefix=f"{self.name}/")
        self._tasks = [asyncio.ensure_future(work) for work in (self._watch(), *map(self._write, range(WRITERS)))]

    async def check(self, since: float) -> None:
        """Requires that nothing has failed, and that the client has written after `since`."""
        await self._until(lambda: any(ended > since for _, ended in self._writes.values()), "no write succeeds after the rotation")
        require(await self._call("state", "lock") != "lost", f"{self.name}: the lock is lost")

    async def finish(self) -> int:
        """Stops the writers, and compares their results with the watch and with the gaps. Returns the number of writes."""
        self._is_writing = False
        await asyncio.gather(*self._tasks[1:])
        await self._until(lambda: self._writes.keys() <= set(self._events), "the watch has missed a write")
        require(sorted(self._events) == sorted(self._writes), f"{self.name}: the watch has repeated a write, or seen a failed one")
        for (began, ended), (first, last) in itertools.product(self._writes.values(), self._credential.gaps):
            require(not first < began <= ended < last, f"{self.name}: wrote {began - first:.1f} s after the end of its credential")
        return len(self._writes)

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def _write(self, writer: int) -> None:
        numbers = itertools.count()
        while self._is_writing:
            value, began = f"{writer}-{next(numbers)}", time.time()
            reply = await self._driver.call({"do": "put", "on": "client", "key": f"{self.name}/{writer}", "value": value})
            if "result" in reply:
                self._writes[value] = began, time.time()
            else:
                require(reply.get("error", {}).get("certainty") == "not_done", f"{self.name}: a write got {reply}")
            await asyncio.sleep(random.uniform(0, 2 * WRITE_PAUSE_SECONDS))

    async def _watch(self) -> None:
        while True:
            self._events += [value for _, value in await self._call("next", "watch")]

    async def _until(self, condition: Callable[[], bool], problem: str) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            for task in self._tasks:
                if task.done():
                    task.result()
            if condition():
                return
            require(time.monotonic() < deadline, f"{self.name}: {problem}")
            await asyncio.sleep(0.2)

    async def _call(self, operation: str, on: object, name: object = None, **fields: object) -> Any:
        handles = {field: handle for field, handle in (("on", on), ("as", name)) if handle}
        reply = await self._driver.call({"do": operation, **handles, **fields})
        require("result" in reply, f"{self.name}: {operation} got {reply}")
        return reply["result"]


async def holders(observer: Driver, applications: Sequence[Application]) -> list[object]:
    """The fencing token with which the lock of each application is held, according to the cluster."""
    replies = [await observer.call({"do": "lock_state", "on": "client", "name": application.name}) for application in applications]
    require(all("result" in reply for reply in replies), f"cannot read the locks: {replies}")
    return [reply["result"]["token"] for reply in replies]


async def rotate(credential: Credential, applications: Sequence[Application], observer: Driver, count: int, late_max: float) -> None:
    for number in range(count):
        # Each order first runs with the longest gap.
        late = late_max if number < 3 else random.uniform(0, late_max)
        order = await asyncio.to_thread(credential.rotate, number, late)
        print(f"{credential.user} {number + 1} of {count}: {order}, {late:.1f} s apart", flush=True)
        since = time.time()
        await asyncio.gather(asyncio.sleep(SETTLE_SECONDS), *(application.check(since) for application in applications))
        tokens = await holders(observer, applications)
        require(tokens == [application.token for application in applications], f"{credential.user}: the locks have the tokens {tokens}")

    writes = sum(await asyncio.gather(*(application.finish() for application in applications)))
    print(f"{credential.user}: {writes} writes, each watched once, and none with an invalid credential", flush=True)
    await revoke(credential, applications, observer)


async def revoke(credential: Credential, applications: Sequence[Application], observer: Driver) -> None:
    """Ends the credential for good. The retries of its clients must not prolong their sessions."""
    for application in applications:
        application.cancel()
    since = await asyncio.to_thread(credential.invalidate)
    while any(await holders(observer, applications)):
        require(time.time() < since + TTL_SECONDS + RELEASE_SECONDS, f"{credential.user}: a lock outlasts its credential and its TTL")
        await asyncio.sleep(1)
    print(f"{credential.user}: the locks were free {time.time() - since:.0f} s after the end of the credential", flush=True)


async def check(arguments: argparse.Namespace) -> None:
    commands = driver_commands(arguments.driver)
    async with AsyncExitStack() as cleanup:

        async def start(name: str, command: Sequence[str]) -> Driver:
            driver = await Driver.start(name, command)
            cleanup.push_async_callback(driver.stop)
            return driver

        cluster = new_cluster(arguments.holdfast, 3)
        cleanup.callback(cluster.destroy)
        count = math.ceil(arguments.rotations / 3)
        credentials = [Password(cluster, "password"), Token(cluster, "token"), Jwt(cluster, "jwt", count)]
        await asyncio.to_thread(secure, cluster)
        observer = await start("observer", driver_commands(["asyncio"])["asyncio"])
        await observer.call({"do": "connect", "as": "client", "endpoints": cluster.addresses(), "timeout": 20, **ADMINISTRATOR})
        groups = []
        for credential in credentials:
            await asyncio.to_thread(credential.create)
            applications = [Application(await start(name, command), credential) for name, command in commands.items()]
            for application in applications:
                cleanup.callback(application.cancel)
                await application.start(cluster.addresses())
            groups.append((credential, applications))
        await asyncio.gather(*(rotate(*group, observer, count, arguments.late) for group in groups))
        print(f"passed: {count * len(groups)} rotations with {', '.join(commands)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--holdfast", default=os.environ.get("HOLDFAST") or str(TARGET / "debug" / "holdfast"), help="the server binary")
    parser.add_argument("--driver", action="append", metavar="NAME[=COMMAND]", help="as for run.py; default: all four")
    parser.add_argument("--rotations", type=int, default=50, help="how many rotations each library goes through")
    parser.add_argument("--late", type=float, default=30, metavar="SECONDS", help="the longest time between the two steps")
    arguments = parser.parse_args()
    clear_settings()
    os.environ["PYTHONPATH"] = str(HERE.parent / "python")
    try:
        asyncio.run(check(arguments))
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")


if __name__ == "__main__":
    main()
