"""Asynchronous exceptions in a calling thread leak no lock and block no other thread."""

import gc
import itertools
import signal
import threading
import warnings
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

from interrupting import interrupt_at
from support import (
    TIMEOUT,
    ClusterTest,
    wait_for,
)

from holdfast_client import KeyRange

STRIDE = 23
"""These tests interrupt the client at every `STRIDE`th executed line. The stress tests choose lines at random."""


class Interrupts(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        # Ignore the warning when the garbage collector closes a socket that an interrupt has orphaned.
        warnings.filterwarnings("ignore", category=ResourceWarning)

    def check(self, make: Callable[[str], Any]) -> None:
        def use() -> None:
            with make(f"interrupted/{line}"):
                pass

        self.client.get("connect")
        for line in itertools.count(0, STRIDE):
            if not interrupt_at(line, use):
                break
        gc.collect()
        with ThreadPoolExecutor(1) as pool:
            locks = self.client.locks
            pool.submit(wait_for, lambda: not list(locks(KeyRange.prefix("interrupted/"))), "the release of all locks").result()

    def test_interrupt_leaks_no_lock_with_a_private_session(self) -> None:
        # Regression: an interrupt between two I/O steps of a call left the lock held and its session alive.
        self.check(lambda name: self.client.lock(name, ttl=600))

    def test_interrupt_leaks_no_lock_of_a_shared_session(self) -> None:
        self.check(self.client.session(ttl=600).lock)

    def test_interrupt_leaks_no_leadership(self) -> None:
        session = self.client.session(ttl=600)
        self.check(lambda name: session.campaign(name, "a"))

    def test_timeout_error_from_a_signal_handler_reaches_the_caller(self) -> None:
        # Regression: TimeoutError is an OSError, so the client took it for a network error and went on waiting.
        with mock.patch("holdfast_client._protocol.PING_SECONDS", 2 * TIMEOUT):
            self.check_timeout_error("limited", "the task timed out")

    def test_timeout_error_from_a_signal_handler_reaches_the_caller_when_a_ping_is_due(self) -> None:
        # Regression: the client discarded the error if the socket's own timeout was about to expire.
        self.check_timeout_error("limited late", "time limit exceeded")

    def check_timeout_error(self, name: str, message: str) -> None:
        def time_out(*_: object) -> None:
            raise TimeoutError(message)

        def interrupt() -> None:
            self.wait_for_waiter(name)
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGALRM)

        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, time_out))
        with self.client.lock(name, ttl=600), ThreadPoolExecutor(1) as pool:
            pool.submit(interrupt)
            self.assertRaisesRegex(TimeoutError, message, self.client.lock(name, ttl=600).acquire, timeout=TIMEOUT)
