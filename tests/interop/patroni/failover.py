"""Takes two PostgreSQL servers under Patroni through bootstrap, switchover and failover, with three members as Patroni's store.

usage: failover.py PYTHON_ENVIRONMENT POSTGRESQL_PROGRAMS
"""

import json
import os
import signal
import sys
import time
from pathlib import Path

from harness.checks import check, require, retry_until
from harness.network import fetch
from harness.processes import WORK, Process, run
from harness.servers import Port

from interop.etcd.members import Members

# PostgreSQL refuses to run as root. In this user namespace the same user has another ID, and can still read the cache directory.
UNPRIVILEGED = ["unshare", "--user", "--map-user=65534", "--map-group=65534"]
LEASE_TTL_S = 20


class Node:
    def __init__(self, index: int, store: Members, environment: Path, postgresql: Path) -> None:
        self.name, self.api, self.port = f"postgres{index}", f"127.0.0.1:{8008 + index}", 5432 + index
        self.environment, self.postgresql = environment, postgresql
        self.config = WORK / f"{self.name}.yml"
        settings = {
            "scope": "interop",
            "name": self.name,
            "restapi": {"listen": self.api, "connect_address": self.api},
            "etcd3": {"hosts": store.addresses(Port.ETCD)},
            "bootstrap": {"dcs": {"ttl": LEASE_TTL_S, "loop_wait": 2, "retry_timeout": 8, "postgresql": {"use_pg_rewind": True}}},
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "bin_dir": str(postgresql),
                "data_dir": str(WORK / self.name),
                "pgpass": str(WORK / f"{self.name}.pgpass"),
                "parameters": {"unix_socket_directories": str(WORK), "dynamic_shared_memory_type": "mmap"},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust", "local all all trust"],
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            },
        }
        self.config.write_text(json.dumps(settings))
        self.process = self.start()

    def start(self) -> Process:
        return Process(self.name, *UNPRIVILEGED, self.environment / "bin" / "patroni", self.config)

    def kill(self) -> None:
        """Ends Patroni and PostgreSQL without giving Patroni a chance to release the leader key."""
        self.process.kill()
        os.kill(int((WORK / self.name / "postmaster.pid").read_text().splitlines()[0]), signal.SIGQUIT)

    def sql(self, statement: str) -> str:
        return run(self.postgresql / "psql", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres", "-Atc", statement).strip()

    def states(self) -> dict[str, tuple[str, str]]:
        """The role and state of each member, as this node reads them from the store."""
        members = json.loads(fetch(f"http://{self.api}/cluster"))["members"]
        return {member["name"]: (member["role"], member["state"]) for member in members}


def wait_for_replication(primary: Node, standby: Node, row: str) -> None:
    expected = {primary.name: ("leader", "running"), standby.name: ("replica", "streaming")}
    retry_until(f"{standby.name} follows {primary.name}", lambda: primary.states() == expected)
    primary.sql(f"create table if not exists steps (name text); insert into steps values ('{row}')")
    retry_until(f"{standby.name} has the new row", lambda: row in standby.sql("select name from steps"))


def main() -> None:
    environment, postgresql = map(Path, sys.argv[1:])
    with check("bootstrap"):
        store = Members(3)
        first = Node(0, store, environment, postgresql)
        retry_until("the first node leads", lambda: first.states() == {first.name: ("leader", "running")})
        second = Node(1, store, environment, postgresql)
        wait_for_replication(first, second, "bootstrap")
    with check("switchover"):
        run(environment / "bin" / "patronictl", "-c", first.config, "switchover", "--candidate", second.name, "--force")
        wait_for_replication(second, first, "switchover")
    with check("primary-survives-a-leader-change-in-the-store"):
        timeline = "select timeline_id from pg_control_checkpoint()"
        second.sql("checkpoint")
        before = second.sql(timeline)
        store.kill_leader(downtime_s=5)
        time.sleep(LEASE_TTL_S)
        wait_for_replication(second, first, "leader change")
        second.sql("checkpoint")
        require(second.sql(timeline) == before, "the primary was demoted")
    with check("failover"):
        second.kill()
        retry_until("the standby is promoted", lambda: first.sql("select pg_is_in_recovery()") == "f")
        second.process = second.start()
        wait_for_replication(first, second, "failover")
        require(second.sql("select count(*) from steps") == "4", "a row was lost")


if __name__ == "__main__":
    main()
