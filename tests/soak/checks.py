"""The checks of the soak. Each has a fixed size, and large ones come in parts, so that a short run can complete some of them.

A command finds the binary in $HOLDFAST, the other programs in $PROGRAMS, and its first seed in $SEED.
"""

import itertools
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.processes import ROOT, run

from soak import speed

CORES = len(os.sched_getaffinity(0))
NEEDS_ROOT = "unshare --net --mount true || exit 77"
MUTANT_TEST = "every_mutant_of_the_list_is_caught"
MUTANT_PARTS = 12
# The Debian package of each tool.
PACKAGES = {
    "/usr/share/zookeeper/bin/zkServer.sh": "zookeeper",
    "dpkg-deb": "dpkg",
    "etcd": "etcd-server",
    "etcdctl": "etcd-client",
    "faketime": "faketime",
    "g++": "g++",
    "ip": "iproute2",
    "iptables": "iptables",
    "java": "default-jre-headless",
    "javac": "default-jdk-headless",
    "mkfs.ext4": "e2fsprogs",
    "mkfs.xfs": "xfsprogs",
    "mvn": "maven",
    "nm": "binutils",
    "openssl": "openssl",
    "perf": "linux-perf",
    "redis-server": "redis-server",
    "strace": "strace",
    "valgrind": "valgrind",
    "xz": "xz-utils",
}
# The checks of `scripts/check-deploy` that run containers, and the seconds for each.
CONTAINER_CHECKS = {
    "compose": 90,
    "kubeadm": 150,
    "kubernetes": 540,
    "helm-changes": 720,
    "helm-upgrade": 480,
    "helm-faults": 420,
    "helm-disasters": 840,
    "helm-restore": 840,
}
BUILD = "cargo test --workspace --no-run"
# The profile of the tests, whose build scripts have already run.
DOCUMENTATION = "RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --profile test"
PREPARATIONS = {
    "old-release": 'scripts/upgrade --new "$HOLDFAST" --build-only',
    "arm64": "scripts/check-arm64 --prepare",
    "fuzz": "scripts/fuzz --build-only",
    "sanitizer": "scripts/asan --no-run",
    "costs": "scripts/costs --build-only",
    "speed": "scripts/check-speed --build-only",
    "documentation": DOCUMENTATION,
    "interop": "scripts/interop --prepare",
    "semver": "scripts/check-semver --build-only",
}


@dataclass(frozen=True)
class Check:
    name: str
    # A shell command.
    command: str
    # How long the check usually takes on two cores, after `scripts/soak --prepare`.
    seconds: int
    tools: Sequence[str] = ()
    # Whether another run with a new seed can find more.
    is_search: bool = False


def all_checks() -> list[Check]:
    return [*project_checks(), *searches(), *model_checks(), *interop_checks()]


def project_checks() -> Iterator[Check]:
    sizes = "PROPTEST_RNG_SEED=$SEED HOLDFAST_CANCEL_SEEDS=50 HOLDFAST_CRASH_IMAGES=20000 HOLDFAST_LOG_SCRIPTS=200 RAFT_SEEDS=2000"
    sizes += " RAFT_TOPOLOGY_ROUNDS=20"
    tests = f"HOLDFAST_TEST_EXTRAS=1 {sizes} cargo test --workspace --no-fail-fast -- --include-ignored --skip {MUTANT_TEST}"
    tools = ["faketime", "ip", "mkfs.ext4", "mkfs.xfs", "openssl", "redis-server", "strace", "xz"]
    yield Check("tests", f"{NEEDS_ROOT}; {tests}", 1500, tools)
    yield Check("upgrade", 'scripts/upgrade --new "$HOLDFAST"', 180, ["etcdctl"])
    yield Check("upgrade-from-0.1.3", 'scripts/upgrade --new "$HOLDFAST" --from 0.1.3', 500, ["etcdctl"])
    yield Check("upgrade-from-0.1.1", 'scripts/upgrade --new "$HOLDFAST" --from 0.1.1', 400)
    yield Check("client-features", 'scripts/check-features --run "$HOLDFAST"', 120)
    yield Check("semver", "scripts/check-semver", 600)
    yield Check("wal-package", "scripts/check-wal-package", 60)
    yield Check("delete-memory", 'scripts/check-delete-memory --programs "$PROGRAMS"', 120)
    yield Check("python-stress", "HOLDFAST_STRESS_ROUNDS=200 python3 -m unittest discover -s clients/python/tests -p test_stress.py", 300)
    # Its exit code is 2 if an interpreter is not available.
    yield Check("python-versions", 'clients/python/tests/matrix "$HOLDFAST" || exit $(($? == 2 ? 77 : 1))', 240)
    yield Check("conformance", 'python3 clients/conformance/run.py --holdfast "$HOLDFAST"', 90, ["go"])
    yield Check("sites", 'python3 clients/conformance/sites.py --holdfast "$HOLDFAST"', 90, ["go"])
    yield Check("release-files", "scripts/release", 120, ["dpkg-deb"])
    yield Check("arm64-clusters", "scripts/check-arm64 instructions golden mixed", 120)
    for part, seconds in (("crash-images", 1100), ("guest-4k", 330), ("guest-16k", 330)):
        yield Check(f"arm64-{part}", f"scripts/check-arm64 {part}", seconds)
    yield Check("manual", 'scripts/check-manual "$HOLDFAST"', 120, ["etcdctl", "go"])
    for part in ("alerts", "dockerfile"):
        yield Check(f"deploy-{part}", f"scripts/check-deploy {part}", 15)
    for part, seconds in (("debian", 60), ("systemd", 240)):
        yield Check(f"deploy-{part}", f"{NEEDS_ROOT}; scripts/check-deploy {part}", seconds)
    for part, seconds in CONTAINER_CHECKS.items():
        command = f"{NEEDS_ROOT}; scripts/check-deploy {part}"
        yield Check(f"deploy-{part}", command, seconds, ["micromamba"])
        if part.startswith("helm-"):
            yield Check(f"deploy-{part}-syscall", f"{command} --block-io-uring", seconds, ["micromamba"])
    yield Check("documentation", DOCUMENTATION, 120)
    yield Check("sanitizer", "scripts/asan", 180)
    yield Check("costs", "scripts/costs", 480, ["nm", "perf", "valgrind"])
    for api in speed.APIS:
        yield Check(f"speed-{api}", f"scripts/check-speed --api {api}", 330 * len(speed.RELEASES))
    # Cargo unpacks a version once per target directory, so a reused one would verify against the packages of an earlier run.
    fresh = 'directory=$(mktemp -d -p "$PROGRAMS" packages.XXXXXX); trap \'rm -rf "$directory"\' EXIT'
    yield Check("packages", f"{fresh}; cargo package -p 'holdfast-*' --allow-dirty --target-dir \"$directory\"", 240)
    for number in range(1, MUTANT_PARTS + 1):
        test = f"cargo test --workspace --test integration -- --include-ignored --nocapture {MUTANT_TEST}"
        yield Check(f"mutants-{number}", f"HOLDFAST_MUTANT_PART={number}/{MUTANT_PARTS} {test}", 300)


def searches() -> Iterator[Check]:
    """Random searches, whose size is their duration."""
    for profile in re.findall(r'^ +\("(\w+)", Profile::', Path(ROOT, "tests/src/sim/profile.rs").read_text(), re.MULTILINE):
        command = f'"$PROGRAMS/holdfast-sim" --profile {profile} --seed $SEED --seeds 1000000 --seconds 45 --threads {CORES}'
        yield Check(f"simulator-{profile}", command, 60, is_search=True)
    for nodes in (3, 5):
        yield Check(f"chaos-{nodes}", f'"$PROGRAMS/holdfast-chaos" --seed $SEED --seconds 180 --nodes {nodes}', 220, is_search=True)
    for file_system, io, nodes in itertools.product(("ext4", "xfs"), ("uring", "syscall"), (1, 3)):
        flags = f"--seed $SEED --cuts {90 // nodes} --nodes {nodes} --io {io} --file-system {file_system}"
        name = f"power-{file_system}-{io}-{nodes}"
        yield Check(name, f'"$PROGRAMS/holdfast-chaos" power {flags}', 150, [f"mkfs.{file_system}"], is_search=True)
    for file_system, io in itertools.product(("ext4", "xfs"), ("uring", "syscall")):
        command = f'"$PROGRAMS/holdfast-chaos" power --wal --seed $SEED --io {io} --file-system {file_system}'
        yield Check(f"power-{file_system}-{io}-wal", command, 60, [f"mkfs.{file_system}"], is_search=True)
    for target in sorted(Path(ROOT, "fuzz/fuzz_targets").glob("*.rs")):
        yield Check(f"fuzz-{target.stem}", f"scripts/fuzz 1 {target.stem}", 70, ["g++"], is_search=True)


def model_checks() -> Iterator[Check]:
    """The configurations of the TLA+ model for which spec/README.md gives a number of states. TLC finishes no other."""
    rows = re.findall(r"^\| `([\w-]+)` \|.*\| ([\d,]+) \| \d+ \|$", Path(ROOT, "spec/README.md").read_text(), re.MULTILINE)
    for name, states in rows:
        yield Check(f"model-{name}", f"WORKERS={CORES} spec/check {name}", 20 + int(states.replace(",", "")) // 5000, ["java"])


def interop_checks() -> Iterator[Check]:
    """Every suite of `scripts/interop` at its default size. The parts of a random suite add up to that size."""
    # The flags, the number of parts, and the seconds for each. More tests than cores can run at once if they mostly wait.
    sizes = {
        "backup-faults": ("", 1, 600),
        "backup-recovery": ("", 1, 900),
        "config-etcd": ("", 1, 180),
        "coredns": ("", 1, 10),
        "curator": ("--jobs 6", 1, 900),
        "degraded": ("", 1, 3000),
        "differential": ("--requests 200000", 5, 360),
        "go-client": ("", 1, 20),
        "grpcio": ("", 1, 10),
        "kazoo": ("--jobs 4", 1, 240),
        "kube-apiserver": ("", 1, 40),
        "kubernetes": ("", 1, 1500),
        "native-go-histories": ("", 1, 150),
        "native-go-valkeyrie": ("", 1, 40),
        "robustness": ("--runs 40", 5, 300),
        "rolling-restart": ("", 1, 120),
        "service-account": ("", 1, 90),
        "standby": ("", 1, 120),
        "config-zookeeper": ("", 1, 360),
        "zookeeper-client": ("--jobs 4", 1, 300),
        "transport": ("", 1, 60),
        "zookeeper-differential": ("--requests 200000", 5, 240),
        "zookeeper-lock": ("--runs 100", 2, 300),
    }
    tools = {"degraded": ["ip", "iptables", "mkfs.ext4"]}
    for suite in run(ROOT / "scripts/interop", "--list").split():
        flags, parts, seconds = sizes.get(suite, ("", 1, 240))
        for part in range(parts):
            name = f"interop-{suite}" + (f"-{part + 1}" if parts > 1 else "")
            command = f'scripts/interop --holdfast "$HOLDFAST" --seed $((SEED + {part * 10_000})) {suite} {flags}'
            yield Check(name, command, seconds, ["go", *tools.get(suite, [])])
