"""Sessions, locks, TTL keys and watches that must survive a rolling upgrade. All keys and locks are below `app/`.

The caller chooses the Python client's release by putting it on `sys.path` before it imports this module.
"""

import json
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack

from harness.three_nodes import WAIT_S, wait_for
from holdfast_client import Add, Client, Code, HoldfastError, KeyRange, Require, State, holds

SESSION_TTL_S = 20
KEY_TTL_S = 2.0
# The pause between a worker's requests, which leaves the nodes enough CPU.
PACE_S = 0.02


def expect(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {problem}")


class Load:
    """Workers that use the Python client, and two commands that use the Rust client. `cli` builds a command line with a login."""

    def __init__(self, endpoints: str, cacert: str, password: str, cli: Callable[..., list[str]], cleanup: ExitStack) -> None:
        self.client = Client(endpoints, cacert=cacert, user="app", password=password)
        self.errors: list[str] = []
        self.steps: Counter[str] = Counter()
        self.is_over = threading.Event()
        cleanup.callback(self.is_over.set)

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

        self.output = cleanup.enter_context(tempfile.NamedTemporaryFile("a+"))  # noqa: SIM115
        watch = cli("watch", "app/watched/counter", f"--revision={revision}", "--output=json")
        self.rust_watch = subprocess.Popen(watch, stdout=self.output)
        cleanup.callback(self.rust_watch.kill)
        self.rust_lock = subprocess.Popen(
            cli("lock", "app/rust", f"--ttl={SESSION_TTL_S}s"), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
        )
        cleanup.callback(self.rust_lock.kill)
        wait_for("`holdfast lock` to acquire its lock", lambda: self.client.lock_state("app/rust").holder)
        self.rust_holder = self.client.lock_state("app/rust").holder

        workers: dict[str, Callable[[], None]] = {
            "guarded increment": self.increment,
            "TTL put": self.put_with_ttl,
            "first lock contender": lambda: self.contend(0),
            "second lock contender": lambda: self.contend(1),
            "watch": self.watch,
        }
        self.threads = {name: threading.Thread(target=self.repeat, args=(name, step), daemon=True) for name, step in workers.items()}
        for thread in self.threads.values():
            thread.start()

    def repeat(self, name: str, step: Callable[[], None]) -> None:
        try:
            while not self.is_over.wait(PACE_S):
                step()
                self.steps[name] += 1
        except (HoldfastError, SystemExit) as error:
            self.errors.append(f"{name}: {error!r}")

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
            expect(self.tokens[-1] == lock.token, "two sessions held an exclusive lock")

    def watch(self) -> None:
        for event in self.watcher.next(timeout=0.2):
            if event.item is None:
                self.expired.append((event.key, time.monotonic()))
            elif event.key == b"app/watched/counter":
                self.watched.append(int(event.item.value))

    def rust_watched(self) -> list[int]:
        with open(self.output.name) as output:
            return [int(json.loads(line)["value"]) for line in output if line.endswith("\n")]

    def progress(self) -> None:
        """Waits until every worker has made progress, then checks what must hold at all times."""
        before = self.steps.copy()
        wait_for("the load to make progress", lambda: self.errors or all(self.steps[name] >= before[name] + 10 for name in self.threads))
        expect(not self.errors, "; ".join(self.errors))
        expect(all(session.state is not State.LOST for session in (self.session, *self.contenders)), "a session was lost")
        expect(self.client.get("app/ephemeral"), "the ephemeral key is gone")
        expect(self.client.get("app/lasting") == self.lasting, "the key with a TTL of one hour has changed")
        expect(self.client.lock_state("app/rust").holder == self.rust_holder, "`holdfast lock` lost its lock")
        expect(self.rust_lock.poll() is None and self.rust_watch.poll() is None, "`holdfast lock` or `holdfast watch` has exited")
        try:
            self.client.put("forbidden", "")
        except HoldfastError as error:
            expect(error.code == Code.PERMISSION_DENIED, f"a forbidden put: {error!r}")
        else:
            sys.exit("FAILED: a user wrote a key outside its role")

    def end(self) -> None:
        """Stops the workers, and checks that both watches saw every event once and that no key expired early."""
        self.progress()
        self.is_over.set()
        for thread in self.threads.values():
            thread.join()
        expect(not self.errors, "; ".join(self.errors))

        def is_drained() -> bool:
            self.watch()
            return len(self.expired) >= len(self.sent) and self.counter in self.watched and self.counter in self.rust_watched()

        wait_for("all TTL keys to expire and both watches to catch up", is_drained)
        increments = list(range(1, self.counter + 1))
        expect(self.watched == increments, "the Python watch missed, repeated or reordered an event")
        expect(self.rust_watched() == increments, "the Rust watch missed, repeated or reordered an event")
        expect(sorted(key for key, _ in self.expired) == sorted(self.sent), "the watch did not report each expiry once")
        shortest = min(at - self.sent[key] for key, at in self.expired)
        expect(shortest >= KEY_TTL_S, f"a key with a TTL of {KEY_TTL_S} s expired after {shortest:.3f} s")
        expect(self.tokens == sorted(set(self.tokens)), "fencing tokens did not increase")

        self.lock.release()
        self.rust_lock.terminate()
        self.rust_lock.communicate(timeout=WAIT_S)
        expect(self.client.lock_state("app/rust").holder is None, "`holdfast lock` did not release its lock")
        self.client.close()
        print(f"watches: {self.counter} events each; locks: {len(self.tokens)} grants; TTL keys: {len(self.sent)}, ", end="")
        print(f"shortest lifetime {shortest:.3f} s of {KEY_TTL_S} s")
