"""Stops the leader and a follower in turn with SIGTERM, while clients with all three endpoints put keys. No put may fail.

usage: rolling.py GO_DRIVER RUST_DRIVER
"""

import json
import subprocess
import sys
from abc import ABC, abstractmethod
from collections import Counter
from typing import Any

import grpc
from aetcd import rpc
from harness.checks import check, require
from harness.cluster import Cluster
from harness.processes import ROOT, Argument, Process
from harness.servers import Port
from harness.worker import Worker

STOPS = 30
# Each client makes this many concurrent puts, and then pauses.
BURST = 8
PAUSE_S = 0.001
PUT_TIMEOUT_S = 60
# This replaces gRPC's default of 1 s or more, which the test would wait for after each restart.
RECONNECT_MS = 100


class Writer(ABC):
    """A client that puts keys in the background."""

    def __init__(self, name: str, is_grpc: bool) -> None:
        self.name, self.is_grpc = name, is_grpc
        self.puts = 0
        self.errors: Counter[str] = Counter()
        # For a gRPC client, the nodes that have answered since the last restart.
        self.nodes: set[int] = set()
        self.worker = Worker(name, self.put_burst, PAUSE_S)

    @abstractmethod
    def put_burst(self) -> None:
        """Makes `BURST` puts, and records their results."""

    def wait_until_connected(self, cluster: Cluster) -> None:
        """A stop tests nothing unless the client uses that node. A native client discovers the leader automatically."""
        self.nodes.clear()
        self.worker.wait_for_steps(2)
        if self.is_grpc:
            self.worker.wait_until(f"{self.name} uses every node", lambda: len(self.nodes) == len(cluster.nodes))


class Grpcio(Writer):
    def __init__(self, endpoints: list[str]) -> None:
        delays = [(f"grpc.{bound}_reconnect_backoff_ms", RECONNECT_MS) for bound in ("initial", "max")]
        channel = grpc.insecure_channel(f"ipv4:{','.join(endpoints)}", [("grpc.lb_policy_name", "round_robin"), *delays])
        self.put = rpc.KVStub(channel).Put
        super().__init__("grpcio", is_grpc=True)

    def put_burst(self) -> None:
        for call in [self.put.future(rpc.PutRequest(key=b"grpcio"), timeout=PUT_TIMEOUT_S) for _ in range(BURST)]:
            self.puts += 1
            if call.exception():
                self.errors[f"{call.code().name}: {call.details()}"] += 1
            else:
                self.nodes.add(call.result().header.member_id)


class Driver(Writer):
    """A process that speaks the driver protocol of the conformance tests."""

    def __init__(self, name: str, endpoints: list[str], *command: Argument, is_grpc: bool = False) -> None:
        self.process = Process(name, *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        [reply] = self.call([{"do": "connect", "as": "client", "endpoints": endpoints, "timeout": PUT_TIMEOUT_S}])
        require("result" in reply, f"{name} cannot connect: {reply}")
        super().__init__(name, is_grpc)

    def call(self, requests: list[dict[str, Any]]) -> list[dict[str, Any]]:
        assert self.process.stdin
        assert self.process.stdout
        self.process.stdin.writelines(json.dumps({"id": number, **request}) + "\n" for number, request in enumerate(requests))
        self.process.stdin.flush()
        return [json.loads(self.process.stdout.readline()) for _ in requests]

    def put_burst(self) -> None:
        for reply in self.call([{"do": "put", "on": "client", "key": self.name, "value": ""}] * BURST):
            self.puts += 1
            if "result" not in reply:
                self.errors[str(reply.get("error") or reply["crash"])] += 1
            elif self.is_grpc:
                self.nodes.add(reply["result"])


def main(go_driver: str, rust_driver: str) -> None:
    with check("restarts"):
        cluster = Cluster("holdfast", listeners=[Port.ETCD])
        leader = cluster.launch()
        native, etcd = cluster.addresses(), cluster.addresses(Port.ETCD)
        python_driver = ROOT / "clients/conformance/python_driver.py"
        writers = [Grpcio(etcd), Driver("go", etcd, go_driver, is_grpc=True), Driver("rust", native, rust_driver)]
        writers += [Driver(f"python-{mode}", native, sys.executable, python_driver, mode) for mode in ("threads", "asyncio")]
        for stop in range(STOPS):
            for writer in writers:
                writer.wait_until_connected(cluster)
            node = leader if stop % 2 == 0 else leader % len(cluster.nodes) + 1
            cluster.stop(node)
            leader = cluster.launch(node)
        for writer in writers:
            writer.worker.stop()
    print(f"result: {STOPS} stops; failed puts:", ", ".join(f"{it.name} {it.errors.total()} of {it.puts}" for it in writers))
    with check("no-put-fails"):
        require(not (errors := {writer.name: dict(writer.errors) for writer in writers if writer.errors}), str(errors))


if __name__ == "__main__":
    main(*sys.argv[1:])
