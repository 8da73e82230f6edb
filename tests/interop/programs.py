"""Builds the Go programs and the test suites of other projects, at pinned versions."""

import functools
import os
import sys
import tarfile
from pathlib import Path

from harness.processes import TARGET
from harness.tools import CACHE, cached, cargo_executables, conda, digest, output

HERE = Path(__file__).resolve().parent
BIN = TARGET / "interop" / "bin"
LOGS = TARGET / "interop" / "logs"
# The Go modules, the requirements files and java_tools.py pin the other versions.
KUBERNETES = "kubernetes-server=1.34.3"
# This release has etcd's client 3.5.0.
OLD_KUBERNETES = "kubernetes-server=1.23.6"
COREDNS = "coredns=1.8.4"
POSTGRESQL = "postgresql=18.6"
PROTOBUF = "libprotobuf=7.35.1"
RUST_CLIENT = "etcd-client-0.21.1"
# The requirements file of each virtual environment, and the packages whose tests run in it.
PYTHON_ENVIRONMENTS = {"etcd": ("etcd/requirements.txt", ["aetcd", "etcd3gw"]), "kazoo": ("zookeeper/requirements.txt", ["kazoo"])}


def go_build(module: str, package: str, name: str, versions: str = "go.mod") -> Path:
    """Builds a program of the module in the directory `module`, or of one of its dependencies, with the module file `versions`."""
    output("go", "mod", "download", f"-modfile={versions}", cwd=HERE / module, downloads=True)
    output("go", "build", "-buildvcs=false", f"-modfile={versions}", "-o", BIN / name, package, cwd=HERE / module)
    return BIN / name


def go_tests(module: str, package: str, *flags: str) -> tuple[Path, Path]:
    """The test program of a package, and the directory in which it must run."""
    program = BIN / f"{package.rpartition('/')[2]}.test"
    output("go", "mod", "download", cwd=HERE / module, downloads=True)
    output("go", "test", "-c", "-vet=off", *flags, "-o", program, package, cwd=HERE / module)
    return program, Path(output("go", "list", *flags, "-f", "{{.Dir}}", package, cwd=HERE / module).strip())


@functools.cache
def build_etcd() -> None:
    for name, package in {"etcd": "server", "etcdctl": "etcdctl", "etcdutl": "etcdutl"}.items():
        go_build("etcd", f"go.etcd.io/etcd/{package}/v3", name)


def python_environment(name: str = "etcd") -> Path:
    """One of `PYTHON_ENVIRONMENTS`. Its directory `sources` has the source archives, which contain the tests."""
    file, tested = PYTHON_ENVIRONMENTS[name]
    requirements = HERE / file

    def install(environment: Path) -> None:
        output(sys.executable, "-m", "venv", environment, downloads=True)
        pip, sources = environment / "bin" / "pip", environment / "sources"
        output(pip, "install", "--requirement", requirements, downloads=True)
        download = ["download", "--no-deps", "--no-binary", ",".join(tested), *tested]
        output(pip, *download, "--constraint", requirements, "--dest", sources, downloads=True)
        for path in sources.glob("*.tar.gz"):
            with tarfile.open(path) as archive:
                archive.extractall(sources, filter="data")
            Path(str(path).removesuffix(".tar.gz")).rename(sources / path.name.partition("-")[0])

    return cached(f"python-{digest(requirements.read_text())}-{sys.implementation.cache_tag}", install)


def rust_client_tests() -> list[Path]:
    """The test programs of the Rust client."""
    name, _, version = RUST_CLIENT.rpartition("-")

    def unpack(directory: Path) -> None:
        output("cargo", "info", "--registry", "crates-io", f"{name}@{version}", downloads=True)
        registry = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"), "registry")
        with tarfile.open(next(registry.glob(f"cache/*/{RUST_CLIENT}.crate"))) as archive:
            archive.extractall(CACHE, filter="data")
        # Without its own workspace, cargo would take the crate for a member of ours.
        with (directory / "Cargo.toml").open("a") as manifest:
            manifest.write("\n[workspace]\n")
        output("cargo", "fetch", "--locked", cwd=directory, downloads=True)

    crate = cached(RUST_CLIENT, unpack)
    env = {"PROTOC": str(conda(PROTOBUF) / "protoc"), "CARGO_TARGET_DIR": str(crate / "target"), "CARGO_PROFILE_TEST_DEBUG": "none"}
    return cargo_executables("test", "--locked", "--no-run", "--test=client", "--test=namespace", cwd=crate, env=env)
