"""Builds the server with profile-guided optimization.

The compiler optimizes code that the training never runs for size, so the training must include every path whose speed matters.
"""

import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from unittest.mock import patch

from harness import tools
from harness.architectures import BUILD_RELEASE, Architecture
from harness.checks import require
from harness.cluster import Cluster
from harness.processes import TARGET, clear_settings, run
from harness.servers import Port

DIRECTORY = TARGET / "optimized"
SERVER = DIRECTORY / "holdfast"
# The ports of the three APIs, by their names in `holdfast-bench run --target`.
APIS = {"holdfast": Port.NATIVE, "etcd": Port.ETCD, "zookeeper": Port.ZOOKEEPER}
SHORT_RUN = "run --seconds 2 --warmup 0 --timeout 30 --keys 20000"
PIPELINED = "--connections 30 --inflight 33"
# Enough keys and messages for a checkpoint, and for history on disk.
DATA_SET = "--keys 500000 --value-bytes 256"
MESSAGES = "--messages 1000000"
LOAD_TIMEOUT_S = 600
# Each of these crates must have a function whose code ran at least `HOT_COUNT` times in the training.
HOT_CRATES = ("engine", "raft", "replica", "service", "state", "etcd", "zookeeper", "rustls")
HOT_COUNT = 10_000


def build(architecture: Architecture) -> Path:
    """Builds an instrumented server, trains it, and returns the server that is built with its profile."""
    require(architecture.is_native, f"the training cannot run {architecture.name} programs on this machine")
    # A failed run must not leave the server of an earlier commit in place.
    SERVER.unlink(missing_ok=True)
    profdata = llvm_profdata()
    report("building the load generator and an instrumented server")
    bench = tools.build_bench()
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DIRECTORY) as directory:
        scratch = Path(directory)
        instrumented = Path(shutil.copy(build_with(architecture, f"-Cprofile-generate={DIRECTORY / 'counts'}"), scratch))
        shutil.rmtree(DIRECTORY / "counts", ignore_errors=True)
        report("training the server on local clusters")
        # The next build needs the caller's environment again, for example HOLDFAST_COMMIT.
        with patch.dict(os.environ):
            clear_settings()
            os.environ.pop("LLVM_PROFILE_FILE", None)
            train(instrumented, bench, scratch)
    profile = DIRECTORY / "holdfast.profdata"
    tools.output(profdata, "merge", "--output", profile, DIRECTORY / "counts")
    require_trained(profdata, profile)
    report("building the server with its profile")
    # Cargo writes both servers to one path, so the result gets a path that never holds the instrumented one.
    return Path(shutil.copy(build_with(architecture, f"-Cprofile-use={profile}"), SERVER))


def report(step: str) -> None:
    print(step, file=sys.stderr, flush=True)


def llvm_profdata() -> Path:
    """The program that merges profiles. It must be of the compiler's LLVM version, because the raw format changes between versions."""
    component = Path(tools.output("rustc", "--print=target-libdir").strip()).parent / "bin/llvm-profdata"
    if component.exists():
        return component
    major = re.findall(r"^LLVM version: (\d+)", tools.output("rustc", "--version", "--verbose"), re.MULTILINE)[0]
    try:
        return tools.conda(f"llvm-tools={major}") / "llvm-profdata"
    except tools.Unavailable as error:
        raise tools.Unavailable(f"llvm-profdata is missing; run `rustup component add llvm-tools` ({error})") from error


def require_trained(profdata: Path, profile: Path) -> None:
    """A profile without the nodes' counts would compile without a warning, and make the server slower than a plain build."""
    hot = tools.output(profdata, "show", "--all-functions", f"--value-cutoff={HOT_COUNT}", profile)
    # A mangled name has each part of its path behind the length of that part.
    untrained = [crate for crate in HOT_CRATES if f"{len(crate)}{crate}" not in hot]
    if untrained:
        raise SystemExit(f"the training hardly ran the crates {', '.join(untrained)}; check that the nodes write their counts at exit")


def build_with(architecture: Architecture, flag: str) -> Path:
    """With an explicit target, Cargo keeps `flag` from build scripts. The encoded variable permits spaces in paths."""
    encoded = os.environ.get("CARGO_ENCODED_RUSTFLAGS")
    given = [encoded] if encoded else os.environ.get("RUSTFLAGS", "").split()
    flags = {"CARGO_ENCODED_RUSTFLAGS": "\x1f".join([*given, flag])}
    return tools.cargo_executables(*BUILD_RELEASE, f"--target={architecture.rust_target}", f"--target-dir={DIRECTORY}", env=flags)[0]


def train(server: Path, bench: Path, scratch: Path) -> None:
    """A node writes its counts when it exits, so every node is stopped cleanly."""

    def load(cluster: Cluster, commands: Sequence[str], port: Port = Port.NATIVE) -> None:
        endpoints = ",".join(cluster.address(node, port) for node in cluster.processes)
        for command in commands:
            run(bench, *command.split(), f"--endpoints={endpoints}", *cluster.client_flags, timeout_s=LOAD_TIMEOUT_S)

    with Cluster(str(server), listeners=[Port.ETCD, Port.ZOOKEEPER], parent=scratch).running() as cluster:
        for api, port in APIS.items():
            load(cluster, [f"{command} --target {api}" for command in api_loads(api)], port)
        load(cluster, ["kubernetes --nodes-simulated 5000 --seconds 6 --period 3"], Port.ETCD)
        load(cluster, ["log tail --log tail --messages 2000", "log produce --log single --appends 256 --messages 100000"])
        # A follower misses these writes, and catches up afterward.
        follower = max(set(cluster.nodes) - {cluster.leader()})
        cluster.stop(follower)
        load(cluster, [f"fill {DATA_SET}", f"log produce {MESSAGES}", f"log read {MESSAGES}"])
        cluster.launch(follower)
        # After a restart, the values come from the disk.
        cluster.stop(*cluster.nodes)
        cluster.launch()
        load(cluster, [f"verify {DATA_SET} --inflight 64", f"log read {MESSAGES}"])
        cluster.stop(*cluster.nodes)

    key = scratch / "data.key"
    run(server, "backup", "keygen", key)
    secure = Cluster(str(server), flags=[f"--data-key-file={key}"], parent=scratch)
    secure.require_tls()
    with secure.running():
        load(secure, list(key_loads()))
        secure.stop(*secure.nodes)


def key_loads() -> Iterator[str]:
    for operation in ("put", "get"):
        yield f"{SHORT_RUN} --op {operation}"
        yield f"{SHORT_RUN} --op {operation} {PIPELINED}"


def api_loads(api: str) -> Iterator[str]:
    yield from key_loads()
    yield f"{SHORT_RUN} --op lock {PIPELINED}"
    if api != "zookeeper":
        yield f"{SHORT_RUN} --op txn {PIPELINED}"
        yield f"{SHORT_RUN} --op range --connections 8 --inflight 4"
        yield "fanout --watchers 200 --changes 2000"
