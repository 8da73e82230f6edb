"""The checks of the soak. Each has a fixed size, and large ones come in parts, so that a short run can complete some of them.

A command finds the binary in $HOLDFAST, the other programs in $PROGRAMS, and its first seed in $SEED.
"""

import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path

from harness.processes import ROOT, run

from soak import speed
from soak.benchmarks import BENCHMARKS

NEEDS_ROOT = "unshare --net --mount true || exit 77"
MUTANT_TEST = "every_mutant_of_the_list_is_caught"
MUTANT_PARTS = 12
# How many checks run at once, of those that can share the machine.
CONCURRENCY = 2
# The Debian package of each tool.
PACKAGES = {
    "/usr/share/zookeeper/bin/zkServer.sh": "zookeeper",
    "chromedriver": "chromium-driver",
    "chromium": "chromium",
    "dpkg-deb": "dpkg",
    "etcd": "etcd-server",
    "etcdctl": "etcd-client",
    "faketime": "faketime",
    "g++": "g++",
    "ip": "iproute2",
    "iptables": "iptables",
    "java": "default-jre-headless",
    "logrotate": "logrotate",
    "mkfs.ext4": "e2fsprogs",
    "mkfs.xfs": "xfsprogs",
    "nm": "binutils",
    "openssl": "openssl",
    "perf": "linux-perf",
    "pgrep": "procps",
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
# What loses its power in `holdfast-chaos power`: the flags, the number of cuts, and the seconds.
POWER_SUBJECTS = {
    "1": ("--nodes 1", 90, 150),
    "3": ("--nodes 3", 30, 150),
    "wal": ("--wal", 100, 60),
    "returns": ("--return-files", 50, 100),
}
BUILD = "cargo test --workspace --no-run"
# The profile of the tests, whose build scripts have already run.
DOCUMENTATION = "RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --profile test"
# The variables that give the seeded Rust tests their full size.
TEST_SIZES = {
    "HOLDFAST_CANCEL_SEEDS": 50,
    "HOLDFAST_CRASH_IMAGES": 20_000,
    "HOLDFAST_FOLLOW_SEEDS": 6,
    "HOLDFAST_LOG_SCRIPTS": 200,
    "HOLDFAST_LONG_HISTORIES": 4000,
    "HOLDFAST_RECOVERY_CHAINS": 1000,
    "RAFT_SEEDS": 2000,
    "RAFT_TOPOLOGY_ROUNDS": 20,
}
# A Rust test belongs to the first part whose filter is in its name. The last filter matches every name. The values are seconds.
TEST_PARTS = {"sim::": 90, "processes::": 120, "images::": 90, "mutants::": 40, "recovery::": 350, "model": 130, "": 900}
# These parts spend most of their time in one test.
SERIAL_TEST_PARTS = ("recovery::", "model")

# Patterns of files that some checks do not read. `*` also matches slashes.
DOCUMENTS = ("*.md", "docs/*.png", "docs/*.svg")
# These files only decide which commands run, and a check's own command is one of its inputs.
SCHEDULING = (".ci/run", "scripts/soak", *(f"tests/soak/{name}.py" for name in ("checks", "cli", "record", "schedule", "test_*")))
UNREAD = (*DOCUMENTS, *SCHEDULING)
COSTS = ("bench/*.txt", "scripts/costs", "tests/counts/*")
UNREAD_BY_RELEASE = (*UNREAD, *COSTS, "scripts/check-*", "scripts/figures", "spec/*", "tests/figures/*")
CRATE_TESTS = (
    *(f"{crate}/tests/*.rs" for crate in ("bench", "clients/rust", "engine", "protocol", "raft", "server*", "tls")),
    "*/tests.rs",
)
UNREAD_BY_CLUSTERS = (*UNREAD_BY_RELEASE, *CRATE_TESTS, "tests/src/*", "tests/tests/*")
UNREAD_BY_RUST_TESTS = (*UNREAD_BY_RELEASE, "clients/go/*", "scripts/upgrade", "tests/harness/*", "tests/interop/*", "tests/system/*")
UNREAD_BY_MUTANTS = (*UNREAD_BY_RUST_TESTS, *CRATE_TESTS, "clients/conformance/*", "clients/python/*", "deploy/*")
UNREAD_BY_SEARCHES = (*UNREAD_BY_MUTANTS, "tests/tests/*")


class Group(StrEnum):
    # A release must pass these checks.
    RELEASE = "release"
    # These checks take turns, and block a release only with a fault.
    ROTATION = "rotation"
    # These checks never block a release.
    TIMING = "timing"


@dataclass(frozen=True)
class Check:
    name: str
    # A shell command.
    command: str
    # How long the check usually takes on two cores, after its builds.
    seconds: int
    tools: Sequence[str] = ()
    group: Group = Group.ROTATION
    # Whether the command uses the programs of `BUILD`.
    needs_build: bool = True
    # A shell command that does the command's own builds and downloads first, outside its time limit.
    preparation: str = ""
    # The files that are not inputs.
    unread: tuple[str, ...] = UNREAD
    # Whether another such check can run beside it.
    shares_machine: bool = False
    # Whether another run with a new seed can find more.
    is_search: bool = False
    # A regular expression for the end of the output of a run that has failed only timing targets.
    missed_target: str = ""


def all_checks() -> list[Check]:
    """Those that need only `BUILD` come first."""
    checks = [*searches(), *rust_tests(), upgrade(), *limits(), *fuzzing(), *interop_checks(), *project_checks(), *model_checks()]
    checks += timings()
    checks += (replace(check, unread=SCHEDULING) for check in checks_with_documents())
    return sorted(checks, key=lambda check: (list(Group).index(check.group), bool(check.preparation)))


def usual_minutes(checks: Iterable[Check]) -> float:
    return sum(check.seconds / (CONCURRENCY if check.shares_machine else 1) for check in checks) / 60


def with_sample(check: Check, size: int, sample_size: int, sample_seconds: int, shares_machine: bool = True) -> Iterator[Check]:
    """A random search for the rotation, and a shorter one for the release. The command has `SIZE` in place of its size."""
    full, short = (check.command.replace("SIZE", str(number)) for number in (size, sample_size))
    yield replace(check, command=full, is_search=True)
    name = f"sample-{check.name}"
    yield replace(check, name=name, command=short, seconds=sample_seconds, group=Group.RELEASE, shares_machine=shares_machine)


def stopped_in_order(power_test: str) -> str:
    """Passes an interrupt only to the test's main process, the child of `unshare`, which unmounts the disks before it ends their servers.

    If a disk server ends while XFS replays its log, `mount` retries forever, and even SIGKILL cannot end it.
    """
    return f"trap 'kill $(pgrep -P $!)' INT; setsid {power_test} & wait $!"


def searches() -> Iterator[Check]:
    def search(name: str, command: str, seconds: int, *tools: str) -> Check:
        return Check(name, command, seconds, tools, unread=UNREAD_BY_SEARCHES)

    for profile in re.findall(r'^ +\("(\w+)", Profile::', Path(ROOT, "tests/src/sim/profile.rs").read_text(), re.MULTILINE):
        command = f'"$PROGRAMS/holdfast-sim" --profile {profile} --seed $SEED --seeds 1000000 --seconds SIZE --threads $(nproc)'
        yield from with_sample(search(f"simulator-{profile}", command, 60), 45, 25, 32)
    command = '"$PROGRAMS/holdfast-sim" --transactions --seed $SEED --seeds SIZE --threads $(nproc)'
    yield from with_sample(search("simulated-transactions", command, 180), 2000, 200, 36)
    # Many short runs cover more scenarios than one long run.
    command = 'seq $SEED $((SEED + SIZE - 1)) | xargs -n 1 "$PROGRAMS/examples/crash_images" --images 2000 --seed'
    yield from with_sample(search("crash-images", command, 600), 300, 48, 100)
    for file_system, io in itertools.product(("ext4", "xfs"), ("uring", "syscall")):
        for subject, (flags, cuts, seconds) in POWER_SUBJECTS.items():
            command = f'"$PROGRAMS/holdfast-chaos" power {flags} --seed $SEED --cuts SIZE --io {io} --file-system {file_system}'
            check = search(f"power-{file_system}-{io}-{subject}", stopped_in_order(command), seconds, f"mkfs.{file_system}", "pgrep")
            yield from with_sample(check, cuts, cuts // 5, seconds // 4)
    for nodes in (3, 5):
        check = search(f"chaos-{nodes}", f'"$PROGRAMS/holdfast-chaos" --seed $SEED --seconds SIZE --nodes {nodes}', 220)
        yield from with_sample(check, 180, 60, 80, shares_machine=False)


def rust_tests() -> Iterator[Check]:
    """Every Rust test, including the ignored ones and those of released data."""
    sizes = " ".join(f"{name}={size}" for name, size in TEST_SIZES.items())
    tests = f"HOLDFAST_TEST_EXTRAS=1 PROPTEST_RNG_SEED=$SEED {sizes} cargo test --workspace --tests --no-fail-fast -- --include-ignored"
    tools = ["faketime", "ip", "logrotate", "mkfs.ext4", "mkfs.xfs", "openssl", "strace", "xz"]
    rivals = ["/usr/share/zookeeper/bin/zkServer.sh", "etcd", "redis-server"]
    skips = f"--skip {MUTANT_TEST}"
    for part, seconds in TEST_PARTS.items():
        name, command = f"tests-{part.rstrip(':') or 'other'}", f"{NEEDS_ROOT}; {tests} {skips} {part}"
        check = Check(name, command, seconds, tools + rivals, Group.RELEASE, unread=UNREAD_BY_RUST_TESTS)
        yield replace(check, shares_machine=part in SERIAL_TEST_PARTS)
        skips += f" --skip {part}"
    for number in range(1, MUTANT_PARTS + 1):
        test = f"cargo test --workspace --test integration -- --include-ignored --nocapture {MUTANT_TEST}"
        command = f"HOLDFAST_MUTANT_PART={number}/{MUTANT_PARTS} {test}"
        yield Check(f"mutants-{number}", command, 200, group=Group.RELEASE, unread=UNREAD_BY_MUTANTS, shares_machine=True)


def upgrade() -> Check:
    command = 'scripts/upgrade --new "$HOLDFAST"'
    return Check(
        "upgrade", command, 210, ["etcdctl", "go"], Group.RELEASE, preparation=f"{command} --build-only", unread=UNREAD_BY_CLUSTERS
    )


def limits() -> Iterator[Check]:
    """Their targets for memory and time hold for an optimized server, which the script builds."""
    for name in run(ROOT / "scripts/check-limits", "--list").split():
        command = f"scripts/check-limits {name}"
        seconds = 360 if name.endswith(("-uring", "-syscall")) else 120
        yield Check(f"limits-{name}", command, seconds, ["ip", "mkfs.ext4"], needs_build=False, preparation=f"{command} --build-only")


def fuzzing() -> Iterator[Check]:
    for target in sorted(path.stem for path in Path(ROOT, "fuzz/fuzz_targets").glob("*.rs")):
        # No seed repeats a finding. The fuzzer replays its corpus first, so the failing inputs go there.
        found, corpus = f"fuzz/artifacts/{target}", f"fuzz/target/corpus/{target}"
        command = f"mkdir -p {found} {corpus} && cp -r {found}/. {corpus} && scripts/fuzz SIZEs {target}"
        check = Check(f"fuzz-{target}", command, 70, ["g++"], needs_build=False, preparation="scripts/fuzz --build-only")
        yield from with_sample(replace(check, unread=UNREAD_BY_SEARCHES), 60, 20, 24)


def project_checks() -> Iterator[Check]:
    yield Check("client-features", 'scripts/check-features --run "$HOLDFAST"', 120)
    openraft = "cargo test --package holdfast-openraft --features openraft"
    check = Check("openraft", openraft, 120, needs_build=False, preparation=f"{openraft} --no-run")
    yield replace(check, unread=UNREAD_BY_RUST_TESTS, is_search=True)
    yield Check("delete-memory", 'scripts/check-delete-memory --programs "$PROGRAMS"', 120)
    yield Check("log-operations", 'scripts/check-logs operations --bin "$PROGRAMS" --scale 0.2', 60)
    yield Check("console", 'scripts/check-console "$HOLDFAST"', 240, ["chromedriver", "chromium"])
    yield Check("python-stress", "HOLDFAST_STRESS_ROUNDS=200 python3 -m unittest discover -s clients/python/tests -p test_stress.py", 300)
    yield Check("conformance", 'python3 clients/conformance/run.py --holdfast "$HOLDFAST"', 90, ["go"])
    slow_reads = "failed: stale reads at the learner take .*"
    yield Check("sites", 'python3 -u clients/conformance/sites.py --holdfast "$HOLDFAST"', 90, ["go"], missed_target=slow_reads)
    arm64 = "scripts/check-arm64 --prepare"
    yield Check("arm64-clusters", "scripts/check-arm64 instructions golden mixed", 120, preparation=arm64)
    for part, seconds in (("crash-images", 1100), ("guest-4k", 330), ("guest-16k", 330)):
        yield Check(f"arm64-{part}", f"scripts/check-arm64 {part}", seconds, preparation=arm64)
    yield Check("sanitizer", "scripts/asan", 180, needs_build=False, preparation="scripts/asan --no-run")
    yield Check("costs", "scripts/costs", 480, ["nm", "perf", "valgrind"], needs_build=False, preparation="scripts/costs --build-only")


def timings() -> Iterator[Check]:
    """They measure optimized programs, which their preparations build."""

    def timing(name: str, command: str, seconds: int, tools: Sequence[str], preparation: str) -> Check:
        return Check(name, command, seconds, tools, Group.TIMING, needs_build=False, preparation=preparation)

    for api in speed.APIS:
        yield timing(f"speed-{api}", f"scripts/check-speed --api {api}", 330, (), "scripts/check-speed --build-only")
    build = "PYTHONPATH=tests python3 -m soak.benchmarks"
    for name, benchmark in BENCHMARKS.items():
        yield timing(f"bench-{name}", f"{build} {name}", benchmark.seconds, benchmark.tools, build)
    yield timing("log-interfaces", "scripts/check-logs interfaces", 180, ["go"], build)
    yield timing("log-restore-speed", "scripts/check-logs restore-speed", 90, (), build)


def checks_with_documents() -> Iterator[Check]:
    """The checks that package documents or run their samples."""
    yield Check("wal-package", "scripts/check-wal-package", 60)
    # The time includes the instrumented build, the training and the optimized build.
    yield Check("release-files", "scripts/release", 1200, ["dpkg-deb"], preparation="scripts/check-arm64 --prepare")
    yield Check("manual", 'scripts/check-manual "$HOLDFAST"', 150, ["go"])
    for part in ("alerts", "dockerfile"):
        yield Check(f"deploy-{part}", f"scripts/check-deploy {part}", 15)
    for part, seconds in (("debian", 60), ("systemd", 240)):
        yield Check(f"deploy-{part}", f"{NEEDS_ROOT}; scripts/check-deploy {part}", seconds)
    for part, seconds in CONTAINER_CHECKS.items():
        command = f"{NEEDS_ROOT}; scripts/check-deploy {part}"
        yield Check(f"deploy-{part}", command, seconds, ["micromamba"])
        if part.startswith("helm-"):
            yield Check(f"deploy-{part}-syscall", f"{command} --block-io-uring", seconds, ["micromamba"])
    yield Check("documentation", DOCUMENTATION, 120, preparation=DOCUMENTATION)
    # Cargo unpacks a version once per target directory, so a reused one would verify against the packages of an earlier run.
    fresh = 'directory=$(mktemp -d -p "$PROGRAMS" packages.XXXXXX); trap \'rm -rf "$directory"\' EXIT'
    yield Check("packages", f"{fresh}; cargo package -p 'holdfast-*' --allow-dirty --target-dir \"$directory\"", 240)


def model_checks() -> Iterator[Check]:
    """The configurations of the TLA+ model for which spec/README.md gives a number of states. TLC finishes no other."""
    rows = re.findall(r"^\| `([\w-]+)` \|.*\| ([\d,]+) \| \d+ \|$", Path(ROOT, "spec/README.md").read_text(), re.MULTILINE)
    for name, states in rows:
        command, seconds = f"WORKERS=$(nproc) spec/check {name}", 20 + int(states.replace(",", "")) // 5000
        yield Check(f"model-{name}", command, seconds, ["java"], needs_build=False, unread=(*UNREAD, "*.go", "*.rs"))


# The suites of `scripts/interop` that are too long for a release: the flags, the number of parts, and the seconds for each.
# The parts of a random suite add up to its default size. More tests than cores can run at once if they mostly wait.
ROTATING_SUITES = {
    "backup-bad-link": ("", 1, 240),
    "backup-faults": ("", 1, 600),
    "backup-kubernetes": ("", 1, 240),
    # Below scale 1, the suite has no goals for speed.
    "backup-recovery": ("--scale 0.5", 1, 500),
    "backup-stores": ("", 1, 240),
    "config-etcd": ("", 1, 180),
    "config-zookeeper": ("", 1, 360),
    "curator": ("--jobs 6", 1, 900),
    "degraded": ("", 1, 3000),
    "differential": ("--requests 200000", 5, 360),
    "etcd-common": ("", 1, 240),
    "etcd-e2e": ("", 1, 240),
    "kafka-connect-exactly-once": ("", 1, 300),
    "kafka-faults": ("", 1, 600),
    "kafka-streams-exactly-once": ("", 1, 240),
    "kafka-transactions": ('--chaos "$PROGRAMS/holdfast-chaos"', 1, 330),
    "kazoo": ("--jobs 4", 1, 240),
    "kubernetes": ("", 1, 1500),
    "kubernetes-cacher": ("", 1, 240),
    "kubernetes-storage": ("", 1, 240),
    "native-go-histories": ("", 1, 150),
    "robustness": ("--runs 40", 5, 300),
    "rolling-restart": ("", 1, 120),
    "standby": ('--driver "$PROGRAMS/examples/conformance_driver"', 1, 120),
    "zookeeper-client": ("--jobs 4", 1, 300),
    "zookeeper-differential": ("--requests 200000", 5, 240),
    "zookeeper-import": ("", 1, 240),
    "zookeeper-lock": ("--runs 100", 2, 300),
}
KUBERNETES_SAMPLE = "--only '^Test(Create|Get|GuaranteedUpdate|ConditionalDelete|ListContinuation|Watch)$' --jobs 1"
# What a release runs of each suite: the flags and the seconds. It runs the whole of a suite that is in neither table.
# Our own long scenarios have no sample, because other suites here run the same outside programs.
RELEASE_SUITES = {
    "aetcd": ("", 90),
    "backup-stores": ("--only minio", 60),
    "clickhouse": ("", 120),
    # From 100 cases on, the suites require a share of translated cases, which a small sample can miss by chance.
    "config-etcd": ("--cases 99", 20),
    "config-zookeeper": ("--cases 99", 30),
    "coredns": ("", 15),
    "curator": ("--only '^Test(InterProcessMutex|DistributedAtomicLong|TransactionsNew)$'", 60),
    "differential": ("--requests 15000 --jobs 1", 45),
    "etcd-common": ("--only '^Test(KVPut|KVDelete|TxnSucc|LeaseGrantRevoke|AuthTxn|Watch)$' --jobs 1", 60),
    "etcd-e2e": ("--only '^Test(CtlV3(Elect|Lock|GetRev|Watch)$|CurlV3(KV|Lease|Watch))' --jobs 1", 30),
    "etcd3gw": ("", 45),
    "go-client": ("", 30),
    "grpcio": ("", 15),
    "kafka-connect": ("", 150),
    "kafka-connect-exactly-once": ("--kills 5", 90),
    "kafka-faults": ("--faults 9", 120),
    "kafka-franz-go": ("", 60),
    "kafka-java": ("", 120),
    "kafka-kafkajs": ("", 20),
    "kafka-kcat": ("", 20),
    "kafka-kubernetes": ("", 180),
    "kafka-librdkafka": ("", 45),
    "kafka-mirror-maker": ("", 60),
    "kafka-sarama": ("", 20),
    "kafka-streams": ("", 75),
    "kafka-streams-exactly-once": ("--kills 5", 60),
    "kafka-transactions": ('--chaos "$PROGRAMS/holdfast-chaos" --faults 20', 180),
    "kazoo": ("--only '^test_(election|lock|queue|watchers)$'", 45),
    "kube-apiserver": ("--jobs 1", 60),
    "kubernetes": ("--minutes 1.5", 240),
    "kubernetes-cacher": (KUBERNETES_SAMPLE, 45),
    "kubernetes-import": ("", 180),
    "kubernetes-storage": (KUBERNETES_SAMPLE, 30),
    "native-go-histories": ("--only seed --runs 20", 30),
    "native-go-valkeyrie": ("", 40),
    "patroni": ("", 90),
    "robustness": ("--runs 4 --jobs 1", 60),
    "rust-client": ("", 30),
    "service-account": ("", 90),
    "transport": ("", 60),
    "zookeeper-client": ("--only '^(AsyncOps|MultiOperation|PersistentWatcher|Stat)Test$' --jobs 1", 60),
    "zookeeper-differential": ("--requests 20000 --jobs 1", 45),
    "zookeeper-import": ("--scale 0.05", 40),
    "zookeeper-kafka": ("", 180),
    "zookeeper-kafka-import": ("", 120),
}
# The tests of a check that are timing targets. `degraded` reports a missed target under the name of its condition.
TIMING_TESTS = {
    "interop-degraded": r"[\w-]+",
    "interop-etcd-e2e": r"TestWatchDelay\w+",
    "interop-kubernetes-storage": "TestCompact",
    "interop-zookeeper-import": r"writers-stop-for-at-most-\d+-s",
    # A read falls back after 3 s. That is a fault only in the full run, which has the machine to itself.
    "sample-interop-kubernetes": "no-consistent-read-falls-back",
    "sample-interop-zookeeper-import": r"writers-stop-for-at-most-\d+-s",
}
# The verdict of a degraded condition that has missed nothing but durations and numbers of terms.
DEGRADED_TIMING = r"round [0-9]+: (met|missed: ((\w+ API )?(\w+_ms|terms) [0-9]+(, )?)+ \([0-9]+ s\)$)"


def interop_checks() -> Iterator[Check]:
    for suite in run(ROOT / "scripts/interop", "--list").split():
        name = f"interop-{suite}"
        if suite in ROTATING_SUITES:
            flags, parts, seconds = ROTATING_SUITES[suite]
            for part in range(1, parts + 1):
                yield interop_check(f"{name}-{part}" if parts > 1 else name, suite, flags, seconds)
            name = f"sample-{name}"
        if suite in RELEASE_SUITES or suite not in ROTATING_SUITES:
            yield replace(interop_check(name, suite, *RELEASE_SUITES.get(suite, ("", 240))), group=Group.RELEASE, shares_machine=True)
    yield replace(interop_check("speed-backup", "backup-recovery", "", 900), group=Group.TIMING)


def interop_check(name: str, suite: str, flags: str, seconds: int) -> Check:
    command, tools = f'scripts/interop --holdfast "$HOLDFAST" --seed $SEED {suite} {flags}', ["go"]
    preparation = f"scripts/interop --prepare {suite} {flags}"
    if suite == "degraded":
        # The logs with any other verdict are listed last, so that `missed_target` does not match.
        command += f" || {{ code=$?; grep -LE '{DEGRADED_TIMING}' \"$PROGRAMS\"/../interop/logs/degraded/*.log; exit $code; }}"
        tools += ["ip", "iptables", "mkfs.ext4"]
    missed_target = f"(?<=; )failed:( {TIMING_TESTS[name]})+; logs: .*" if name in TIMING_TESTS else ""
    return Check(name, command, seconds, tools, preparation=preparation, unread=UNREAD_BY_CLUSTERS, missed_target=missed_target)
