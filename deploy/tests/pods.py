"""A pod as the API server reported it at one moment, and the ways to reach its container."""

import urllib.error
import urllib.request

from harness.kubernetes import Object
from workspace import child_cgroups


class Pod:
    """A pod that does not exist has an empty `definition`, and empty attributes."""

    def __init__(self, definition: Object) -> None:
        metadata, status = definition.get("metadata", {}), definition.get("status", {})
        self.spec: Object = definition.get("spec", {})
        self.name: str = metadata.get("name", "")
        self.uid: str = metadata.get("uid", "")
        self.host: str = self.spec.get("nodeName", "")
        self.address: str = status.get("podIP", "")
        self.container: Object = status.get("containerStatuses", [{}])[0]
        self.restarts: int = self.container.get("restartCount", 0)
        ready: Object = next((condition for condition in status.get("conditions", []) if condition["type"] == "Ready"), {})
        self.is_ready: bool = ready.get("status") == "True" and "deletionTimestamp" not in metadata
        self.readiness_changed_at: str = ready.get("lastTransitionTime", "")

    def pid(self) -> int:
        """The sandbox's ID of the container's main process."""
        name = self.container["containerID"].removeprefix("containerd://")
        lists = (found for cgroup in child_cgroups(self.host) for found in cgroup.glob(f"kubepods/*/pod{self.uid}/{name}/cgroup.procs"))
        return int(next(lists).read_text().split()[0])

    def get(self, path: str, port_name: str = "metrics") -> tuple[int, str]:
        """The status and body of an HTTP response. The status is 0 without one."""
        if not self.address:
            return 0, "the pod has no address"
        [port] = (port["containerPort"] for port in self.spec["containers"][0]["ports"] if port["name"] == port_name)
        try:
            with urllib.request.urlopen(f"http://{self.address}:{port}{path}", timeout=5) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)
