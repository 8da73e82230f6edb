"""The kazoo clients of lock_contention.py, which describes the history that they append to.

usage: lock_client.py HOSTS HISTORY TIMEOUT_MS NAME COUNT

With a count of 0, the process only reports the sessions that end.
"""

import itertools
import os
import random
import sys
import threading
import time
from contextlib import suppress
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError, NoNodeError

HOSTS, HISTORY, TIMEOUT_MS, NAME, COUNT = sys.argv[1:]
HOLD_S = 0.02
RETRY = {"max_tries": -1, "delay": 0.05, "max_delay": 0.3}


def record(kind: str, marker: str, time_ns: int, sequence: str = "0") -> None:
    with open(HISTORY, "a") as history:
        history.write(f"{kind} {marker} {time_ns} {sequence}\n")


def connect() -> Any:
    # kazoo leaves a paused server after two thirds of its timeout. If it then shuffles its list again, it may spend the last third on
    # the same server, so each client keeps one order.
    hosts = HOSTS.split(",")
    random.shuffle(hosts)
    client = KazooClient(hosts, timeout=int(TIMEOUT_MS) / 1000, connection_retry=RETRY, command_retry=RETRY, randomize_hosts=False)
    client.start(timeout=120)
    return client


def confirm_session(client: Any, marker: str) -> bool:
    """Writes the marker, and returns whether the session that created it is still the client's session."""
    sent = time.monotonic_ns()
    try:
        owner = client.set(f"/sessions/{marker}", b"").ephemeralOwner
    except NoNodeError:
        return False
    while (current := client.client_id) is None:
        time.sleep(0.05)
    if current[0] == owner:
        record("alive", marker, sent)
    return bool(current[0] == owner)


def contend(name: str) -> None:
    client = connect()
    for number in itertools.count():
        marker = f"{name}.{number}"
        with suppress(NodeExistsError):
            client.retry(client.create, f"/sessions/{marker}", ephemeral=True, makepath=True)
        is_alive = client.retry(confirm_session, client, marker)
        while is_alive:
            lock = client.Lock("/lock", extra_lock_patterns=["-lock-"])
            if not lock.acquire():
                continue
            record("acquired", marker, time.monotonic_ns(), lock.node[-10:])
            time.sleep(HOLD_S)
            is_alive = client.retry(confirm_session, client, marker)
            record("releasing", marker, time.monotonic_ns())
            lock.release()
        record("lost", marker, time.monotonic_ns())


def observe() -> None:
    client, known = connect(), set[str]()

    def compare(markers: list[str]) -> None:
        for marker in known.difference(markers):
            record("ended", marker, time.monotonic_ns())
        known.clear()
        known.update(markers)

    client.retry(client.ensure_path, "/sessions")
    client.ChildrenWatch("/sessions", compare)
    threading.Event().wait()


def exit_on_error(error: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(error)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = exit_on_error
    if COUNT == "0":
        observe()
    threads = [threading.Thread(target=contend, args=[f"{NAME}.{index}"]) for index in range(int(COUNT))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
