"""Installs the chart as the manual says, and takes it under load through the scenarios that $DEPLOY_SCENARIOS names."""

import os
from pathlib import Path

from cluster import Cluster
from control_plane import SHORT_DNS_TTL_S, USUAL_DNS_TTL_S
from deployment import main, version
from images import REGISTRY, of_dockerfile
from scenarios import backup, changes, disasters, faults, release
from scenarios.load import Load
from system import old_release

SCENARIOS = {
    "rollout": changes.rollout,
    "unready-pod": changes.unready_pod,
    "scaling": changes.scaling,
    "reinstall": changes.reinstall,
    "upgrade": changes.upgrade_from_previous,
    "encryption": changes.encryption,
    "lost-volume": faults.lost_volume,
    "drain": faults.drain,
    "dead-host": faults.dead_host,
    "backup": backup.failover,
    "mistaken-delete": backup.mistaken_delete,
    "all-volumes-lost": disasters.all_volumes_lost,
    "majority-lost": disasters.majority_lost,
    "failed-restore": disasters.failed_restore,
}
# These would spend most of their time waiting for the DNS cache.
MANY_RESTARTS = {"scaling", "all-volumes-lost", "failed-restore"}


def check(program: Path, archive: Path, previous: Path | None = None) -> None:
    """With the program of the `previous` release, that release is installed instead of the current one."""
    chart, archives = release.CHART, {f"{REGISTRY}/holdfast:{tag}": archive for tag in (version(program), "next")}
    if previous:
        old_release.export(old_release.COMMIT, Path(old_release.COMMIT))
        chart = f"{old_release.COMMIT}/{chart}"
        archives[f"{REGISTRY}/holdfast:{version(previous)}"] = of_dockerfile(previous)
    names = os.environ["DEPLOY_SCENARIOS"].split()
    cluster = Cluster(program, archives, "root", dns_ttl_s=SHORT_DNS_TTL_S if MANY_RESTARTS & set(names) else USUAL_DNS_TTL_S)
    with cluster.observed():
        release.install(cluster, chart)
        release.clients(cluster)
        load = Load()
        for name in names:
            SCENARIOS[name](cluster, load)
        cluster.require_backend()
        load.stop()


if __name__ == "__main__":
    main(check)
