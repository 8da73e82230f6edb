"""The commands that measure the published figures. The documents show the same command lines that run."""

from collections.abc import Iterable
from dataclasses import dataclass

BENCH = "holdfast-bench"
PYTHON_BENCHMARK = "clients/python/tests/benchmark.py"
GO_BENCHMARK = "tests/interop/native_go/benchmark.py"
# The conditions of `holdfast-bench degraded`, with their labels.
FAILOVERS = {"leader-crash": "Leader crashes", "leader-hang": "Leader hangs"}
LASTING_FAULTS = {
    "flush-800ms": "Leader crashes, 800 ms flushes",
    "flush-2s": "Leader crashes, 2 s flushes",
    "hung-leader-disk": "Leader's disk hangs",
    "hung-follower-disk": "Follower's disk hangs",
    "slow-leader-disk": "Leader's flushes take 1 s",
    "slow-follower-disk": "Follower's flushes take 1 s",
    "full-leader-disk": "Leader's disk is full",
    "one-way-partition": "Leader receives nothing",
    "partial-partition": "Leader cannot reach one follower",
    "latency": "300 ms round trips",
    "narrow-links": "2 Mbit/s links",
    "packet-loss": "10% packet loss",
    "cpu-throttle": "CPU runs 50 of every 400 ms",
}
CONDITIONS = FAILOVERS | LASTING_FAULTS


@dataclass(frozen=True)
class Command:
    """A command line that runs in the directory of the results, where `programs.prepare` has put the files that it names."""

    name: str
    line: str
    # Whether the exit code 1 means that holdfast missed a target. Such a result is published like any other.
    is_judged: bool = False


def compare(name: str, flags: str) -> Command:
    return Command(name, f"{BENCH} compare --seconds 5 --age 15 --settle 0.3 {flags}")


def restart(name: str, flags: str) -> Command:
    return Command(f"restart-{name}", f"{BENCH} restart {flags}")


def kubernetes(system: str, nodes: int) -> Command:
    return Command(f"kubernetes-{system}-{nodes}", f"{BENCH} kubernetes --systems {system} --nodes-simulated {nodes}")


def degraded(name: str, flags: str, conditions: Iterable[str]) -> Command:
    return Command(name, f"{BENCH} degraded --zookeeper jars --rounds 1 {flags} --conditions {','.join(conditions)}", is_judged=True)


ALL_APIS = "--api native,etcd,zookeeper --rivals etcd,zookeeper --zookeeper jars"
SCALE = f"{BENCH} scale --seconds 5 --warmup 0.3 --settle 0.2"
VARIANTS = "--holdfast plain/holdfast --holdfast encrypted/holdfast"
COMMANDS = {
    "log": [Command("log", "cargo bench --features rivals --bench append-rivals -- --rounds 7")],
    "failover": [Command("failover", "tests/figures/failover_load.py --rounds 5")],
    "apis": [
        compare("apis", f"{ALL_APIS} --library --work put:1x1,put:64x1,put:30x33,get:1x1,get:30x33 --svg plots/three-nodes.svg"),
        compare("locks", f"{ALL_APIS} --work lock:30x33"),
    ],
    "go-client": [compare("go-client", "--api etcd --rivals etcd --etcd-client etcd-load --work put:30x33,get:30x33")],
    "native-go": [Command("native-go", f"{GO_BENCHMARK} --rounds 5 --seconds 5")],
    "python-client": [Command("python-client", f"{PYTHON_BENCHMARK} --rows speed")],
    "kubernetes": [kubernetes("holdfast", 50_000), kubernetes("holdfast", 75_000), kubernetes("etcd", 2_500), kubernetes("etcd", 10_000)],
    "degraded": [degraded("failover", "--failovers 20", FAILOVERS), degraded("degraded", "--jobs 5 --backends uring", LASTING_FAULTS)],
    "strain": [Command("strain", f"{BENCH} strain --cases all --seconds 2 --rounds 1", is_judged=True)],
    "restart": [
        restart("small", "--keys 100000 --stop worst"),
        restart("million", "--keys 1000000 --stop crash"),
        restart("etcd", "--keys 1000000 --stop crash --etcd etcd"),
        restart("large", "--keys 10000000 --stop worst --rounds 1"),
        restart("largest", "--keys 50000000 --stop worst --rounds 1"),
    ],
    "catch-up": [
        Command("catch-up", f"{BENCH} catch-up --seconds 6"),
        Command("catch-up-etcd", f"{BENCH} catch-up --case etcd --keys 1000000"),
    ],
    "expiry": [Command("expiry", f"{BENCH} tail --event expiry --percent 50 --seconds 14 --age 2 --settle 0.2")],
    "scale": [
        Command("scale", f"{SCALE} --axis connections --axis value-bytes --axis nodes --svg-dir plots"),
        Command("beyond-memory", f"{SCALE} --nodes 1 --axis keys=1220000 --value-bytes 4096 --serve-flag=--memory-max=512MiB"),
    ],
    "valkey": [compare("valkey", "--nodes 1 --rivals valkey --work put:64x1,put:64x64,get:64x1,get:64x64")],
    "appends": [compare("appends", "--library --rivals nats --work put:30x33,append:1x1,append:30x33")],
    # A virtual machine can stall its disk about 2 s after the baseline node exits, while it returns that memory to its host.
    "replay": [
        Command("replay", f"{BENCH} replay --warmup 4"),
        Command("replay-256", f"{BENCH} replay --warmup 4 --changes 20000000 --value-bytes 256"),
    ],
    "features": [
        compare("tls", "--no-rivals --tls --plain-too --work put:1x1,put:30x33,get:1x1,get:30x33"),
        compare("variants", f"--no-rivals {VARIANTS} --work put:1x1,put:30x33,get:1x1,get:30x33"),
    ],
}
