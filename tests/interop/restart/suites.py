"""The suite that restarts nodes under the puts of gRPC and native clients."""

from collections.abc import Callable

from harness import tools
from harness.processes import TARGET

from interop import programs
from interop.jobs import Job, Options, script

RUST_DRIVER = TARGET / "debug" / "examples" / "conformance_driver"


def rolling_restart(_: Options) -> list[Job]:
    if not RUST_DRIVER.exists():
        raise tools.Unavailable(f"{RUST_DRIVER} is missing; build it with `cargo test --workspace --no-run`")
    go_driver = programs.go_build("etcd", "./putdriver", "put-driver")
    python = programs.python_environment() / "bin" / "python"
    return [Job("rolling-restart", script("restart.rolling", go_driver, RUST_DRIVER, python=python), 1800)]


SUITES: dict[str, Callable[[Options], list[Job]]] = {"rolling-restart": rolling_restart}
