"""The packages from PyPI, which are installed on first use."""

import importlib
import sys
from functools import cache
from typing import Any

from harness import tools

REQUIREMENTS = {"kafka": "kafka-python==3.0.13", "cramjam": "cramjam==2.16.1", "lz4": "lz4==4.4.5"}


@cache
def module(name: str) -> Any:
    sys.path.insert(0, str(tools.pip(REQUIREMENTS[name.partition(".")[0]])))
    return importlib.import_module(name)
