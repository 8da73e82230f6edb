"""A Rust and a Python client that put keys while nodes are restarted, and report what they noticed.

The caller chooses the Python client's release by putting it on `sys.path` before it imports this module.
"""

import json
import subprocess
import threading
import time
from typing import Any

from holdfast_client import Client, HoldfastError, KeyRange

from harness.three_nodes import Cluster, wait_for


def flags_of(options: dict[str, str]) -> list[str]:
    return [f"--{name}={value}" for name, value in options.items()]


class Writers:
    """Both clients write with `tasks` requests in flight each, until `end`. `tls` has the paths `cacert`, `cert` and `key`, or none."""

    def __init__(self, cluster: Cluster, step: str, tls: dict[str, str], tasks: int) -> None:
        self.step, self.is_over = step, False
        self.failures: list[str] = []
        self.puts, self.longest_s = [0] * tasks, [0.0] * tasks
        self.client = Client(cluster.endpoints, cacert=tls.get("cacert"), cert=tls.get("cert"), key=tls.get("key"))
        steady = [cluster.bench, "steady", "--endpoints", cluster.endpoints, "--json", f"--tasks={tasks}", *flags_of(tls)]
        self.rust = subprocess.Popen(steady, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.threads = [threading.Thread(target=self.put, args=(task,), daemon=True) for task in range(tasks)]
        for thread in self.threads:
            thread.start()

    def put(self, task: int) -> None:
        while not self.is_over:
            begun = time.monotonic()
            try:
                self.client.put(f"python/{self.step}/{task}/{self.puts[task]}", "")
                self.puts[task] += 1
            except HoldfastError as error:
                self.failures.append(str(error))
            self.longest_s[task] = max(self.longest_s[task], time.monotonic() - begun)

    def progress(self) -> None:
        """Waits until 100 more puts have succeeded, or one has failed."""
        wanted = sum(self.puts) + 100
        wait_for("100 more puts", lambda: sum(self.puts) >= wanted or self.failures)

    def end(self, latency_ms_max: float = float("inf")) -> bool:
        """Stops both clients and prints their results. Returns whether every put succeeded in time and is stored."""
        self.is_over = True
        rust = json.loads(self.rust.communicate()[0])
        for thread in self.threads:
            thread.join()
        python: dict[str, Any] = {
            "puts": sum(self.puts),
            "failed": len(self.failures),
            "first_failure": next(iter(self.failures), None),
            "longest_ms": max(self.longest_s) * 1000,
            "missing": sum(self.puts) - self.client.count(KeyRange.prefix(f"python/{self.step}/")),
        }
        self.client.close()
        is_ok = True
        for name, found in (("Rust", rust), ("Python", python)):
            why = f" ({found['first_failure']})" if found["first_failure"] else ""
            too_long = f", above the limit of {latency_ms_max} ms" if found["longest_ms"] > latency_ms_max else ""
            print(
                f"{self.step}, {name}: {found['puts']} puts, {found['failed']} failed{why}, {found['missing']} missing, "
                f"longest {found['longest_ms']:.0f} ms{too_long}",
                flush=True,
            )
            is_ok &= found["failed"] == found["missing"] == 0 < found["puts"] and not too_long
        return is_ok
