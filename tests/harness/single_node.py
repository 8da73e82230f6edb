"""A single node and the load generator, shared by the single-node measurement scripts."""

import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Sequence
from typing import Any

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", ".."))


def build(binary: str, package: str) -> str:
    """Builds a binary in release mode and returns its path."""
    command = ["cargo", "build", "--release", "-p", package, "--bin", binary, "--message-format", "json-render-diagnostics"]
    built = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout
    messages = [json.loads(line) for line in built.splitlines()]
    return str(next(m["executable"] for m in messages if m.get("executable") and m["target"]["name"] == binary))


class Group:
    """A cgroup (v1 or v2) with a memory limit."""

    def __init__(self, limit: int) -> None:
        root = "/sys/fs/cgroup"
        is_second = os.path.exists(f"{root}/cgroup.controllers")
        with open("/proc/self/cgroup") as lines:
            own = "".join(line.split(":")[2].strip() for line in lines if ":memory:" in line)
        # In cgroup v2, a group that contains processes cannot limit the memory of its children.
        self.path = f"{root}{'' if is_second else '/memory' + own}/holdfast-{os.getpid()}"
        os.mkdir(self.path)
        self.write("memory.max" if is_second else "memory.limit_in_bytes", limit)
        self.peak = "memory.peak" if is_second else "memory.max_usage_in_bytes"

    def write(self, name: str, value: int) -> None:
        with open(f"{self.path}/{name}", "w") as file:
            file.write(str(value))

    def peak_mib(self) -> int:
        with open(f"{self.path}/{self.peak}") as file:
            return int(file.read()) >> 20

    def remove(self) -> None:
        os.rmdir(self.path)


class Node:
    """A single-node cluster. Its log output and data are stored in `work`."""

    def __init__(self, work: str, port: int, flags: Sequence[str] = ()) -> None:
        self.program, self.bench = build("holdfast", "holdfast-server"), build("holdfast-bench", "bench")
        self.work, self.port, self.flags = work, port, list(flags)
        self.endpoint = f"127.0.0.1:{port}"
        self.process: subprocess.Popen[bytes] | None = None
        os.makedirs(work, exist_ok=True)

    def start(self, group: str | None = None) -> None:
        """Starts the node, inside a cgroup if `group` is the path of its `cgroup.procs`."""
        serve = [self.program, "serve", "--id", "1", "--data", f"{self.work}/data", "--listen", self.endpoint]
        serve += ["--peer-listen", f"127.0.0.1:{self.port + 10}", *self.flags]
        if group is not None:
            serve = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', group, *serve]
        with open(f"{self.work}/log", "a") as log:
            self.process = subprocess.Popen(serve, stdout=log, stderr=log)

    def running(self) -> subprocess.Popen[bytes]:
        if self.process is None:
            raise SystemExit("the node was not started")
        return self.process

    def kill(self) -> None:
        self.running().send_signal(signal.SIGKILL)
        self.running().wait()

    def stop(self) -> None:
        if self.process and self.process.poll() is None:
            self.process.terminate()
            self.process.wait()

    def log(self) -> str:
        with open(f"{self.work}/log") as lines:
            return lines.read()

    def wait_until_serving(self, seconds: float = 300) -> float:
        """Waits until the node serves a linearizable read, and returns the elapsed seconds."""
        began = time.monotonic()
        while time.monotonic() < began + seconds:
            if self.running().poll() is not None:
                raise SystemExit(f"the node exited:\n{self.log()[-2000:]}")
            try:
                socket.create_connection(("127.0.0.1", self.port), 0.2).close()
            except OSError:
                time.sleep(0.005)
                continue
            get = [self.program, "get", "bench/000000000000000000", "--endpoints", self.endpoint, "--timeout", "1s"]
            done = subprocess.run(get, check=False, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            if done.returncode in (0, 3):
                return time.monotonic() - began
        raise SystemExit("the node did not start serving")

    def start_bench(self, subcommand: str, keys: int, value_bytes: int, *flags: str) -> subprocess.Popen[str]:
        command = [self.bench, subcommand, "--endpoints", self.endpoint, "--keys", str(keys)]
        command += ["--value-bytes", str(value_bytes), "--json", *flags]
        return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def report(self, subcommand: str, keys: int, value_bytes: int, *flags: str) -> dict[str, Any]:
        running = self.start_bench(subcommand, keys, value_bytes, *flags)
        output = running.communicate()[0]
        if running.returncode != 0:
            raise SystemExit(f"{subcommand}: {output}")
        found: dict[str, Any] = json.loads(output.splitlines()[-1])
        return found

    def resident_mib(self) -> tuple[int, int]:
        """The node's current and peak resident memory in MiB."""
        with open(f"/proc/{self.running().pid}/status") as lines:
            fields = dict(line.split(":", 1) for line in lines)
        now, most = (int(fields[name].split()[0]) // 1024 for name in ("VmRSS", "VmHWM"))
        return now, most
