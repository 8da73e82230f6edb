"""The checker of the fault suite accepts a correct history, and finds each kind of falsification."""

import unittest
from dataclasses import replace

from interop.kafka.history import Commit, History, Record

A, B, C, OTHER = Record(0, 0, 10), Record(0, 1, 12), Record(0, 2, 13), Record(1, 0, 11)
COMMITS = [Commit(0, 2, 100, 110, "commit"), Commit(1, 1, 111, 112, "commit"), Commit(0, 2, 120, 130, "fetch")]
# The group reads C twice, which a rebalance before a commit allows.
CORRECT = History([A, OTHER, B, C], [0, 0], [A, OTHER, B, C], readings=[[A, B, C], [OTHER], [C]], commits=COMMITS)
WITHOUT_GROUP = replace(CORRECT, readings=None)


class Checker(unittest.TestCase):
    def assert_finds(self, history: History, *kinds: str) -> None:
        self.assertEqual({violation.partition(":")[0] for violation in history.violations()}, set(kinds))

    def test_correct_history_passes(self) -> None:
        self.assert_finds(CORRECT)

    def test_lost_or_replaced_message_is_found(self) -> None:
        self.assert_finds(replace(WITHOUT_GROUP, stored=[A, OTHER, B]), "lost")
        self.assert_finds(replace(WITHOUT_GROUP, stored=[A, OTHER, B, Record(0, 2, 14)]), "lost")
        self.assert_finds(replace(WITHOUT_GROUP, stored=[A, OTHER, C]), "lost", "gap")

    def test_duplicate_is_found(self) -> None:
        self.assert_finds(replace(WITHOUT_GROUP, stored=[*CORRECT.stored, Record(0, 3, 13)]), "stored twice")

    def test_reordering_is_found(self) -> None:
        swapped = [A, Record(0, 1, 13), Record(0, 2, 12)]
        self.assert_finds(History(swapped, [0], []), "reordered")
        self.assert_finds(History([], [3], swapped, has_retention=True), "reordered")

    def test_only_retention_may_remove_a_prefix(self) -> None:
        trimmed = replace(WITHOUT_GROUP, stored=[OTHER, C], starts=[2, 0])
        self.assert_finds(trimmed, "lost")
        self.assert_finds(replace(trimmed, has_retention=True))
        self.assert_finds(replace(trimmed, has_retention=True, stored=[OTHER]), "lost")
        self.assert_finds(replace(trimmed, has_retention=True, acknowledged=[A, Record(0, 0, 12)]), "lost")

    def test_wrong_delivery_to_the_group_is_found(self) -> None:
        self.assert_finds(replace(CORRECT, readings=[[A], [C], [OTHER]]), "never consumed")
        self.assert_finds(replace(CORRECT, readings=[[A, C, B], [OTHER]]), "consumed out of order")
        self.assert_finds(replace(CORRECT, readings=[[A, B, C], [OTHER, Record(1, 1, 14)]]), "consumed but not stored")

    def test_lower_offset_is_found_unless_it_is_concurrent(self) -> None:
        self.assert_finds(replace(CORRECT, commits=[*COMMITS, Commit(0, 1, 111, 115, "fetch")]), "offset went back")
        self.assert_finds(replace(CORRECT, commits=[*COMMITS, Commit(0, 1, 110, 140, "fetch")]))
