"""Makes 50 kazoo and Curator clients contend for one lock while servers and clients are killed, paused and partitioned.

usage: lock_contention.py KAZOO_PYTHON CLASS_PATH SEED ROUNDS

Each session creates an ephemeral marker named `PROCESS.CLIENT.NUMBER`, where the process's name is unique to each start. All processes
append lines of the form `KIND MARKER TIME SEQUENCE` to one history, with times from the monotonic clock in nanoseconds:

    acquired    the client holds the lock, with the znode of this sequence number
    releasing   the client is about to release the lock
    alive       the session has sent a write at this time, and the write has succeeded
    lost        the client has noticed that its session has ended
    ended       an observer has noticed that the marker is gone
"""

import itertools
import random
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from harness.checks import check, require, wait_until
from harness.processes import WORK, Process, paused

from interop.java_tools import JAVA
from interop.zookeeper.ensemble import Ensemble

HISTORY = WORK / "history"
SECOND = 10**9
TIMEOUT_S = 15
# The number of clients in each process.
PROCESSES = {"kazoo0": 13, "kazoo1": 12, "curator0": 13, "curator1": 12, "observer": 0}


class Entry(NamedTuple):
    kind: str
    marker: str
    time: int
    sequence: int


def read_history() -> list[Entry]:
    complete_lines = HISTORY.read_text().split("\n")[:-1]
    return [Entry(kind, marker, int(at), int(sequence)) for kind, marker, at, sequence in map(str.split, complete_lines)]


def process_of(marker: str) -> str:
    return marker.partition(".")[0]


class Contention:
    def __init__(self, python: str, class_path: str, seed: int) -> None:
        self.random, self.ensemble = random.Random(seed), Ensemble(3)
        self.kazoo = [python, str(Path(__file__).with_name("lock_client.py"))]
        self.curator = [*JAVA, "-Xmx128m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", class_path, "LockClient"]
        # The periods in which a process may lose its sessions, and the name under which each process runs at present.
        self.outages: list[tuple[str, int, int]] = []
        self.incarnations: dict[str, str] = {}
        HISTORY.touch()
        self.processes = {name: self.start(name) for name in PROCESSES}
        self.wait_for_every_client()

    def start(self, name: str) -> Process:
        program = self.curator if name.startswith("curator") else self.kazoo
        self.incarnations[name] = f"{name}-{len(self.outages)}"
        return Process(name, *program, self.ensemble.hosts(), HISTORY, str(TIMEOUT_S * 1000), self.incarnations[name], str(PROCESSES[name]))

    def wait_for_every_client(self) -> None:
        """No fault occurs during this wait, so no reconnect can wake a waiter whose watch was lost."""
        since = time.monotonic_ns()

        def served() -> set[str]:
            for process in self.processes.values():
                process.require_running()
            return {entry.marker.rpartition(".")[0] for entry in read_history() if entry.kind == "acquired" and entry.time > since}

        wait_until("every client has held the lock", lambda: len(served()) >= sum(PROCESSES.values()))

    def holder(self) -> str:
        marker = next(entry.marker for entry in reversed(read_history()) if entry.kind == "acquired")
        return marker.partition("-")[0]

    def faults(self) -> dict[str, Callable[[], None]]:
        ensemble = self.ensemble
        leader = ensemble.leader

        def follower() -> int:
            return (leader() + self.random.randint(0, 1)) % 3 + 1

        def lasting(low_s: float, high_s: float, fault: AbstractContextManager[None]) -> None:
            with fault:
                time.sleep(self.random.uniform(low_s, high_s))

        def isolate(node: int) -> None:
            with ensemble.isolated(node):
                wait_until("the isolated member stops serving", lambda: not ensemble.mode(node))
                time.sleep(self.random.uniform(1, TIMEOUT_S))

        return {
            "kill-leader": lambda: lasting(1, 5, ensemble.killed(leader())),
            "kill-follower": lambda: lasting(1, 5, ensemble.killed(follower())),
            "kill-all-members": lambda: lasting(0, 1, ensemble.killed(*ensemble.nodes)),
            "pause-leader": lambda: lasting(3, TIMEOUT_S + 3, paused(ensemble.processes[leader()])),
            "pause-follower": lambda: lasting(3, TIMEOUT_S + 3, paused(ensemble.processes[follower()])),
            "isolate-leader": lambda: isolate(leader()),
            "isolate-follower": lambda: isolate(follower()),
            "pause-holder-briefly": lambda: lasting(1, TIMEOUT_S / 3, paused(self.processes[self.holder()])),
            "pause-holder": self.pause_holder,
            "kill-holder": lambda: self.kill_holder(lambda: None),
            "kill-holder-and-leader": lambda: self.kill_holder(ensemble.kill_leader),
        }

    def pause_holder(self) -> None:
        name, begun = self.holder(), time.monotonic_ns()
        with paused(self.processes[name]):
            time.sleep(TIMEOUT_S + 3)
        # A waiter may acquire the lock in a new session, and only then report the loss of the old one. The report precedes its next turn.
        for _ in range(2):
            self.wait_for_every_client()
        self.outages.append((self.incarnations[name], begun, time.monotonic_ns()))

    def kill_holder(self, meanwhile: Callable[[], None]) -> None:
        name, begun = self.holder(), time.monotonic_ns()
        self.processes[name].kill()
        meanwhile()
        self.outages.append((self.incarnations[name], begun, sys.maxsize))
        self.processes[name] = self.start(name)


def guaranteed_lifetimes(history: list[Entry]) -> dict[str, int]:
    """The time until which each session must live: one timeout after its last successful write."""
    return {entry.marker: entry.time + TIMEOUT_S * SECOND for entry in history if entry.kind == "alive"}


def check_exclusion(history: list[Entry]) -> None:
    lifetimes, holds, open_holds = guaranteed_lifetimes(history), list[tuple[Entry, int]](), dict[str, Entry]()
    for entry in history:
        if entry.kind == "acquired":
            open_holds[entry.marker] = entry
        elif entry.kind == "releasing":
            holds.append((open_holds.pop(entry.marker), min(entry.time, lifetimes[entry.marker])))
    holds += [(entry, lifetimes[entry.marker]) for entry in open_holds.values()]
    live_holds = sorted(((entry, end) for entry, end in holds if entry.time < end), key=lambda hold: hold[0].time)
    for (first, end), (second, _) in itertools.pairwise(live_holds):
        require(end <= second.time, f"{second} while {first} held the lock until {end}")
        require(first.sequence < second.sequence, f"{second} was overtaken by {first}")
    print(f"result: {len(holds)} acquisitions")


def check_expiry(history: list[Entry], outages: list[tuple[str, int, int]]) -> None:
    lifetimes = guaranteed_lifetimes(history)
    ends = [entry for entry in history if entry.kind in ("ended", "lost")]
    for entry in ends:
        is_explained = any(name == process_of(entry.marker) and begun <= entry.time <= end for name, begun, end in outages)
        require(is_explained, f"{entry}, although its client was running")
    margins = [(entry.time - lifetimes[entry.marker]) / SECOND for entry in ends if entry.kind == "ended" and entry.marker in lifetimes]
    require(margins, "no session has expired")
    require(min(margins) >= 0, f"a session expired {-min(margins):.3f} s early")
    print(f"result: {len(margins)} sessions of stopped clients expired, {min(margins):.2f} to {max(margins):.2f} s after their timeout")


def main() -> None:
    python, class_path, seed, rounds = sys.argv[1:]
    with check("every-client-gets-the-lock-after-every-fault"):
        contention = Contention(python, class_path, int(seed))
        faults = list(contention.faults().items()) * int(rounds)
        contention.random.shuffle(faults)
        for name, inject in faults:
            print(f"{time.monotonic_ns()} {name}")
            inject()
            contention.ensemble.leader()
            contention.wait_for_every_client()
        print(f"result: {len(faults)} faults")
    history = read_history()
    with check("no-two-holders-with-live-sessions"):
        check_exclusion(history)
    with check("no-session-expires-early"):
        check_expiry(history, contention.outages)


if __name__ == "__main__":
    main()
