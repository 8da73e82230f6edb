"""Hashes what a check's result depends on: its command, the toolchain, and the files of the working tree.

Every file that Git does not ignore is an input, committed or not, unless the check lists it as unread. The commit ID is not an input:
only release builds contain it, and they only print it.
"""

import fnmatch
import functools
import hashlib
import os
import platform
import re
import shutil
import stat
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, NewType

from harness.checks import TIMEOUT_S, require
from harness.processes import ROOT, run

from soak.checks import Check

# The variables that change the compiled code. Debug information does not.
COMPILER_VARIABLES = re.compile(r"\w*RUSTFLAGS|\w*RUSTC(_\w*WRAPPER)?|CARGO_PROFILE_\w+(?<!_DEBUG)|CC|CXX|CFLAGS|CXXFLAGS|GOFLAGS")

# The hash under which a result is recorded.
Key = NewType("Key", str)


class File(NamedTuple):
    content: str
    changed_ns: int


def digest(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]


def query(directory: Path, *command: str) -> str:
    """The output of a command. Its own process group protects it from Ctrl-C, after which the soak still records its results."""
    return run(*command, cwd=directory, process_group=0)


def toolchain() -> str:
    versions = [query(ROOT, *command) for command in (("rustc", "-vV"), ("go", "version")) if shutil.which(command[0])]
    variables = sorted(item for item in os.environ.items() if COMPILER_VARIABLES.fullmatch(item[0]))
    return digest(versions, variables, platform.python_version(), platform.release())


def file_names(root: Path) -> list[str]:
    """The files that Git does not ignore. Unlike `query`, this reads bytes, because a name need not be text."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    done = subprocess.run(command, cwd=root, capture_output=True, check=False, process_group=0, timeout=TIMEOUT_S)
    require(done.returncode == 0, f"`git ls-files` failed in {root}: {done.stderr.decode(errors='replace').strip()}")
    require(bool(done.stdout), f"Git lists no files in {root}, so the soak cannot detect changes; run `git init` there")
    return sorted(os.fsdecode(done.stdout).split("\0")[:-1])


def read(path: Path) -> File:
    status = path.lstat()
    content = os.fsencode(path.readlink()) if stat.S_ISLNK(status.st_mode) else path.read_bytes()
    return File(digest(hashlib.sha256(content).digest(), status.st_mode & stat.S_IXUSR), status.st_ctime_ns)


class Snapshot:
    """The working tree and the toolchain at one time."""

    def __init__(self, root: Path) -> None:
        self.toolchain = toolchain()
        self.files: dict[str, File] = {}
        for name in file_names(root):
            # Git also lists deleted files, and other repositories inside this one.
            with suppress(FileNotFoundError, NotADirectoryError, IsADirectoryError):
                self.files[name] = read(root / name)
        self.hash_without = functools.cache(self._hash_without)

    def key(self, check: Check) -> Key:
        return Key(digest(check.command, self.toolchain, self.hash_without(check.unread)))

    def is_untouched_since(self, earlier: Snapshot, check: Check) -> bool:
        """Whether no input of the check was written. Unlike the key, this also detects an edit that was undone."""
        return (self.toolchain, self._without(check.unread)) == (earlier.toolchain, earlier._without(check.unread))

    def _without(self, patterns: tuple[str, ...]) -> dict[str, File]:
        excluded = {name for pattern in patterns for name in fnmatch.filter(self.files, pattern)}
        return {name: file for name, file in self.files.items() if name not in excluded}

    def _hash_without(self, patterns: tuple[str, ...]) -> str:
        return digest([(name, file.content) for name, file in self._without(patterns).items()])
