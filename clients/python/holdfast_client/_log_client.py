"""The blocking interface of logs. As in `_client`, the asyncio client reuses each method that returns the runner's result."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, Self

from ._codec import Text
from ._core import immediately, then
from ._exit import flush_at_child_exit
from ._handles import Handle, LogHandle, LogPrefixHandle, LogReaderHandle, ProducerHandle, ReceiptHandle, keep_original_error
from ._log_batches import message_of
from ._log_readers import BYTES_MAX, MESSAGES_MAX, BoundedReaderState, ConsumerState, ReaderState
from ._log_types import (
    Appendable,
    CursorKind,
    DeleteLog,
    ForgetCursor,
    LogStart,
    LogStatus,
    Message,
    ProducerStatus,
    Trim,
    read_start_of,
    time_ms_of,
)
from ._logs import KEEP, Keep, LogState
from ._producers import ProducerState
from ._threads import Runner
from ._transactions import Condition, Operation


class Receipt(ReceiptHandle):
    """The pending result of `Producer.send`. The message is sent whether or not the application keeps its receipt."""

    _runner: Runner

    def wait(self, *, timeout: float | None = None) -> int:
        """Waits until the message is stored, and returns its position. Raises the producer's error if the producer failed first.

        Raises `OutcomeUnknown` after `timeout` seconds (default: no limit). The producer then keeps sending the message.
        """
        return self._runner.run(self._state.wait(self._batch, self._index, timeout))


class Producer(ProducerHandle):
    """Appends messages to a log in the background, exactly once and in the order of the calls. Returned by `Log.producer`.

    The producer sends a message at once if it is idle, and otherwise collects messages into batches. It retries a batch until its
    timeout, also while the cluster is out of disk space, memory or quota. The first batch that fails ends the producer: later
    receipts and all later calls raise the same error.

    Leaving a `with` block calls `close`, except after an interrupt. Closing the client and exiting also flush the producer.
    """

    _receipt = Receipt

    _runner: Runner

    def resume[M: Appendable](self, messages: Iterable[M]) -> Iterator[M]:
        """Skips the first `resumed_count` of `messages`, and returns an iterator over the rest. Call it before the first `send`.

        Raises `ConditionFailed` if the input is shorter, or if the skipped messages differ from those that were stored under this
        producer's name. Messages that release 0.1.6 has stored are only counted, once.
        """
        rest, skipped = iter(messages), self._runner.call(self._state.begin_resume)
        for message in itertools.islice(rest, self.resumed_count):
            skipped.skip(message)
        self._runner.call(lambda: self._state.finish_resume(skipped))
        return rest

    def send(self, message: Appendable, *, timeout: float | None = None) -> Receipt:
        """Queues a message, and returns its `Receipt`. Waits only while the queue is full, at about 2 MiB.

        Raises `Unavailable` if there is no room within `timeout` seconds (default: no limit), and `HoldfastError` with the code
        `TOO_LARGE` if the message exceeds `message_bytes_max`. In both cases it is not queued, and the producer stays usable.
        """
        sending = self._state.send(message_of(message), timeout)
        return self._runner.run(then(sending, lambda place: self._receipt(self._runner, self._state, *place)))

    def flush(self, *, timeout: float | None = None) -> None:
        """Waits until the messages of all earlier calls are stored. Raises the producer's error if it has failed.

        Raises `OutcomeUnknown` after `timeout` seconds (default: no limit). The producer then keeps sending the messages.
        """
        return self._runner.run(self._state.flush(timeout))

    def close(self, *, timeout: float | None = None) -> None:
        """Refuses further messages, and flushes the queued ones like `flush`."""
        return self._runner.run(self._state.close(timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None or isinstance(error, Exception):
            with keep_original_error(error):
                self._runner.run(self._state.close(None, can_raise=error is None))
        else:
            self._state.abandon()


class LogReader(LogReaderHandle):
    """A blocking iterator over the stored and the future messages, returned by `Log.reader` and `LogPrefix.reader`.

    Messages arrive once each and in order, across reconnects and leader changes. A read raises `MessagesMissed` if unread messages
    were trimmed or the log was deleted. It raises `Unavailable` if the cluster is unreachable; read again to resume.
    """

    _runner: Runner

    def next(self, *, timeout: float | None = None) -> list[Message]:
        """Returns the next stored messages within the reader's limits, or waits up to `timeout` seconds (default: forever) for new ones.

        An empty list means that the timeout expired. Raises `HoldfastError` if the reader is closed.
        """
        return self._runner.run(self._state.next(timeout))

    def try_next(self) -> list[Message]:
        """Like `next`, but never waits for new messages. An empty list means that all messages stored before this call were delivered."""
        return self._runner.run(self._state.try_next())

    def close(self) -> None:
        """Stops reading: iteration ends, and `next` raises `HoldfastError`. Another thread or task may call this while one is waiting."""
        return self._runner.run(immediately(self._state.close))

    def __iter__(self) -> Iterator[Message]:
        return self

    def __next__(self) -> Message:
        for message in self._runner.run(self._state.next_one()):
            return message
        raise StopIteration

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()


class Consumer(LogReader):
    """A `LogReader` whose position the cluster stores under a name, returned by `Log.consumer` and `LogPrefix.consumer`.

    Only `commit` stores the position; closing the consumer does not. If the consumer is opened again, moved or forgotten, its next
    request raises `Fenced`, and so does a waiting read.
    """

    _state: ConsumerState

    def commit(
        self,
        operations: Iterable[Operation] = (),
        *,
        appends: Mapping[Any, Iterable[Appendable]] | None = None,
        position: int | None = None,
        timeout: float | None = None,
    ) -> None:
        """Stores the consumer's position, applies `operations` and appends to other logs, all atomically and exactly once.

        The operations are `Require`, `Put`, `Delete`, `Add`, `Advance` and `LogAppend`. `appends` maps the names of logs to lists of
        messages. A commit has the size limit of a transaction.

        To commit only some of the delivered messages, pass the `position` of the last one plus 1. The consumer does not deliver the
        others again until it is reopened. A position beyond the consumer's raises `HoldfastError`, and leaves the consumer usable.

        Raises `Fenced` if the consumer was opened again, moved or forgotten, and `Unavailable` or `OutcomeUnknown` after `timeout`
        seconds (default: the consumer's timeout). A commit that fails or is cancelled ends the consumer, so that later calls raise
        its error. Open the consumer again to continue from the stored position.
        """
        return self._runner.run(self._state.commit(operations, appends or {}, position, timeout))


class LogSource(Handle[LogState]):
    """The methods for readers and consumers that `Log` and `LogPrefix` share."""

    _reader = LogReader
    _consumer = Consumer

    _runner: Runner

    def reader(
        self,
        start: LogStart = "beginning",
        *,
        messages_max: int = MESSAGES_MAX,
        bytes_max: int = BYTES_MAX,
        timeout: float | None = None,
    ) -> LogReader:
        """Returns a `LogReader` that starts at a position, a `datetime`, `Last(count)`, `"beginning"` or `"end"`. A missing log is empty.

        A reader of a prefix cannot start at a `datetime` or with `Last`.

        A reader from `"end"` delivers every message that is appended after this call, which therefore sends a request. With asyncio,
        it only starts the request: this client's later writes wait for the reply, and so do `await` and `async with` on the reader.

        One read delivers at most `messages_max` messages with at most `bytes_max` bytes of values, but always at least one message.
        `timeout` is the time after which a request raises `Unavailable` if the cluster is unreachable.
        """
        state = ReaderState(self._runner.core, self._state.first_read(read_start_of(start)), messages_max, bytes_max, timeout)
        reader = self._reader(self._runner, state)
        if start == "end":
            self._fix_end(state)
        return reader

    def messages(
        self, start: LogStart = "beginning", *, before: int | None = None, until: datetime | None = None, timeout: float | None = None
    ) -> Iterator[Message]:
        """Iterates over the stored messages from `start` on, and never waits for new ones. `start` and `timeout` are those of `reader`.

        The iteration ends before the first message whose position is at least `before` or whose time is at least `until`, or else at
        the current end. It raises the errors of a `LogReader`.
        """
        read, until_ms = self._state.first_read(read_start_of(start)), None if until is None else time_ms_of(until)
        return self._iterate(BoundedReaderState(self._runner.core, read, before, until_ms, timeout))

    def consumer(
        self,
        name: Text,
        *,
        start: LogStart = "beginning",
        messages_max: int = MESSAGES_MAX,
        bytes_max: int = BYTES_MAX,
        timeout: float | None = None,
    ) -> Consumer:
        """Opens a `Consumer` at its committed position, and fences the previous consumer of that name.

        `start` applies only to a new consumer. The start, the limits and the timeout are those of `reader`. A consumer waits for a
        missing log, and does not create it.
        """
        opening = ConsumerState.open(self._runner.core, self._state, name, read_start_of(start), messages_max, bytes_max, timeout)
        return self._runner.run(then(opening, lambda state: self._consumer(self._runner, state)))

    def move_consumer(self, name: Text, to: LogStart, *, timeout: float | None = None) -> None:
        """Moves a consumer to a place that `reader` accepts as its start, and fences it if it is running."""
        return self._runner.run(self._state.move_consumer(name, to, timeout))

    def forget_consumer(self, name: Text, *, timeout: float | None = None) -> None:
        """Deletes a consumer's stored position, if it exists, and fences the consumer if it is running."""
        return self._runner.run(self._state.apply(ForgetCursor(CursorKind.CONSUMER, name), timeout))

    def _fix_end(self, state: ReaderState) -> None:
        self._runner.run(state.fix_end())

    def _iterate(self, state: BoundedReaderState) -> Iterator[Message]:
        while messages := self._runner.run(state.next_within_bounds()):
            yield from messages


class LogPrefix(LogPrefixHandle, LogSource):
    """All logs whose names start with a prefix, including future ones. Returned by `Client.log_prefix`.

    Its readers and consumers deliver the messages of these logs in commit order, with one position, and each message has its `log`.
    They cannot start at a time or with `Last`. The consumers are stored in the empty log whose name is the prefix followed by `*`.
    """

    _runner: Runner


class Log(LogHandle, LogSource):
    """A named sequence of messages, returned by `Client.log` and `Session.log`. The first append creates the log.

    Each `timeout` is in seconds (default: the client's timeout). A write raises `Unavailable` if it timed out without taking
    effect, and `OutcomeUnknown` if it may have taken effect. The log of a `Session` retries its writes safely.

    Until every member runs release 0.2.0 or later, some requests raise `HoldfastError` with the code `UNSUPPORTED_VERSION` or `UPGRADE_PENDING`.
    """

    _producer = Producer

    _runner: Runner

    def append(
        self, message: Appendable, *, after: int | None = None, operations: Iterable[Operation] = (), timeout: float | None = None
    ) -> int:
        """Appends a value, a `NewMessage` or a `Message`, and returns its position. Concurrent appends have no order; a `producer` has.

        With `after`, raises `ConditionFailed` unless that is the position of the log's last message, or is 0 and the log never had
        a message. The error's `last_position` is then the actual position. `operations` are applied atomically with the append:
        `Require`, `Put`, `Delete`, `Add`, `Advance` and `LogAppend`.
        """
        return self._runner.run(then(self._state.append([message], after, operations, timeout), lambda positions: positions.start))

    def append_batch(
        self,
        messages: Iterable[Appendable],
        *,
        after: int | None = None,
        operations: Iterable[Operation] = (),
        timeout: float | None = None,
    ) -> range:
        """Appends all `messages` or none, like `append`, and returns their consecutive positions.

        The batch has at least one message, and the size limit of a transaction.
        """
        return self._runner.run(self._state.append(messages, after, operations, timeout))

    def producer(
        self, name: Text | None = None, *, require: Iterable[Condition] = (), linger: float = 0.0, timeout: float | None = None
    ) -> Producer:
        """Opens a `Producer`. With a `name`, it fences the previous producer of that name, and can `resume` its input.

        Each batch is stored only if all conditions in `require` are true, such as `holds(lock.name, lock.token)`. `timeout` limits
        this call (default: the client's timeout) and the retries of each batch (default: 120 s).

        An idle producer waits `linger` seconds for further messages before it sends a batch. A full batch, a flush and a close do not wait.
        """
        flush_at_child_exit()
        opening = ProducerState.open(self._runner.core, self.name, name, require, timeout, linger)
        return self._runner.run(then(opening, lambda state: self._producer(self._runner, state)))

    def status(self, *, timeout: float | None = None) -> LogStatus | None:
        """Returns the extent, retention and consumers of the log, or `None` if it does not exist."""
        return self._runner.run(self._state.status(timeout))

    def producers(self, *, timeout: float | None = None) -> list[ProducerStatus]:
        """Returns the name and the count of each named producer, sorted by name. Fences none of them."""
        return self._runner.run(self._state.producers(timeout))

    def trim(self, before: int, *, timeout: float | None = None) -> None:
        """Discards the messages below the position `before`."""
        return self._runner.run(self._state.apply(Trim(before), timeout))

    def retain(self, *, age: float | None | Keep = KEEP, size_bytes: int | None | Keep = KEEP, timeout: float | None = None) -> None:
        """Sets one or both retention limits, and applies them. An omitted limit is kept, and `None` removes a limit.

        The cluster discards whole extents of batches, oldest first, once they are `age` seconds old or the log exceeds `size_bytes`.
        """
        return self._runner.run(self._state.retain(age, size_bytes, timeout))

    def delete(self, *, timeout: float | None = None) -> None:
        """Deletes the log with its messages, retention, producers and consumers, if it exists.

        A consumer with unread messages gets `MessagesMissed`, even if the log is created again.
        """
        return self._runner.run(self._state.apply(DeleteLog(), timeout))

    def forget_producer(self, name: Text, *, timeout: float | None = None) -> None:
        """Deletes a named producer's stored count, if it exists, and fences the producer if it is running."""
        return self._runner.run(self._state.apply(ForgetCursor(CursorKind.PRODUCER, name), timeout))
