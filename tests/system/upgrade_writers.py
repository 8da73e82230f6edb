"""A Rust and a Python client that put keys without a pause while nodes are restarted. No put may fail.

The caller chooses the Python client's release by putting it on `sys.path` before it imports this module.
"""

import json
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from harness.checks import require
from harness.cluster import Cluster
from harness.processes import Process
from harness.worker import Worker
from holdfast_client import Client, KeyRange


class Writers:
    """Both clients log in with the certificate of the user `app`. The Rust client is that of `bench`."""

    def __init__(self, cluster: Cluster, bench: Path, cleanup: ExitStack) -> None:
        tls = cluster.tls_files("app")
        steady = ["steady", f"--endpoints={cluster.endpoints}", "--json", "--tasks=1", *(f"--{name}={path}" for name, path in tls.items())]
        self.rust = Process("steady", bench, *steady, directory=cluster.directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        cleanup.callback(self.rust.kill)
        self.client = Client(cluster.endpoints, cacert=tls["cacert"], cert=tls["cert"], key=tls["key"])
        self.latencies_s: list[float] = []
        self.python = Worker("the Python writer", self.put, 0)

    def put(self) -> None:
        begun = time.monotonic()
        self.client.put(f"python/{len(self.latencies_s)}", "")
        self.latencies_s.append(time.monotonic() - begun)

    def progress(self) -> None:
        self.python.wait_for_steps(100)

    def end(self) -> None:
        """Stops both clients, and requires that every put has succeeded and is stored."""
        rust = json.loads(self.rust.communicate()[0])
        require(rust["failed"] == rust["missing"] == 0 < rust["puts"], f"a put of the Rust client failed or is missing: {rust}")
        self.python.stop()
        require(self.client.count(KeyRange.prefix("python/")) == self.python.steps, "a put of the Python client is missing")
        self.client.close()
        print(f"Rust: {rust['puts']} puts, longest {rust['longest_ms']:.0f} ms")
        print(f"Python: {self.python.steps} puts, longest {max(self.latencies_s) * 1000:.0f} ms")
