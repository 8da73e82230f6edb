"""The operations and conditions of transactions, and what operations come to.

The place of a type in a union is its number in the protocol.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, Union

from ._codec import Text, i64, u64
from ._types import EVERYTHING, Consistency, Filter, Items, KeyRange, Keys, Order, Scan

if TYPE_CHECKING:
    from typing_extensions import Self


class Relation(IntEnum):
    """How what is stored compares to what is given."""

    EQUAL = 0
    NOT_EQUAL = 1
    LESS = 2
    GREATER = 3


def _undecided() -> NoReturn:
    raise TypeError("the cluster decides a condition, not Python: give it to Require or If, several as a list")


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


Condition = Union[ValueIs, VersionIs, CreateRevisionIs, ModRevisionIs, Holds, ValuesAre]


class Value:
    """`Value("city") == "Bonn"`: the key exists, and its value compares so. Also `!=`, `<` and `>`.

    Of a range: it has keys, and the value of each compares so. A transaction may look at 1,000 values in ranges.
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
    """A number that every key of a range has; 0 where there is no key."""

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


class Version(_Number):
    """`Version("seat") == 0`: how often the key was set since it was created; 0 if there is none."""

    _condition = VersionIs


class CreateRevision(_Number):
    """`CreateRevision("seat") < 9`: the revision that created the key; 0 if there is none."""

    _condition = CreateRevisionIs


class ModRevision(_Number):
    """`ModRevision("seat") == 9`: the revision that changed the key last; 0 if there is none."""

    _condition = ModRevisionIs


def exists(key: Text) -> Condition:
    """There is such a key."""
    return Version(key) != 0


def absent(key: Text) -> Condition:
    """There is no such key."""
    return Version(key) == 0


def holds(lock: Text, token: int) -> Condition:
    """The lock is held under this fencing token."""
    return Holds(lock, token)


class If(NamedTuple):
    """Carries out one of two lists. All conditions, also those of nested ones, look at the state before the transaction."""

    conditions: Sequence[Condition]
    then: Sequence[Operation]
    otherwise: Sequence[Operation] = ()


class Require(NamedTuple):
    """Undoes the whole transaction unless this holds after the operations before it."""

    condition: Condition


class Put(NamedTuple):
    """Sets a key. Its life is `lasting(seconds)`, the `id` of a session with which it is to end, or has no end."""

    key: Text
    value: Text
    life: u64 = 0


class Delete(NamedTuple):
    """Deletes a key or a range."""

    keys: Keys


class Add(NamedTuple):
    """Adds to the number that a key holds as decimal text; an absent key counts as 0."""

    key: Text
    amount: i64 = 1


class Read(Scan):
    """Reads a key or a range as the operations before this one have left it."""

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
    """Makes a key: the prefix, and a number of 20 digits that grows with each. The value has at most 64 bytes."""

    prefix: Text
    value: Text
    life: u64 = 0


class Advance(NamedTuple):
    """Raises the number that a register holds to a fencing token. Undoes everything if it has seen a higher one."""

    register: Text
    token: u64


Operation = Union[If, Require, Put, Delete, Add, Read, PutSequential, Advance]


def stores(operation: Operation) -> bool:
    """Whether it may store something, if it is carried out."""
    if isinstance(operation, If):
        return any(map(stores, (*operation.then, *operation.otherwise)))
    return not isinstance(operation, (Require, Delete, Read))


class Done(NamedTuple):
    """A put was carried out, or a requirement holds."""


class Decided(NamedTuple):
    """What became of an `If`."""

    held: bool
    """Whether its `then` was carried out."""
    results: Sequence[Result]


class DeletedCount(NamedTuple):
    """How many keys a delete has found."""

    deleted: u64


class Added(NamedTuple):
    """The number that the key holds now."""

    number: i64


class Found(NamedTuple):
    """What was read."""

    more: bool
    """Whether the range holds more keys after the last item."""
    items: Items


class Created(NamedTuple):
    """The key that was made."""

    key: bytes


Result = Union[Done, Decided, DeletedCount, Added, Found, Created]
