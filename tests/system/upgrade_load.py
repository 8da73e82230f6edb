"""Sessions, locks, TTL keys and watches that must survive a rolling upgrade. All keys and locks are below `app/`.

The caller chooses the Python client's release by putting it on `sys.path` before it imports this module.
"""

import json
import time
from collections.abc import Callable
from contextlib import ExitStack

from harness.checks import TIMEOUT_S, Failure, require, wait_until
from harness.cluster import Cluster
from harness.processes import Process
from harness.worker import Worker
from holdfast_client import Add, Client, Code, HoldfastError, KeyRange, Require, State, holds

SESSION_TTL_S = 20
KEY_TTL_S = 2.0
# The pause between a worker's requests, which leaves the nodes enough CPU.
PACE_S = 0.02


class Load:
    """Workers that use the Python client, and two commands that use the Rust client. `cli` builds a command line with a login."""

    def __init__(self, cluster: Cluster, password: str, cli: Callable[..., list[str]], cleanup: ExitStack) -> None:
        self.client = Client(cluster.endpoints, cacert=cluster.tls_files("app")["cacert"], user="app", password=password)

        self.session = self.client.session(ttl=SESSION_TTL_S)
        self.session.put_ephemeral("app/ephemeral", "alive")
        self.lock = self.session.lock("app/python")
        self.lock.acquire()
        self.contenders = [self.client.session(ttl=SESSION_TTL_S) for _ in range(2)]
        self.tokens: list[int] = []
        revision = self.client.put("app/lasting", "", ttl=3600)
        self.lasting = self.client.get("app/lasting")

        self.watcher = self.client.watch(KeyRange.prefix("app/watched/"), after=revision)
        self.counter = 0
        self.watched: list[int] = []
        # By TTL key: when its put was sent, and when the watch reported its deletion.
        self.sent: dict[bytes, float] = {}
        self.expired: list[tuple[bytes, float]] = []

        watch = cli("watch", "app/watched/counter", f"--revision={revision}", "--output=json")
        self.rust_watch = Process("watch", *watch, directory=cluster.directory, stderr=None)
        cleanup.callback(self.rust_watch.kill)
        self.rust_lock = Process("lock", *cli("lock", "app/rust", f"--ttl={SESSION_TTL_S}s"), directory=cluster.directory)
        cleanup.callback(self.rust_lock.kill)
        wait_until("`holdfast lock` has its lock", lambda: self.client.lock_state("app/rust").holder)
        self.rust_holder = self.client.lock_state("app/rust").holder

        steps: dict[str, Callable[[], None]] = {
            "guarded increment": self.increment,
            "TTL put": self.put_with_ttl,
            "first lock contender": lambda: self.contend(0),
            "second lock contender": lambda: self.contend(1),
            "watch": self.watch,
        }
        self.workers = [Worker(name, step, PACE_S) for name, step in steps.items()]

    def increment(self) -> None:
        self.session.transaction([Require(holds("app/python", self.lock.token)), Add("app/watched/counter", 1)])
        self.counter += 1

    def put_with_ttl(self) -> None:
        key = f"app/watched/ttl/{len(self.sent)}".encode()
        self.sent[key] = time.monotonic()
        self.client.put(key, "", ttl=KEY_TTL_S)

    def contend(self, number: int) -> None:
        with self.contenders[number].lock("app/contended") as lock:
            self.tokens.append(lock.token)
            time.sleep(PACE_S)
            require(self.tokens[-1] == lock.token, "two sessions held an exclusive lock")

    def watch(self) -> None:
        for event in self.watcher.next(timeout=0.2):
            if event.item is None:
                self.expired.append((event.key, time.monotonic()))
            elif event.key == b"app/watched/counter":
                self.watched.append(int(event.item.value))

    def rust_watched(self) -> list[int]:
        complete_lines = self.rust_watch.output().split("\n")[:-1]
        return [int(json.loads(line)["value"]) for line in complete_lines]

    def progress(self) -> None:
        """Waits until every worker has made progress, then checks what must hold at all times."""
        for worker in self.workers:
            worker.wait_for_steps(10)
        require(all(session.state is not State.LOST for session in (self.session, *self.contenders)), "a session was lost")
        require(self.client.get("app/ephemeral"), "the ephemeral key is gone")
        require(self.client.get("app/lasting") == self.lasting, "the key with a TTL of one hour has changed")
        require(self.client.lock_state("app/rust").holder == self.rust_holder, "`holdfast lock` lost its lock")
        require(self.rust_lock.poll() is None and self.rust_watch.poll() is None, "`holdfast lock` or `holdfast watch` has exited")
        try:
            self.client.put("forbidden", "")
        except HoldfastError as error:
            require(error.code == Code.PERMISSION_DENIED, f"a forbidden put: {error!r}")
        else:
            raise Failure("a user wrote a key outside its role")

    def end(self) -> None:
        """Stops the workers, and checks that both watches saw every event once and that no key expired early."""
        self.progress()
        for worker in self.workers:
            worker.stop()

        def is_drained() -> bool:
            self.watch()
            return len(self.expired) >= len(self.sent) and self.counter in self.watched and self.counter in self.rust_watched()

        wait_until("all TTL keys have expired and both watches have caught up", is_drained)
        increments = list(range(1, self.counter + 1))
        require(self.watched == increments, "the Python watch missed, repeated or reordered an event")
        require(self.rust_watched() == increments, "the Rust watch missed, repeated or reordered an event")
        require(sorted(key for key, _ in self.expired) == sorted(self.sent), "the watch did not report each expiry once")
        shortest = min(at - self.sent[key] for key, at in self.expired)
        require(shortest >= KEY_TTL_S, f"a key with a TTL of {KEY_TTL_S} s expired after {shortest:.3f} s")
        require(self.tokens == sorted(set(self.tokens)), "fencing tokens did not increase")

        self.lock.release()
        self.rust_lock.terminate()
        self.rust_lock.wait(TIMEOUT_S)
        require(self.client.lock_state("app/rust").holder is None, "`holdfast lock` did not release its lock")
        self.client.close()
        print(f"watches: {self.counter} events each; locks: {len(self.tokens)} grants; TTL keys: {len(self.sent)}, ", end="")
        print(f"shortest lifetime {shortest:.3f} s of {KEY_TTL_S} s")
