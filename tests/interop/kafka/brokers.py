"""Three holdfast nodes with a Kafka port. They must run inside a job's sandbox."""

from collections.abc import Sequence

from harness.cluster import Cluster
from harness.servers import Port

from interop import isolation


class Brokers(Cluster):
    def __init__(self, flags: Sequence[str] = ("--slot-bytes=16MiB",), other_ports: Sequence[Port] = ()) -> None:
        super().__init__("holdfast", 3, flags, [Port.KAFKA, *other_ports], host="127.0.0.1")
        self.bootstrap = ",".join(self.addresses(Port.KAFKA))

    def command(self, node: int) -> list[str]:
        return [*isolation.launcher(self, node), *super().command(node)]

    def stored_bytes(self, topic: str) -> int:
        return sum(log["bytes"] for log in self.cli("log", "list", f"--prefix={topic}/")["logs"])
