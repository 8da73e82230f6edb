#!/usr/bin/env python3
"""Measures the native Go client beside etcd's Go client, and prints one JSON object with alternating rounds and their medians.

Both clients load the same three holdfast nodes, and etcd's client also loads three etcd members. The native client then starts calls at
twice its capacity while it holds a lock: gets of large values over a limited link, and puts that the machine's cores limit.

The PATH needs holdfast (or set $HOLDFAST), etcd, etcdctl, etcd-load and native-load.
`go build` in tests/interop/etcd and tests/interop/native_go builds the last four.
"""

import argparse
import base64
import json
import os
import sys
import time
import urllib.request
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
sys.dont_write_bytecode = True
from harness.checks import exit_on_failure
from harness.cluster import Cluster
from harness.network import free_base_port
from harness.processes import run
from harness.servers import Port, Servers

from interop.etcd.members import Members

KEYS = 100_000
VALUE_BYTES = 256
# etcd's limit on the operations of a transaction.
BATCH_KEYS = 128
SETTLE_S = 0.3
# These figures are added up over the rounds, so that a median cannot hide one.
TOTALS = ("errors", "locks_lost")
LARGE_VALUES = ["-keys=100", "-value-bytes=10000"]
OVERLOADS = {
    "link": ["-op=get", *LARGE_VALUES, "-link-mbits=100"],
    "cores": ["-op=put"],
}

Samples = dict[str, list[dict[str, float]]]


def leader_address(servers: Servers, port: Port) -> str:
    return servers.address(servers.leader(), port)


def call_gateway(address: str, method: str, request: object) -> int:
    """Calls the JSON gateway of etcd's API, and returns the revision."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address}/v3/kv/{method}", json.dumps(request).encode(), timeout=60) as response:
        return int(json.load(response)["header"]["revision"])


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def preload(address: str) -> None:
    for first in range(0, KEYS, BATCH_KEYS):
        keys = (b"bench/%018d" % number for number in range(first, min(first + BATCH_KEYS, KEYS)))
        puts = [{"request_put": {"key": encode(key), "value": encode(os.urandom(VALUE_BYTES))}} for key in keys]
        call_gateway(address, "txn", {"success": puts})


def compact(address: str) -> None:
    revision = call_gateway(address, "put", {"key": encode(b"round")})
    call_gateway(address, "compaction", {"revision": revision, "physical": True})


def load(name: str, program: str, address: str, *flags: str) -> dict[str, float]:
    time.sleep(SETTLE_S)
    sample: dict[str, float] = json.loads(run(program, f"-endpoint={address}", *flags, timeout_s=None))
    print(f"{name}: {json.dumps({figure: round(value, 2) for figure, value in sample.items()})}", file=sys.stderr, flush=True)
    return sample


def measure_speed(holdfast: Cluster, rounds: int, duration: str, samples: Samples) -> None:
    etcd = Members(3, ["--quota-backend-bytes=8589934592"], port=free_base_port() + Port.ETCD)
    with ExitStack() as stack:
        stack.callback(etcd.destroy)
        preload(leader_address(holdfast, Port.ETCD))
        preload(leader_address(etcd, Port.ETCD))
        systems = [
            ("native", "native-load", holdfast, Port.NATIVE),
            ("holdfast-etcd", "etcd-load", holdfast, Port.ETCD),
            ("etcd", "etcd-load", etcd, Port.ETCD),
        ]
        for number in range(rounds):
            compact(leader_address(etcd, Port.ETCD))
            first = number % len(systems)
            for op in ("put", "get"):
                for system, program, servers, port in systems[first:] + systems[:first]:
                    name = f"{op} {system}"
                    samples[name].append(load(name, program, leader_address(servers, port), f"-op={op}", duration))


def measure_overload(holdfast: Cluster, rounds: int, duration: str, samples: Samples) -> None:
    for limit, flags in OVERLOADS.items():
        if limit == "link":
            load("preload", "native-load", holdfast.address(1), "-op=put", *LARGE_VALUES, "-connections=1", "-duration=1s")
        for _ in range(rounds):
            name, address = f"overload {limit}", leader_address(holdfast, Port.NATIVE)
            samples[name].append(load(name, "native-load", address, *flags, "-connections=1", "-inflight=990", "-overload=2", duration))


def summarize(rounds: list[dict[str, float]]) -> dict[str, float]:
    figures = {figure: [sample[figure] for sample in rounds] for figure in rounds[0]}
    return {figure: sum(values) if figure in TOTALS else median(values) for figure, values in figures.items()}


def main() -> None:
    parts = {"speed": measure_speed, "overload": measure_overload}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=2, metavar="S", help="the length of one measurement; default: %(default)s")
    parser.add_argument("--only", choices=list(parts), help="run only this part")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    samples: Samples = defaultdict(list)
    with exit_on_failure(), Cluster(os.environ.get("HOLDFAST", "holdfast"), listeners=[Port.ETCD]).running() as holdfast:
        for name, measure in parts.items():
            if arguments.only in (None, name):
                measure(holdfast, arguments.rounds, f"-duration={arguments.seconds}s", samples)
    print(json.dumps({name: {**summarize(rounds), "rounds": rounds} for name, rounds in samples.items()}))


if __name__ == "__main__":
    main()
