"""Base classes with the methods that send no request, shared by the threaded and asyncio clients."""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from random import SystemRandom
from typing import Any, Literal, Self

from ._calls import Expected, Reads, Stream, Writes
from ._codec import Text, to_bytes
from ._core import Core
from ._credentials import Credentials, Path
from ._exit import RUNNERS
from ._locks import LockState
from ._log_readers import ReaderState
from ._log_types import Appendable
from ._logs import LogState, PrefixState
from ._optimistic import OptimisticTxnState
from ._pipelines import PipelineState
from ._platform import CLIENT_NAME, Endpoints, endpoints_of, now
from ._producers import Batch, ProducerState
from ._sessions import Listener, SessionState, State
from ._transactions import LogAppend, Operation
from ._types import ChangePosition, Event, Keys, lasting
from ._watches import WatchStream
from .errors import HoldfastError


class Handle[S]:
    """The base class of the client's public objects. It pairs an object's state with the runner that does the object's I/O."""

    def __init__(self, runner: Any, state: S) -> None:
        self._runner = runner
        self._state = state


class ClientHandle(Handle[Writes]):
    """Provides the constructor that the threaded and asyncio clients share."""

    _runner_class: Any
    """The class that executes this client's calls and does their I/O, with either threads or asyncio."""

    def __init__(
        self,
        endpoints: Endpoints = None,
        *,
        timeout: float | None = None,
        name: str = CLIENT_NAME,
        cluster_id: int | None = None,
        cacert: Path = None,
        cert: Path = None,
        key: Path = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        close_at_exit: bool = True,
        read_from: Literal["leader", "endpoints"] = "leader",
    ) -> None:
        """Creates a client. It connects on the first request.

        - `endpoints`: `host:port` addresses, as a list or a comma-separated string. One is enough to discover the
          cluster. Defaults to `HOLDFAST_ENDPOINTS`, then to `127.0.0.1:7400`.
        - `timeout`: the default timeout of a call in seconds, including retries. Without it, the timeout is 5 s, and
          grows to at most 30 s while the cluster is slow but not down.
        - `name`: the client name that is sent to the nodes, at most 255 bytes.
        - `cluster_id`: the only cluster to accept. Defaults to the first cluster that responds.
        - `cacert`: a PEM file with the CA certificates that verify the nodes; enables TLS. Defaults to
          `HOLDFAST_CACERT`.
        - `cert`, `key`: PEM files with the client certificate and its private key, for mutual TLS. Default to
          `HOLDFAST_CERT` and `HOLDFAST_KEY`. Changed TLS files are reloaded for new connections.
        - `user` and `password`, or `token`: credentials for authentication. Default to `HOLDFAST_USER` and the first
          line of `HOLDFAST_PASSWORD_FILE` or `HOLDFAST_TOKEN_FILE`. Without TLS, they are sent only to loopback
          addresses.
        - `close_at_exit`: whether to close the sessions when the interpreter exits normally. Otherwise they expire by
          their TTL. Producers are flushed in either case.
        - `read_from`: the nodes that serve reads and watches. With `"endpoints"`, the client uses the first of the given
          endpoints, and the next if that one fails. A linearizable read stays linearizable, and a stale read needs no
          contact with the leader. Writes, transactions, sessions and locks always go to the leader.

        Raises `ValueError` for invalid arguments or incomplete credentials, and `OSError` if a file cannot be loaded.
        """
        if read_from not in ("leader", "endpoints"):
            raise ValueError(f'read_from must be "leader" or "endpoints", not {read_from!r}')
        core = Core(endpoints_of(endpoints), timeout, cluster_id, SystemRandom(), follows_leader=read_from == "leader")
        super().__init__(self._runner_class(core, name, Credentials(cacert, cert, key, user, password, token)), Writes(core))
        self._reads = Reads(core)
        if close_at_exit:
            RUNNERS.add(self._runner)

    def _timeout_after(self, error: BaseException | None) -> float | None:
        """The timeout of the close that ends a `with` block. An interrupt or a cancellation must not wait for a producer's timeout."""
        return None if error is None or isinstance(error, Exception) else self._runner.core.close_timeout()


class ItemsHandle[T](Handle[Stream[T]]):
    """The properties of a paginated iterator."""

    @property
    def revision(self) -> int:
        """The revision of the results. It is 0 for lock listings, and before the first page unless the call specified a revision."""
        return self._state.revision


class WatcherHandle(ItemsHandle[Event]):
    """The properties of a watcher."""

    _state: WatchStream

    def __init__(self, runner: Any, state: WatchStream) -> None:
        super().__init__(runner, state)
        # Cancel the watch, locally and on the node, when the application drops the watcher without closing it.
        weakref.finalize(self, state.close).atexit = False

    @property
    def upto(self) -> ChangePosition | None:
        """The position up to which all events were consumed. Pass it as `after` to `Client.watch` to resume, in any process.

        It is `None` while a mirror delivers its initial keys. If only some events of a revision were consumed, a
        resumed watch delivers those events again.
        """
        upto: ChangePosition | None = self._runner.call(self._state.upto)
        return upto


class LogHandle(Handle[LogState]):
    """The properties of a log."""

    def __repr__(self) -> str:
        return f"<Log {self.name!r}>"

    @property
    def name(self) -> bytes:
        """The name of the log."""
        return self._state.name


class LogPrefixHandle(Handle[LogState]):
    """The properties of a prefix of logs."""

    _state: PrefixState

    def __repr__(self) -> str:
        return f"<LogPrefix {self.prefix!r}>"

    @property
    def prefix(self) -> bytes:
        """The start of the logs' names."""
        return self._state.prefix


class ProducerHandle(Handle[ProducerState]):
    """The properties of a producer."""

    @property
    def resumed_count(self) -> int:
        """How many messages were stored under this producer's name when it was opened; 0 without a name. `resume` skips them."""
        return self._state.resumed_count

    @property
    def message_bytes_max(self) -> int:
        """The size of the largest message that `send` accepts. A key and headers count toward it, with a few bytes each."""
        return self._state.message_bytes_max


class ReceiptHandle(Handle[ProducerState]):
    """The place of a message in its producer's queue."""

    def __init__(self, runner: Any, state: ProducerState, batch: Batch, index: int) -> None:
        super().__init__(runner, state)
        self._batch = batch
        self._index = index


class LogReaderHandle(Handle[ReaderState]):
    """The members of a log's reader or consumer that send no request."""

    def __init__(self, runner: Any, state: ReaderState) -> None:
        super().__init__(runner, state)
        # Cancel the long poll when the application drops the reader without closing it.
        weakref.finalize(self, state.close).atexit = False

    @property
    def position(self) -> int:
        """The position after the delivered messages. Pass it to `reader` to resume, in any process.

        Until the reader has found a start at the end, at a time or at the last messages, it is 2**64 - 1, which is not a valid start.
        """
        return self._state.position

    def skip_missed(self) -> None:
        """Continues at the oldest retained unread message after a read has raised `MessagesMissed`. Does nothing otherwise."""
        self._runner.call(self._state.skip_missed)


class OptimisticTxnHandle(Handle[OptimisticTxnState]):
    """The methods that buffer the writes of an optimistic transaction. They send no request."""

    def put(self, key: Text, value: Text, *, ttl: float | None = None) -> None:
        """Buffers a put until `commit`. With a `ttl` the key expires that many seconds after the commit; otherwise it is permanent."""
        self._state.write(key, value, encode_ttl(ttl))

    def delete(self, key: Text) -> None:
        """Buffers the deletion of a key until `commit`. The key does not have to exist."""
        self._state.write(key, None)

    def put_numbered(self, prefix: Text, value: Text, *, ttl: float | None = None) -> None:
        """Buffers a numbered key until `commit`, which creates it like `Client.put_numbered`. The transaction's reads do not see it.

        Such a commit is not resent after `OutcomeUnknown`, because that could store the value under two numbers.
        """
        self._state.put_numbered(prefix, value, encode_ttl(ttl))

    def log_append(self, log: Text, messages: Iterable[Appendable], after: int | None = None) -> None:
        """Buffers a `LogAppend` until `commit`. If `after` is not the log's last position then, the commit has a conflict.

        Such a commit is not resent after `OutcomeUnknown`, because that could store the messages twice.
        """
        self._state.add(LogAppend(to_bytes(log), messages, after))


class PipelineHandle(Handle[PipelineState]):
    """The methods that add calls to a pipeline. They send no request, and return the pipeline. `len` counts the calls."""

    def __len__(self) -> int:
        return len(self._state.requests)

    def __repr__(self) -> str:
        return f"<Pipeline with {len(self)} calls>"

    def get(self, key: Text) -> Self:
        """Adds a linearizable get. Its result is the `Item`, or `None` if the key does not exist."""
        self._state.get(key)
        return self

    def put(self, key: Text, value: Text, *, ttl: float | None = None) -> Self:
        """Adds a put, with an optional `ttl` in seconds. Its result is the revision of the write."""
        self._state.put(key, value, encode_ttl(ttl))
        return self

    def delete(self, keys: Keys) -> Self:
        """Adds the deletion of a key or a `KeyRange`. Its result is a `Deleted`."""
        self._state.delete(keys)
        return self

    def compare_and_set(self, key: Text, expected: Expected, value: Text | None) -> Self:
        """Adds a compare-and-set. Its result is a `Compared`, which is truthy if the key matched `expected`."""
        self._state.compare_and_set(key, expected, value)
        return self

    def add(self, key: Text, amount: int = 1) -> Self:
        """Adds an increment of a counter. Its result is the new value."""
        self._state.add(key, amount)
        return self

    def put_numbered(self, prefix: Text, value: Text, *, ttl: float | None = None) -> Self:
        """Adds the put of a numbered key. Its result is the number, which need not follow the order of the calls."""
        self._state.put_numbered(prefix, value, encode_ttl(ttl))
        return self

    def transaction(self, operations: Sequence[Operation]) -> Self:
        """Adds a transaction. Its result is a `TransactionDone`."""
        self._state.transaction(operations)
        return self


class SessionHandle(Handle[SessionState]):
    """The properties and listeners of a session."""

    def __repr__(self) -> str:
        return f"<Session {self.id}, {self.state.value}, ttl {self.ttl:g} s>"

    @property
    def id(self) -> int:
        """The session ID, which the cluster never reuses."""
        return self._state.id

    @property
    def ttl(self) -> float:
        """The time to live: the session expires this many seconds after its last keep-alive."""
        return self._state.ttl

    @property
    def state(self) -> State:
        """The current `State` of the session: safe, jeopardy or lost. Reading it sends no request."""
        return self._state.state_at(now())

    def on_change(self, listener: Callable[[State], object]) -> None:
        """Registers a function or coroutine function that is called with each new `State`. Closing the session does not call it.

        Each listener receives the states in order, in its own thread or task. Its exceptions are logged to the logger
        `holdfast_client`. With asyncio, a listener must not block the event loop.
        """
        self._state.listeners.append(Listener(listener))


class LockHandle(Handle[LockState]):
    """The read-only properties that lock objects and leadership objects share."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {', '.join(map(repr, self.names))}, {'acquired' if self._state.is_held() else 'not acquired'}>"

    @property
    def name(self) -> bytes:
        """The name of the lock or election; the first name if several locks are acquired together."""
        return self._state.names[0]

    @property
    def names(self) -> tuple[bytes, ...]:
        """The names of all locks that this object acquires."""
        return self._state.names

    @property
    def token(self) -> int:
        """The fencing token under which the lock is held. It is higher than every token that any lock was granted earlier.

        Raises `RuntimeError` if this object is not acquired, and `SessionLost` if it was acquired by the parent of a forked
        process.
        """
        return self._state.held()


def encode_ttl(ttl: float | None) -> int:
    return 0 if ttl is None else lasting(ttl)


def keep_original_error(error: BaseException | None) -> AbstractContextManager[object]:
    """Returns a context that suppresses client errors if `error` is set, so that cleanup cannot mask a `with` block's exception."""
    return suppress(HoldfastError) if error else nullcontext()


@contextmanager
def log_if_masked(error: BaseException | None) -> Iterator[None]:
    """Like `keep_original_error`, but logs the suppressed error."""
    try:
        yield
    except HoldfastError as masked:
        if error is None:
            raise
        logging.getLogger(__package__).error("%s", masked)
