"""The operations, conditions and results of transactions.

A type's position in its union is its tag in the protocol. `PutNumbered` has no tag: it is sent as a `PutSequential` in an `Append` request.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, NoReturn, Self

from ._codec import Text, i64, u64
from ._log_batches import encode_batch, list_of_messages
from ._log_types import Appendable
from ._types import EVERYTHING, Consistency, Filter, Items, KeyRange, Keys, Order, Scan

OPERATION_BYTES = 48
"""What an operation adds to the size of a transaction, besides its keys and values."""


class Relation(IntEnum):
    """The comparison of a stored value (left) with a given value (right)."""

    EQUAL = 0
    NOT_EQUAL = 1
    LESS = 2
    GREATER = 3


def _undecided() -> NoReturn:
    raise TypeError("a condition is not a Python boolean; pass it to Require or If, and combine conditions in a list")


class ValueIs(NamedTuple):
    relation: Relation
    key: Text
    value: Text

    def __bool__(self) -> bool:
        return _undecided()


class VersionIs(NamedTuple):
    relation: Relation
    keys: Keys
    number: u64

    def __bool__(self) -> bool:
        return _undecided()


class CreateRevisionIs(NamedTuple):
    relation: Relation
    keys: Keys
    number: u64

    def __bool__(self) -> bool:
        return _undecided()


class ModRevisionIs(NamedTuple):
    relation: Relation
    keys: Keys
    number: u64

    def __bool__(self) -> bool:
        return _undecided()


class Holds(NamedTuple):
    name: Text
    token: u64

    def __bool__(self) -> bool:
        return _undecided()


class ValuesAre(NamedTuple):
    relation: Relation
    keys: Keys
    value: Text

    def __bool__(self) -> bool:
        return _undecided()


class CounterIs(NamedTuple):
    relation: Relation
    key: Text
    number: i64

    def __bool__(self) -> bool:
        return _undecided()


Condition = ValueIs | VersionIs | CreateRevisionIs | ModRevisionIs | Holds | ValuesAre | CounterIs


class Value:
    """Builds a transaction condition on a key's value: `Value("city") == "Bonn"`. Also supports `!=`, `<` and `>`.

    Values are compared as bytes; `Counter` compares numbers. Every comparison is false for a missing key. With a `KeyRange`,
    the range must not be empty and every value must match. A transaction can compare at most 1,000 values in ranges. Pass the
    condition to `Require` or `If`; using it as a Python boolean raises `TypeError`.
    """

    def __init__(self, key: Keys) -> None:
        self._keys = key

    def __eq__(self, value: Text) -> Condition:  # type: ignore[override]
        return self._is(Relation.EQUAL, value)

    def __ne__(self, value: Text) -> Condition:  # type: ignore[override]
        return self._is(Relation.NOT_EQUAL, value)

    def __lt__(self, value: Text) -> Condition:
        return self._is(Relation.LESS, value)

    def __gt__(self, value: Text) -> Condition:
        return self._is(Relation.GREATER, value)

    def _is(self, relation: Relation, value: Text) -> Condition:
        if isinstance(self._keys, KeyRange):
            return ValuesAre(relation, self._keys, value)
        return ValueIs(relation, self._keys, value)


class _Number:
    """Builds conditions on a numeric property of every key in a range. The property is 0 for a missing key."""

    _condition: type[Any]

    def __init__(self, keys: Keys) -> None:
        self._keys = keys

    def __eq__(self, number: int) -> Condition:  # type: ignore[override]
        return self._is(Relation.EQUAL, number)

    def __ne__(self, number: int) -> Condition:  # type: ignore[override]
        return self._is(Relation.NOT_EQUAL, number)

    def __lt__(self, number: int) -> Condition:
        return self._is(Relation.LESS, number)

    def __gt__(self, number: int) -> Condition:
        return self._is(Relation.GREATER, number)

    def _is(self, relation: Relation, number: int) -> Condition:
        condition: Condition = self._condition(relation, self._keys, number)
        return condition


class Counter(_Number):
    """Builds a transaction condition on the number in a counter: `Counter("stock") > 0`. Also supports `==`, `!=` and `<`.

    As for `Add`, a missing key counts as 0, and a value that is not a decimal integer aborts the transaction with `NotACounter`.
    """

    _condition = CounterIs

    def __init__(self, key: Text) -> None:
        super().__init__(key)


class Version(_Number):
    """Builds a transaction condition on the number of writes to a key since its creation: `Version("seat") == 0`.

    Supports `==`, `!=`, `<` and `>`. The number is 0 for a missing key. With a `KeyRange`, every key must match.
    """

    _condition = VersionIs


class CreateRevision(_Number):
    """Builds a transaction condition on the revision that created a key: `CreateRevision("seat") < 9`.

    Supports `==`, `!=`, `<` and `>`. The number is 0 for a missing key. With a `KeyRange`, every key must match.
    """

    _condition = CreateRevisionIs


class ModRevision(_Number):
    """Builds a transaction condition on the revision that last modified a key: `ModRevision("seat") == 9`.

    Supports `==`, `!=`, `<` and `>`. The number is 0 for a missing key. With a `KeyRange`, every key must match.
    """

    _condition = ModRevisionIs


def exists(key: Text) -> Condition:
    """Returns a condition for `Require` or `If` that is true if the key exists."""
    return Version(key) != 0


def absent(key: Text) -> Condition:
    """Returns a condition for `Require` or `If` that is true if the key does not exist."""
    return Version(key) == 0


def holds(lock: Text, token: int) -> Condition:
    """Returns a condition that is true if the lock is held with this fencing token. In a `Require`, failure raises `NotHolder`."""
    return Holds(lock, token)


class If(NamedTuple):
    """A transaction operation that runs `then` if all conditions are true, and `otherwise` if not. Its result is `Decided`.

    The conditions of every `If`, including nested ones, are evaluated against the state before the transaction. A
    condition therefore cannot name a key that the transaction has already written. A transaction has at most 64 `If` operations.
    """

    conditions: Sequence[Condition]
    then: Sequence[Operation]
    otherwise: Sequence[Operation] = ()


class Require(NamedTuple):
    """A transaction operation that aborts the transaction unless the condition is true. Its result is `Done`.

    The condition sees the effects of the preceding operations. A failure raises `ConditionFailed`, or `NotHolder` for
    `holds`.
    """

    condition: Condition


class Put(NamedTuple):
    """A transaction operation that sets a key. Its result is `Done`.

    `life` is 0 for a permanent key, `lasting(seconds)` for a key with a TTL, or a session's `id` for an ephemeral key.
    """

    key: Text
    value: Text
    life: u64 = 0


class Delete(NamedTuple):
    """A transaction operation that deletes a key or a `KeyRange`, like `Client.delete`. Its result is `DeletedCount`."""

    keys: Keys


class Add(NamedTuple):
    """A transaction operation that adds `amount` to a counter. Its result is `Added`.

    A counter is a signed 64-bit integer stored as decimal text; a missing key counts as 0. Any other value, or an
    overflow, aborts the transaction with `NotACounter`.
    """

    key: Text
    amount: i64 = 1


class Read(Scan):
    """A transaction operation that reads a key or a `KeyRange`, including the preceding writes. Its result is `Found`.

    The options are those of `Client.range`. All reads of a transaction together return at most one page (1 MiB).
    A transaction that writes fails with the code `TOO_LARGE` if a read without a `limit` does not fit.
    """

    def __new__(
        cls,
        keys: Keys,
        *,
        order: Order = Order.ASCENDING,
        limit: int = 0,
        keys_only: bool = False,
        filter: Filter = EVERYTHING,
    ) -> Self:
        return super().__new__(cls, Consistency.LINEARIZABLE, 0, keys, order, limit, keys_only, filter)


class PutSequential(NamedTuple):
    """A transaction operation that creates a key from `prefix` and the 20-digit revision. Its result is `Created`.

    A transaction can create one such key per prefix, with a value of at most 64 bytes. `life` is 0 for a permanent key,
    `lasting(seconds)` for a key with a TTL, or a session's `id` for an ephemeral key. `PutNumbered` has neither limit.
    """

    prefix: Text
    value: Text
    life: u64 = 0


class Advance(NamedTuple):
    """A transaction operation that advances a fencing register to `token`.

    A fencing register is a key that stores the highest fencing token seen. If the register holds a
    higher token, the transaction aborts with `TokenPassed`.
    """

    register: Text
    token: u64


class PutNumbered(NamedTuple):
    """A transaction operation that creates the next numbered key of `prefix`, like `Client.put_numbered`. Its result is `Created`.

    The keys of one transaction get consecutive numbers. The transaction cannot have an `If` or a `PutSequential`.
    `life` is 0 for a permanent key, `lasting(seconds)` for a key with a TTL, or a session's `id` for an ephemeral key.
    """

    prefix: Text
    value: Text
    life: u64 = 0


class _LogAppendFields(NamedTuple):
    log: Text
    after: u64 | None
    batch: bytes


class LogAppend(_LogAppendFields):
    """A transaction operation that appends at least one message to a log, like `Log.append_batch`. Its result is `Appended`.

    With `after`, the transaction aborts with `ConditionFailed` unless that is the position of the log's last message, or is 0 and the
    log never had a message. The transaction can have at most 16 `If` operations, and no `PutSequential` or `PutNumbered`.
    """

    def __new__(cls, log: Text, messages: Iterable[Appendable], after: int | None = None) -> Self:
        if not (given := list_of_messages(messages)):
            raise ValueError(f"the append to the log {log!r} needs at least one message")
        return super().__new__(cls, log, after, encode_batch(given))


Operation = If | Require | Put | Delete | Add | Read | PutSequential | Advance | LogAppend | PutNumbered


def flatten(operations: Iterable[Operation]) -> Iterator[Operation]:
    """Yields the operations, and those in their branches."""
    for operation in operations:
        yield operation
        if isinstance(operation, If):
            yield from flatten((*operation.then, *operation.otherwise))


def need_version_11(operations: Iterable[Operation]) -> bool:
    """Whether one of the operations is a `LogAppend`, or has a `Counter` condition."""
    for operation in flatten(operations):
        conditions = operation.conditions if isinstance(operation, If) else operation if isinstance(operation, Require) else ()
        if type(operation) is LogAppend or CounterIs in map(type, conditions):
            return True
    return False


def puts_numbered(operations: Iterable[Operation]) -> bool:
    """Whether one of the operations is a `PutNumbered`, or has one in a branch."""
    return any(isinstance(operation, PutNumbered) for operation in flatten(operations))


def stores(operation: Operation) -> bool:
    """Whether a transaction operation may write a value. Deletes, reads and conditions do not."""
    if isinstance(operation, If):
        return any(map(stores, (*operation.then, *operation.otherwise)))
    return not isinstance(operation, (Require, Delete, Read))


class Done(NamedTuple):
    """The result of a transaction operation that returns no data, such as `Put` or `Require`."""


class Decided(NamedTuple):
    """The result of an `If` operation."""

    held: bool
    """Whether all conditions were true, so that `then` ran."""
    results: Sequence[Result]
    """One result per operation of the branch that ran."""


class DeletedCount(NamedTuple):
    """The result of a `Delete` operation: the number of deleted keys."""

    deleted: u64


class Added(NamedTuple):
    """The result of an `Add` operation: the new value of the counter."""

    number: i64


class Found(NamedTuple):
    """The result of a `Read` operation: `items` contains the `(key, item)` pairs."""

    more: bool
    """Whether the result was truncated, so that the range has more keys after the last item."""
    items: Items


class Created(NamedTuple):
    """The result of a `PutSequential` or `PutNumbered` operation: the new key. `key_number` extracts its number."""

    key: bytes


class Appended(NamedTuple):
    """The result of a `LogAppend` operation: the positions of its first and its last message."""

    first: u64
    last: u64


Result = Done | Decided | DeletedCount | Added | Found | Created | Appended
