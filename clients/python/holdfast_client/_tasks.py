"""Executes a client's calls with asyncio, on one event loop at a time.

Connections and tasks belong to a loop, but the generators that implement calls and background work do not. When the client is used
from a new loop, it reconnects and resumes its background work there. It also resumes work whose task was cancelled by others, as
`asyncio.run` and test frameworks cancel all tasks.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
import sys
import threading
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from typing import Any

from . import _threads
from ._calls import Reads
from ._codec import Text
from ._core import Core
from ._credentials import Credentials
from ._messages import Certainty, Error
from ._platform import now
from ._queue import Queues
from ._runner import LISTENER_FAILED, BaseRunner, Cleanups
from ._steps import Callback, Flow, Send
from ._streams import Connections, start_task, wait_until
from ._subscriptions import Subscription
from ._turns import Turns
from ._types import Consistency, Item
from .errors import Code

STARTS_MAX = 64
"""How many jobs start in one iteration of the event loop. Thousands of cleanups at once would otherwise delay the keep-alives."""
RESTART_SECONDS = 0.05
"""How long a cancelled job pauses if no call restarts it. A program that cancels tasks until none is left can therefore finish."""

_INHERITED: list[object] = []
"""Keeps the parent's transports and tasks alive in a forked child.

Finalizing them could unregister the parent's sockets from the epoll instance that both processes share.
"""


class Job:
    """Background work, such as a keep-alive. It outlives its asyncio task, so that it can resume on the next event loop."""

    def __init__(self, flow: Flow[None]) -> None:
        self.flow = flow
        self.task: asyncio.Task[None] | None = None
        self.outcome: Any = None
        """The value to send into the job's generator when a task on a new event loop resumes it."""


class Runner(BaseRunner):
    """Executes a client's calls and background work concurrently on an asyncio event loop."""

    def __init__(self, core: Core, name: str, credentials: Credentials) -> None:
        super().__init__(core, name, credentials)
        core.caller, core.has_cancellation = asyncio.current_task, True
        self._loop: asyncio.AbstractEventLoop | None = None
        self._turns: Turns
        self._connections = Connections(name, credentials)
        self._jobs: set[Job] = set()
        self._deferred: list[Job] = []
        """The jobs that have no task yet. The newest starts first, so that a new keep-alive does not wait for a backlog of cleanups."""
        self._starts = 0
        """How many jobs have started in this iteration of the event loop."""
        self._cancelled: list[Job] = []
        """The jobs whose tasks were cancelled by others."""
        self._shutdown_hook: AsyncGenerator[None] | None = None
        """The generator through which the event loop announces its end. `None` from then on."""
        self._exit_runner: _threads.Runner | None = None
        self._closers: set[asyncio.Task[None]] = set()
        self._listeners: set[asyncio.Task[None]] = set()
        """Strong references to the running listener tasks, because the event loop keeps only weak ones."""

    def turns(self) -> Turns:
        """The calls that wait for their turn on the running event loop. Background work, such as a keep-alive, never waits there."""
        self._check_loop()
        return self._turns

    async def run[T](self, flow: Flow[T]) -> T:
        """Runs one call's generator (flow) to completion and returns its result. Cancelling this task aborts the call."""
        loop, core, turns = self._check_loop(), self.core, self._turns
        cleanups: Cleanups = []
        outcome = None
        try:
            while True:
                if self._cancelled:
                    self._restart_cancelled(loop)
                try:
                    step = self._advance(flow, outcome, cleanups)
                except StopIteration as end:
                    result: T = end.value
                    return result
                if isinstance(step, Send):
                    outcome = await self._connections.send(step, core.cluster_id, core.on_welcome)
                else:
                    outcome = await self._execute(step)
                # Only the flow can cancel a new watch stream, so no cancellation may come between the two.
                if type(outcome) is not Subscription and (turn := turns.enqueue(is_new=False)):
                    await turn
                    await turns.await_slice()
                if self._loop is not loop or not self.process.is_current():
                    self._check_loop()
        except BaseException:
            self._abort(flow, cleanups)
            raise

    def get(self, reads: Reads, key: Text, revision: int, consistency: Consistency, timeout: float | None) -> Awaitable[Item | None]:
        return self.run(reads.get(key, revision, consistency, timeout))

    def spawn(self, function: Callable[[], object]) -> None:
        """Calls `function`, and starts the background work that it queues. Without a running event loop, the next call starts it."""
        self._check_process()
        is_running = asyncio._get_running_loop() is not None
        if is_running:
            self._check_loop()
        function()
        if is_running:
            self._start_spawned()

    async def close(self, timeout: float | None) -> None:
        """Closes the client. The close continues if the caller is cancelled."""
        self._check_loop()
        closer = start_task(self._close(timeout))
        self.core.begin_close()
        self._closers.add(closer)
        closer.add_done_callback(self._closers.discard)
        try:
            await asyncio.shield(closer)
        except asyncio.CancelledError:
            closer.add_done_callback(lambda _: self._log_unsent("the close was cancelled"))
            raise
        self.core.unflushed.report()

    def run_at_exit(self, flow: Flow[None]) -> None:
        if self._loop and self._loop.is_running():  # The loop belongs to a daemon thread.
            asyncio.run_coroutine_threadsafe(self.run(flow), self._loop).result()
            return
        core = self.core
        if self._exit_runner is None:
            self._exit_runner = _threads.Runner(core, self.name, self.credentials)
        core.queues = Queues()  # The requests in flight on the event loop never finish.
        self._exit_runner.call(core.unflushed.restart_workers)
        self._exit_runner.run(flow)

    async def on_shutdown(self) -> None:
        """Flushes the producers, and leaves no task behind. Later calls still work, and later loops resume the background work."""
        await self.run(self.core.unflushed.drain(now() + self.core.close_timeout()))
        self._log_unsent("the event loop is ending")
        self._shutdown_hook = None
        self._cancelled += self._deferred
        self._deferred.clear()
        tasks = [*(job.task for job in self._jobs if job.task), *self._connections.connecting_tasks()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self.core.closing.notify()  # The cleanup of another generator may be waiting for a job, and must restart it.

    def _log_unsent(self, occasion: str) -> None:
        if error := self.core.unflushed.error():
            logging.getLogger(__package__).error("%s, and %s", occasion, error)

    async def _close(self, timeout: float | None) -> None:
        await self.run(self.core.end(timeout))
        tasks = [job.task for job in self._jobs if job.task]
        self._jobs.clear()
        self._deferred.clear()
        for task in tasks:
            task.cancel()
        await self._connections.close()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _check_loop(self) -> asyncio.AbstractEventLoop:
        self._check_process()
        loop = asyncio.get_running_loop()
        if loop is self._loop:
            return loop
        with self.process.lock:
            if self._loop and self._loop.is_running():
                raise RuntimeError("this client is in use by an event loop in another thread; create one client for each running loop")
            self._loop, self._turns = loop, Turns(loop)
        self._connections.abandon()
        self._connections = Connections(self.name, self.credentials)
        self.core.queues = Queues()  # The calls of the previous loop may never finish.
        self._listeners.clear()
        self._deferred, self._cancelled, self._starts = [], [], 0
        self._shutdown_hook = _register_shutdown_hook(self)
        for job in self._jobs:
            with suppress(RuntimeError):  # The previous loop is closed.
                if job.task:
                    job.task.cancel()
            self._start(job)
        return loop

    def _reset_after_fork(self) -> None:
        _INHERITED.append((self._loop, self._connections, self._jobs, self._listeners, self._closers, self._shutdown_hook))
        self._closers, self._deferred, self._cancelled, self._exit_runner = set(), [], [], None
        self._loop, self._connections, self._jobs, self._listeners = None, Connections(self.name, self.credentials), set(), set()

    def _start_spawned(self) -> None:
        while self.core.spawned and self._loop and self._loop.is_running() and self.process.is_current():
            job = Job(self.core.spawned.pop(0))
            if not self.core.stopped:
                self._jobs.add(job)
                self._deferred.append(job)
                self._start_deferred(self._loop)

    def _start_deferred(self, loop: asyncio.AbstractEventLoop) -> None:
        while self._deferred and self._starts < STARTS_MAX:
            if not self._starts:
                loop.call_soon(self._on_next_iteration, loop)
            self._starts += 1
            self._start(self._deferred.pop())

    def _start(self, job: Job) -> None:
        job.task = start_task(self._run_job(job))
        job.task.add_done_callback(functools.partial(self._on_task_done, job))

    def _on_task_done(self, job: Job, task: asyncio.Task[None]) -> None:
        if job.task is not task or job not in self._jobs:
            return
        loop = task.get_loop()
        if not self._cancelled:
            loop.call_later(RESTART_SECONDS, lambda: self._restart_cancelled(loop) if self._shutdown_hook else None)
        self._cancelled.append(job)

    def _restart_cancelled(self, loop: asyncio.AbstractEventLoop) -> None:
        if loop is self._loop:
            self._deferred += self._cancelled
            self._cancelled.clear()
            self._start_deferred(loop)

    def _on_next_iteration(self, loop: asyncio.AbstractEventLoop) -> None:
        if loop is self._loop:
            self._starts = 0
            self._start_deferred(loop)

    async def _run_job(self, job: Job) -> None:
        task = job.task
        while job.task is task and job in self._jobs:
            try:
                step = self._advance(job.flow, job.outcome, [])
            except BaseException as end:
                self._jobs.discard(job)
                if isinstance(end, StopIteration):
                    return
                raise
            job.outcome = Error(Code.UNAVAILABLE, Certainty.UNKNOWN, "the event loop ended") if isinstance(step, Send) else None
            job.outcome = await self._execute(step)

    async def _execute(self, step: Any) -> Any:
        if isinstance(step, Send):
            return await self._connections.send(step, self.core.cluster_id, self.core.on_welcome)
        loop = asyncio.get_running_loop()
        if isinstance(step, Callback):
            # Run the session listener in a separate task, so that it can safely close the client or raise `CancelledError`.
            task = start_task(_call_listener(step.function))
            self._listeners.add(task)
            task.add_done_callback(self._listeners.discard)
            await asyncio.wait([task])
            return None
        woken, process, thread = loop.create_future(), self.process, threading.get_ident()

        def resolve() -> None:
            if not woken.done() and not loop.is_closed():
                woken.set_result(None)

        def wake() -> None:
            # Check the process and thread first: a watcher's finalizer can call this function from any thread or from a forked child.
            if not process.is_current():
                return
            if threading.get_ident() == thread:
                resolve()
                return
            with suppress(RuntimeError):  # The event loop is closed.
                loop.call_soon_threadsafe(resolve)

        self._subscribe(step, wake)
        try:
            await wait_until(woken, step.until)
        finally:
            self._unsubscribe(step, wake)


def _register_shutdown_hook(runner: Runner) -> AsyncGenerator[None]:
    """Starts an asynchronous generator. `asyncio.run` closes it after all tasks have ended, while the event loop still works."""
    reference, loop = weakref.ref(runner), asyncio.get_running_loop()

    async def hook() -> AsyncGenerator[None]:
        try:
            yield
        finally:
            # The generator is also closed when it is dropped, with its client or for another loop.
            if (current := reference()) and current._loop is loop and current.process.is_current() and not current.core.stopped:
                await current.on_shutdown()

    generator, hooks = hook(), sys.get_asyncgen_hooks()
    # Without the loop's finalizer, dropping the generator starts no task.
    sys.set_asyncgen_hooks(hooks.firstiter, None)
    try:
        with suppress(StopIteration):
            generator.asend(None).send(None)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    return generator


async def _call_listener(function: Callable[[], object]) -> None:
    try:
        result = function()
        if inspect.isawaitable(result):
            await result
    except Exception:  # `SystemExit` ends the event loop, as it does in any task.
        logging.getLogger(__package__).exception(LISTENER_FAILED)
