"""A cluster at two distant sites, with the operator's steps that docs/operations/sites.md gives. It must run inside a sandbox."""

import asyncio
import functools
import json
import shutil
import threading

from harness.checks import wait_until
from harness.cluster import Cluster
from harness.link import Link
from harness.processes import attempt, run
from harness.servers import Port

HOST = "127.0.0.1"
PRIMARY, STANDBY = (1, 2, 3), (4, 5, 6)
ROUND_TRIP_S = 0.08


class Sites(Cluster):
    """Nodes whose peer connections pass through a proxy, which delays those between the sites. Clients connect directly."""

    def __init__(self) -> None:
        timeouts = ["--heartbeat-ms=100", "--election-timeout-ms=1000"]
        super().__init__("holdfast", len(PRIMARY + STANDBY), [*timeouts, "--slot-bytes=16MiB"], [Port.ETCD], HOST)
        self.urls = {node: f"http://{self.address(node, Port.ETCD)}" for node in self.nodes}
        self._local, self._remote = Link(HOST, 0), Link(HOST, ROUND_TRIP_S / 2)
        # The event loop holds only weak references to tasks, and nothing else refers to those of a cut link.
        self._forwarders: set[object] = set()
        self._loop = asyncio.new_event_loop()
        self._peers = {node: self._loop.run_until_complete(self._listen(node)) for node in self.nodes}
        self._has_bootstrapped = False
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def command(self, node: int) -> list[str]:
        peers = ",".join(f"{peer}={self._peers[peer]}" for peer in (self.nodes if self._has_bootstrapped else PRIMARY))
        return [*(argument for argument in super().command(node) if not argument.startswith("--peers=")), f"--peers={peers}"]

    def form(self) -> None:
        self.launch(*PRIMARY)
        self._has_bootstrapped = True
        for node in STANDBY:
            self.add(node, "--learner")

    def add(self, node: int, *flags: str) -> None:
        """Empties the data directory of a stopped node, and adds the node to the cluster."""
        shutil.rmtree(self.data(node), ignore_errors=True)
        self.start(node, flags=["--join"])
        wait_until(f"node {node} waits to join", lambda: self.cli("member", "list", "--timeout=60s")["waiting"])
        self.run("member", "add", str(node), "--timeout=120s", *flags)

    def roles(self) -> dict[int, str]:
        return {member["node"]: member["role"] for member in self.cli("member", "list", "--timeout=60s")["members"]}

    def lose_primary(self) -> None:
        """The data on its way to the standby never arrives, and no connection between the sites is closed."""
        lost, self._remote = self._remote, Link(HOST, ROUND_TRIP_S / 2)
        self._loop.call_soon_threadsafe(lost.is_up.clear)
        self.kill(*PRIMARY)

    def promote(self) -> tuple[int, str]:
        """Starts a new cluster from the learner whose log reaches furthest. Returns that node, and the ID of the cluster."""
        self.stop(*STANDBY)
        survivor = max(STANDBY, key=self._log_end)
        cluster_id = self.force_new_cluster(survivor)
        self.launch(survivor)
        return survivor, cluster_id

    def fail_back(self) -> None:
        for node in PRIMARY:
            self.add(node)
        self.run("member", "transfer", str(PRIMARY[0]), "--timeout=60s")
        for node in STANDBY:
            removed = self.processes.pop(node)
            self.run("member", "remove", str(node), "--timeout=60s")
            removed.wait(60)
            self.add(node, "--learner")

    def _log_end(self, node: int) -> tuple[int, int]:
        report = json.loads(attempt(self.program, "wal", "verify", "--output=json", self.data(node)).stdout)
        return report["last_term"], report["last_index"]

    async def _listen(self, node: int) -> str:
        server = await asyncio.start_server(functools.partial(self._forward, node), HOST, 0)
        return f"{HOST}:{server.sockets[0].getsockname()[1]}"

    async def _forward(self, node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._forwarders.add(asyncio.current_task())
        # A member has the same address for all its peers, so only the process that has connected shows the site of origin.
        owner = await asyncio.to_thread(run, "ss", "--tcp", "--processes", f"sport = :{writer.get_extra_info('peername')[1]}")
        neighbors = [self.processes.get(peer) for peer in (PRIMARY if node in PRIMARY else STANDBY)]
        is_local = any(process and f"pid={process.pid}," in owner for process in neighbors)
        await (self._local if is_local else self._remote).forward(reader, writer, self.port(node, Port.PEER))
