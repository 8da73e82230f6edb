"""Runs a command beside one server on 127.0.0.1:2379.

usage: with_server.py [--root-password=PASSWORD] [ETCD_FLAG...] -- COMMAND...
"""

import os
import subprocess
import sys

from harness.checks import LOGS, print_logs

from interop.etcd.members import Members


def main() -> int:
    separator = sys.argv.index("--")
    flags, command = sys.argv[1:separator], sys.argv[separator + 1 :]
    password = flags.pop(0).partition("=")[2] if flags and flags[0].startswith("--root-password=") else None
    cluster = Members(1, flags)
    if password:
        cluster.etcdctl("user", "add", f"root:{password}")
        cluster.etcdctl("user", "grant-role", "root", "root")
    # Our directories must not shadow the packages of another project's tests.
    del os.environ["PYTHONPATH"]
    code = subprocess.run(command, check=False).returncode
    if code != 0:
        print_logs(LOGS)
    return code


if __name__ == "__main__":
    sys.exit(main())
