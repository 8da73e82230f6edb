"""Runs franz-go's tests against three new nodes.

usage: franz_go.py COMMAND...
"""

import os
import subprocess
import sys

from harness.checks import require

from interop.kafka.brokers import Brokers

if __name__ == "__main__":
    # One test produces a batch of 5 MiB.
    with Brokers(["--value-bytes-max=8MiB"]).running() as brokers:
        code = subprocess.call(sys.argv[1:], env=os.environ | {"KGO_SEEDS": brokers.bootstrap})
        require(code == 0, f"the tests exited with {code}")
        brokers.require_running()
