"""Loads the code of docs/guide/work-queue.md. As a program, it is a worker whose jobs say what it should do.

The arguments are the session's TTL, and `NAME=NUMBER` for each of the page's constants that should have another value.
"""

import ast
import os
import re
import signal
import sys
import time
from typing import Any

from nodes import PACKAGE

from holdfast_client import Add, Client
from holdfast_client._transactions import Operation

PAGE = PACKAGE.parents[1] / "docs" / "guide" / "work-queue.md"
RECIPE, REQUEUE = re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)


def load_recipe(**constants: float) -> dict[str, Any]:
    """Returns the page's definitions, without running the example that follows its last function."""
    module = ast.parse(RECIPE)
    while not isinstance(module.body[-1], ast.FunctionDef):
        module.body.pop()
    names: dict[str, Any] = {}
    exec(compile(module, PAGE, "exec"), names)  # noqa: S102 (it is ours)
    assert constants.keys() <= names.keys(), f"the page does not define all of {list(constants)}"
    names.update(constants)
    return names


def serve(ttl: float, constants: dict[str, float]) -> None:
    work = load_recipe(**constants)["work"]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Client(timeout=30) as client, client.session(ttl=ttl) as session:

        def handle(_: bytes, value: bytes) -> list[Operation]:
            client.add(b"started/" + value)
            match value.decode().split():
                case ["sleep", seconds, *_]:
                    time.sleep(float(seconds))
                case ["kill", *_]:
                    os.kill(os.getpid(), signal.SIGKILL)
                case ["meet", count, *_]:
                    client.add("met")
                    while client.add("met", 0) < int(count):
                        time.sleep(0.05)
            return [Add(b"done/" + value, 1)]

        while True:
            work(client, session, handle)


if __name__ == "__main__":
    serve(float(sys.argv[1]), {name: int(number) for name, number in (argument.split("=") for argument in sys.argv[2:])})
