"""Executes a client's calls with asyncio, on one event loop at a time.

Connections and tasks belong to a loop, but the generators that implement calls and background work do not. When the client is used
from a new loop, it reconnects and resumes its background work there.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, Callable, Optional, TypeVar

from ._calls import Reads
from ._codec import Text
from ._core import Core
from ._credentials import Credentials
from ._messages import Certainty, Error
from ._queue import Queues
from ._runner import LISTENER_FAILED, BaseRunner, Cleanups
from ._steps import Callback, Flow, Send
from ._streams import Connections, wait_until
from ._subscriptions import Subscription
from ._turns import Turns
from ._types import Consistency, Item
from .errors import Code

T = TypeVar("T")

STARTS_MAX = 64
"""How many jobs start in one iteration of the event loop. Thousands of cleanups at once would otherwise delay the keep-alives."""

_INHERITED: list[object] = []
"""Keeps the parent's transports and tasks alive in a forked child.

Finalizing them could unregister the parent's sockets from the epoll instance that both processes share.
"""


class Job:
    """Background work, such as a keep-alive. It outlives its asyncio task, so that it can resume on the next event loop."""

    def __init__(self, flow: Flow[None]) -> None:
        self.flow = flow
        self.task: Optional[asyncio.Task[None]] = None
        self.outcome: Any = None
        """The value to send into the job's generator when a task on a new event loop resumes it."""


class Runner(BaseRunner):
    """Executes a client's calls and background work concurrently on an asyncio event loop."""

    def __init__(self, core: Core, name: str, credentials: Credentials) -> None:
        super().__init__(core, name, credentials)
        core.caller, core.has_cancellation = asyncio.current_task, True
        self._loop: Optional[asyncio.AbstractEventLoop] = None
        self._turns: Turns
        self._connections = Connections(name, credentials)
        self._jobs: set[Job] = set()
        self._deferred: list[Job] = []
        """The jobs that have no task yet. The newest starts first, so that a new keep-alive does not wait for a backlog of cleanups."""
        self._starts = 0
        """How many jobs have started in this iteration of the event loop."""
        self._closers: set[asyncio.Task[None]] = set()
        self._listeners: set[asyncio.Task[None]] = set()
        """Strong references to the running listener tasks, because the event loop keeps only weak ones."""

    def turns(self) -> Turns:
        """The calls that wait for their turn on the running event loop. Background work, such as a keep-alive, never waits there."""
        self._check_loop()
        return self._turns

    async def run(self, flow: Flow[T]) -> T:
        """Runs one call's generator (flow) to completion and returns its result. Cancelling this task aborts the call."""
        loop, core, turns = self._check_loop(), self.core, self._turns
        cleanups: Cleanups = []
        outcome = None
        try:
            while True:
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

    def get(self, reads: Reads, key: Text, revision: int, consistency: Consistency, timeout: Optional[float]) -> Awaitable[Optional[Item]]:
        return self.run(reads.get(key, revision, consistency, timeout))

    async def close(self, timeout: Optional[float]) -> None:
        """Closes the client. The close continues if the caller is cancelled."""
        closer = self._check_loop().create_task(self._close(timeout))
        self.core.closed = True
        self._closers.add(closer)
        closer.add_done_callback(self._closers.discard)
        await asyncio.shield(closer)

    async def _close(self, timeout: Optional[float]) -> None:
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
        self._deferred, self._starts = [], 0
        for job in self._jobs:
            with suppress(RuntimeError):  # The previous loop is closed.
                if job.task:
                    job.task.cancel()
            job.task = loop.create_task(self._run_job(job))
        return loop

    def _reset_after_fork(self) -> None:
        _INHERITED.append((self._loop, self._connections, self._jobs, self._listeners, self._closers))
        self._closers, self._deferred = set(), []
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
            job = self._deferred.pop()
            job.task = loop.create_task(self._run_job(job))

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
            task = loop.create_task(_call_listener(step.function))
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


async def _call_listener(function: Callable[[], object]) -> None:
    try:
        result = function()
        if inspect.isawaitable(result):
            await result
    except Exception:  # `SystemExit` ends the event loop, as it does in any task.
        logging.getLogger(__package__).exception(LISTENER_FAILED)
