"""Kills `kubectl` or `helm` in the middle of its work, as a lost terminal or a cancelled pipeline does.

The command reaches the API server through a proxy, so the kill depends on its requests and not on timing.
"""

import json
import os
import re
import subprocess
import threading
import urllib.error
import urllib.request
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from control_plane import ControlPlane
from harness.checks import TIMEOUT_S, require
from harness.kubernetes import KUBECONFIG, SERVER

WORKLOADS = re.compile(r"/(statefulsets|jobs|pods|persistentvolumeclaims)\b")


def interrupt(api: ControlPlane, line: str) -> None:
    """Runs a command, and kills it once it has changed one workload or claim, or has begun to wait for one.

    Only a command that reads may reach its end.
    """
    is_cut = threading.Event()

    class Proxy(BaseHTTPRequestHandler):
        def forward(self) -> None:
            is_watch = "watch=true" in self.path
            is_last = WORKLOADS.search(self.path) and (is_watch or self.command != "GET") and "dryRun" not in self.path
            headers = {name: self.headers[name] for name in ("Accept", "Content-Type") if name in self.headers}
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
            request = urllib.request.Request(SERVER + self.path, body, headers, method=self.command)
            try:
                response = urllib.request.urlopen(request, context=api.tls)
            except urllib.error.HTTPError as error:
                response = error
            with response:
                if is_last and response.status < 400:
                    is_cut.set()
                    process.kill()
                elif not is_cut.is_set():
                    self.send_response_only(response.status)
                    self.send_header("Content-Type", response.headers["Content-Type"])
                    self.end_headers()
                    # Helm waits for each hook with a watch, whose response never ends.
                    with suppress(ConnectionError):
                        while chunk := response.read1():
                            self.wfile.write(chunk)

        do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        config = json.loads(KUBECONFIG.read_text())
        config["clusters"][0]["cluster"] = {"server": f"http://127.0.0.1:{proxy.server_port}"}
        Path("kubeconfig-proxy").write_text(json.dumps(config))
        environment = os.environ | {"KUBECONFIG": "kubeconfig-proxy"}
        process = subprocess.Popen(["bash", "-c", f"exec {line}"], env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        errors = process.communicate(timeout=TIMEOUT_S)[1].decode()
        proxy.shutdown()
    may_finish = line.startswith(("kubectl get", "kubectl wait"))
    require(is_cut.is_set() or (may_finish and process.returncode == 0), f"`{line}` ended before its interruption: {errors}")
