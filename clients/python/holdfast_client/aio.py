"""The asyncio client: `Client` has the same methods as `holdfast_client.Client`.

Await the methods that send a request, and use `async for` and `async with`. The methods `range`, `history`, `locks`,
`observe`, `mirror`, `log`, `log_prefix`, `reader`, `messages`, `draft`, `pipeline`, `lock` and `campaign` return their object directly
and are not awaited.

Tasks share the connections to a node. Cancelling a call does not affect other calls. A cancelled write is discarded if it
was not sent yet, and may otherwise still take effect. A cancelled acquire is withdrawn, and iterators keep their progress.
"""

from __future__ import annotations

import functools
import itertools
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine, Generator, Iterable, Iterator
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Self, overload

from . import _client as threads
from . import _log_client as logs
from ._calls import Writes
from ._elections import Leader, LeadershipState
from ._handles import (
    ClientHandle,
    Handle,
    ItemsHandle,
    LockHandle,
    LogHandle,
    LogPrefixHandle,
    LogReaderHandle,
    OptimisticTxnHandle,
    PipelineHandle,
    ProducerHandle,
    ReceiptHandle,
    SessionHandle,
    WatcherHandle,
    keep_original_error,
    log_if_masked,
)
from ._log_readers import BoundedReaderState, ReaderState
from ._log_types import Appendable, Message
from ._logs import LogState
from ._messages import LockStatus
from ._tasks import Runner
from ._types import Event, KeyChange, RangeItem

if TYPE_CHECKING:

    class _awaited[**P, T]:
        @overload
        def __init__(self, method: Callable[Concatenate[Any, P], T], *, is_cleanup: bool = False) -> None: ...
        @overload
        def __init__(self, method: Callable[Concatenate[Any, P], object], kind: type[T]) -> None: ...
        def __init__(self, method: Any, kind: Any = None, *, is_cleanup: bool = False) -> None: ...
        def __get__(self, owner: object, kind: type) -> Callable[P, Coroutine[Any, Any, T]]: ...

    class _returning[**P, T]:
        def __init__(self, method: Callable[Concatenate[Any, P], object], kind: type[T]) -> None: ...
        def __get__(self, owner: object, kind: type) -> Callable[P, T]: ...

else:

    def _awaited(method, kind=None, *, is_cleanup=False):
        """Wraps a method of the threaded client as a coroutine function. The asyncio runner makes its result awaitable.

        A cleanup does not wait for its turn. It continues in the background if it is cancelled, but only once it has started.
        """

        @functools.wraps(method)
        async def awaited(self, *arguments, **options):
            turns = self._runner.turns()
            if not is_cleanup and (turn := turns.enqueue(is_new=True)):
                await turn
                await turns.await_slice()
            return await method(self, *arguments, **options)

        return awaited

    def _returning(method, kind):
        """Reuses a method of the threaded client unchanged. `kind` is its asyncio return type, for type checkers."""
        return method


async def _await_turn(runner: Runner) -> None:
    turns = runner.turns()
    if turn := turns.enqueue(is_new=True):
        await turn
        await turns.await_slice()


class Items[T](ItemsHandle[T]):
    """An asynchronous iterator that fetches its results from the cluster one page at a time.

    Iteration raises `HoldfastError` if a page cannot be fetched. After a transient error such as `Unavailable`, iterate
    again to resume without skipping an item.
    """

    _runner: Runner

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        if ready := self._state.ready:
            return ready.popleft()
        has_more = True
        while not (taken := self._state.pop()):
            if not has_more:
                raise StopAsyncIteration
            await _await_turn(self._runner)
            has_more = await self._runner.run(self._state.fetch())
        return taken[0]


class Watcher(WatcherHandle, Items[Event]):
    """An asynchronous iterator over the changes to a key or a range, returned by `Client.watch` and `Client.mirror`.

    Events arrive in revision order, without gaps or duplicates, across reconnects and leader changes.

    Iteration raises `Unavailable` if the cluster is unreachable; iterate again to resume without losing events. It
    raises `Compacted` if the next events are no longer retained; start a new mirror in that case.
    """

    next = _awaited(threads.Watcher.next)
    request_progress = _awaited(threads.Watcher.request_progress)
    close = _awaited(threads.Watcher.close, is_cleanup=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()


class Receipt(ReceiptHandle):
    """The pending result of `Producer.send`. The message is sent whether or not the application keeps its receipt."""

    _runner: Runner

    wait = _awaited(logs.Receipt.wait)


class Producer(ProducerHandle):
    """Appends messages to a log in the background, exactly once and in the order of the calls. Returned by `Log.producer`.

    Gathered calls of `send` keep the order of the arguments, and a cancelled `send` has not queued its message. The first batch
    that fails ends the producer: later receipts and all later calls raise the same error. Leaving an `async with` block calls
    `close`, except after a cancellation. Closing the client, the end of `asyncio.run` and exiting also flush the producer.
    """

    _receipt = Receipt

    _runner: Runner

    send = _awaited(logs.Producer.send, Receipt)
    flush = _awaited(logs.Producer.flush)
    # Unlike other cleanups, `close` waits for its turn, because it must not overtake an earlier `send`.
    close = _awaited(logs.Producer.close)

    @overload
    async def resume[M: Appendable](self, messages: AsyncIterable[M]) -> AsyncIterator[M]: ...
    @overload
    async def resume[M: Appendable](self, messages: Iterable[M]) -> Iterator[M]: ...
    async def resume[M: Appendable](self, messages: AsyncIterable[M] | Iterable[M]) -> AsyncIterator[M] | Iterator[M]:
        """Skips the first `resumed_count` of `messages`, and returns an iterator over the rest, which is asynchronous if the input is.

        Call it before the first `send`. Raises `ConditionFailed` if the input is shorter, or if the skipped messages differ from those
        that were stored under this producer's name. Messages that release 0.1.6 has stored are only counted, once.
        """
        skipped = self._state.begin_resume()
        rest = messages.__aiter__() if isinstance(messages, AsyncIterable) else iter(messages)
        if isinstance(rest, AsyncIterator):
            with suppress(StopAsyncIteration):
                while not skipped.is_complete():
                    skipped.skip(await rest.__anext__())
                    await _await_turn(self._runner)
        else:
            for message in itertools.islice(rest, self.resumed_count):
                skipped.skip(message)
                await _await_turn(self._runner)  # A long input must not delay the keep-alives.
        self._state.finish_resume(skipped)
        return rest

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None or isinstance(error, Exception):
            with keep_original_error(error):
                await _await_turn(self._runner)
                await self._runner.run(self._state.close(None, can_raise=error is None))
        else:
            self._state.abandon()


class LogReader(LogReaderHandle):
    """An asynchronous iterator over the stored and the future messages, returned by `Log.reader` and `LogPrefix.reader`.

    Messages arrive once each and in order, across reconnects, leader changes and cancelled calls. A read raises `MessagesMissed` if
    unread messages were trimmed or the log was deleted. It raises `Unavailable` if the cluster is unreachable; read again to resume.

    Awaiting a reader from the end, or entering its `async with` block, waits until it knows where the end is.
    """

    _runner: Runner

    next = _awaited(logs.LogReader.next)
    try_next = _awaited(logs.LogReader.try_next)
    close = _awaited(logs.LogReader.close, is_cleanup=True)

    def __aiter__(self) -> AsyncIterator[Message]:
        return self

    async def __anext__(self) -> Message:
        await _await_turn(self._runner)
        for message in await self._runner.run(self._state.next_one()):
            return message
        raise StopAsyncIteration

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await self._runner.run(self._state.fix_end())
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()


class Consumer(LogReader):
    """A `LogReader` whose position the cluster stores under a name, returned by `Log.consumer` and `LogPrefix.consumer`.

    Only `commit` stores the position; closing the consumer does not. If the consumer is opened again, moved or forgotten, its next
    request raises `Fenced`, and so does a waiting read.
    """

    commit = _awaited(logs.Consumer.commit)


class _Messages(AsyncIterator[Message]):
    """The result of `messages`. It is not an asynchronous generator, because a cancelled call would end that without an error."""

    def __init__(self, runner: Runner, state: BoundedReaderState) -> None:
        self._runner = runner
        self._state = state
        self._ready: deque[Message] = deque()

    async def __anext__(self) -> Message:
        if not self._ready:
            await _await_turn(self._runner)
            self._ready += await self._runner.run(self._state.next_within_bounds())
        if not self._ready:
            raise StopAsyncIteration
        return self._ready.popleft()


class LogSource(Handle[LogState]):
    """The methods for readers and consumers that `Log` and `LogPrefix` share."""

    _reader = LogReader
    _consumer = Consumer

    _runner: Runner

    reader = _returning(logs.LogSource.reader, LogReader)
    messages = _returning(logs.LogSource.messages, _Messages)
    consumer = _awaited(logs.LogSource.consumer, Consumer)
    move_consumer = _awaited(logs.LogSource.move_consumer)
    forget_consumer = _awaited(logs.LogSource.forget_consumer)

    def _fix_end(self, state: ReaderState) -> None:
        self._runner.spawn(state.fix_end_later)

    def _iterate(self, state: BoundedReaderState) -> _Messages:
        return _Messages(self._runner, state)


class LogPrefix(LogPrefixHandle, LogSource):
    """All logs whose names start with a prefix, including future ones. Returned by `Client.log_prefix`.

    Its readers and consumers deliver the messages of these logs in commit order, with one position, and each message has its `log`.
    They cannot start at a time or with `Last`. The consumers are stored in the empty log whose name is the prefix followed by `*`.
    """

    _runner: Runner


class Log(LogHandle, LogSource):
    """A named sequence of messages, returned by `Client.log` and `Session.log`. The first append creates the log.

    Await every method except `messages`; for `reader`, that is optional. The log of a `Session` retries its writes safely.
    """

    _producer = Producer

    _runner: Runner

    append = _awaited(logs.Log.append)
    append_batch = _awaited(logs.Log.append_batch)
    producer = _awaited(logs.Log.producer, Producer)
    status = _awaited(logs.Log.status)
    producers = _awaited(logs.Log.producers)
    trim = _awaited(logs.Log.trim)
    retain = _awaited(logs.Log.retain)
    delete = _awaited(logs.Log.delete)
    forget_producer = _awaited(logs.Log.forget_producer)


class OptimisticTxn(OptimisticTxnHandle):
    """An optimistic transaction for one task, returned by `Client.draft` and `Session.draft`.

    The transaction reads at one revision, buffers its writes, and commits them only if nothing that it read has changed. Repeat
    the reads and writes in a loop until `commit` returns `True`. `put`, `delete`, `put_numbered` and `log_append` are not awaited.
    """

    _runner: Runner

    get = _awaited(threads.OptimisticTxn.get)
    range = _awaited(threads.OptimisticTxn.range)
    commit = _awaited(threads.OptimisticTxn.commit)


class Pipeline(PipelineHandle):
    """A batch of independent calls for one task, returned by `Client.pipeline` and `Session.pipeline`.

    Add calls with `get`, `put` and the other methods, which are not awaited, then await `run`. A pipeline is not atomic,
    and its calls can take effect in any order. Cancelling `run` discards the calls that were not sent yet.
    """

    _runner: Runner

    run = _awaited(threads.Pipeline.run)


class Lock(LockHandle):
    """A distributed lock, or several locks that are acquired atomically. Returned by `Client.lock` and `Session.lock`.

    Use `async with lock:`, or await `acquire` and `release`. Entering the block raises `LockNotAcquired` after the
    lock's timeout.

    A paused process can lose its session, and with it the lock, without noticing. Fence protected writes with `token`:
    add `Require(holds(lock.name, lock.token))` to a transaction, or have an external resource reject tokens lower than
    the highest that it has seen.

    Tasks that share this object hold it one at a time, like an `asyncio.Lock`. It is not reentrant.
    """

    _runner: Runner

    @property
    def session(self) -> Session:
        """The session that holds the lock. When its state is `LOST`, so is the lock.

        For a lock from `Client.lock`, raises `RuntimeError` before the first acquire.
        """
        return Session(self._runner, self._state.holder())

    acquire = _awaited(threads.Lock.acquire)
    release = _awaited(threads.Lock.release, is_cleanup=True)

    async def __aenter__(self) -> Self:
        await _await_turn(self._runner)
        await self._runner.run(self._state.enter())
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with keep_original_error(error):
            await self.release()


class Leadership(LockHandle):
    """A candidacy in a leader election, returned by `Session.campaign`.

    `async with session.campaign(name, value) as leadership:` waits until this candidate is elected. Leaving the block
    resigns.

    A leader can lose its leadership without noticing, and `Client.revoke_lock` does not change the session's state.
    Fence the leader's writes with `Require(holds(leadership.name, leadership.token))`, or send the token to the
    external resource.
    """

    _runner: Runner
    _state: LeadershipState

    proclaim = _awaited(threads.Leadership.proclaim)
    resign = _awaited(threads.Leadership.resign, is_cleanup=True)

    async def __aenter__(self) -> Self:
        await _await_turn(self._runner)
        await self._runner.run(self._state.enter())
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with keep_original_error(error):
            await self._runner.run(self._state.exit())


class Writer(Handle[Writes]):
    """The write operations that `Client` and `Session` share."""

    _txn_class = OptimisticTxn
    _pipeline = Pipeline
    _lock = Lock
    _log = Log

    _runner: Runner

    put = _awaited(threads.Writer.put)
    delete = _awaited(threads.Writer.delete)
    compare_and_set = _awaited(threads.Writer.compare_and_set)
    transaction = _awaited(threads.Writer.transaction)
    put_numbered = _awaited(threads.Writer.put_numbered)
    put_numbered_batch = _awaited(threads.Writer.put_numbered_batch)
    log = _returning(threads.Writer.log, Log)
    add = _awaited(threads.Writer.add)
    fence_advance = _awaited(threads.Writer.fence_advance)
    draft = _returning(threads.Writer.draft, OptimisticTxn)
    pipeline = _returning(threads.Writer.pipeline, Pipeline)


class Session(SessionHandle, Writer):
    """A session, which owns locks and ephemeral keys like an etcd lease. Returned by `Client.session`.

    The client sends keep-alives in the background. The session ends when it is closed or when the cluster receives no
    keep-alive for its TTL. The cluster then releases its locks and deletes its ephemeral keys, and further writes raise
    `SessionLost`.

    The client retries a session's writes until their timeout, and the cluster deduplicates them, so that a retry is
    never applied twice.

    Keep-alives run on the event loop, so the session expires if the loop is blocked or stopped for its TTL.
    """

    _leadership = Leadership

    _runner: Runner

    wait = _awaited(threads.Session.wait)
    put_ephemeral = _awaited(threads.Session.put_ephemeral)
    lock = _returning(threads.Session.lock, Lock)
    campaign = _returning(threads.Session.campaign, Leadership)
    close = _awaited(threads.Session.close, is_cleanup=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with keep_original_error(error):
            await self.close()


class Client(ClientHandle, Writer):
    """An asyncio client for one holdfast cluster. Close it with `close` or an `async with` block.

    The client connects on the first request, discovers the other nodes and follows leader changes. Until a call's
    timeout, it retries reads, writes that certainly did not take effect, and writes in a `Session`. Any other write
    whose response was lost raises `OutcomeUnknown`.

    The client can be used from successive event loops. A call from a second loop that runs concurrently raises
    `RuntimeError`.
    """

    _runner_class = Runner
    _session = Session
    _log_prefix = LogPrefix
    _watcher = Watcher
    _items = Items

    get = _awaited(threads.Client.get)
    get_many = _awaited(threads.Client.get_many)
    range = _returning(threads.Client.range, Items[RangeItem])
    count = _awaited(threads.Client.count)
    history = _returning(threads.Client.history, Items[KeyChange])
    session = _awaited(threads.Client.session, Session)
    lock = _returning(threads.Client.lock, Lock)
    lock_state = _awaited(threads.Client.lock_state)
    locks = _returning(threads.Client.locks, Items[LockStatus])
    revoke_lock = _awaited(threads.Client.revoke_lock)
    observe = _returning(threads.Client.observe, Items[Leader | None])
    watch = _awaited(threads.Client.watch, Watcher)
    mirror = _returning(threads.Client.mirror, Watcher)
    log_prefix = _returning(threads.Client.log_prefix, LogPrefix)
    logs = _awaited(threads.Client.logs)
    commit_offset = _awaited(threads.Client.commit_offset)
    readers = _awaited(threads.Client.readers)
    compact = _awaited(threads.Client.compact)
    close = _awaited(threads.Client.close, is_cleanup=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with log_if_masked(error):
            await self.close(timeout=self._timeout_after(error))
