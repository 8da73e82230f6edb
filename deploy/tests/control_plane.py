"""A Kubernetes control plane that is stored in holdfast, and the kubelets that join it."""

import base64
import json
import os
from pathlib import Path

from deployment import mount_tmpfs, tool
from harness.cluster import Cluster
from harness.kubernetes import CORE, KUBECONFIG, PORT, ApiServer, Object, Rejected
from harness.network import certificates
from harness.processes import WORK
from harness.servers import Port
from hosts import GATEWAY, KUBELET_CONFIG, POD_NETWORK, Host

# Small log files, because they are in memory, and elections that tolerate a busy machine.
STORE_FLAGS = ("--memory-max=512MiB", "--slot-bytes=8MiB", "--checkpoint-interval-bytes=16MiB", "--election-timeout-ms=1000")

# How long CoreDNS caches an answer in a cluster from kubeadm, and a shorter time. Every new pod waits that long for its peers.
USUAL_DNS_TTL_S, SHORT_DNS_TTL_S = 30, 5

# No name outside the cluster exists.
COREFILE = """
cluster.local {{
    errors
    cache {ttl_s}
    kubernetes {{
        kubeconfig {kubeconfig} test
        ttl {ttl_s}
    }}
}}
. {{
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def start_store(program: Path, size: int) -> Cluster:
    """holdfast nodes that serve the etcd API to the hosts' network, and a client certificate for the user `apiserver`."""
    mount_tmpfs(WORK / "store", "mode=0700")
    store = Cluster(str(program), size, flags=STORE_FLAGS, listeners=[Port.ETCD], host=GATEWAY, parent=WORK / "store")
    store.require_tls("apiserver")
    store.launch()
    return store


def use_kubeconfig(path: Path) -> None:
    """Points `kubectl` and `helm` at a cluster, and keeps their files out of the user's home."""
    os.environ.update(KUBECONFIG=str(path), KUBECACHEDIR=str(WORK / "kubectl-cache"))
    os.environ.update({f"HELM_{kind}_HOME": str(WORK / "helm") for kind in ("CACHE", "CONFIG", "DATA")})


class ControlPlane(ApiServer):
    """A one-node store, kube-apiserver, all controllers, the scheduler and CoreDNS, as processes of the sandbox."""

    def __init__(self, program: Path, dns_ttl_s: int) -> None:
        self.store = start_store(program, 1)
        tls = self.store.tls_files("apiserver")
        flags = [f"--etcd-cafile={tls['cacert']}", f"--etcd-certfile={tls['cert']}", f"--etcd-keyfile={tls['key']}"]
        flags += ["--bind-address=0.0.0.0", "--kubelet-client-certificate=client.crt", "--kubelet-client-key=client.key"]
        super().__init__(Path(tool("kube-apiserver")).parent, flags)
        self.start([f"https://{address}" for address in self.store.addresses(Port.ETCD)])
        use_kubeconfig(KUBECONFIG)
        (WORK / "Corefile").write_text(COREFILE.format(ttl_s=dns_ttl_s, kubeconfig=KUBECONFIG))
        self.spawn("coredns", f"-conf={WORK}/Corefile")
        self.spawn("kube-scheduler", f"--kubeconfig={KUBECONFIG}", "--secure-port=0", "--leader-elect=false")
        self.start_controllers("--leader-elect=false", "--root-ca-file=ca.crt", f"--flex-volume-plugin-dir={WORK}/volume-plugins")

    def join(self, host: Host) -> None:
        """Starts a kubelet and kube-proxy on the host."""
        config = json.loads(KUBECONFIG.read_text())
        config["clusters"][0]["cluster"] |= {"server": f"https://{GATEWAY}:{PORT}", "tls-server-name": "127.0.0.1"}
        kubeconfig = host.write("kubeconfig", config)
        kubelet = KUBELET_CONFIG | {
            "clusterDNS": [GATEWAY],
            "clusterDomain": "cluster.local",
            "authentication": {"x509": {"clientCAFile": str(certificates() / "ca.crt")}},
        }
        proxy = {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "mode": "nftables",
            "clusterCIDR": POD_NETWORK,
            "clientConnection": {"kubeconfig": str(kubeconfig)},
            "oomScoreAdj": 0,
            # Zero leaves the machine's settings as they are.
            "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
        }
        host.spawn("kubelet", "--config", host.write("kubelet.json", kubelet), "--kubeconfig", kubeconfig)
        host.spawn("kube-proxy", "--config", host.write("kube-proxy.json", proxy))

    def get(self, path: str) -> Object:
        """An object, or an empty one if it does not exist."""
        try:
            return self.request("GET", path)
        except Rejected as error:
            if error.status == 404:
                return {}
            raise

    def secret(self, name: str) -> dict[str, bytes]:
        """The entries of a secret; none if it does not exist."""
        return {key: base64.b64decode(content) for key, content in self.get(f"{CORE}/secrets/{name}").get("data", {}).items()}
