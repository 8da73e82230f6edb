"""Executes a client's calls with threads. Each calling thread does its own I/O, and each background task gets a new thread.

An asynchronous exception (`KeyboardInterrupt`, the time limit of a task queue) can arrive between any two bytecodes of a calling
thread. This module therefore uses only primitives that are implemented in C. `threading.Event` and `threading.Thread.start` take
internal locks in Python code, and an interrupt can leave those locked.
"""

from __future__ import annotations

import _thread
import functools
import inspect
import logging
import queue
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
lazy import asyncio  # Slow to import, and rarely needed here.

from ._calls import Reads, get_request
from ._codec import Text
from ._core import Core
from ._credentials import Credentials
from ._frames import encode_body
from ._messages import Got
from ._platform import now
from ._runner import LISTENER_FAILED, BaseRunner, Cleanups
from ._sockets import Pool
from ._steps import Flow, Send, Wait
from ._types import Consistency, Item

SHORTCUT_SECONDS = 0.2
"""How long `Runner.get` waits for the reply to its first attempt."""
SHORTCUT_PAUSE_SECONDS = 5.0
"""How long gets take only the ordinary path after such an attempt has failed."""
WAIT_SECONDS_MAX = 86_400.0
"""The maximum duration of one blocking wait. Longer waits are split, because the platform limits timeouts."""


class Runner(BaseRunner):
    """Executes a client's calls and background work concurrently on threads."""

    def __init__(self, core: Core, name: str, credentials: Credentials) -> None:
        super().__init__(core, name, credentials)
        core.caller = _thread_id
        self._pool = Pool(name, credentials, self.call)
        self._mutex: Any = threading.RLock()
        """Held while the client's logic runs, and never during I/O. Reentrant, because a signal handler may use the client."""
        self._starting = 0
        """A lower bound on the number of new background threads that have not yet taken their work from `Core.spawned`."""
        self._shortcut_at = 0.0
        """When a get may next take the shortcut. It is in the future during an attempt, so that concurrent gets use the queue."""

    def run[T](self, flow: Flow[T]) -> T:
        """Runs one call's generator (flow) to completion and returns its result. Interrupting this thread aborts the call."""
        self._check_process()
        is_nested = self._mutex._is_owned()
        cleanups: Cleanups = []
        try:
            return self._drive(flow, cleanups)
        except BaseException:
            self._repair_mutex(is_nested)
            self.call(lambda: self._abort(flow, cleanups))
            raise

    def get(self, reads: Reads, key: Text, revision: int, consistency: Consistency, timeout: float | None) -> Item | None:
        """Runs `reads.get`, after one short attempt without the mutex, a generator or a ticket, which together double the cost of a get.

        A read is safe to repeat, so the ordinary path handles every outcome except success.
        """
        self._check_process()
        core, began = self.core, now()
        address = core.quick_target()
        if address and began >= self._shortcut_at and (core.timeout if timeout is None else timeout) >= 5 * SHORTCUT_SECONDS:
            request = encode_body(get_request(key, revision, consistency))
            self._shortcut_at = began + SHORTCUT_PAUSE_SECONDS
            answer = self._pool.send_on_idle(address, request, began, began + SHORTCUT_SECONDS)
            if type(answer) is Got:
                self._shortcut_at = 0.0
                return answer.item
            timeout = core.remaining(timeout, now() - began)
        return self.run(reads.get(key, revision, consistency, timeout))

    def call[T](self, function: Callable[[], T]) -> T:
        self._check_process()
        is_nested = self._mutex._is_owned()
        try:
            with self._mutex:
                result = function()
                self._start_spawned()
            return result
        except BaseException:
            self._repair_mutex(is_nested)
            raise

    def call_soon(self, function: Callable[[], object]) -> None:
        """Runs `function` under the client's mutex in a new thread. Finalizers need this, because they can interrupt the client's code."""
        with suppress(RuntimeError):  # The interpreter is shutting down.
            _thread.start_new_thread(self.call, (function,))

    def close(self, timeout: float | None) -> None:
        self._check_process()
        # A signal handler may close the client while the interrupted call holds the mutex, which the producers' threads need.
        held = self._mutex._release_save() if self.core.unflushed and self._mutex._is_owned() else None
        try:
            self.run(self.core.end(timeout))
        finally:
            if held:
                self._mutex._acquire_restore(held)
        self._pool.close()
        self.call(self.core.unflushed.report)

    def run_at_exit(self, flow: Flow[None]) -> None:
        self.run(flow)

    def _drive[T](self, flow: Flow[T], cleanups: Cleanups) -> T:
        outcome = None
        step: Any
        try:
            while True:
                # Register for wake-ups while holding the mutex, so that no notification is missed.
                with self._mutex:
                    step = self._advance(flow, outcome, cleanups)
                    execute = None if isinstance(step, Send) else self._prepare(step)
                outcome = execute() if execute else self._pool.send(step, self.core.cluster_id, self.core.on_welcome)
        except StopIteration as end:
            result: T = end.value
            return result

    def _repair_mutex(self, is_nested: bool) -> None:
        """Releases the mutex if an interrupt left it held.

        A trace function, such as a debugger's, can raise an exception just before a `with` block's `__exit__`.
        """
        if not is_nested and self._mutex._is_owned():
            self._mutex.release()

    def _reset_after_fork(self) -> None:
        self._pool.close_inherited()
        self._pool, self._mutex, self._starting = Pool(self.name, self.credentials, self.call), threading.RLock(), 0

    def _start_spawned(self) -> None:
        # Each new thread takes its work from `spawned` itself, so an interrupt here neither loses work nor starts it twice.
        while self._starting < len(self.core.spawned):
            try:
                _thread.start_new_thread(self._run_spawned, ())
            except RuntimeError as problem:
                # The process is at its thread limit, or the interpreter is shutting down. The work stays queued, and the next call
                # to this method retries.
                if self.core.can_spawn and threading.main_thread().is_alive():
                    logging.getLogger(__package__).warning("cannot start a thread, so sessions may expire: %s", problem)
                self.core.can_spawn = False
                return
            self._starting += 1
            self.core.can_spawn = True

    def _run_spawned(self) -> None:
        with self._mutex:
            self._starting = max(0, self._starting - 1)
            flow = self.core.spawned.pop(0) if self.core.spawned else None
        if flow:
            self.run(flow)

    def _prepare(self, step: Any) -> Callable[[], Any]:
        """Returns a function that performs the blocking part of a wait or a callback. The caller runs it without holding the mutex."""
        if isinstance(step, Wait):
            woken: queue.SimpleQueue[None] = queue.SimpleQueue()
            wake = functools.partial(woken.put, None)
            self._subscribe(step, wake)
            return lambda: self._wait(step, woken, wake)
        return lambda: _call_listener(step.function)

    def _wait(self, wait: Wait, woken: queue.SimpleQueue[None], wake: Callable[[], object]) -> None:
        try:
            woken.get(timeout=min(WAIT_SECONDS_MAX, max(0.0, wait.until - now())))
        except queue.Empty:
            pass
        finally:
            self._unsubscribe(wait, wake)


def _thread_id() -> int:
    # Look up `threading.get_ident` on each call, because gevent replaces that function.
    return threading.get_ident()


def _call_listener(function: Callable[[], object]) -> None:
    try:
        result = function()
        if inspect.isawaitable(result):
            asyncio.run(_await(result))
    except BaseException:  # Including `SystemExit`, which would end only this thread.
        logging.getLogger(__package__).exception(LISTENER_FAILED)


async def _await(result: Awaitable[object]) -> None:
    await result
