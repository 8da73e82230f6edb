"""Runs the units of the Debian package under a real systemd, with the commands of the manual and the recipes in the units' comments.

The arguments are this release's program, and that of `old_release.COMMIT`.
"""

import json
import re
import shutil
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from deployment import documented, main
from harness.checks import passed, require, retry_until, wait_until
from harness.processes import ROOT, describe
from machine import DISK, READY, Machine, Site, build_package
from system import old_release

NODE, AGENT = "holdfast", "holdfast-backup"
CONFIG = "/etc/holdfast.toml"
DATA_KEY = "/etc/holdfast/data.key"
ARCHIVE = "file:///mnt/backups/prod"

# Prints what a process can do with the files of `check_sandbox`.
PROBE = """#!/bin/sh
for directory in /srv/shared /var/lib/holdfast /var/lib/holdfast-backup; do
    touch $directory/probe 2>/dev/null && rm $directory/probe && echo "writes $directory"
done
for file in /home/shared /tmp/shared /dev/shared /var/lib/holdfast/META /proc/1/status; do
    cat $file >/dev/null 2>&1 && echo "reads $file"
done
exit 0
"""


def recipe(unit: str, marker: str) -> str:
    """The drop-in in a unit's comments that contains `marker`."""
    blocks = re.findall(r"(?:^#   .*\n)+", (ROOT / f"deploy/systemd/{unit}.service").read_text(), re.MULTILINE)
    [block] = (block for block in blocks if marker in block)
    return textwrap.dedent(re.sub(r"(?m)^#", "", block))


def statuses(machine: Machine) -> list[dict[str, Any]]:
    return list(json.loads(machine.run("holdfast status -o json")))


def require_value(machine: Machine, key: str, expected: str) -> None:
    found = machine.run(f"{READY} && holdfast get {key}")
    require(found == expected, f"{key} is `{found}`, expected `{expected}`")


def add_volume(machine: Machine, path: str) -> None:
    """Adds a file system that only a unit's dependency mounts. Its root belongs to the user `holdfast`."""
    source = f"{DISK}/{Path(path).name}"
    machine.run(f"install -d -o holdfast -g holdfast {source} && echo '{source} {path} none bind,noauto' >>/etc/fstab")
    machine.run("systemctl daemon-reload")


def require_no_restart(machine: Machine, unit: str, state: str, exit_code: int) -> None:
    """A unit that systemd will restart has the state `activating`, so it never reaches `state`."""
    machine.wait_for_unit(unit, ActiveState=state)
    machine.require_unit(unit, ExecMainStatus=str(exit_code), NRestarts="0")


def check_start_and_stop(machine: Machine) -> None:
    units = " ".join(unit.name for unit in ROOT.glob("deploy/systemd/*.service"))
    require(sorted(units.split()) == [f"{AGENT}.service", f"{NODE}.service"], f"this check does not cover all of {units}")
    # An unknown setting is reported, but leaves the exit code at 0.
    problems = machine.run(f"systemd-analyze verify {units} 2>&1")
    require(NODE not in problems, problems)
    machine.run(f"systemctl enable --now holdfast && {READY} && holdfast put city Berlin")
    wait_until("systemd shows the node's status", lambda: machine.show(NODE, "StatusText").startswith("serving"))
    require(machine.run("stat --format='%U %a' /var/lib/holdfast") == "holdfast 700", "the data directory is not private")
    require(machine.run("find /var/lib/holdfast -perm /077") == "", "other users have permissions on the node's files")
    pid = machine.show(NODE, "MainPID")
    machine.run("systemctl kill --signal=HUP holdfast")
    machine.wait_for_log(NODE, "SIGHUP")
    machine.require_unit(NODE, MainPID=pid)
    machine.run("systemctl stop holdfast")
    machine.require_unit(NODE, ActiveState="inactive", Result="success", ExecMainCode="1", ExecMainStatus="0")
    machine.run("holdfast wal verify /var/lib/holdfast && systemctl start holdfast")
    require_value(machine, "city", "Berlin")
    machine.power_off()
    machine.boot()
    require_value(machine, "city", "Berlin")
    passed("the node starts, ignores SIGHUP, stops cleanly, and starts at boot")


def check_restarts(machine: Machine) -> None:
    machine.run("holdfast put city Paris && systemctl kill --signal=KILL holdfast")
    machine.wait_for_unit(NODE, NRestarts="1", ActiveState="active")
    require_value(machine, "city", "Paris")

    # By default, systemd gives up after five starts within ten seconds.
    machine.run("systemctl stop holdfast")
    occupant = machine.spawn("occupant", "echo $$ >occupant.pid; exec holdfast serve --data other --listen 127.0.0.1:7400")
    machine.run(READY)
    machine.attempt("systemctl start --no-block holdfast")
    wait_until("systemd keeps restarting the node", lambda: int(machine.show(NODE, "NRestarts")) > 5)
    machine.wait_for_log(NODE, "cannot listen on", "-p warning --since -1h")
    machine.run("kill $(cat occupant.pid)")
    occupant.wait()
    require_value(machine, "city", "Paris")

    machine.run(f"echo 'histroy = \"1h\"' >>{CONFIG}")
    require(machine.attempt("systemctl restart holdfast").returncode != 0, "the start succeeded despite an unknown setting")
    require_no_restart(machine, NODE, "failed", 2)
    machine.wait_for_log(NODE, "histroy", "-p warning --since -1h")
    machine.run(f"sed -i /histroy/d {CONFIG} && systemctl start holdfast")
    machine.run(f"systemctl start {AGENT} || true")
    require_no_restart(machine, AGENT, "failed", 2)
    passed("systemd restarts the node after a crash and after repeated failures, but neither unit after a configuration error")


def check_sandbox(machine: Machine) -> None:
    machine.run("install -d -m 777 /srv/shared && for it in /home /tmp /dev; do install -m 644 /dev/null $it/shared; done")
    machine.run(f"install -d -o holdfast -g holdfast /var/lib/{AGENT}")
    machine.path("/usr/local/bin/probe").write_text(PROBE)
    outside = machine.run("chmod 755 /usr/local/bin/probe && runuser -u holdfast -- /usr/local/bin/probe")
    require(len(outside.splitlines()) == 8, f"the probe fails even without a sandbox:\n{outside}")
    machine.run(f"sed -i 's|^BACKUP_URL=|&file:///var/lib/{AGENT}/archive|' /etc/{AGENT}.env")
    allowed = {NODE: "writes /var/lib/holdfast\nreads /var/lib/holdfast/META", AGENT: "writes /var/lib/holdfast-backup"}
    for unit, expected in allowed.items():
        machine.edit(unit, f"[Service]\nExecStartPre=/bin/sh -c '/usr/local/bin/probe >/var/lib/{unit}/probed'\n")
        found = machine.run(f"systemctl restart {unit} && cat /var/lib/{unit}/probed")
        require(found == expected, f"in the sandbox of {unit}, a process\n{found}")
        status = machine.run(f"cat /proc/{machine.show(unit, 'MainPID')}/status")
        for line in (f"Uid:\t{machine.run('id -u holdfast')}\t", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"):
            require(line in status, f"{unit} lacks `{line}`:\n{status}")

    has_uring = re.search(r"(?m)^ok +io_uring", machine.attempt(f"holdfast doctor --config {CONFIG}").stdout)
    machine.run(READY)
    require(not has_uring or statuses(machine)[0]["disk"]["backend"] == "uring", "the sandbox blocks io_uring")
    # Regression: the sandbox kept the backup agent from lowering the priority of its maintenance.
    threads = f"/proc/{machine.show(AGENT, 'MainPID')}/task/*/stat"
    own = machine.run("nice")
    wait_until("maintenance has a lower priority", lambda: machine.run(f"awk '/maintenance/ && $19 > {own}' {threads} || true"))
    machine.run(f"systemctl stop {AGENT} && systemctl revert {NODE} {AGENT}")
    passed("each unit writes only its own directory and has no privileges, and the node uses io_uring where the host allows it")


def check_data_directory(machine: Machine) -> None:
    add_volume(machine, "/mnt/ssd")
    machine.run("systemctl start mnt-ssd.mount && install -d -o holdfast -g holdfast -m 700 /mnt/ssd/holdfast")
    machine.run(f"sed -i 's|^data = .*|data = \"/mnt/ssd/holdfast\"|' {CONFIG} && systemctl restart --no-block holdfast")
    machine.wait_for_log(NODE, "the data directory is on a read-only file system")
    machine.run("systemctl stop holdfast mnt-ssd.mount")
    drop_in = documented("ReadWritePaths=", "ini")
    require(drop_in.split() == recipe(NODE, "ReadWritePaths=").split(), "the drop-ins of the manual and the unit differ")
    machine.edit(NODE, drop_in)
    machine.run(f"systemctl start holdfast && {READY} && holdfast put city Rome")
    require(machine.has(f"{DISK}/ssd/holdfast/META"), "the data is not on the volume")
    passed("another data directory needs the manual's drop-in, which also mounts its volume")


def check_credentials(machine: Machine) -> None:
    secret = "a-value-that-must-not-reach-the-disk"
    machine.run(f"holdfast backup keygen {DATA_KEY}")
    require(machine.attempt(f"runuser -u holdfast -- test -r {DATA_KEY}").returncode != 0, "the user `holdfast` can read the key file")
    drop_in = recipe(NODE, "LoadCredential=")
    machine.edit(NODE, drop_in)
    machine.run(f"systemctl start holdfast && {READY} && holdfast put secret {secret}")
    require(machine.attempt(f"grep -rq {secret} /var/lib/holdfast").returncode == 1, "the data directory holds plaintext")
    machine.require_unit(NODE, LimitCORE="0")
    for command in ("config check", "doctor"):
        done = machine.attempt(f"holdfast {command} --config {CONFIG}")
        require("LoadCredential=" in done.stdout + done.stderr, f"the hint about credentials is missing: {describe(done)}")
        machine.run(f"holdfast {command} --config {CONFIG} --data-key-file {DATA_KEY}")

    machine.run(f"holdfast backup keygen --rotate {DATA_KEY} && systemctl restart holdfast && {READY}")
    machine.run(f"head -n 1 {DATA_KEY} >new.key && cp new.key {DATA_KEY} && systemctl restart holdfast")
    require_value(machine, "secret", secret)

    # A test machine has no TPM, so systemd's host key encrypts the credential.
    machine.run(f"systemd-creds encrypt --with-key=host --name=data-key new.key {DATA_KEY}")
    machine.edit(NODE, drop_in.replace("LoadCredential=", "LoadCredentialEncrypted="))
    machine.run("systemctl restart holdfast")
    require_value(machine, "secret", secret)

    machine.run("systemctl revert holdfast")
    require(machine.attempt("systemctl restart holdfast").returncode != 0, "the node started without its key")
    require_no_restart(machine, NODE, "failed", 2)
    passed("a plain or encrypted credential holds the data key through a rotation, and the node stays down without it")


def bootstrap(machines: Sequence[Machine], package: Path, source: Path = ROOT) -> None:
    """Follows the deployment page in `source`. The certificates are created on the first machine, and every machine gets all of them."""
    for machine in machines:
        machine.install(package)
    first = machines[0]
    first.run(documented("holdfast cert ca  "))
    first.run("holdfast cert user backup" + "".join(f" && holdfast cert node {machine.address}" for machine in machines[1:]))
    for machine in machines:
        if machine is not first:
            shutil.copytree(first.path("."), machine.path("."), dirs_exist_ok=True)
        machine.run(documented("install -g holdfast -m 640 ca.crt", source=source).replace(first.address, machine.address))
        config = textwrap.dedent(documented('listen = "10.0.0.1:7400"\n   tls_cert', "toml", source))
        machine.path(CONFIG).write_text(config.replace("id = 1", f"id = {machine.number}").replace("1:7400", f"{machine.number}:7400"))
        checks = documented(f"holdfast config check --config {CONFIG}\n   holdfast doctor")
        machine.run(f"{checks}\nrunuser -u holdfast -- {checks.splitlines()[0]}")
        # The unit becomes active although the later nodes do not run yet.
        machine.run("systemctl enable --now holdfast")
    for machine in machines:
        endpoints = ",".join(f"{machine.address}:7400" for machine in machines)
        machine.environment.update(
            HOLDFAST_ENDPOINTS=endpoints, HOLDFAST_CACERT="ca.crt", HOLDFAST_CERT="admin.crt", HOLDFAST_KEY="admin.key"
        )
    first.run(READY)
    wait_for_leader(machines)
    first.run(documented("holdfast status --endpoints 10.0.0.1:7400"))


def wait_for_leader(machines: Sequence[Machine]) -> Machine:
    """Waits until all nodes serve and have caught up, and returns the leader."""
    commit = retry_until("a node answers", lambda: max(node.get("commit") or 0 for node in statuses(machines[0])))

    def leader() -> Machine | None:
        nodes = [it for it in statuses(machines[0]) if it["reachable"] and it["availability"] == "serving"]
        nodes = [node for node in nodes if node["applied"] >= commit]
        leaders = {node["node"] for node in nodes if node["role"] == "leader"}
        return next((it for it in machines if leaders == {it.number} and len(nodes) == len(machines)), None)

    return retry_until("all nodes have caught up", leader)


@contextmanager
def writing(machine: Machine, prefix: str, attempts: int = 1) -> Iterator[None]:
    """Writes keys during the block. Each write must succeed within its `attempts`, and be readable afterwards."""
    put = " || ".join(attempts * [f"holdfast put --timeout 60s {prefix}/$count value"])
    loop = f"until [ -e {prefix}.stop ]; do count=$((count + 1)); {put}; sleep 0.1; done"
    writer = machine.spawn(prefix, f"{loop}; echo $count >{prefix}.count")
    writer.wait_for_output("revision")
    yield
    machine.run(f"touch {prefix}.stop")
    require(writer.wait() == 0, "a write failed")
    found, expected = machine.run(f"holdfast count --prefix {prefix}/"), machine.run(f"cat {prefix}.count")
    require(found == expected, f"the cluster has {found} of {expected} acknowledged writes")


def start_agent(machine: Machine) -> None:
    """Enables authentication, and starts a backup agent with a certificate and an encrypted archive on a volume."""
    machine.run(documented("holdfast role grant agent backup,tail"))
    machine.run("holdfast user add backup --no-password --role agent && holdfast user add root --no-password --role admin")
    machine.run("holdfast backup keygen backup-keys && install -g holdfast -m 640 backup-keys /etc/holdfast/")
    machine.run("install -g holdfast -m 640 backup.crt backup.key /etc/holdfast/tls/")
    enabled = r"s/^#(HOLDFAST_(ENDPOINTS|CACERT|CERT|KEY|BACKUP_KEY_FILE)=)/\1/"
    machine.run(f"sed -i -E -e 's|^BACKUP_URL=|&{ARCHIVE}|' -e '{enabled}' /etc/{AGENT}.env")
    add_volume(machine, "/mnt/backups")
    machine.edit(AGENT, recipe(AGENT, "ReadWritePaths="))
    machine.run(f"systemctl enable --now {AGENT}")
    wait_for_agent(machine)


def wait_for_agent(machine: Machine) -> None:
    """Waits until the running backup agent is active. After a crash, it is a spare until its earlier session has expired."""
    machine.wait_for_log(AGENT, "following the changes", f"_PID={machine.show(AGENT, 'MainPID')}")
    retry_until("the archive has a base", lambda: machine.run(f"holdfast backup verify --key-file backup-keys {ARCHIVE} && echo valid"))


def require_archived(machine: Machine, key: str) -> None:
    """Writes a key, stops the backup agent, and restores the key from the archive."""
    machine.run(f"holdfast put {key} archived && systemctl stop {AGENT}")
    machine.require_unit(AGENT, ActiveState="inactive", Result="success", ExecMainCode="1", ExecMainStatus="0")
    machine.run(f"holdfast backup verify --key-file backup-keys {ARCHIVE} --deep && holdfast del {key}")
    machine.run(f"holdfast backup restore --key-file backup-keys {ARCHIVE} --prefix {key} --into-live --yes")
    require_value(machine, key, "archived")


def check_cluster(machines: Sequence[Machine]) -> None:
    first = machines[0]
    leader = wait_for_leader(machines)
    follower = next(machine for machine in machines if machine is not leader)
    # The crash can leave the outcome of one put unknown.
    with writing(follower, "failover", attempts=2):
        leader.crash()
        follower.run(READY)
        leader.boot()
        wait_for_leader(machines)
    passed("three machines bootstrap with mTLS, and lose no write when the leader's machine crashes and boots")

    # The sandbox must show the node a file that root has replaced.
    pid = first.show(NODE, "MainPID")
    first.run("rm 10.0.0.1.*\nholdfast cert node 10.0.0.1\n" + documented("install -g holdfast -m 640 ca.crt"))
    first.wait_for_log(NODE, "certificates reloaded")
    first.require_unit(NODE, MainPID=pid)
    passed("a running node reloads a renewed certificate")

    start_agent(first)
    first.run(f"systemctl kill --signal=KILL {AGENT}")
    first.wait_for_unit(AGENT, NRestarts="1", ActiveState="active")
    wait_for_agent(first)
    require_archived(first, "last")
    passed("the backup agent writes an encrypted archive, restarts after a crash, and uploads its last changes when it stops")


def check_recovery(machines: Sequence[Machine]) -> None:
    survivor, lost, removed = machines
    survivor.run("holdfast member remove 3")
    require_no_restart(removed, NODE, "inactive", 0)
    passed("a removed node exits, and systemd does not restart it")

    survivor.run("holdfast put city Oslo")
    wait_for_leader([survivor, lost])
    lost.crash()
    survivor.run("mkdir /somewhere\n" + documented("holdfast member force-new-cluster --yes /var/lib/holdfast"))
    require_value(survivor, "city", "Oslo")
    require(survivor.run("find /var/lib/holdfast ! -user holdfast") == "", "the recovery left files that belong to root")
    passed("root recovers from quorum loss with the manual's commands, and the unit starts on the result")


def check_upgrade(machines: Sequence[Machine], package: Path) -> None:
    first = machines[0]
    first.run("holdfast put city Lima")
    start_agent(first)
    before = statuses(first)[0]
    leader = wait_for_leader(machines)
    # dpkg updates the comments of a file that the operator has not edited.
    print_settings = f"grep -v '^#' {CONFIG} /etc/{AGENT}.env"
    with writing(first, "upgrade"):
        for machine in sorted(machines, key=lambda it: it is leader):
            settings = machine.run(print_settings)
            # Regression: without --force-confold, dpkg stopped at its question about the edited configuration.
            machine.install(package, "--force-confold")
            require(machine.run(print_settings) == settings, "the upgrade changed the settings")
            machine.require_unit(NODE, UnitFileState="enabled", NeedDaemonReload="no")
            machine.require_unit(AGENT, ActiveState="active" if machine is first else "inactive")
            wait_for_leader(machines)
    wait_until("the feature level rises", lambda: all(it["feature_level"] == it["feature_level_max"] for it in statuses(first)))
    for node in statuses(first):
        require(node["version"] != before["version"] and node["cluster_id"] == before["cluster_id"], f"unexpected status: {node}")
    require_value(first, "city", "Lima")
    wait_for_agent(first)
    require_archived(first, "upgraded")
    passed(f"a rolling upgrade from the package of {old_release.COMMIT} keeps the settings, every write and the archive")


def check(program: Path, old_program: Path) -> None:
    site, package = Site(), build_package(program)
    with site.machines(1) as [machine]:
        machine.install(package)
        check_start_and_stop(machine)
        check_restarts(machine)
        check_sandbox(machine)
        check_data_directory(machine)
    with site.machines(1) as [machine]:
        machine.install(package)
        check_credentials(machine)
    with site.machines(3) as machines:
        bootstrap(machines, package)
        check_cluster(machines)
        check_recovery(machines)
    old_source = Path("old-source").resolve()
    old_release.export(old_release.COMMIT, old_source)
    with site.machines(3) as machines:
        bootstrap(machines, build_package(old_program, old_source), old_source)
        check_upgrade(machines, package)


if __name__ == "__main__":
    main(check)
