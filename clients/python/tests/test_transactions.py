"""Transactions and optimistic transactions on a real cluster."""

from collections.abc import Callable

from support import (
    TIMEOUT,
    ClusterTest,
    client_clock,
    in_threads,
)

from holdfast_client import (
    Add,
    Added,
    ConditionFailed,
    Counter,
    Created,
    CreateRevision,
    Decided,
    Delete,
    DeletedCount,
    Done,
    Found,
    If,
    KeyRange,
    ModRevision,
    NotACounter,
    Order,
    Put,
    PutSequential,
    Read,
    Require,
    Value,
    Version,
    absent,
    exists,
)


class Transactions(ClusterTest):
    def test_counter_is_compared_as_a_number(self) -> None:
        # Only bytes could be compared, so a stock of 9 counted as more than 10.
        self.client.transaction([Put("stock", "9"), Put("city", "Bonn")])
        self.assertRaises(ConditionFailed, self.client.transaction, [Require(Counter("stock") > 10), Add("stock", -10)])
        self.assertRaises(NotACounter, self.client.transaction, [Require(Counter("city") == 0)])
        conditions = [Counter("stock") == 9, Counter("stock") != 8, Counter("stock") < 10, Counter("missing") > -1]
        self.client.transaction([*map(Require, conditions), Add("stock", -10), Require(Counter("stock") < 0)])

    def test_every_operation_returns_its_result(self) -> None:
        self.client.transaction([Put("job/1", "a"), Put("mode", "a")])
        done = self.client.transaction(
            [
                Require(exists("job/1")),
                Put("job/2", "b"),
                Add("jobs", 2),
                Read(KeyRange.prefix("job/"), order=Order.DESCENDING, limit=1),
                Delete(KeyRange.prefix("job/")),
                If([Value("mode") == "a"], then=[Add("then")], otherwise=[Add("otherwise")]),
            ]
        )
        put, required, added, read, deleted, decided = (done.results[place] for place in (1, 0, 2, 3, 4, 5))
        self.assertEqual((type(put), type(required)), (Done, Done))
        self.assertEqual(added, Added(2))
        assert isinstance(read, Found)
        self.assertTrue(read.more)
        self.assertEqual([(key, item.value, item.mod_revision) for key, item in read.items], [(b"job/2", b"b", done.revision)])
        self.assertEqual(deleted, DeletedCount(2))
        self.assertEqual(decided, Decided(True, (Added(1),)))

    def test_conditions_evaluate_like_their_operators(self) -> None:
        first = self.client.put("a", "m")
        second = self.client.put("a", "m")
        true = [
            Value("a") == "m",
            Value("a") != "x",
            Value("a") < "n",
            Value("a") > "l",
            Value(KeyRange.prefix("a")) == "m",
            Version("a") == 2,
            Version("a") != 1,
            CreateRevision("a") < second,
            ModRevision("a") > first,
            ModRevision(KeyRange.all()) == second,
            absent("b"),
        ]
        false = [Value("b") != "x", Value("a") > "m", Version("b") > 0, ModRevision("a") < second, exists("b")]
        false += [Value(KeyRange.prefix("a")) < "m", Value(KeyRange.prefix("b")) != "x"]
        for conditions, holds in ((true, True), (false, False)):
            for condition in conditions:
                with self.subTest(condition):
                    (decided,) = self.client.transaction([If([condition], then=[])]).results
                    self.assertEqual(decided, Decided(holds, ()))

    def test_sequential_keys_sort_in_creation_order(self) -> None:
        made = [self.client.transaction([PutSequential("job/", value)]).results[0] for value in ("a", "b")]
        found = self.client.range(KeyRange.prefix("job/"))
        self.assertEqual([Created(key) for key, _ in found], made)

    def test_condition_is_not_a_python_boolean(self) -> None:
        with self.assertRaisesRegex(TypeError, "Require or If"):
            bool(Version("a") == 0)

    def test_optimistic_txns_of_many_threads_lose_no_update(self) -> None:
        def count() -> None:
            draft = self.client.draft(timeout=TIMEOUT)
            for _ in range(5):
                while True:
                    draft.put("sum", str(int(draft.get("sum") or 0) + 1))
                    if draft.commit():
                        break

        in_threads(4, lambda _: count())
        item = self.client.get("sum")
        self.assertEqual(item and item.value, b"20")

    def test_optimistic_txn_sees_one_revision_and_its_own_writes(self) -> None:
        self.client.put("a", "1")
        self.client.put("b", "2")
        draft = self.client.draft()
        self.assertEqual(draft.get("a"), b"1")
        self.client.put("c", "3")
        draft.put("d", "4")
        draft.delete("a")
        self.assertEqual(draft.range(KeyRange.all()), {b"b": b"2", b"d": b"4"})
        self.assertIsNone(draft.get("a"))

    def test_optimistic_txn_conflicts_with_any_change_to_a_range_it_read(self) -> None:
        changes: dict[str, Callable[[], object]] = {
            "a new key": lambda: self.client.put("k/3", "new"),
            "a deleted key": lambda: self.client.delete("k/1"),
            "a changed key": lambda: self.client.put("k/2", "other"),
        }
        for name, change in changes.items():
            with self.subTest(name):
                self.client.delete(KeyRange.all())
                self.client.put("k/1", "1")
                self.client.put("k/2", "2")
                draft = self.client.draft()
                draft.range(KeyRange.prefix("k/"))
                draft.put("sum", "3")
                change()
                self.assertFalse(draft.commit())
                self.assertIsNone(self.client.get("sum"))
                draft.put("sum", str(len(draft.range(KeyRange.prefix("k/")))))
                self.assertTrue(draft.commit())

    def test_optimistic_txn_that_keeps_conflicting_times_out(self) -> None:
        draft, skipped = self.client.draft(timeout=TIMEOUT / 2), 0.0

        def commit_after_a_conflict() -> bool:
            draft.get("a")
            self.client.put("a", "again")
            draft.put("b", "never")
            return draft.commit()

        # Skip time instead of using a short timeout, which would also apply to each request.
        with client_clock(lambda real: real + skipped):
            for _ in range(2):
                self.assertFalse(commit_after_a_conflict())
                skipped += TIMEOUT / 4
            self.assertRaises(ConditionFailed, commit_after_a_conflict)
