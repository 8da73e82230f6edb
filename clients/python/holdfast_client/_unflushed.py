"""The producers of a client that have accepted messages which are not stored. No I/O and no clock.

A producer stays here until its messages are stored, or the application has received the error that ended it. Closing the client and
exiting therefore either store each accepted message, or report it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ._messages import Certainty
from ._steps import Flow
from .errors import HoldfastError, copy_of


class Flushable(Protocol):
    """What a client needs of a producer in order to close or to exit."""

    def drain(self, until: float) -> Flow[None]: ...

    def stop_lingering(self) -> None: ...

    def restart_worker(self) -> None: ...

    def stop(self) -> None: ...

    def unsent_error(self) -> HoldfastError: ...


class Unflushed:
    """A set of producers, which it keeps alive even if the application drops them."""

    def __init__(self) -> None:
        self.on_change: Callable[[bool], object] = lambda _: None
        """Called with whether the set has a producer. The runner sets it."""
        self._producers: dict[Flushable, None] = {}

    def __bool__(self) -> bool:
        return bool(self._producers)

    def add(self, producer: Flushable) -> None:
        self.on_change(True)
        self._producers[producer] = None

    def discard(self, producer: Flushable) -> None:
        self._producers.pop(producer, None)
        self.on_change(bool(self._producers))

    def clear(self) -> None:
        self._producers.clear()
        self.on_change(False)

    def drain(self, until: float) -> Flow[None]:
        """Waits until each producer has stored its queued messages or has failed, or until the deadline. Never raises."""
        producers = list(self._producers)
        for producer in producers:
            producer.stop_lingering()
        for producer in producers:
            yield from producer.drain(until)

    def restart_workers(self) -> None:
        """Replaces the background work of the producers, because its event loop has ended."""
        for producer in list(self._producers):
            producer.restart_worker()

    def stop(self) -> None:
        """Fails the messages that are still queued."""
        for producer in list(self._producers):
            producer.stop()

    def error(self) -> HoldfastError | None:
        """One error that counts the messages of all producers, or `None` if all messages are stored."""
        errors = [producer.unsent_error() for producer in list(self._producers)]
        if not errors:
            return None
        total = copy_of(next((error for error in errors if error.certainty is Certainty.UNKNOWN), errors[0]))
        total.message = "; ".join(error.message for error in errors)
        total.args, total.unsent_messages = (total.message,), sum(error.unsent_messages for error in errors)
        return total

    def report(self) -> None:
        """Raises `error`, if there is one, and forgets the producers."""
        if error := self.error():
            self.clear()
            raise error
