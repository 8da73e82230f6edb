"""The blocking, thread-safe client.

Each method builds a generator (a flow) and passes it to a runner, which does the I/O. The runner of `holdfast_client.aio` returns a
coroutine, so the asyncio client reuses these methods and only declares them as awaitable. Every method must therefore return the
runner's result unchanged.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import TracebackType
from typing import Any, Self

from . import _messages as messages
from ._calls import Expected, HistoryStream, RangeStream, Writes
from ._claims import Claim
from ._codec import Text, to_bytes
from ._core import immediately, then
from ._elections import Leader, LeadershipState, LeaderStream
from ._handles import (
    ClientHandle,
    Handle,
    ItemsHandle,
    LockHandle,
    OptimisticTxnHandle,
    PipelineHandle,
    SessionHandle,
    WatcherHandle,
    encode_ttl,
    keep_original_error,
    log_if_masked,
)
from ._locks import LocksStream, LockState
from ._log_client import Log, LogPrefix
from ._log_types import LogStatus
from ._logs import LogState, PrefixState, list_logs
from ._messages import Compared, Deleted, LockReply, LockStatus, TransactionDone
from ._optimistic import OptimisticTxnState
from ._pipelines import PipelineState, Snapshot, get_many
from ._sessions import SessionState, State
from ._threads import Runner
from ._transactions import Operation
from ._types import (
    EVERYTHING,
    ChangePosition,
    Consistency,
    ConsumerOffset,
    Event,
    EventKind,
    Filter,
    Item,
    KeyChange,
    KeyRange,
    Keys,
    Order,
    RangeItem,
)
from ._watches import WatchStream

ALL_NAMES = KeyRange.all()


class Items[T](ItemsHandle[T]):
    """An iterator that fetches its results from the cluster one page at a time.

    Iteration raises `HoldfastError` if a page cannot be fetched. After a transient error such as `Unavailable`, iterate
    again to resume without skipping an item.
    """

    _runner: Runner

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        # A buffered item needs neither the mutex nor the check for a fork, which together cost as much as decoding the item.
        try:
            return self._state.ready.popleft()
        except IndexError:
            has_more = True
        while not (taken := self._runner.call(self._state.pop)):
            if not has_more:
                raise StopIteration
            has_more = self._runner.run(self._state.fetch())
        return taken[0]


class Watcher(WatcherHandle, Items[Event]):
    """A blocking iterator over the changes to a key or a range, returned by `Client.watch` and `Client.mirror`.

    Events arrive in revision order, without gaps or duplicates, across reconnects and leader changes.

    Iteration raises `Unavailable` if the cluster is unreachable; iterate again to resume without losing events. It
    raises `Compacted` if the next events are no longer retained; start a new mirror in that case.
    """

    def next(self, *, timeout: float | None = None) -> list[Event]:
        """Waits up to `timeout` seconds (default: forever) for events, and returns all that have arrived.

        An empty list means that no change occurred up to the position `upto`. Raises `Unavailable` if the cluster is
        unreachable, `Compacted` if the next events are no longer retained, and `HoldfastError` if the watcher is
        closed.
        """
        return self._runner.run(self._state.next(timeout))

    def request_progress(self, *, timeout: float | None = None) -> int:
        """Returns the cluster's current revision, and advances `upto` to it once the events up to it have been consumed.

        The revision is linearizable: it includes every write that completed before this call. No event is consumed or
        skipped. While `upto` is below the revision, `next` returns without waiting for a new change; its last batch may
        be empty.

        Raises `Unavailable` if the cluster does not respond within `timeout` seconds (default: the watcher's timeout),
        `Compacted` if the next events are no longer retained, and `HoldfastError` if the watcher is closed.
        """
        return self._runner.run(self._state.request_progress(timeout))

    def close(self) -> None:
        """Cancels the watch. Another thread or task may call this while one is waiting for events.

        Iteration stops after the events already received, and `next` raises `HoldfastError`.
        """
        return self._runner.run(immediately(self._state.close))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()


class OptimisticTxn(OptimisticTxnHandle):
    """An optimistic transaction, returned by `Client.draft` and `Session.draft`. Not thread-safe.

    The transaction reads at one revision, buffers its writes, and commits them only if nothing that it read has changed. Repeat
    the reads and writes in a loop until `commit` returns `True`.
    """

    _runner: Runner

    def get(self, key: Text) -> bytes | None:
        """Returns the value of a key, including this transaction's buffered writes, or `None` if the key does not exist.

        Raises `Unavailable` after the transaction's timeout, and `Compacted` if the transaction's revision is no longer retained.
        After `Compacted`, or any failed read that follows a write, the transaction discards its writes and the next `commit`
        returns `False`.
        """
        return self._runner.run(self._state.get(key))

    def range(self, keys: Keys) -> dict[bytes, bytes]:
        """Returns all keys and values of a range in key order, including this transaction's buffered writes.

        Raises `Unavailable` after the transaction's timeout, and `Compacted` if the transaction's revision is no longer retained.
        After `Compacted`, or any failed read that follows a write, the transaction discards its writes and the next `commit`
        returns `False`.
        """
        return self._runner.run(self._state.range(keys))

    def commit(self) -> bool:
        """Applies the buffered writes atomically, and clears the transaction. Returns `True` on success.

        Returns `False`, after a randomized exponential backoff, if a key that the transaction read has changed or a failed
        read discarded its writes. Repeat the reads and writes in that case.

        Raises `ConditionFailed` if conflicts continue until the transaction's timeout, `Unavailable` if the commit timed out
        without taking effect, and `OutcomeUnknown` if it may have taken effect. After an exception, either call
        `commit` again to resend the same transaction, or start over with new reads. After `OutcomeUnknown`, a resent
        transaction that conflicts raises `OutcomeUnknown` again, because the first attempt may have caused the
        conflict.
        """
        return self._runner.run(self._state.commit())


class Pipeline(PipelineHandle):
    """A batch of independent calls, returned by `Client.pipeline` and `Session.pipeline`. Not thread-safe.

    Add calls with `get`, `put` and the other methods, then send them with `run`. A pipeline is not atomic, and its calls
    can take effect in any order. It can have any length, because the client sends it in parts that fit the link.
    """

    _runner: Runner

    def run(self, *, timeout: float | None = None, raise_on_error: bool = True) -> list[Any]:
        """Sends the calls and empties the pipeline. Returns one result per call, in the order in which they were added.

        Each call is retried like a single call. If any call fails, raises `PipelineFailed`, whose `results` has a
        `HoldfastError` in the place of each failed call. With `raise_on_error=False`, returns that list instead.

        `timeout` is in seconds (default: the client's timeout), and applies to each part. After a timeout, the loss of
        the session or a rejected login, the remaining calls fail without being sent.
        """
        return self._runner.run(self._state.run(timeout, raise_on_error))


class LockContext(LockHandle):
    """Implements the `with` block of a lock or a leadership. An interrupt such as `KeyboardInterrupt` leaves nothing held."""

    _runner: Runner

    def __enter__(self) -> Self:
        self._runner.run(self._state.enter(self._guard))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            with keep_original_error(error):
                self._runner.run(self._state.exit())
        except BaseException:
            self._runner.call(self._state.abandon_own)
            raise

    def _guard(self, abandon: Callable[[], None]) -> object:
        """Arranges to call `abandon` when this object is garbage collected. This releases the lock if an interrupt skipped `__exit__`."""
        runner = self._runner
        return weakref.ref(self, lambda _: runner.call_soon(abandon))


class Lock(LockContext):
    """A distributed lock, or several locks that are acquired atomically. Returned by `Client.lock` and `Session.lock`.

    Use `with lock:`, or call `acquire` and `release`. Entering the block raises `LockNotAcquired` after the lock's
    timeout.

    A paused process can lose its session, and with it the lock, without noticing. Fence protected writes with `token`:
    add `Require(holds(lock.name, lock.token))` to a transaction, or have an external resource reject tokens lower than
    the highest that it has seen.

    Threads that share this object hold it one at a time, like a `threading.Lock`. It is not reentrant.
    """

    _runner: Runner

    @property
    def session(self) -> Session:
        """The session that holds the lock. When its state is `LOST`, so is the lock.

        For a lock from `Client.lock`, raises `RuntimeError` before the first acquire.
        """
        return Session(self._runner, self._state.holder())

    def acquire(self, *, timeout: float | None = None) -> bool:
        """Acquires the lock. Returns `True` on success, and `False` if the lock is still unavailable after `timeout` seconds.

        `timeout=0` tries once without queuing. Without a `timeout`, the call behaves like `with`: it raises
        `LockNotAcquired` after the timeout that was passed to `lock`, or waits forever if there is none.

        Raises `Unavailable` if the cluster does not respond, at most 2 s after a positive timeout. Raises `SessionLost`
        if the lock's session has ended, and `RuntimeError` if the calling thread or task already holds this object.
        """
        return self._runner.run(self._state.acquire(timeout))

    def release(self, *, timeout: float | None = None) -> None:
        """Releases the lock. When the call returns, other clients can acquire it.

        Raises `SessionLost` or `NotHolder` if the lock was lost earlier, and `RuntimeError` if this object was not
        acquired. After `timeout` seconds (default: the client's timeout), raises `Unavailable` or `OutcomeUnknown` and
        continues the release in the background.
        """
        return self._runner.run(self._state.release(timeout))


class Leadership(LockContext):
    """A candidacy in a leader election, returned by `Session.campaign`.

    `with session.campaign(name, value) as leadership:` waits until this candidate is elected. Leaving the block
    resigns.

    A leader can lose its leadership without noticing, and `Client.revoke_lock` does not change the session's state.
    Fence the leader's writes with `Require(holds(leadership.name, leadership.token))`, or send the token to the
    external resource.
    """

    _runner: Runner
    _state: LeadershipState

    def proclaim(self, value: Text, *, timeout: float | None = None) -> int:
        """Updates the value that observers of the election see. Returns the revision of the write.

        Raises `NotHolder` or `SessionLost` if the leadership was lost, and `RuntimeError` before the election or after
        resigning. After `timeout` seconds (default: the client's timeout), raises `Unavailable` or `OutcomeUnknown`. An
        update whose outcome is unknown continues in the background, and never overwrites a later update.
        """
        return self._runner.run(self._state.proclaim(value, timeout))

    def resign(self, *, timeout: float | None = None) -> None:
        """Resigns before the end of the `with` block, so that the next candidate becomes leader.

        Raises `NotHolder` or `SessionLost` if the leadership was lost earlier, and `RuntimeError` before the election
        or after resigning. After `timeout` seconds (default: the client's timeout), raises `Unavailable` or
        `OutcomeUnknown` and continues in the background.
        """
        return self._runner.run(self._state.resign(timeout))


class Writer(Handle[Writes]):
    """The write operations that `Client` and `Session` share."""

    _txn_class = OptimisticTxn
    _pipeline = Pipeline
    _lock = Lock
    _log = Log

    _runner: Runner

    def put(self, key: Text, value: Text, *, ttl: float | None = None, timeout: float | None = None) -> int:
        """Sets a key to a value. Returns the revision of the write.

        A key has 1 to 4,096 bytes, and a value at most 1 MiB by default. With a `ttl` (1 s to 10 years), the key
        expires after that many seconds. Each put replaces the TTL, so a put without one makes the key permanent.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.put(key, value, timeout, encode_ttl(ttl)))

    def delete(self, keys: Keys, *, timeout: float | None = None) -> Deleted:
        """Deletes a key, or all keys of a `KeyRange` atomically. The result is truthy if at least one key was deleted.

        Raises `HoldfastError` for a range without an end, unless it is `KeyRange.all()` or `KeyRange.starting_at(key)`.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.delete(keys, timeout))

    def compare_and_set(
        self, key: Text, expected: Expected, value: Text | None, *, ttl: float | None = None, timeout: float | None = None
    ) -> Compared:
        """Sets a key, or deletes it if `value` is `None`, only if the key matches `expected`. The result is truthy if it matched.

        `expected` is `None` (the key does not exist), `bytes` or `str` (its value), or an `int` (its `mod_revision`).
        With a `ttl` (1 s to 10 years), the key expires after that many seconds; without one it is permanent. A delete
        with a `ttl` raises `HoldfastError`.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.compare_and_set(key, expected, value, timeout, encode_ttl(ttl)))

    def transaction(self, operations: Sequence[Operation], *, timeout: float | None = None) -> TransactionDone:
        """Applies a list of operations atomically, at one revision. Returns the revision and one result per operation.

        The operations are `Put`, `Delete`, `Read`, `Add`, `If`, `Require`, `LogAppend`, `PutSequential`, `PutNumbered` and `Advance`.
        A transaction has at most 30,000 operations, and its total size is limited like one value (1 MiB by default). One
        that combines `PutNumbered` with `If`, `LogAppend` or `PutSequential` raises `HoldfastError` without being sent.

        An aborted transaction changes nothing. It raises `ConditionFailed` or `NotHolder` for a `Require`,
        `ConditionFailed` for the `after` of a `LogAppend`, `NotACounter` for an `Add`, and `TokenPassed` for an `Advance`.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.transaction(operations, timeout))

    def put_numbered(self, prefix: Text, value: Text, *, ttl: float | None = None, timeout: float | None = None) -> int:
        """Creates the next numbered key of `prefix`, and returns its number. In a `Session`, the key is created exactly once.

        Numbers rise in commit order, also across leader elections and restores, and have gaps. The key is an ordinary
        key, `numbered_key(prefix, number)`. With a `ttl` (1 s to 10 years), it expires after that many seconds. For a
        stream of messages, use a `Log`.

        Raises `ConditionFailed` if a put has created a key of this prefix with a higher number.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.put_numbered(prefix, value, timeout, encode_ttl(ttl)))

    def put_numbered_batch(self, prefix: Text, values: Iterable[Text], *, ttl: float | None = None, timeout: float | None = None) -> range:
        """Stores all `values` or none, like `put_numbered`, and returns their consecutive numbers.

        The batch has at least one value, and the size limit of a transaction.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.put_numbered_batch(prefix, values, timeout, encode_ttl(ttl)))

    def log(self, name: Text) -> Log:
        """Returns the `Log` with this name, without sending a request. The log of a `Session` appends exactly once.

        A name has 1 to 255 bytes of UTF-8, without control characters.
        """
        return self._log(self._runner, LogState(self._runner.core, self._state, name))

    def add(self, key: Text, amount: int = 1, *, timeout: float | None = None) -> int:
        """Atomically adds `amount` to a counter, and returns the new value.

        A counter is a signed 64-bit integer stored as decimal text; a missing key counts as 0. Raises `NotACounter` if
        the value is not an integer or the sum overflows.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.add(key, amount, timeout))

    def fence_advance(self, register: Text, token: int, *, timeout: float | None = None) -> None:
        """Advances the fencing register `register` to `token`. Raises `TokenPassed` if the register holds a higher token.

        A fencing register stores the highest token for an external resource that cannot check tokens itself. Use it
        only with exclusive locks: concurrent holders of a shared lock or a semaphore have different tokens that are all
        valid.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.fence_advance(register, token, timeout))

    def draft(self, *, timeout: float | None = None) -> OptimisticTxn:
        """Creates an `OptimisticTxn`, an optimistic transaction for read-modify-write loops.

        `timeout` is in seconds (default: the client's timeout). It limits each request, and the time from the first
        read during which conflicts can be retried. Prefer `Session.draft`, which safely resends a commit whose
        response was lost.
        """
        return self._txn_class(self._runner, OptimisticTxnState(self._runner.core, self._state, timeout))

    def pipeline(self) -> Pipeline:
        """Creates a `Pipeline`, which sends many independent calls in few round trips.

        The pipeline of a `Session` also resends writes whose responses were lost, and each takes effect at most once.
        """
        return self._pipeline(self._runner, PipelineState(self._runner.core, self._state))


class Session(SessionHandle, Writer):
    """A session, which owns locks and ephemeral keys like an etcd lease. Returned by `Client.session`.

    The client sends keep-alives in the background. The session ends when it is closed or when the cluster receives no
    keep-alive for its TTL. The cluster then releases its locks and deletes its ephemeral keys, and further writes raise
    `SessionLost`.

    The client retries a session's writes until their timeout, and the cluster deduplicates them, so that a retry is
    never applied twice.
    """

    _leadership = Leadership

    _runner: Runner

    def wait(self, state: State, *, timeout: float | None = None) -> bool:
        """Waits up to `timeout` seconds (default: forever) until the session is in `state`, and returns whether it is.

        Returns `False` early if the session is lost while the caller waits for another state.
        """
        return self._runner.run(self._state.wait(state, timeout))

    def put_ephemeral(self, key: Text, value: Text, *, timeout: float | None = None) -> int:
        """Sets an ephemeral key, which the cluster deletes when this session ends. Returns the revision of the write.

        Raises `SessionLost` if the session has already ended.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._state.put(key, value, timeout, self.id))

    def lock(
        self, name: Text, *others: Text, shared: bool = False, limit: int = 1, delay: float = 0.0, timeout: float | None = None
    ) -> Lock:
        """Creates a `Lock` that uses this session. Acquire it with `with` or `acquire`.

        The lock is exclusive by default. `shared=True` makes it a shared (read) lock. `limit` makes it a semaphore with
        up to 100,000 permits; all its users must specify the same limit. Up to 100 names are acquired atomically.

        `delay` (0 to 3,600 s) keeps the lock unavailable for that long after the holder's session expires, for
        resources that cannot check fencing tokens. `timeout` is the time in seconds (default: forever) after which
        `with` raises `LockNotAcquired`. Raises `HoldfastError` if `limit` or `delay` is out of range, or if `limit` is
        combined with `shared`.

        Prefer `Client.lock` for long waits: a queued acquire limits its session to about 1,000 further writes.
        """
        claim = Claim.of((name, *others), shared, limit, delay)
        return self._lock(self._runner, LockState(self._runner.core, claim, self._state, self.ttl, timeout))

    def campaign(self, name: Text, value: Text, *, timeout: float | None = None) -> Leadership:
        """Creates a `Leadership` for the election `name`. Entering its `with` block waits until this session is the leader.

        Candidates become leader in arrival order. The leader publishes `value`, such as its address, to
        `Client.observe`. Entering the block raises `LockNotAcquired` after `timeout` seconds (default: wait forever),
        and `SessionLost` if the session ends.

        Use a dedicated session for long waits: a queued candidate limits its session to about 1,000 further writes.
        """
        return self._leadership(self._runner, LeadershipState(self._runner.core, to_bytes(name), value, self._state, timeout))

    def close(self, *, timeout: float | None = None) -> None:
        """Closes the session, which releases its locks and deletes its ephemeral keys. Also closes a session in the state `LOST`.

        Does nothing if the cluster has confirmed that the session has ended. After `timeout` seconds (default: the client's
        timeout), raises `Unavailable` or `OutcomeUnknown` and keeps trying in the background for one TTL.
        """
        return self._runner.run(self._state.close(timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with keep_original_error(error):
            self.close()


class Client(ClientHandle, Writer):
    """A blocking, thread-safe client for one holdfast cluster. Close it with `close` or a `with` block.

    The client connects on the first request, discovers the other nodes and follows leader changes. Until a call's
    timeout, it retries reads, writes that certainly did not take effect, and writes in a `Session`. Any other write
    whose response was lost raises `OutcomeUnknown`.

    Each concurrent call uses its own connection from a pool. A forked child can use the client and opens its own
    connections, but sessions and held locks stay with the parent.
    """

    _runner_class = Runner
    _session = Session
    _log_prefix = LogPrefix
    _watcher = Watcher
    _items: type[Items[Any]] = Items

    def get(
        self, key: Text, *, revision: int = 0, consistency: Consistency = Consistency.LINEARIZABLE, timeout: float | None = None
    ) -> Item | None:
        """Returns the `Item` of a key, or `None` if the key does not exist.

        A nonzero `revision` reads that past revision, and raises `Compacted` if it is no longer retained.

        Raises `Unavailable` if the cluster does not respond within `timeout` seconds (default: the client's timeout).
        """
        return self._runner.get(self._reads, key, revision, consistency, timeout)

    def get_many(self, keys: Iterable[Text], *, revision: int = 0, timeout: float | None = None) -> Snapshot:
        """Reads any number of keys at one revision. Returns that revision, and the `Item` or `None` of each key in order.

        The read is linearizable. A nonzero `revision` reads that past revision, and raises `Compacted` if it is no longer
        retained. Without keys, no request is sent and `revision` is returned unchanged.

        The client reads the keys in parts. Raises `Unavailable` if a part takes more than `timeout` seconds (default: the
        client's timeout).
        """
        return self._runner.run(get_many(self._runner.core, keys, revision, timeout))

    def range(
        self,
        keys: Keys,
        *,
        revision: int = 0,
        order: Order = Order.ASCENDING,
        limit: int = 0,
        keys_only: bool = False,
        filter: Filter = EVERYTHING,
        consistency: Consistency = Consistency.LINEARIZABLE,
        timeout: float | None = None,
    ) -> Items[RangeItem]:
        """Returns an iterator over the `(key, item)` pairs of a range. All pages are read at one revision.

        `limit` is the maximum number of keys (0: no limit), `keys_only` omits the values, and `filter` selects keys by
        their revisions. A nonzero `revision` reads that past revision.

        Pages are fetched during iteration, which raises `Compacted` if the revision is no longer retained, and
        `Unavailable` if a page takes more than `timeout` seconds (default: the client's timeout).
        """
        scan = messages.Scan(consistency, revision, keys, order, limit, keys_only, filter)
        return self._items(self._runner, RangeStream(self._runner.core, timeout, scan))

    def count(
        self, keys: Keys, *, revision: int = 0, consistency: Consistency = Consistency.LINEARIZABLE, timeout: float | None = None
    ) -> int:
        """Returns the number of keys in a range.

        A nonzero `revision` reads that past revision, and raises `Compacted` if it is no longer retained.

        Raises `Unavailable` if the cluster does not respond within `timeout` seconds (default: the client's timeout).
        """
        return self._runner.run(self._reads.count(keys, revision, consistency, timeout))

    def history(
        self,
        key: Text,
        *,
        before: int = 0,
        limit: int = 0,
        consistency: Consistency = Consistency.LINEARIZABLE,
        timeout: float | None = None,
    ) -> Items[KeyChange]:
        """Returns an iterator over the retained versions of a key, newest first.

        A nonzero `before` selects only revisions below it. `limit` is the maximum number of versions (0: no limit).

        Pages are fetched during iteration, which raises `Unavailable` if a page takes more than `timeout` seconds
        (default: the client's timeout).
        """
        history = messages.History(consistency, key, before, limit)
        return self._items(self._runner, HistoryStream(self._runner.core, timeout, history))

    def watch(
        self,
        keys: Keys,
        *,
        after: None | int | ChangePosition = None,
        kind: EventKind = EventKind.ANY,
        previous: bool = False,
        keys_only: bool = False,
        timeout: float | None = None,
    ) -> Watcher:
        """Watches a key or a range for changes, and returns a `Watcher`.

        The watch starts at the current revision, or directly after `after`, which is a revision or the `upto` of an
        earlier watcher. `kind` selects only puts or only deletions, `previous` adds the previous item to each event,
        and `keys_only` omits the values.

        Raises `Compacted` if `after` is no longer retained. Raises `Unavailable` if the cluster does not respond within
        `timeout` seconds (default: the client's timeout).
        """
        position = ChangePosition(after) if isinstance(after, int) else after
        stream = WatchStream(self._runner.core, timeout, messages.Watch(keys, position, kind, previous, keys_only, False))
        return self._runner.run(then(stream.open(), lambda stream: self._watcher(self._runner, stream)))

    def mirror(self, keys: Keys, *, timeout: float | None = None) -> Watcher:
        """Returns a `Watcher` that delivers the current keys of a range as put events, then every later change, without a gap.

        Use it to maintain a local cache. The first request is sent when the watcher is read; `timeout` is the time in
        seconds (default: the client's timeout) after which a read raises `Unavailable` if the cluster is unreachable.
        """
        stream = WatchStream(self._runner.core, timeout, messages.Watch(keys, None, EventKind.ANY, False, False, False))
        return self._watcher(self._runner, stream.mirror())

    def log_prefix(self, prefix: Text) -> LogPrefix:
        """Returns the `LogPrefix` with which one reader or consumer follows many logs in commit order, without sending a request.

        A prefix has at most 254 bytes, and the empty one covers all logs.
        """
        return self._log_prefix(self._runner, PrefixState(self._runner.core, self._state, prefix))

    def logs(self, names: Keys = ALL_NAMES, *, timeout: float | None = None) -> list[LogStatus]:
        """Returns the status of each log whose name is in a range (default: all logs), sorted by name.

        Raises `Unavailable` if a page takes more than `timeout` seconds (default: the client's timeout).
        """
        return self._runner.run(list_logs(self._runner.core, names, timeout))

    def commit_offset(self, reader: Text, revision: int, *, timeout: float | None = None) -> None:
        """Stores the position of a named change feed consumer: it has processed all changes up to `revision`.

        The cluster retains a consumer's unread history beyond the normal retention period, within size limits.
        Revision 0 removes the consumer. A cluster has at most 1,000 consumers.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._reads.commit_offset(reader, revision, timeout))

    def readers(self, *, timeout: float | None = None) -> list[ConsumerOffset]:
        """Returns the names and positions of all change feed consumers that were stored with `commit_offset`.

        Raises `Unavailable` if the cluster does not respond within `timeout` seconds (default: the client's timeout).
        """
        return self._runner.run(self._reads.readers(timeout))

    def compact(self, revision: int, *, force: bool = False, timeout: float | None = None) -> int:
        """Discards the history below `revision`, and returns the oldest revision that is still readable.

        Current values are never discarded. Raises `HoldfastError` if `revision` does not exist yet. Without `force`, raises
        `ConditionFailed` if a change feed consumer, such as a backup agent, still needs one of the discarded revisions.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._reads.compact(revision, force, timeout))

    def session(self, *, ttl: float = 10.0, label: Text = b"", timeout: float | None = None) -> Session:
        """Opens a `Session`, and keeps it alive in the background until it is closed.

        The session expires `ttl` seconds (1 to 86,400) after its last keep-alive. `label` (at most 255 bytes)
        identifies it to operators, for example in lock listings. Raises `HoldfastError` if either is out of range.

        Raises `Unavailable` if the cluster does not respond within `timeout` seconds (default: the client's timeout).
        """
        opening = SessionState.open(self._runner.core, ttl, label, timeout)
        return self._runner.run(then(opening, lambda state: self._session(self._runner, state)))

    def lock(
        self,
        name: Text,
        *others: Text,
        shared: bool = False,
        limit: int = 1,
        delay: float = 0.0,
        timeout: float | None = None,
        ttl: float = 10.0,
    ) -> Lock:
        """Creates a `Lock` that opens its own session for each acquisition. Acquire it with `with` or `acquire`.

        The lock is exclusive by default. `shared=True` makes it a shared (read) lock. `limit` makes it a semaphore with
        up to 100,000 permits; all its users must specify the same limit. Up to 100 names are acquired atomically.

        `delay` (0 to 3,600 s) keeps the lock unavailable for that long after the holder's session expires, for
        resources that cannot check fencing tokens. `timeout` is the time in seconds (default: forever) after which
        `with` raises `LockNotAcquired`. Raises `HoldfastError` if `limit` or `delay` is out of range, or if `limit` is
        combined with `shared`.

        `ttl` is the TTL of the lock's session, 1 to 86,400 s. If this client fails, the lock is released when that TTL
        expires.
        """
        claim = Claim.of((name, *others), shared, limit, delay)
        return self._lock(self._runner, LockState(self._runner.core, claim, None, ttl, timeout))

    def lock_state(self, name: Text, *, timeout: float | None = None) -> LockReply:
        """Returns the holder of a lock and the number of waiters.

        Raises `Unavailable` if the cluster does not respond within `timeout` seconds (default: the client's timeout).
        """
        return self._runner.run(self._reads.lock_state(name, timeout))

    def locks(self, names: Keys, *, timeout: float | None = None) -> Items[LockStatus]:
        """Returns an iterator over the locks whose names are in a range, with their holders and waiters.

        Pages are fetched during iteration, which raises `Unavailable` if a page takes more than `timeout` seconds
        (default: the client's timeout).
        """
        return self._items(self._runner, LocksStream(self._runner.core, timeout, names))

    def revoke_lock(self, name: Text, token: int, *, timeout: float | None = None) -> None:
        """Force-releases the grant with this fencing token, in any session. Use it as a last resort for a stuck holder.

        The holder is not notified, and continues until a resource rejects its token. Raises `NotHolder` if the lock is
        not held with this token.

        `timeout` is in seconds (default: the client's timeout). Raises `Unavailable` if the request timed out without
        taking effect, and `OutcomeUnknown` if it may have taken effect.
        """
        return self._runner.run(self._reads.revoke_lock(name, token, timeout))

    def observe(self, name: Text, *, timeout: float | None = None) -> Items[Leader | None]:
        """Returns an endless iterator that yields the current `Leader` of an election, then waits for each change.

        It yields `None` when the election has no leader. Iteration raises `Unavailable` if the cluster is unreachable
        for `timeout` seconds (default: the client's timeout), and can be resumed afterwards.
        """
        return self._items(self._runner, LeaderStream(self._runner.core, timeout, name))

    def close(self, *, timeout: float | None = None) -> None:
        """Flushes the producers, then closes all sessions, which releases their locks, and all connections.

        Calls in progress raise `HoldfastError`. So does this call, after it has closed the client, if a producer could not store
        its messages and no earlier call has raised that error. The error's `unsent_messages` is their number.

        `timeout` is in seconds. It limits the flush (default: the producers' timeouts), and the close of each session (default:
        the client's timeout, at least 1 s). If a session is not closed in time, the client logs a warning, and the remaining
        sessions expire by their TTL.
        """
        return self._runner.close(timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with log_if_masked(error):
            self.close(timeout=self._timeout_after(error))
