"""The checker of the fault suite accepts a correct history, and finds each kind of falsification."""

import unittest
from dataclasses import replace

from interop.kafka.history import Commit, History, Record, Scan

A, B, C, OTHER = Record(0, 0, 10), Record(0, 1, 12), Record(0, 2, 13), Record(1, 0, 11)
COMMITS = [Commit(0, 2, 100, 110, "commit"), Commit(1, 1, 111, 112, "commit"), Commit(0, 2, 120, 130, "fetch")]
# The group reads C twice, which a rebalance before a commit allows.
CORRECT = History([A, OTHER, B, C], [0, 0], [A, OTHER, B, C], readings=[[A, B, C], [OTHER], [C]], commits=COMMITS)
WITHOUT_GROUP = replace(CORRECT, readings=None)
# Y2 and X4 replace Y0 and X1, and Z3 is the only record of its key.
Y0, X1, Y2, Z3, X4 = WRITTEN = [Record(0, offset, 10 + offset, key) for offset, key in enumerate("yxyzx")]
COMPACTED = History([Y2, Z3, X4], [0], WRITTEN, has_compaction=True, scans=[Scan([Y0, X1, Y2], [3]), Scan([X1, Y2, Z3], [4])])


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

    def test_duplicate_is_found_after_its_removal(self) -> None:
        shifted = [Y0, X1, Y2, Z3, X4._replace(offset=5)]
        self.assert_finds(History([], [6], shifted, has_retention=True), "stored twice")
        self.assert_finds(History(shifted[2:], [0], shifted, has_compaction=True), "stored twice")

    def test_compaction_may_remove_any_replaced_record(self) -> None:
        self.assert_finds(COMPACTED)
        self.assert_finds(replace(COMPACTED, stored=[Y0, Y2, Z3, X4]))

    def test_compaction_must_keep_the_last_record_of_each_key_at_its_offset(self) -> None:
        self.assert_finds(replace(COMPACTED, stored=[Y2, X4]), "lost")
        self.assert_finds(replace(COMPACTED, stored=[X1, Y2, Z3]), "lost")
        self.assert_finds(replace(COMPACTED, stored=[Y2._replace(offset=0), Z3, X4]), "lost", "not acknowledged")
        self.assert_finds(replace(COMPACTED, stored=[Y2, Z3._replace(key="y"), X4]), "lost", "not acknowledged")

    def test_compaction_must_keep_the_order(self) -> None:
        self.assert_finds(replace(COMPACTED, stored=[Z3, Y2, X4]), "reordered")
        self.assert_finds(replace(COMPACTED, stored=[Y2, Z3, Z3, X4]), "reordered", "stored twice")

    def test_scan_finds_what_later_compaction_hides(self) -> None:
        self.assert_finds(replace(COMPACTED, scans=[Scan([Y2, Z3], [4])]), "lost")
        self.assert_finds(replace(COMPACTED, scans=[Scan([X1, Y0], [2])]), "reordered")
        self.assert_finds(replace(COMPACTED, scans=[Scan([Y0._replace(value=9), X1, Y2], [3])]), "not acknowledged")

    def test_missing_compaction_is_found(self) -> None:
        self.assert_finds(replace(COMPACTED, stored=WRITTEN), "not compacted")

    def test_group_may_skip_only_removed_records(self) -> None:
        for history in (COMPACTED, History([Y2, Z3, X4], [2], WRITTEN, has_retention=True)):
            self.assert_finds(replace(history, readings=[[Y0, Y2, Z3, X4]]))
            self.assert_finds(replace(history, readings=[[Y0, Y2, X4], [Z3]]), "consumed out of order")
            self.assert_finds(replace(history, readings=[[X1, Y0, Y2, Z3, X4]]), "consumed out of order")
            self.assert_finds(replace(history, readings=[[Y0._replace(value=9), Y2, Z3, X4]]), "consumed but not stored")
            self.assert_finds(replace(history, readings=[[Y0, Y2, Z3]]), "never consumed")

    def test_lower_offset_is_found_unless_it_is_concurrent(self) -> None:
        self.assert_finds(replace(CORRECT, commits=[*COMMITS, Commit(0, 1, 111, 115, "fetch")]), "offset went back")
        self.assert_finds(replace(CORRECT, commits=[*COMMITS, Commit(0, 1, 110, 140, "fetch")]))
