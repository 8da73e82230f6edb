"""The suites of the etcd API. Each function downloads and builds what its suite needs, and returns the jobs."""

import re
from collections.abc import Callable, Sequence
from pathlib import Path

from harness import tools

from interop import programs
from interop.jobs import BIN_PLACEHOLDER, Job, Options, script, skip_python_tests

SERVER = f"{BIN_PLACEHOLDER}/etcd"
# The tests of etcd's e2e package that go through a client. The others test etcd's own files, flags, upgrades and proxies.
CLIENT_FACING = r"Test(CtlV3|CurlV3|CurlWatch|Watch|HTTP|Lease|Txn|Delete|Resume|StartWatcher)"
# These tests measure delays or start up to a thousand processes.
EXCLUSIVE = r"TestWatchDelay|TestCurlV3_MaxStreams"
URL = "http://127.0.0.1:2379"


def go_jobs(tests: tuple[Path, Path], pattern: str, *flags: str) -> list[Job]:
    """One job per test, so that a panic or a leftover server affects no other test."""
    program, directory = tests
    names = re.findall(r"^Test\w+$", tools.output(program, "-test.list", f"^{pattern}", cwd=directory), re.MULTILINE)
    command: list[str | Path] = [program, *flags, "-test.v", "-test.timeout=15m"]
    return [
        Job(name, [*command, f"-test.run=^{name}$"], 1000, directory, is_exclusive=bool(re.match(EXCLUSIVE, name)), skip=skip_go_tests)
        for name in names
    ]


def skip_go_tests(names: Sequence[str]) -> list[str]:
    return ["-test.skip=" + "|".join("/".join(f"^{re.escape(level)}$" for level in name.split("/")) for name in names)]


def differential(options: Options) -> list[Job]:
    program = programs.go_build("etcd", "./differential", "differential")
    sizes = [f"-seed={options.seed}", f"-requests={options.requests}", f"-workers={2 * options.jobs}"]
    return [Job("differential", [program, "-reference", programs.BIN / "etcd", "-candidate", SERVER, "-keep-going", *sizes], None)]


def transport(options: Options) -> list[Job]:
    program = programs.go_build("etcd", "./transport", "transport")
    return [Job("transport", [program, "-reference", programs.BIN / "etcd", "-candidate", SERVER, f"-seed={options.seed}"], 1800)]


def robustness(options: Options) -> list[Job]:
    program = programs.go_build("etcd", "./robustness", "robustness")
    sizes = [f"-seed={options.seed}", f"-runs={options.runs}", f"-workers={options.jobs}"]
    return [Job("robustness", [program, "-program", SERVER, "-reports", programs.LOGS, *sizes], None)]


def etcd_common(_: Options) -> list[Job]:
    return go_jobs(programs.go_tests("etcd", "go.etcd.io/etcd/tests/v3/common", "-tags=e2e"), "Test", f"-bin-dir={BIN_PLACEHOLDER}")


def etcd_e2e(_: Options) -> list[Job]:
    return go_jobs(programs.go_tests("etcd", "go.etcd.io/etcd/tests/v3/e2e"), CLIENT_FACING, f"-bin-dir={BIN_PLACEHOLDER}")


def kubernetes_storage(_: Options) -> list[Job]:
    return go_jobs(programs.go_tests("kubernetes", "k8s.io/apiserver/pkg/storage/etcd3"), "Test")


def kubernetes_cacher(_: Options) -> list[Job]:
    return go_jobs(programs.go_tests("kubernetes", "k8s.io/apiserver/pkg/storage/cacher"), "Test")


def pytest_job(package: str, tests: str, variable: str) -> Job:
    environment = programs.python_environment()
    pytest: list[str | Path] = [environment / "bin" / "python", "-m", "pytest", "-v", "--timeout=60", "-p", "no:cacheprovider", "--no-cov"]
    command = script("etcd.with_server", "--", *pytest, tests)
    return Job(package, command, 1800, environment / "sources" / package, {variable: URL}, skip=skip_python_tests)


def aetcd(_: Options) -> list[Job]:
    return [pytest_job("aetcd", "tests", "TEST_ETCD_HTTP_URL")]


def etcd3gw(_: Options) -> list[Job]:
    return [pytest_job("etcd3gw", "etcd3gw/tests", "TOOZ_TEST_HTTP_URL")]


def rust_client(_: Options) -> list[Job]:
    """The server settings are those that the crate's own CI uses."""
    client, namespace = programs.rust_client_tests()

    def job(name: str, flags: list[str], program: Path, *selection: str) -> Job:
        server = ["--root-password=rootpwd", "--auth-token-ttl=2", *flags]
        return Job(name, script("etcd.with_server", *server, "--", program, "--test-threads=1", "--include-ignored", *selection), 600)

    return [
        job("client", [], client, "--exact", "--skip=test_get_stream_chunked", "--skip=test_cluster"),
        job("namespace", [], namespace),
        job("chunked", ["--max-request-bytes=10240"], client, "--exact", "test_get_stream_chunked"),
    ]


def go_client(_: Options) -> list[Job]:
    def job(name: str, versions: str) -> Job:
        return Job(name, [programs.go_build("etcd", "./goclient", f"go-client-{name}", versions), "-program", SERVER], 600)

    return [job("3.5.0", "goclient/3.5.0.mod"), job("current", "go.mod")]


def grpcio(_: Options) -> list[Job]:
    python = programs.python_environment() / "bin" / "python"
    return [Job(test, script("etcd.grpcio_client", test, python=python), 600) for test in ("gzip", "endpoint-list", "large-metadata")]


def coredns(_: Options) -> list[Job]:
    python = programs.python_environment() / "bin" / "python"
    return [Job("coredns", script("coredns.records", tools.conda(programs.COREDNS), python=python), 600)]


def patroni(_: Options) -> list[Job]:
    return [Job("patroni", script("patroni.failover", programs.python_environment(), tools.conda(programs.POSTGRESQL)), 900)]


def kube_apiserver(_: Options) -> list[Job]:
    packages = {package.partition("=")[2]: package for package in (programs.OLD_KUBERNETES, programs.KUBERNETES)}
    return [Job(version, script("kubernetes.objects", tools.conda(package), version), 900) for version, package in packages.items()]


def kubernetes(options: Options) -> list[Job]:
    command = script("kubernetes.scenarios", tools.conda(programs.KUBERNETES), "load", str(options.minutes))
    return [Job("kubernetes", command, options.minutes * 60 + 1800)]


def kubernetes_import(_: Options) -> list[Job]:
    return [Job("kubernetes-import", script("kubernetes.scenarios", tools.conda(programs.KUBERNETES), "import"), 1800)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {
    "differential": differential,
    "transport": transport,
    "etcd-common": etcd_common,
    "etcd-e2e": etcd_e2e,
    "kubernetes-storage": kubernetes_storage,
    "kubernetes-cacher": kubernetes_cacher,
    "aetcd": aetcd,
    "etcd3gw": etcd3gw,
    "rust-client": rust_client,
    "go-client": go_client,
    "grpcio": grpcio,
    "coredns": coredns,
    "patroni": patroni,
    "kube-apiserver": kube_apiserver,
    "kubernetes": kubernetes,
    "kubernetes-import": kubernetes_import,
    "robustness": robustness,
}
