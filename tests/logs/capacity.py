"""A billion messages, small batches, short logs, retention, a slow producer and idle logs."""

import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial

from harness.checks import TIMEOUT_S, require, wait_until
from harness.cluster import Cluster
from harness.network import fetch
from harness.servers import Port
from limits.figures import Figure

from logs.probes import cpu_seconds, disk_bytes, files, highest, metrics, sampling
from logs.setup import GIB, Setup, note, note_median

KEY_MEMORY = 'holdfast_memory_bytes{use="keys"}'
HISTORY_MEMORY = 'holdfast_memory_bytes{use="history"}'
RESIDENT_MEMORY = "holdfast_process_resident_memory_bytes"
MIB = 1 << 20


def billion(setup: Setup) -> Iterator[Figure]:
    flags, messages = ["--memory-max=1GiB", "--space-max=40GiB"], setup.sizes.billion_messages
    with setup.cluster(1, flags).running() as log_node:
        measure = partial(setup.measure, log_node, messages=messages, message_bytes=16)
        with sampling(partial(highest, log_node, RESIDENT_MEMORY), 1) as resident:
            note("appends", measure("log produce")["messages_per_s"], "messages/s")
            read = measure("log read")
        note("reads", read["messages_per_s"], "messages/s")
        note("disk use", disk_bytes(log_node.data(1)) / GIB, "GiB")
        note("key memory", highest(log_node, KEY_MEMORY) / MIB, "MiB")
        note("peak resident memory", max(resident) / MIB, "MiB")
        yield Figure("messages stored and read back", read["messages"], minimum=messages)

        with setup.cluster(1, flags).running() as key_node:
            setup.measure(key_node, "fill", keys=max(setup.sizes.restart_keys, 10), value_bytes=16)
            # Crashes come first, because a clean stop may leave less to replay.
            for name, end in {"a crash": Cluster.kill, "a clean stop": Cluster.stop}.items():
                times = [(restart_ms(log_node, end), restart_ms(key_node, end)) for _ in range(setup.rounds)]
                with_log = note_median(f"restart after {name}, with the log", (pair[0] for pair in times), "ms")
                with_keys = note_median(f"restart after {name}, with keys", (pair[1] for pair in times), "ms")
                yield Figure(f"restart after {name}, with the log ÷ with keys", with_log / with_keys, maximum=2)
        stored = [log["messages"] for log in log_node.cli("log", "list")["logs"]]
        require(stored == [messages], f"after the restarts, the node has {stored} of {messages} messages")


def restart_ms(node: Cluster, end: Callable[[Cluster, int], None]) -> float:
    """The time from the start of the process until it has committed a write."""
    end(node, 1)
    begun = time.monotonic()
    node.start()
    # `wait_until` backs off, which would round the time up by as much as a fifth.
    while not is_ready(node):
        node.require_running()
        require(time.monotonic() - begun < TIMEOUT_S, f"the node is not ready after {TIMEOUT_S} s")
        time.sleep(0.002)
    node.run("put", "restarted", "yes")
    return (time.monotonic() - begun) * 1e3


def is_ready(node: Cluster) -> bool:
    try:
        fetch(f"http://{node.address(1, Port.METRICS)}/readyz")
    except OSError:
        return False
    return True


def small_batches(setup: Setup) -> Iterator[Figure]:
    per_log = -(-setup.sizes.batches // 2)
    with setup.cluster(setup.nodes).running() as cluster:
        measure = partial(setup.measure, cluster, logs=2, messages=per_log, message_bytes=16)
        with sampling(partial(highest, cluster, KEY_MEMORY), 0.5) as key_memory:
            note("appends", measure("log produce", appends=1024)["messages_per_s"], "batches/s")
            note("reads", measure("log read", unordered=True)["messages_per_s"], "messages/s")
        wait_until("the cluster is idle", partial(is_unchanging, cluster))
        note("keys", highest(cluster, "holdfast_keys"))
        note("peak key memory", max(key_memory) / MIB, "MiB")
        note("history memory", highest(cluster, HISTORY_MEMORY) / MIB, "MiB")
        note("resident memory", highest(cluster, RESIDENT_MEMORY) / MIB, "MiB")
        key_bytes = highest(cluster, KEY_MEMORY)
        require(key_bytes > 0, f"the nodes do not report {KEY_MEMORY}")
        yield Figure("bytes of key memory per message", key_bytes / (2 * per_log), maximum=2)


def single_messages(setup: Setup) -> Iterator[Figure]:
    with setup.cluster(3).running() as cluster:
        appends = partial(setup.measure, cluster, "log produce", appends=1000, messages=setup.sizes.round_messages // 2)
        puts = partial(setup.measure, cluster, "run", op="put", connections=30, inflight=33, seconds=4)
        rates = [(appends()["messages_per_s"], appends(producers=True)["messages_per_s"], puts()["ops_per_s"]) for _ in range(setup.rounds)]
    append_rate = note_median("appends of 1,000 callers", (it[0] for it in rates), "messages/s")
    send_rate = note_median("messages of 1,000 producers", (it[1] for it in rates), "messages/s")
    put_rate = note_median("puts at 30 × 33", (it[2] for it in rates), "puts/s")
    note("appends ÷ puts", append_rate / put_rate)
    yield Figure("messages of producers ÷ puts", send_rate / put_rate, minimum=0.5)


def short_logs(setup: Setup) -> Iterator[Figure]:
    logs, messages = setup.sizes.short_logs, 100
    with setup.cluster(3).running() as cluster:
        setup.measure(cluster, "log produce", logs=logs, messages=messages, message_bytes=100, appends=256)
        wait_until("the cluster is idle", partial(is_unchanging, cluster))
        used = sum(highest(cluster, series) for series in (KEY_MEMORY, HISTORY_MEMORY))
        note("resident memory", highest(cluster, RESIDENT_MEMORY) / MIB, "MiB")
    yield Figure("bytes of memory per message", used / (logs * messages), maximum=60)


def slow_producer(setup: Setup) -> Iterator[Figure]:
    with setup.cluster(3).running() as cluster, setup.cluster(3).running() as empty:
        setup.measure(cluster, "log produce", rate=100, messages=setup.sizes.slow_messages, message_bytes=200)
        used, new = (max(disk_bytes(it.data(node)) for node in it.nodes) for it in (cluster, empty))
    note("disk use", used / MIB, "MiB")
    yield Figure("disk use ÷ a new node's", used / new, maximum=1.5)


def is_unchanging(cluster: Cluster) -> bool:
    before = highest(cluster, "holdfast_revision")
    time.sleep(1)
    return highest(cluster, "holdfast_revision") == before


def retention(setup: Setup) -> Iterator[Figure]:
    for listeners in ([], [Port.ETCD]):
        note("etcd ports", len(listeners))
        yield from retain_beside_key(setup, setup.cluster(setup.nodes, listeners=listeners))


def retain_beside_key(setup: Setup, nodes: Cluster) -> Iterator[Figure]:
    limit, message_bytes = setup.sizes.retained_bytes, 256
    messages = 20 * limit // message_bytes
    with nodes.running() as cluster:
        measure = partial(setup.measure, cluster, messages=messages, message_bytes=message_bytes)
        first_revision = cluster.cli("put", "busy", "first")["revision"]
        with (
            sampling(lambda: max(disk_bytes(cluster.data(node)) for node in cluster.nodes), 0.05) as disk,
            sampling(lambda: len(list(files(cluster.data(1) / "seg"))), 0.05) as file_counts,
            sampling(lambda: cluster.run("put", "busy", "x" * 100), 0.1),
            sampling(partial(highest, cluster, RESIDENT_MEMORY), 0.5) as resident,
        ):
            note("appends", measure("log produce", retain_bytes=limit)["messages_per_s"] * message_bytes / 1e6, "MB/s")
        note("peak resident memory", max(resident) / MIB, "MiB")
        steady = file_counts[len(file_counts) // 2 :]
        note("range of the number of log files in the second half of the run", max(steady) - min(steady))
        require(cluster.run("get", "busy", f"--revision={first_revision}").strip() == "first", "the key has lost its history")
        errors = failed_requests(cluster)
        wait_until("the trims end", partial(is_unchanging, cluster))
        retained = measure("log read", trimmed=True)["messages"] * message_bytes
        require(limit / 2 < retained <= limit, f"a log with a limit of {limit} bytes retains {retained} bytes")
        note("retained messages", retained / GIB, "GiB")
        # Neither is a rejection: the client finds the leader, or repeats a batch that overtook its predecessor.
        for code in ("not_leader", "too_many_requests"):
            note(f"requests that were repeated after {code}", errors.pop(code, 0))
        for code, count in errors.items():
            note(f"requests that failed with {code}", count)
        yield Figure("rejected appends", errors.total(), maximum=0)
        yield Figure("peak disk use of a node in GiB", max(disk) / GIB, maximum=3)


def failed_requests(cluster: Cluster) -> Counter[str]:
    """The error responses of all nodes to log requests, by code. They include those that the client has retried."""
    results = Counter[str]()
    for node in cluster.nodes:
        for code, count in re.findall(
            r'^holdfast_requests_total\{kind="\w*log\w*",result="(\w+)"\} (\d+)', metrics(cluster, node), re.MULTILINE
        ):
            results[code] += int(count)
    require(results.pop("ok", 0), "holdfast_requests_total counts no log requests")
    return +results


def idle(setup: Setup) -> Iterator[Figure]:
    """Both clusters run at the same time, so that other activity on the machine affects them alike."""
    seconds = setup.sizes.idle_ms / 1e3
    with setup.cluster(setup.nodes).running() as with_logs, setup.cluster(setup.nodes).running() as empty:
        limits = {"retain_seconds": 3600, "retain_bytes": GIB}
        setup.measure(with_logs, "log produce", logs=setup.sizes.idle_logs, messages=1, appends=256, **limits)
        os.sync()
        wait_until("the cluster is idle", partial(is_unchanging, with_logs))
        rounds = []
        for _ in range(setup.rounds):
            before = [cpu_seconds(cluster.processes.values()) for cluster in (with_logs, empty)]
            time.sleep(seconds)
            after = [cpu_seconds(cluster.processes.values()) for cluster in (with_logs, empty)]
            rounds.append([(end - start) * 1e3 / seconds for start, end in zip(before, after, strict=True)])
    loaded = note_median(f"CPU time with {setup.sizes.idle_logs} logs", (pair[0] for pair in rounds), "ms/s")
    unloaded = note_median("CPU time without logs", (pair[1] for pair in rounds), "ms/s")
    yield Figure("idle CPU time with logs ÷ without", loaded / unloaded, maximum=1.5)
