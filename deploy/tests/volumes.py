"""Persistent volumes in directories, which Kubernetes binds to claims and retains after them."""

import shutil
from contextlib import suppress
from pathlib import Path

from deployment import mount_tmpfs
from harness.checks import wait_until
from harness.kubernetes import ApiServer
from harness.processes import WORK, attempt, run

# The manual's class, which is also the default.
STORAGE_CLASS = "fast-ssd"
TMPFS_SIZE = "512m"


def create_storage_class(api: ApiServer) -> None:
    metadata = {"name": STORAGE_CLASS, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    definition = {"metadata": metadata, "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
    api.request("POST", "/apis/storage.k8s.io/v1/storageclasses", definition)


class Volume:
    def __init__(self, name: str) -> None:
        self.name, self.path = name, WORK / "volumes" / name

    def create(self, api: ApiServer, host: str | None, *, can_fill: bool = False) -> None:
        """Offers the volume on one host, or on all. It is on the machine's disk, unless the check `can_fill` it."""
        self.path.mkdir(parents=True)
        if can_fill:
            mount_tmpfs(self.path, f"size={TMPFS_SIZE},mode=0755")
        rule = {"key": "kubernetes.io/hostname", "operator": "In" if host else "Exists", "values": [host] if host else []}
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce" if host else "ReadWriteMany"],
            "storageClassName": STORAGE_CLASS,
            "local": {"path": str(self.path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
        }
        api.request("POST", "/api/v1/persistentvolumes", {"metadata": {"name": self.name}, "spec": spec})

    def files(self) -> list[Path]:
        return [path for path in self.path.rglob("*") if path.is_file()]

    def contains(self, text: str) -> bool:
        for file in self.files():
            # A running node or agent may delete a file.
            with suppress(FileNotFoundError):
                if text.encode() in file.read_bytes():
                    return True
        return False

    def remove_free_space(self) -> None:
        # A running node may allocate between the measurement and the remount.
        def shrink() -> bool:
            size = shutil.disk_usage(self.path).used + (1 << 20)
            return attempt("mount", "-o", f"remount,size={size}", self.path).returncode == 0

        wait_until("the volume has shrunk", shrink)

    def restore_free_space(self) -> None:
        run("mount", "-o", f"remount,size={TMPFS_SIZE}", self.path)

    def wipe(self) -> None:
        run("find", self.path, "-mindepth", "1", "-delete")
