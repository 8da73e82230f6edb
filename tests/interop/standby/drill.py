"""Loses the primary site under load, promotes the learners at the standby site, and fails back.

usage: drill.py PROGRAMS RUST_DRIVER
"""

import sys
import time
from collections.abc import Sequence
from pathlib import Path

from harness.checks import check, require, wait_until
from harness.kubernetes import CORE
from harness.processes import ROOT

from interop.kubernetes.control_plane import ControlPlane
from interop.standby.sites import PRIMARY, ROUND_TRIP_S, STANDBY, Sites
from interop.standby.writers import CONFIG_MAPS, KubernetesWriter, NativeWriter, Writer

WRITES_PER_WAIT = 30
LAYOUT = dict.fromkeys(PRIMARY, "voter") | dict.fromkeys(STANDBY, "learner")


def native_writers(sites: Sites, rust_driver: str) -> list[NativeWriter]:
    python = [sys.executable, str(ROOT / "clients/conformance/python_driver.py")]
    drivers = {"rust": [rust_driver], "threads": [*python, "threads"], "asyncio": [*python, "asyncio"]}
    return [NativeWriter(name, driver, sites.addresses()) for name, driver in drivers.items()]


def wait_for_writes(writers: Sequence[Writer]) -> None:
    for writer in writers:
        writer.wait_for_writes(WRITES_PER_WAIT)


def require_final_error(client: NativeWriter, cluster_id: str) -> None:
    client.worker.stop()
    error = client.call("put", key="late", value="").get("error", {})
    is_final = (error.get("code"), error.get("certainty")) == ("wrong_cluster", "not_done")
    require(is_final and cluster_id in error["message"], f"{client.name} did not report cluster {cluster_id}: {error}")


def report_lost_writes(writers: Sequence[Writer], lost_at: float) -> None:
    """Requires that each writer has lost only its last writes."""
    lost_times = []
    for writer in writers:
        missing = writer.missing()
        last = list(writer.acknowledged)[len(writer.acknowledged) - len(missing) :]
        require(missing == last and len(missing) < len(writer.acknowledged), f"{writer.name} has lost the writes {missing}")
        lost_times += [writer.acknowledged[number] for number in missing]
    window_ms = max(0.0, lost_at - min(lost_times, default=lost_at)) * 1000
    rate = sum(lost_at - 1 < at <= lost_at for writer in writers for at in writer.acknowledged.values())
    print(f"result: {len(lost_times)} writes of the last {window_ms:.0f} ms lost, at {rate} writes/s and {ROUND_TRIP_S * 1000:g} ms RTT")


def fail_over(sites: Sites, api: ControlPlane, clients: Sequence[NativeWriter], kubernetes: KubernetesWriter) -> None:
    with check("learner-is-promoted"):
        lost_at = time.monotonic()
        sites.lose_primary()
        api.stop()
        kubernetes.worker.stop()
        survivor, cluster_id = sites.promote()
        serving_s = time.monotonic() - lost_at
    with check("kube-apiserver-restarts-on-the-standby"):
        # With the endpoints of both sites, it needs no restart for the failback.
        api.start(list(sites.urls.values()))
        api.request("POST", f"{CORE}/secrets", {"metadata": {"name": "promoted"}})
        kubernetes_s = time.monotonic() - lost_at
    with check("standby-gets-three-voters"):
        for node in STANDBY:
            if node != survivor:
                sites.add(node)
        require(sites.roles() == dict.fromkeys(STANDBY, "voter"), str(sites.roles()))
        voters_s = time.monotonic() - lost_at
        print(f"result: writes after {serving_s:.1f} s, kube-apiserver after {kubernetes_s:.1f} s, three voters after {voters_s:.1f} s")
    with check("running-clients-report-the-new-cluster"):
        for client in clients:
            require_final_error(client, cluster_id)
    with check("new-clients-get-higher-fencing-tokens"):
        token_max = max(client.token for client in clients)
        for client in clients:
            client.connect()
            require(client.token > token_max, f"{client.name} got the token {client.token} after {token_max}")
    with check("only-the-last-writes-are-lost"):
        report_lost_writes([kubernetes, *clients], lost_at)


def fail_back(sites: Sites, api: ControlPlane, clients: Sequence[NativeWriter], kubernetes: KubernetesWriter) -> None:
    writers = [kubernetes, *clients]
    with check("cluster-returns-to-the-primary-site-under-load"):
        version = api.list(CONFIG_MAPS)[1]
        for writer in writers:
            writer.start()
        wait_for_writes(writers)
        begun = time.monotonic()
        sites.fail_back()
        seconds = time.monotonic() - begun
        wait_for_writes(writers)
        for writer in writers:
            writer.worker.stop()
        require(sites.roles() == LAYOUT, str(sites.roles()))
        pause_s = max(writer.longest_pause_s() for writer in writers)
        print(f"result: failback in {seconds:.1f} s, with a longest write pause of {pause_s:.1f} s")
    with check("failback-loses-no-write-lock-or-event"):
        api.require_running()
        for writer in writers:
            require(not writer.missing(), f"{writer.name} has lost the writes {writer.missing()}")
        for client in clients:
            require(client.result("lock_state", name=client.name)["token"] == client.token, f"{client.name} has lost its lock")
        unseen = kubernetes.acknowledged.keys() - kubernetes.watched(version, max(kubernetes.acknowledged))
        require(not unseen, f"a watch missed the writes {sorted(unseen)}")


def main() -> None:
    with check("primary-site-serves"):
        sites = Sites()
        sites.form()
        require(sites.roles() == LAYOUT, str(sites.roles()))
        urls = [sites.urls[node] for node in PRIMARY]
        api = ControlPlane(Path(sys.argv[1]), urls, compaction_s=300, event_ttl_s=3600, has_controllers=False)
        wait_until("the default namespace exists", lambda: api.send("GET", CORE)[0] == 200)
        clients, kubernetes = native_writers(sites, sys.argv[2]), KubernetesWriter(api)
        writers = [kubernetes, *clients]
        for client in clients:
            client.connect()
        for writer in writers:
            writer.start()
        wait_for_writes(writers)
    fail_over(sites, api, clients, kubernetes)
    fail_back(sites, api, clients, kubernetes)


if __name__ == "__main__":
    main()
