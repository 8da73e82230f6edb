"""Builds the engine's tests for arm64, and runs those that need no kernel under user-mode emulation, which is faster than a guest."""

import re
from pathlib import Path

from harness.architectures import ARM64
from harness.checks import passed, require
from harness.processes import run

from arm64.cluster import CPU


def build() -> list[Path]:
    """The unit tests and the integration tests."""
    profile = ["--config=profile.test.debug=false", "--config=profile.test.incremental=false"]
    # QEMU looks up the target of every function return, which takes most of its time unless calls are inlined.
    for package in ("holdfast-engine", "crc32fast"):
        profile += [f"--config=profile.test.package.{package}.{setting}" for setting in ("opt-level=3", "codegen-units=1")]
    return ARM64.cargo_executables("test", "--no-run", "--locked", "--package=holdfast-engine", "--lib", "--test=log", *profile)


def check_crash_images(integration_tests: Path) -> None:
    for module in ("crashes::", "images::"):
        output = run(*ARM64.emulator(), "-cpu", CPU, integration_tests, module, timeout_s=3600)
        results = re.findall(r"^test result: ok\. ([1-9].*)", output, re.MULTILINE)
        require(results, f"no test matches {module}")
        passed(f"{module} {results[-1]}")
