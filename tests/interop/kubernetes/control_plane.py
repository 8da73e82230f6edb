"""A Kubernetes control plane on an etcd cluster, with lists, watches and metrics."""

import http.client
import json
import re
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.parse import quote

from harness.checks import require
from harness.kubernetes import KUBECONFIG, ApiServer, Object

PAGE = 500


class ControlPlane(ApiServer):
    """kube-apiserver, kube-controller-manager and kube-scheduler, which start at once."""

    def __init__(self, programs: Path, etcd_urls: Sequence[str], compaction_s: int, event_ttl_s: int, has_controllers: bool = True) -> None:
        # Without a cache, every list and watch of Secrets reaches the store.
        flags = [f"--etcd-compaction-interval={compaction_s}s", f"--event-ttl={event_ttl_s}s", "--watch-cache-sizes=secrets#0"]
        super().__init__(programs, flags)
        self.has_controllers = has_controllers
        self.start(etcd_urls)

    def start(self, etcd_urls: Sequence[str]) -> None:
        super().start(etcd_urls)
        if self.has_controllers:
            self.spawn("kube-scheduler", f"--kubeconfig={KUBECONFIG}", "--secure-port=0")
            # The nodes have no kubelet, so the node lifecycle controller would evict their pods.
            self.start_controllers("--controllers=*,-node-lifecycle-controller")

    def list(self, path: str) -> tuple[dict[str, Object], str]:
        """A consistent list in pages: the objects by name, and the resource version."""
        objects: dict[str, Object] = {}
        token = ""
        while True:
            page = self.request("GET", f"{path}?limit={PAGE}&continue={quote(token)}")
            objects.update((item["metadata"]["name"], item) for item in page["items"])
            if not (token := page["metadata"].get("continue", "")):
                return objects, page["metadata"]["resourceVersion"]

    def watch(self, path: str, version: str) -> Iterator[Object]:
        """The events after `version`, for a few seconds or until the connection fails."""
        connection = self.connect()
        try:
            connection.request("GET", f"{path}?watch=1&allowWatchBookmarks=1&timeoutSeconds=10&resourceVersion={version}")
            response = connection.getresponse()
            if response.status == 200:
                yield from map(json.loads, response)
        except OSError, http.client.HTTPException:
            time.sleep(0.2)
        finally:
            connection.close()

    def metric(self, name: str, label: str) -> int:
        """The sum of a counter's series that have `label`."""
        status, text = self.send("GET", "/metrics")
        require(status == 200, f"/metrics answered {status}")
        return sum(int(float(value)) for value in re.findall(rf"^{name}{{.*{label}.*}} (\S+)$", text.decode(), re.MULTILINE))
