"""Lints and renders the chart with several sets of values, and checks that the plain manifest is current.

With HOLDFAST_REWRITE_GOLDEN=1, it rewrites the manifest. It needs neither root nor a cluster.
"""

import json
import os
import re
import tempfile
from collections.abc import Iterator
from typing import Any

import yaml
from harness import image
from harness.checks import exit_on_failure, passed, require
from harness.kubernetes import Object
from harness.processes import ROOT, require_error, run

CHART = ROOT / "deploy/helm/holdfast"
MANIFEST = ROOT / "deploy/kubernetes/holdfast.yaml"
MANIFEST_HEADER = """\
# A three-node cluster on three hosts: kubectl apply -f holdfast.yaml
#
# Requires Kubernetes 1.28 or later. Before the first start, set the image, set the storage class if the default is not a local or
# fast disk, and create the secret `holdfast-tls` with the certificates, as docs/operations/kubernetes.md shows.
#
# This file is rendered from the chart deploy/helm/holdfast; see values.yaml beside it.
"""
LABELS = {"team": "storage"}
SCHEDULING = {"nodeSelector": {"disk": "ssd"}, "tolerations": [{"operator": "Exists"}], "priorityClassName": "high"}
EXTRAS = {
    "extraEnv": [{"name": "HOLDFAST_LOG", "value": "debug"}],
    "extraVolumes": [{"name": "extra", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
}
PODS = {"podLabels": {"team": "data"}, "podAnnotations": {"note": "text"}, **SCHEDULING, **EXTRAS}
EVERYTHING: Object = {
    **PODS,
    "replicas": 9,
    "clusterId": "0123456789abcdef" * 2,
    "commonLabels": LABELS,
    "commonAnnotations": LABELS,
    "jobAnnotations": {"sidecar": "off"},
    "image": {
        "repository": "example.org/holdfast",
        "tag": "1",
        "digest": "sha256:" + "0" * 64,
        "pullSecrets": ["registry", {"name": "mirror"}],
    },
    "config": {"history": "1h", "history_changes_max": 20000000, "lease_reads": False},
    "resources": {"limits": {"memory": "1.5Gi"}},
    "memoryPercent": 80,
    "persistence": {"retentionPolicy": {"whenScaled": "Delete"}, "keySecret": "data-key"},
    "tls": {"clients": ["app"], "crlSecret": "revoked", "extraDnsNames": ["db.example.org"], "extraIpAddresses": ["192.0.2.1"]},
    "auth": {"enabled": True, "rootPasswordSecret": "password", "jwt": {"keysConfigMap": "jwks", "issuer": "https://issuer.example.org"}},
    "etcd": {"enabled": True, "clientCerts": "off"},
    "zookeeper": {"enabled": True, "anonymous": True, "saslUsersSecret": "sasl"},
    "kafka": {"enabled": True, "clientCerts": "optional"},
    "service": {"type": "LoadBalancer", "labels": LABELS, "annotations": LABELS, "loadBalancerSourceRanges": ["192.0.2.0/24"]},
    "networkPolicy": {name: [{"podSelector": {"matchLabels": LABELS}}] for name in ("clientsFrom", "metricsFrom")},
    "metrics": {name: {"enabled": True} for name in ("serviceMonitor", "prometheusRule", "dashboard")},
    "podAntiAffinity": "preferred",
    "affinity": {"nodeAffinity": {}},
    "serviceAccountName": "nodes",
    "extraEnvFrom": [{"secretRef": {"name": "extra"}}],
    "extraInitContainers": [{"name": "before", "image": "example.org/before"}],
    "extraContainers": [{"name": "beside", "image": "example.org/beside"}],
    "backup": {
        **PODS,
        "enabled": True,
        "url": "s3://backups/holdfast",
        "exclude": ["/registry/leases/"],
        "credentialsSecret": "credentials",
        "keySecret": "key",
        "store": {"endpoint": "https://s3.example.org", "region": "here", "caSecret": "store-ca", "instanceCredentials": True},
        "serviceAccount": {"annotations": {"role": "backup"}},
    },
    "restore": {"enabled": True, "revision": 1 << 40},
}
FETCHED_KEYS: Object = {"auth": {"enabled": True, "jwt": {"issuer": "https://issuer.example.org", "kubernetesKeys": {"enabled": True}}}}
VALUE_SETS: dict[str, Object] = {
    "default": {},
    "everything": EVERYTHING,
    "fetched JWT keys": FETCHED_KEYS,
    "log filter": {"config": {"log": "debug"}},
    "cert-manager": {"tls": {"mode": "certManager"}, "auth": {"enabled": True}},
    "own issuer": {"tls": {"mode": "certManager", "certManager": {"issuerRef": {"kind": "ClusterIssuer", "name": "company"}}}},
    "own secrets": {"tls": {"mode": "secret", "existingSecret": "nodes", "existingClientSecrets": {"root": "root"}}},
    "minimal": {
        "replicas": 1,
        "tls": {"mode": "disabled"},
        "etcd": {"enabled": True, "plaintext": True},
        "replacement": {"enabled": False},
        "podDisruptionBudget": {"enabled": False},
        "networkPolicy": {"enabled": False},
        "metrics": {"podAnnotations": False},
        "resources": None,
        "backup": {"enabled": True, "url": "file:///backups", "existingClaim": "backups", "replicas": 1, "keep": "4w"},
    },
}
# The immutable fields of 0.1.6's StatefulSet. The API server refuses an upgrade that changes one.
RELEASED_FIELDS: Object = {
    "serviceName": "holdfast-nodes",
    "selector": {"matchLabels": {"app.kubernetes.io/name": "holdfast"}},
    "podManagementPolicy": "Parallel",
    "volumeClaimTemplates": [
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data", "labels": {"app.kubernetes.io/name": "holdfast"}},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}},
        }
    ],
    "ordinals": {"start": 1},
}
PLAINTEXT_BACKUP: Object = {"persistence": {"keySecret": "data-key"}, "backup": {"enabled": True, "url": "s3://backups/holdfast"}}
# Values, and a part of the error that they must cause.
REJECTED: list[tuple[Object, str]] = [
    ({"replicas": 4}, "replicas"),
    ({"replicas": 5, "confirmShrinkTo": 3}, "in advance"),
    ({"replicaCount": 3}, "replicaCount"),
    ({"backup": {"store": {"endpiont": ""}}}, "endpiont"),
    ({"auth": {"enabled": False, "jwt": {"keysConfigMap": "jwks"}}}, "needs auth.enabled"),
    ({"auth": {"enabled": True, "jwt": {"keysConfigMap": "jwks"}}}, "auth.jwt.issuer"),
    ({"auth": {"enabled": True, "jwt": {"keysConfigMap": "jwks", "kubernetesKeys": {"enabled": True}}}}, "only one of"),
    ({"clusterId": "abc"}, "clusterId"),
    ({"config": {"peers": "1=a:1"}}, "config.peers"),
    # Regression: an installation with a misspelled setting only printed a warning.
    ({"config": {"histroy": "1h"}}, "config.histroy is not a setting"),
    ({"fullnameOverride": "r" * 41}, "at most 40"),
    ({"fullnameOverride": "1db"}, "must start with a letter"),
    ({"podLabels": {"app.kubernetes.io/name": "other"}}, "selects the pods"),
    ({"tls": {"mode": "secret"}}, "tls.existingClientSecrets.root"),
    ({"resources": {"limits": {"memory": "250M"}}}, "a node needs 256 MiB"),
    ({"resources": {"limits": {"memory": "256Mi"}}, "memoryPercent": 80}, "a node needs 256 MiB"),
    ({"memoryPercent": 80, "config": {"memory_max": "1GiB"}}, "only one of"),
    ({"tls": {"mode": "disabled", "crlSecret": "revoked"}}, "tls.crlSecret needs TLS"),
    ({"tls": {"mode": "disabled"}, "etcd": {"enabled": True}}, "etcd.plaintext=true"),
    ({"tls": {"mode": "disabled"}, "zookeeper": {"enabled": True}}, "zookeeper.plaintext=true"),
    ({"tls": {"mode": "disabled"}, "kafka": {"enabled": True}}, "kafka.plaintext=true"),
    ({"kafka": {"enabled": True, "advertise": "kafka.example.org:9092"}}, "must reach each pod"),
    ({"tls": {"mode": "disabled"}, "auth": {"enabled": True}}, "auth.enabled needs TLS"),
    ({"backup": {"enabled": True}}, "need backup.url"),
    ({"backup": {"enabled": True, "url": "file:///backups"}}, "needs backup.existingClaim"),
    (PLAINTEXT_BACKUP, "the backups would be plaintext"),
    ({"backup": {"every": "2h"}}, "100ms to 1h"),
    ({"backup": {"keep": "0d"}}, "1s to 36500d"),
    ({"restore": {"at": "2026-03-14 09:26:53"}}, "no time zone"),
]


class StrictLoader(yaml.SafeLoader):
    """Rejects duplicate keys, as the API server does."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        mapping = super().construct_mapping(node, deep)
        require(len(mapping) == len(node.value), f"a key is duplicated {node.start_mark}")
        return mapping


def parse(text: str) -> dict[str, Object]:
    """The objects of a manifest, by kind and name, such as `Service/holdfast`."""
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in yaml.load_all(text, StrictLoader) if found}


def render(values: Object, release: str = "holdfast") -> dict[str, Object]:
    return parse(run("helm", "template", release, CHART, "--namespace=data", "--values=-", stdin=json.dumps(values)))


def immutable_fields(objects: dict[str, Object]) -> Object:
    spec = objects["StatefulSet/holdfast"]["spec"]
    return {name: spec[name] for name in RELEASED_FIELDS}


def pod_specs(objects: dict[str, Object]) -> Iterator[Object]:
    for found in objects.values():
        if found["kind"] in ("Pod", "Job", "Deployment", "StatefulSet"):
            yield found["spec"].get("template", found)["spec"]


def node_variables(objects: dict[str, Object]) -> dict[str, str]:
    [spec] = (found["spec"]["template"]["spec"] for found in objects.values() if found["kind"] == "StatefulSet")
    return {variable["name"]: variable.get("value", "") for variable in spec["containers"][0]["env"]}


def value_sets() -> None:
    for name, values in VALUE_SETS.items():
        run("helm", "lint", "--strict", CHART, "--values=-", stdin=json.dumps(values))
        objects = render(values)
        require(immutable_fields(objects) == RELEASED_FIELDS, f"{name}: an immutable field of the StatefulSet differs from that of 0.1.6")
        for spec in pod_specs(objects):
            user = "{runAsUser}:{fsGroup}".format_map(spec["securityContext"])
            require(user == image.settings()["User"], f"{name}: a pod runs as {user}, unlike the image")
            volumes = {"data", *(volume["name"] for volume in spec["volumes"] or [])}
            for container in spec["containers"] + spec.get("initContainers", []):
                mounts = {mount["name"] for mount in container.get("volumeMounts") or []}
                require(mounts <= volumes, f"{name}: the container {container['name']} mounts a volume that its pod lacks")
    passed(f"{len(VALUE_SETS)} sets of values pass `helm lint`, and keep the immutable fields of the released StatefulSet")


def rejected_values() -> None:
    for values, error in REJECTED:
        require_error(error, "helm", "template", CHART, "--values=-", stdin=json.dumps(values))
    passed("invalid values are rejected")


def settings(objects: dict[str, Object]) -> None:
    variables = node_variables(objects)
    require(variables["HOLDFAST_HISTORY_CHANGES_MAX"] == "20000000", "a large number is not passed as it is")
    reference = (ROOT / "docs/reference/configuration.md").read_text() + (ROOT / "docs/reference/cli.md").read_text()
    for name in (name for name in variables if name.startswith("HOLDFAST_")):
        flag = "--" + name.removeprefix("HOLDFAST_").lower().replace("_", "-")
        require(re.search(f"`{flag}[ `]|{name}\\b", reference), f"{name} is not a setting, so the node would ignore it")
    passed("the nodes get only settings that exist")


def image_names() -> None:
    """Regression: CRI-O refused the short name of the sidecar's image, so no node started."""
    for name, values in VALUE_SETS.items():
        for spec in pod_specs(render(values)):
            for container in spec["containers"] + spec.get("initContainers", []):
                require(re.match(r"[\w-]+[.:][\w.:-]+/", container["image"]), f"{name}: the image {container['image']} has no registry")
    passed("every image names its registry")


def memory_limit() -> None:
    """Regression: the chart derived a fixed --memory-max from the container's limit, so a node ignored a resize."""
    cases: list[tuple[Object, str | None]] = [({}, None), ({"memoryPercent": 80}, "80%"), ({"config": {"memory_max": "1GiB"}}, "1GiB")]
    for values, expected in cases:
        found = node_variables(render(values)).get("HOLDFAST_MEMORY_MAX")
        require(found == expected, f"with {values}, --memory-max is {found}")
    passed("a node gets a fixed memory limit only from config.memory_max")


def listeners(objects: dict[str, Object]) -> None:
    """Regression: on an IPv6-only cluster, no probe reached a pod."""
    variables = node_variables(objects)
    addresses = [variables.get(f"HOLDFAST_{port}LISTEN", "") for port in ("", "METRICS_", "ETCD_", "ZOOKEEPER_", "KAFKA_")]
    [agent] = objects["Deployment/holdfast-backup"]["spec"]["template"]["spec"]["containers"]
    addresses += [flag.removeprefix("--http=") for flag in agent["args"] if flag.startswith("--http=")]
    addresses += re.findall(r"_LISTEN=(\S+)", (ROOT / "deploy/docker/Dockerfile").read_text())
    require(all(address.startswith("[::]:") for address in addresses), f"not all of {addresses} have both address families")
    passed("the chart and the image listen on IPv4 and IPv6")


def kafka(objects: dict[str, Object]) -> None:
    found = node_variables(objects)["HOLDFAST_KAFKA_ADVERTISE"]
    require(found == "$(POD_NAME).holdfast-nodes.$(POD_NAMESPACE).svc:9092", f"the pods advertise {found} to Kafka clients")
    given = "$(POD_NAME).example.org:443"
    found = node_variables(render({"kafka": {"enabled": True, "advertise": given}}))["HOLDFAST_KAFKA_ADVERTISE"]
    require(found == given, f"with kafka.advertise={given}, the pods advertise {found}")
    for name in ("Service/holdfast", "Service/holdfast-nodes"):
        require(any(port["port"] == 9092 for port in objects[name]["spec"]["ports"]), f"{name} lacks the Kafka port")
    require({"port": "kafka"} in objects["NetworkPolicy/holdfast"]["spec"]["ingress"][0]["ports"], "the policy blocks Kafka clients")
    # An upgrade with --reuse-values lacks the values that the previous chart did not have.
    require("HOLDFAST_KAFKA_LISTEN" not in node_variables(render({"kafka": None})), "the Kafka port is on without its values")
    passed("Kafka clients reach each pod at its own address")


def authentication(objects: dict[str, Object]) -> None:
    """Regression: only a Job that ran once kept clients out."""
    require(node_variables(objects).get("HOLDFAST_INITIAL_ADMIN") == "root", "a new cluster admits every client")
    [job] = (found["spec"]["template"] for key, found in objects.items() if key.startswith("Job/holdfast-auth"))
    for pod in (job, objects["Pod/holdfast-test"]):
        require("sidecar" in pod["metadata"]["annotations"], "a pod lacks jobAnnotations")
    passed("with authentication, a new cluster admits only root")


def safe_defaults() -> None:
    """Regression: each rendering had another CA, and every certificate of a new release had full access."""
    values: Object = {"tls": {"clients": ["app"]}}
    objects = render(values)
    require(objects == render(values) and not any(key.startswith("Secret/") for key in objects), "rendering creates keys")
    [_, named] = objects["Role/holdfast-certs"]["rules"]
    secrets = {f"holdfast-{suffix}" for suffix in ("ca", "tls", "client-root", "client-app")}
    require(set(named["resourceNames"]) == secrets, f"the Job for certificates can read {named['resourceNames']}")
    for changes, has_auth in (({}, True), ({"auth": {"enabled": False}}, False), ({"tls": {"mode": "disabled"}}, False)):
        objects = render(values | changes)
        found = ["HOLDFAST_INITIAL_ADMIN" in node_variables(objects), any(key.startswith("Job/holdfast-auth") for key in objects)]
        require(found == [has_auth] * 2, f"with {changes}, authentication is not {has_auth}")
    passed("rendering is repeatable, and a new release with TLS has authentication")


def bootstrap_record() -> None:
    require("ConfigMap/holdfast-bootstrapped" not in render({}), "`kubectl apply` would forbid the first bootstrap")
    for is_restoring, expected in ((False, [{"configMapRef": {"name": "holdfast-bootstrapped", "optional": True}}]), (True, None)):
        values = {"backup": {"url": "s3://backups/holdfast"}, "restore": {"enabled": is_restoring}}
        found = render(values)["StatefulSet/holdfast"]["spec"]["template"]["spec"]["containers"][0]["envFrom"]
        require(found == expected, f"with {values}, the nodes read {found}")
    passed("the nodes read the record of the bootstrap, except during a restore, and `helm template` does not create it")


def plaintext_backup() -> None:
    objects = render(PLAINTEXT_BACKUP | {"backup": PLAINTEXT_BACKUP["backup"] | {"plaintext": True}})
    [agent] = objects["Deployment/holdfast-backup"]["spec"]["template"]["spec"]["containers"]
    require({"name": "HOLDFAST_BACKUP_PLAINTEXT", "value": "true"} in agent["env"], "the agent would refuse an encrypted cluster")
    passed("backup.plaintext reaches the backup agent")


def encryption(objects: dict[str, Object]) -> None:
    spec = objects["StatefulSet/holdfast"]["spec"]["template"]["spec"]
    [volume] = (found["name"] for found in spec["volumes"] if found.get("secret", {}).get("secretName") == "data-key")
    [directory] = (found["mountPath"] for found in spec["containers"][0]["volumeMounts"] if found["name"] == volume)
    require(node_variables(objects).get("HOLDFAST_DATA_KEY_FILE") == f"{directory}/key", "the nodes do not get the key file")
    passed("the nodes get the key file of persistence.keySecret")


def revocation(objects: dict[str, Object]) -> None:
    spec = objects["StatefulSet/holdfast"]["spec"]["template"]["spec"]
    [volume] = (found["name"] for found in spec["volumes"] if found.get("secret", {}).get("secretName") == "revoked")
    [mount] = (found for found in spec["containers"][0]["volumeMounts"] if found["name"] == volume)
    require(node_variables(objects).get("HOLDFAST_TLS_CRL") == f"{mount['mountPath']}/ca.crl", "the nodes do not get the revocation list")
    require("subPath" not in mount, "the kubelet does not update a file that is mounted with subPath")
    passed("the nodes get the revocation list of tls.crlSecret")


def jwt_keys(objects: dict[str, Object]) -> None:
    spec = objects["StatefulSet/holdfast"]["spec"]["template"]["spec"]
    [volume] = (found["name"] for found in spec["volumes"] if found.get("configMap", {}).get("name") == "jwks")
    [mount] = (found for found in spec["containers"][0]["volumeMounts"] if found["name"] == volume)
    require(node_variables(objects).get("HOLDFAST_JWT_KEYS") == f"{mount['mountPath']}/keys", "the nodes do not get the JWT keys")
    require("subPath" not in mount, "Kubernetes does not update a subPath mount")
    passed("the nodes get the keys of auth.jwt.keysConfigMap")


def jwt_key_refresh() -> None:
    """Regression: the keys were fixed, so the issuer's first rotation locked out every client."""
    objects = render(FETCHED_KEYS)
    spec = objects["StatefulSet/holdfast"]["spec"]["template"]["spec"]
    [node, sidecar], [first] = spec["containers"], spec["initContainers"]
    mounts = {mount["name"]: mount["mountPath"] for mount in node["volumeMounts"]}
    require(node_variables(objects).get("HOLDFAST_JWT_KEYS") == f"{mounts['jwt']}/keys", "the nodes do not get the fetched keys")
    require("jwt-api" not in mounts, "a node gets the pod's service-account token")
    for container in (first, sidecar):
        require({"name": "jwt", "mountPath": "/jwt"} in container["volumeMounts"], f"{container['name']} cannot write the keys")
        run("sh", "-n", stdin=container["command"][-1])
    passed("auth.jwt.kubernetesKeys fetches the keys before a node starts, and refreshes them")


def agents() -> None:
    deployment = render(VALUE_SETS["minimal"])["Deployment/holdfast-backup"]["spec"]
    require(deployment.get("strategy", {}).get("rollingUpdate", {}).get("maxSurge") == 0, "two pods would need one claim")
    require("initContainers" not in deployment["template"]["spec"], "an agent waits until the cluster accepts writes")
    passed("an agent starts without the cluster, and a single one frees its claim first")


def diagnostics(objects: dict[str, Object]) -> None:
    """Regression: `helm test` gave up at once in an init container, whose log Helm hid, and a crashed pod had no message."""
    tests = [found["spec"] for found in objects.values() if found["kind"] == "Pod"]
    require(all(len(spec["containers"]) == 1 and "initContainers" not in spec for spec in tests), "a test pod has several containers")
    checks = [spec["containers"][0]["args"] for spec in tests]
    waiting = [args for args in checks if "--node-ready" in args and args[-1].startswith("--timeout=")]
    require(len(waiting) == EVERYTHING["replicas"], "`helm test` does not wait for every node")
    for spec in pod_specs(objects):
        for container in spec["containers"] + spec.get("initContainers", []):
            has_message = container.get("terminationMessagePolicy") == "FallbackToLogsOnError"
            require(has_message or container["name"] in ("before", "beside"), f"{container['name']} would fail without a message")
    passed("`helm test` waits for every node, and a failed container shows its log")


def names() -> None:
    objects = render({**EVERYTHING, "clusterDomain": "example.net"}, "r" * 31)
    for key, found in objects.items():
        limit = {"StatefulSet": 52, "Service": 63, "Job": 63}.get(found["kind"], 253)
        require(len(found["metadata"]["name"]) <= limit, f"the name of {key} is too long")
    name = "r" * 31 + "-holdfast"
    [job] = (found["spec"]["template"]["spec"] for key, found in objects.items() if key.startswith(f"Job/{name}-certs"))
    plan = json.loads(job["containers"][0]["args"][-1].removeprefix("--plan="))
    covered = plan["certificates"][plan["nodes"]]["dnsNames"]
    peers = re.findall(r"=([^:]+):", node_variables(objects)["HOLDFAST_PEERS"])
    for host in (peers[0], peers[8], f"{peers[8]}.data.svc", name, f"{name}.data.svc.example.net", "db.example.org"):
        require(host in covered or f"*.{host.partition('.')[2]}" in covered, f"the certificate lacks {host}")
    passed("the longest release name fits, and the certificate covers the Service and nine nodes")


def monitoring(objects: dict[str, Object]) -> None:
    rules = objects["PrometheusRule/holdfast"]["spec"]
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(json.dumps(rules))
        file.flush()
        run("promtool", "check", "rules", file.name)
    source = yaml.safe_load((ROOT / "deploy/prometheus/alerts.yml").read_text())
    alerts = [[rule["alert"] for group in groups["groups"] for rule in group["rules"]] for groups in (source, rules)]
    require(alerts[0] == alerts[1], "the PrometheusRule lacks an alert")
    monitors = (objects[f"ServiceMonitor/holdfast-{component}"]["spec"] for component in ("nodes", "backup"))
    for monitor, group in zip(monitors, rules["groups"], strict=True):
        labels = monitor["selector"]["matchLabels"].items()
        services = [found for found in objects.values() if found["kind"] == "Service" and labels <= found["metadata"]["labels"].items()]
        require(len(services) == 1, f"the ServiceMonitor for {group['name']} selects {len(services)} Services")
        job = monitor["endpoints"][0]["relabelings"][0]["replacement"]
        for rule in group["rules"]:
            selectors = re.findall(r"\b(?:holdfast_\w+|up)\b(\{[^}]*\})?", rule["expr"])
            require(all(re.findall(r'job=~?"(.*?)"', found) == [job] for found in selectors), f"{rule['expr']} does not select {job}")
    dashboard = json.loads(objects["ConfigMap/holdfast-dashboard"]["data"]["holdfast.json"])
    require(dashboard == json.loads((ROOT / "deploy/grafana/holdfast.json").read_text()), "the dashboard differs")
    passed("the alerts select the jobs of the ServiceMonitors, and the dashboard is the repository's")


def unlisted(schema: Object, listed: set[str], prefix: str = "") -> Iterator[str]:
    """The values of which neither the path nor a parent's path is listed."""
    for name, value in schema["properties"].items():
        if prefix + name not in listed:
            yield from unlisted(value, listed, f"{prefix}{name}.") if "properties" in value else [prefix + name]


def metadata() -> None:
    listed = {"global", "enabled", *re.findall(r"`([\w.]+)`", (CHART / "README.md").read_text().replace("`backup`", ""))}
    missing = list(unlisted(json.loads((CHART / "values.schema.json").read_text()), listed))
    require(not missing, f"the chart's README lacks {missing}")
    [version] = re.findall(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    require(chart["version"] == chart["appVersion"] == version, f"the versions in Chart.yaml are not {version}")
    passed("the README lists every value, and the chart has the version of the program")


def manifest() -> None:
    rendered = run("helm", "template", "holdfast", CHART, "--skip-tests", "--values", MANIFEST.with_name("values.yaml"))
    # The manifest works in any namespace, and no Helm release owns its objects.
    unwanted = re.compile(r"\s*$|# Source: |  namespace: |\s+(helm.sh/chart|app.kubernetes.io/managed-by|holdfast/template-hash): ")
    text = MANIFEST_HEADER + "".join(f"{line}\n" for line in rendered.splitlines() if not unwanted.match(line))
    if os.environ.get("HOLDFAST_REWRITE_GOLDEN"):
        MANIFEST.write_text(text)
    require(MANIFEST.read_text() == text, f"{MANIFEST.relative_to(ROOT)} is stale; run this check with HOLDFAST_REWRITE_GOLDEN=1")
    passed("the plain manifest is current")


def check() -> None:
    manifest()
    value_sets()
    rejected_values()
    names()
    image_names()
    memory_limit()
    metadata()
    safe_defaults()
    bootstrap_record()
    plaintext_backup()
    everything = render(EVERYTHING)
    settings(everything)
    listeners(everything)
    kafka(everything)
    authentication(everything)
    encryption(everything)
    revocation(everything)
    jwt_keys(everything)
    jwt_key_refresh()
    diagnostics(everything)
    agents()
    monitoring(everything)


if __name__ == "__main__":
    with exit_on_failure():
        check()
