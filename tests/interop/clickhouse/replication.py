"""Inserts into two replicas of a ClickHouse table during leader changes, merges their parts, and compares them.

usage: replication.py PREFIX
"""

import os
import sys
import urllib.error
import urllib.request
from pathlib import Path

from harness.checks import Failure, check, require, retry_until
from harness.processes import WORK, Process
from harness.servers import Port
from harness.worker import Worker

from interop.zookeeper.ensemble import Ensemble

BLOCK_ROWS = 100
LEADER_KILLS = 3
CONTENT = "SELECT count(), uniqExact(id), sum(id), sum(cityHash64(id, text)) FROM events"
PARTS = "SELECT name FROM system.parts WHERE table = 'events' AND active ORDER BY name"


class Replica:
    def __init__(self, index: int, ensemble: Ensemble, prefix: Path) -> None:
        self.name, self.port, self.prefix = f"clickhouse-{index}", 8123 + index, prefix
        nodes = "".join(f"<node><host>127.0.0.1</host><port>{ensemble.port(node, Port.ZOOKEEPER)}</port></node>" for node in ensemble.nodes)
        settings = {
            "logger": "<level>warning</level><console>1</console>",
            "listen_host": "127.0.0.1",
            "http_port": self.port,
            "tcp_port": 9000 + index,
            "interserver_http_host": "127.0.0.1",
            "interserver_http_port": 9009 + index,
            "path": f"{WORK / self.name}/",
            "mark_cache_size": 64 << 20,
            "merge_tree": "<zookeeper_session_expiration_check_period>1</zookeeper_session_expiration_check_period>",
            "users_config": prefix / "etc/clickhouse-server/users.xml",
            "zookeeper": f"{nodes}<session_timeout_ms>10000</session_timeout_ms>",
        }
        self.config = WORK / f"{self.name}.xml"
        self.config.write_text(f"<yandex>{''.join(f'<{tag}>{value}</{tag}>' for tag, value in settings.items())}</yandex>")
        self.start()
        engine = f"ReplicatedMergeTree('/clickhouse/events', '{self.name}') ORDER BY id"
        self.query(f"CREATE TABLE events (id UInt64, text String) ENGINE = {engine}")

    def start(self) -> None:
        libraries = os.pathsep.join(sorted({str(library.parent) for library in self.prefix.rglob("*.so*")}))
        server = self.prefix / "usr/sbin/clickhouse-server"
        Process(self.name, "env", f"LD_LIBRARY_PATH={libraries}", server, f"--config-file={self.config}")
        retry_until(f"{self.name} answers", lambda: self.query("SELECT 1"))

    def query(self, statement: str) -> str:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/", statement.encode(), timeout=60) as response:
                return str(response.read().decode())
        except urllib.error.HTTPError as error:
            raise Failure(f"{statement[:60]}: {error.read().decode()}") from error

    def retry(self, statement: str) -> None:
        """ClickHouse opens a new session after every disconnect, and rejects writes until then."""
        retry_until(f"`{statement[:60]}` succeeds", lambda: self.query(statement) is not None)


class Writer:
    """Inserts every second block into one replica. It repeats a failed insert, which ClickHouse deduplicates through the ensemble."""

    def __init__(self, replica: Replica, first_block: int) -> None:
        self.replica, self.first_block, self.blocks = replica, first_block, 0

    def block_ids(self, count: int) -> range:
        start = (self.first_block + 2 * count) * BLOCK_ROWS
        return range(start, start + BLOCK_ROWS)

    def insert(self) -> None:
        self.replica.retry("INSERT INTO events VALUES " + ",".join(f"({row},'row {row}')" for row in self.block_ids(self.blocks)))
        self.blocks += 1


def main() -> None:
    with check("replicas-start"):
        ensemble = Ensemble(3)
        first, second = (Replica(index, ensemble, Path(sys.argv[1])) for index in range(2))
    writers = [Writer(first, 0), Writer(second, 1)]
    with check("inserts-continue-through-leader-changes"):
        workers = [Worker(f"the writer of {writer.replica.name}", writer.insert, 0.1) for writer in writers]
        for kills in range(LEADER_KILLS + 1):
            if kills > 0:
                ensemble.kill_leader()
            for worker in workers:
                worker.wait_for_steps(30)
        for worker in workers:
            worker.stop()
    with check("parts-are-merged"):

        def is_merged() -> bool:
            first.query("OPTIMIZE TABLE events")
            return len(first.query(PARTS).split()) == 1 and first.query(PARTS) == second.query(PARTS)

        for replica in (first, second):
            # If a disconnect prevents a commit, ClickHouse keeps the local part for five minutes, or until the table is attached again.
            replica.query("DETACH TABLE events")
            replica.query("ATTACH TABLE events")
            replica.retry("SYSTEM SYNC REPLICA events")
        retry_until("both replicas have the same single part", is_merged)
    with check("replicas-have-every-row-once"):
        ids = [row for writer in writers for count in range(writer.blocks) for row in writer.block_ids(count)]
        content = first.query(CONTENT)
        require(content == second.query(CONTENT), "the replicas differ")
        require(list(map(int, content.split()[:3])) == [len(ids), len(ids), sum(ids)], f"{len(ids)} rows were inserted, but: {content}")
        print(f"result: {len(ids)} rows from {len(ids) // BLOCK_ROWS} inserts in one part on both replicas")
    with check("tables-are-dropped"):
        for replica in (first, second):
            replica.query("DROP TABLE events")
        require(not first.query("SELECT name FROM system.zookeeper WHERE path = '/clickhouse'"), "the table's znodes remain")


if __name__ == "__main__":
    main()
