"""Creates, lists, watches, updates and deletes objects through one kube-apiserver, on three members with mutual TLS.

usage: objects.py PROGRAMS VERSION
"""

import sys
from pathlib import Path

from harness.checks import check, require, wait_until
from harness.kubernetes import CORE, Object

from interop.etcd.members import Members
from interop.kubernetes.control_plane import PAGE, ControlPlane

# The API server caches ConfigMaps, whereas each list and watch of Secrets reaches the store.
PATHS = {"configmaps": f"{CORE}/configmaps", "secrets": f"{CORE}/secrets"}
# A list of these objects has two pages.
NAMES = [f"object-{number}" for number in range(PAGE + 1)]


def summary(kind: str, item: Object) -> tuple[str, str, str]:
    return kind, item["metadata"]["name"], item["metadata"].get("labels", {}).get("value", "")


def require_events(api: ControlPlane, path: str, version: str, expected: list[tuple[str, str, str]]) -> None:
    """Requires that a watch from `version` begins with exactly these events."""

    def first_events() -> list[tuple[str, str, str]]:
        seen = []
        for event in api.watch(path, version):
            require(event["type"] != "ERROR", f"the watch failed: {event}")
            if event["type"] != "BOOKMARK":
                seen.append(summary(event["type"], event["object"]))
            if len(seen) == len(expected):
                return seen
        return []

    seen = wait_until(f"a watch of {path} has {len(expected)} events", first_events)
    require(seen == expected, f"expected the events {expected}, but got {seen}")


def change_objects(api: ControlPlane, path: str) -> None:
    created = {name: api.request("POST", path, {"metadata": {"name": name}}) for name in NAMES}
    listed, version = api.list(path)
    versions = [{name: item["metadata"]["resourceVersion"] for name, item in items.items()} for items in (created, listed)]
    require(versions[0] == versions[1], "the list differs from the created objects")

    first, second = NAMES[:2]
    update = {"metadata": created[first]["metadata"] | {"labels": {"value": "new"}}}
    api.request("PUT", f"{path}/{first}", update)
    require(api.send("PUT", f"{path}/{first}", update)[0] == 409, "an update of an outdated version was not refused")
    api.request("DELETE", f"{path}/{second}")
    require(api.send("GET", f"{path}/{second}")[0] == 404, "a deleted object remains")
    api.request("POST", path, {"metadata": {"name": "last"}})
    require_events(api, path, version, [("MODIFIED", first, "new"), ("DELETED", second, ""), ("ADDED", "last", "")])


def main() -> None:
    programs, version = Path(sys.argv[1]), sys.argv[2]
    with check(f"{version}/api-server-starts"):
        api = ControlPlane(programs, Members(3, tls=True).urls, compaction_s=300, event_ttl_s=3600, has_controllers=False)
        wait_until("the default namespace exists", lambda: api.send("GET", CORE)[0] == 200)
    for resource, path in PATHS.items():
        with check(f"{version}/{resource}-are-created-listed-updated-deleted-and-watched"):
            change_objects(api, path)
            api.require_running()


if __name__ == "__main__":
    main()
