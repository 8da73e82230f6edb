"""Load from a background thread."""

import threading
from collections.abc import Callable

from harness.checks import Failure, wait_until


class Worker:
    """Repeats `step` in a thread, with a pause before each call. An exception ends the thread, and makes later checks fail."""

    def __init__(self, name: str, step: Callable[[], object], pause_s: float) -> None:
        self.name = name
        # The number of calls that have returned.
        self.steps = 0
        self._error: Exception | None = None
        self._is_cancelled = threading.Event()
        self._thread = threading.Thread(target=self._repeat, args=(step, pause_s), daemon=True)
        self._thread.start()

    def require_running(self) -> None:
        if self._error:
            raise Failure(f"{self.name}: {self._error!r}") from self._error

    def wait_until(self, claim: str, condition: Callable[[], object]) -> None:
        """Waits for a result of the worker, and fails at once if the worker does."""
        wait_until(claim, lambda: self._error or condition())
        self.require_running()

    def wait_for_steps(self, count: int) -> None:
        wanted = self.steps + count
        self.wait_until(f"{self.name} makes progress", lambda: self.steps >= wanted)

    def cancel(self) -> None:
        """Starts no further step."""
        self._is_cancelled.set()

    def stop(self) -> None:
        """Waits for the current step, and requires that all steps have succeeded."""
        self.cancel()
        self._thread.join()
        self.require_running()

    def _repeat(self, step: Callable[[], object], pause_s: float) -> None:
        try:
            while not self._is_cancelled.wait(pause_s):
                step()
                self.steps += 1
        except Exception as error:  # noqa: BLE001 (the checks raise it)
            self._error = error
