"""A real Kubernetes control plane on loopback."""

import base64
import os
from pathlib import Path

from deployment import mount_tmpfs, tool
from harness.kubernetes import CORE, KUBECONFIG, ApiServer, Object, Rejected
from harness.processes import Process

ETCD_URL = "http://127.0.0.1:2379"
CONTROLLERS = "statefulset,disruption,serviceaccount,deployment,replicaset,job,garbagecollector"


class ControlPlane(ApiServer):
    """etcd, kube-apiserver and the controllers that the chart relies on. It also points `kubectl` and `helm` at them."""

    def __init__(self) -> None:
        # No controller is running that would remove the finalizer of this plugin.
        super().__init__(Path(tool("kube-apiserver")).parent, ["--disable-admission-plugins=StorageObjectInUseProtection"])
        mount_tmpfs(Path("etcd"), "mode=0700")
        self.store = Process("etcd", "etcd", "--data-dir=etcd", f"--listen-client-urls={ETCD_URL}", f"--advertise-client-urls={ETCD_URL}")
        self.start([ETCD_URL])
        self.start_controllers("--leader-elect=false", f"--controllers={CONTROLLERS}")
        os.environ.update(KUBECONFIG=str(KUBECONFIG), KUBECACHEDIR=os.path.abspath("kubectl-cache"))
        os.environ.update({f"HELM_{kind}_HOME": os.path.abspath("helm") for kind in ("CACHE", "CONFIG", "DATA")})

    def get(self, path: str) -> Object:
        """An object, or an empty one if it does not exist."""
        return self.request("GET", path)

    def secret(self, name: str) -> dict[str, bytes]:
        """The entries of a secret; none if it does not exist."""
        return {key: base64.b64decode(content) for key, content in self.get(f"{CORE}/secrets/{name}").get("data", {}).items()}

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        try:
            return super().request(method, path, body)
        except Rejected as error:
            # The object is gone, or another one has its name by now.
            if error.status in (404, 409) or (error.status == 422 and b"metadata.uid" in error.content):
                return {}
            raise
