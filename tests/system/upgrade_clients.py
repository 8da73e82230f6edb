"""Runs the tests of the old release's client libraries against the new server. They stand for the programs built with those libraries."""

import os
import shutil
import sys
import tempfile
from pathlib import Path

from harness.checks import passed, require
from harness.processes import ROOT, TARGET, run
from harness.tools import Unavailable

from system.old_release import Release

# The modules that use the public API against real nodes.
PYTHON_MODULES = ("keys", "transactions", "optimistic", "appends", "logs", "watches", "locks", "sessions", "elections")
# The tests that rely on a break that the changelog lists, with the reason.
PYTHON_SKIPS = {
    "test_transactions.test_every_operation_returns_its_result": "an `if` may no longer test a key that its transaction has deleted",
    "test_logs.test_failed_commit_ends_the_consumer_and_keeps_its_position": (
        "its consumer now gets `messages_missed`, because the preceding test deletes the log with unread messages"
    ),
}
# One command runs all tests of a client.
SUITE_TIMEOUT_S = 900


def check_python(old: Release, new: str) -> None:
    with tempfile.TemporaryDirectory(dir=TARGET) as root:
        # The tests start their nodes with the harness that they find two directories above the package.
        tests = Path(shutil.copytree(old.python, f"{root}/clients/python"), "tests")
        os.symlink(ROOT / "tests", f"{root}/tests")
        for test, reason in PYTHON_SKIPS.items():
            module, name = test.split(".")
            source = (tests / f"{module}.py").read_text()
            require(f"def {name}(" in source, f"the old Python client has no test {test}")
            (tests / f"{module}.py").write_text(source.replace(f"def {name}(", f"def skipped_{name}("))
            print(f"omitting {test}: {reason}")
        command = [sys.executable, "-B", "-m", "unittest", *(f"test_{name}" for name in PYTHON_MODULES)]
        run(*command, cwd=tests, env=os.environ | {"HOLDFAST": new}, timeout_s=SUITE_TIMEOUT_S)
    passed("the old Python client passes its tests against the new server")


def check_go(old: Release, new: str) -> None:
    """Runs the tests and examples of the external test package. The others use a fake node."""
    if not shutil.which("go"):
        raise Unavailable("go is not installed")
    with tempfile.TemporaryDirectory(dir=TARGET) as root:
        module = shutil.copytree(old.go, Path(root, "go"))
        for file in list(module.glob("*_test.go")):
            if "package holdfast_test" not in file.read_text().splitlines():
                file.unlink()
        command = ["go", "test", "-vet=off", "-count=1", "."]
        output = run(*command, cwd=module, env=os.environ | {"HOLDFAST": new}, timeout_s=SUITE_TIMEOUT_S)
        require("no test" not in output, f"the old Go client ran no tests:\n{output}")
    passed("the old Go client passes its tests against the new server")
