"""A cluster of a program that takes etcd's flags. It must run inside a job's sandbox, which has those programs on its PATH."""

import json
from collections.abc import Sequence
from contextlib import suppress

from harness.checks import Failure
from harness.network import certificates, client_tls_flags
from harness.processes import run
from harness.servers import Port, Servers

CLIENT_PORT = 2379


class Members(Servers):
    """Running members, the first of which serves clients on `port`. With `tls`, they require the files of `certificates`."""

    def __init__(self, size: int, flags: Sequence[str] = (), tls: bool = False, program: str = "etcd", port: int = CLIENT_PORT) -> None:
        super().__init__(program, size, base_port=port - Port.ETCD)
        self.flags, self.client_flags = list(flags), client_tls_flags() if tls else []
        self.urls, self.peer_urls = (
            [f"{'https' if tls else 'http'}://{address}" for address in self.addresses(kind)] for kind in (Port.ETCD, Port.PEER)
        )
        for side in ("--", "--peer-") if tls else ():
            self.flags += [f"{side}cert-file={certificates()}/server.crt", f"{side}key-file={certificates()}/server.key"]
            self.flags += [f"{side}trusted-ca-file={certificates()}/ca.crt", f"{side}client-cert-auth"]
        self.launch()

    def command(self, node: int) -> list[str]:
        url, peer_url = self.urls[node - 1], self.peer_urls[node - 1]
        members = ",".join(f"member-{other}={url}" for other, url in enumerate(self.peer_urls, 1))
        addresses = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        addresses += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster={members}"]
        return [self.name, f"--name=member-{node}", f"--data-dir={self.data(node)}", *addresses, *self.flags]

    def etcdctl(self, *arguments: str) -> str:
        return run("etcdctl", f"--endpoints={','.join(self.urls)}", *self.client_flags, *arguments)

    def find_leader(self) -> int | None:
        with suppress(Failure):
            self.etcdctl("endpoint", "health", "--command-timeout=1s")
            for member in json.loads(self.etcdctl("endpoint", "status", "--write-out=json")):
                if member["Status"].get("leader") == member["Status"]["header"]["member_id"]:
                    return self.urls.index(member["Endpoint"]) + 1
        return None
