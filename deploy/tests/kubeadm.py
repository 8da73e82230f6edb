"""Creates a cluster with kubeadm and the manual's configuration, with holdfast as its external etcd.

The control plane's images are assembled from the programs beside kubeadm. The check starts the kubelets in place of systemd, and omits
the add-ons CoreDNS and kube-proxy.
"""

import json
import shlex
from pathlib import Path

import images
import yaml
from control_plane import start_store, use_kubeconfig
from deployment import documented, main, tool
from harness.checks import LOGS, passed, require, wait_until
from harness.cluster import Cluster
from harness.processes import Argument, attempt, run
from harness.servers import Port
from harness.worker import Worker
from hosts import KUBELET_CONFIG, Host, create_network, pause_image

COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
IMAGE = f"{images.REGISTRY}/holdfast:test"


def configure(host: Host, store: Cluster, version: str) -> Path:
    """Writes the manual's configuration with the store's addresses, and puts the certificates where it names them."""
    cluster = yaml.safe_load(documented("kind: ClusterConfiguration", "yaml"))
    external, tls = cluster["etcd"]["external"], store.tls_files("apiserver")
    external["endpoints"] = [f"https://{address}" for address in store.addresses(Port.ETCD)]
    for field, name in {"caFile": "cacert", "certFile": "cert", "keyFile": "key"}.items():
        run("install", "-D", "--mode=600", tls[name], f"{host.directory}{external[field]}")
    plugins = {"name": "flex-volume-plugin-dir", "value": KUBELET_CONFIG["volumePluginDir"]}
    cluster |= {"kubernetesVersion": version, "imageRepository": images.REGISTRY, "controllerManager": {"extraArgs": [plugins]}}
    init = {
        "apiVersion": cluster["apiVersion"],
        "kind": "InitConfiguration",
        "nodeRegistration": {"imagePullPolicy": "Never"},
        "skipPhases": ["addon"],
    }
    path = host.directory / "kubeadm.yaml"
    path.write_text(yaml.safe_dump_all([cluster, init, KUBELET_CONFIG]))
    return path


def kubeadm(host: Host, *arguments: Argument) -> None:
    """Runs kubeadm, and starts the kubelet when kubeadm asks systemd to."""
    process = host.spawn("kubeadm", *arguments)
    process.wait_for_output("Starting the kubelet")
    flags = (host.directory / "var/lib/kubelet/kubeadm-flags.env").read_text().split('"')[1].split()
    credentials = ["--kubeconfig=/etc/kubernetes/kubelet.conf", "--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf"]
    host.spawn("kubelet", "--config=/var/lib/kubelet/config.yaml", *credentials, *flags)
    try:
        wait_until("kubeadm finishes", lambda: process.poll() is not None)
    finally:
        LOGS.update(host.directory.glob("var/log/pods/*/*/*.log"))
    require(process.returncode == 0, f"kubeadm {arguments[0]} exited with {process.returncode}")


def run_job(name: str) -> None:
    """A Job needs every component of the control plane, and the worker."""
    run("kubectl", "create", "job", name, f"--image={IMAGE}", "--", "holdfast", "--version")
    run("kubectl", "wait", f"job/{name}", "--for=condition=Complete", "--timeout=3m")
    require(run("kubectl", "logs", f"job/{name}").startswith("holdfast "), f"the Job {name} has no output")


def failover(store: Cluster) -> None:
    acknowledged: set[str] = set()

    def write() -> None:
        acknowledged.update(attempt("kubectl", "create", "--filename=-", "--output=name", stdin=definition).stdout.split())

    def wait_for_writes() -> None:
        wanted = len(acknowledged) + 10
        writer.wait_until("the API server accepts writes", lambda: len(acknowledged) >= wanted)

    definition = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "written-"}})
    writer = Worker("the writer", write, 0.3)
    wait_for_writes()
    with store.killed(store.leader()):
        wait_for_writes()
        run_job("after-failover")
    with store.killed(*store.nodes):
        pass
    wait_for_writes()
    writer.stop()
    run_job("after-restart")
    stored = store.run("get", "--prefix", "/registry/configmaps/default/", "--keys-only")
    lost = [name for name in acknowledged if name.removeprefix("configmap") not in stored]
    require(not lost, f"{len(lost)} acknowledged objects are lost, such as {lost[:3]}")
    passed(f"Jobs run after a crash of the store's leader, and of all its nodes; the store has all {len(acknowledged)} written objects")


def check(program: Path, archive: Path) -> None:
    create_network()
    store, pause = start_store(program, 3), pause_image()
    version = run("kubeadm", "version", "--output=short").strip()
    components = {f"{images.REGISTRY}/{name}:{version}": images.of_program(Path(tool(name))) for name in COMPONENTS}
    control, worker = Host(1, pause | components), Host(2, pause | {IMAGE: archive})
    use_kubeconfig(control.directory / "etc/kubernetes/admin.conf")

    kubeadm(control, "init", "--config", configure(control, store, version))
    pods = sorted(path.stem for path in control.directory.glob("etc/kubernetes/manifests/*.yaml"))
    require(pods == list(COMPONENTS), f"the static pods are {pods}")
    passed(f"`kubeadm init` {version} passes its preflight checks, and starts the control plane on holdfast")

    kubeadm(worker, *shlex.split(control.run("kubeadm", "token", "create", "--print-join-command"))[1:])
    run_job("first")
    passed("`kubeadm join` adds a worker, which runs a Job")
    failover(store)


if __name__ == "__main__":
    main(check)
