"""Runs functions in forked children, as pre-fork servers and the `fork` start method of `multiprocessing` do."""

import multiprocessing
import os
import warnings
from collections.abc import Callable
from typing import Any

from support import TIMEOUT


class Child:
    def __init__(self, function: Callable[[], object]) -> None:
        context = multiprocessing.get_context("fork")
        self._receiver, sender = context.Pipe(duplex=False)

        def run() -> None:
            try:
                sender.send(function())
            except Exception as error:  # noqa: BLE001 (the parent raises it)
                sender.send(error)
            os._exit(0)  # Skip the inherited exit handlers, which would stop the test cluster.

        self._process = context.Process(target=run, daemon=True)
        with warnings.catch_warnings():
            # Suppress the warning about forking a process that has threads, because these tests do so on purpose.
            warnings.simplefilter("ignore", DeprecationWarning)
            self._process.start()
        sender.close()

    def result(self) -> Any:
        """Returns the function's result or raises its exception."""
        try:
            if not self._receiver.poll(2 * TIMEOUT):
                raise AssertionError("the child process hangs")
            result = self._receiver.recv()
        finally:
            self._process.kill()
            self._process.join()
            self._receiver.close()
        if isinstance(result, Exception):
            raise result
        return result
