"""Optimistic transactions after errors, and conditional writes with a TTL."""

import itertools
import unittest
from typing import Any

from script import BROKEN, REFUSED, Script, advance
from support import (
    ClusterTest,
)

from holdfast_client import Code, Compacted, HoldfastError, Item, OutcomeUnknown, Put, Require, Unavailable
from holdfast_client import _messages as m
from holdfast_client._calls import Writes
from holdfast_client._optimistic import OptimisticTxnState

STORED = m.TransactionDone(10, ())
CONFLICT = m.Error(Code.CONDITION_FAILED, m.Certainty.NOT_DONE, "changed")
HUNDRED = m.Got(9, Item(2, 9, 3, 0, b"100"))


class Errors(unittest.TestCase):
    """Each test starts with an optimistic transaction that has read 100 from the key `sum` and buffered a write of 90."""

    def setUp(self) -> None:
        self.script = Script()
        self.draft = OptimisticTxnState(self.script.core, Writes(self.script.core), None)
        self.script.play(self.draft.get("sum"), [HUNDRED])
        self.draft.write("sum", "90")

    def fail_unavailable(self, flow: Any) -> None:
        self.assertRaises(Unavailable, self.script.play, flow, itertools.repeat(REFUSED))

    def test_loop_that_restarts_after_a_failed_commit_reads_the_stored_value(self) -> None:
        # Regression: the transaction kept its writes, so the documented retry subtracted twice.
        self.fail_unavailable(self.draft.commit())
        self.assertEqual(self.script.play(self.draft.get("sum"), [HUNDRED]), b"100")

    def test_repeated_commit_sends_the_same_transaction(self) -> None:
        self.fail_unavailable(self.draft.commit())
        first = self.script.messages()[-1]
        self.assertTrue(self.script.play(self.draft.commit(), [STORED]))
        self.assertEqual(self.script.messages()[-1], first)

    def test_conflict_of_a_repeated_commit_is_unknown_if_the_first_may_be_stored(self) -> None:
        # Regression: a resent commit conflicted with its own first attempt and returned False. The application's retry loop then
        # applied the change twice.
        self.assertRaises(OutcomeUnknown, self.script.play, self.draft.commit(), [BROKEN])
        self.assertRaises(OutcomeUnknown, self.script.play, self.draft.commit(), [CONFLICT])
        self.draft.write("sum", "80")
        self.assertFalse(self.script.play(self.draft.commit(), [CONFLICT]))

    def test_conflict_of_a_repeated_commit_is_certain_if_the_first_was_not_stored(self) -> None:
        self.fail_unavailable(self.draft.commit())
        self.assertFalse(self.script.play(self.draft.commit(), [CONFLICT]))

    def test_refused_retry_leaves_a_commit_unknown(self) -> None:
        for answer in (BROKEN, m.Error(Code.RESOURCE_EXHAUSTED, m.Certainty.NOT_DONE, "full"), CONFLICT):
            self.assertRaises(OutcomeUnknown, self.script.play, self.draft.commit(), [answer])

    def test_interrupted_commit_may_be_stored(self) -> None:
        commit = self.draft.commit()
        advance(commit)
        commit.close()
        self.assertRaises(OutcomeUnknown, self.script.play, self.draft.commit(), [CONFLICT])

    def test_stored_commit_is_not_sent_again(self) -> None:
        self.assertTrue(self.script.play(self.draft.commit(), [STORED]))
        self.assertTrue(self.script.play(self.draft.commit(), []))

    def test_read_discards_a_failed_commit(self) -> None:
        page = m.RangePage(revision=9, more=False, items=())
        reads: list[tuple[Any, Any]] = [(self.draft.get, HUNDRED), (self.draft.range, page)]
        for read, answer in reads:
            self.draft.write("sum", "90")
            self.fail_unavailable(self.draft.commit())
            self.script.play(read("sum"), [answer])
            self.assertTrue(self.script.play(self.draft.commit(), []))

    def test_interrupted_range_discards_the_round(self) -> None:
        read = self.draft.range("other")
        advance(read)
        read.close()
        self.assertFalse(self.script.play(self.draft.commit(), []))

    def test_failed_read_discards_the_round(self) -> None:
        # Regression: a loop that restarted after a failed read still saw the buffered writes of its aborted attempt.
        self.fail_unavailable(self.draft.get("other"))
        self.assertEqual(self.script.play(self.draft.get("sum"), [HUNDRED]), b"100")
        self.draft.write("other", "10")
        self.assertFalse(self.script.play(self.draft.commit(), []))

    def test_read_after_compacted_uses_the_newest_revision(self) -> None:
        # Regression: the transaction kept its compacted revision, so every retry failed.
        compacted = m.Error(Code.COMPACTED, m.Certainty.NOT_DONE, "gone")
        for _ in ("with a buffered write", "without one"):
            self.assertRaises(Compacted, self.script.play, self.draft.get("other"), [compacted])
            self.script.play(self.draft.get("other"), [HUNDRED])
            self.assertEqual(self.script.messages()[-1].revision, 0)

    def test_commit_that_was_stored_succeeds_although_its_results_were_compacted(self) -> None:
        # Regression: the commit raised Compacted, and callers applied the change again.
        self.assertTrue(self.script.play(self.draft.commit(), [m.Error(Code.COMPACTED, m.Certainty.DONE, "gone")]))
        self.assertEqual([type(operation) for operation in self.script.messages()[-1].operations], [Require, Put])


class Ttls(ClusterTest):
    def expires(self) -> bool:
        item = self.client.get("lease")
        return item is not None and item.expires is not None

    def test_optimistic_txn_puts_a_key_with_a_ttl(self) -> None:
        draft = self.client.draft()
        draft.put("lease", "a", ttl=600)
        self.assertEqual(draft.get("lease"), b"a")
        self.assertTrue(draft.commit())
        self.assertTrue(self.expires())

    def test_compare_and_set_with_a_ttl_has_the_same_results_as_without(self) -> None:
        created = self.client.compare_and_set("lease", None, "a", ttl=600)
        self.assertEqual(created, (created.revision, True, created.revision))
        for expected in (None, "b", created.revision + 1):
            self.assertEqual(self.client.compare_and_set("lease", expected, "c", ttl=600)[1:], (False, created.revision))
        self.assertTrue(self.client.compare_and_set("lease", created.revision, "b", ttl=600))
        self.assertTrue(self.client.compare_and_set("lease", "b", "c", ttl=600))
        self.assertTrue(self.expires())
        self.assertRaisesRegex(HoldfastError, "delete", self.client.compare_and_set, "lease", "c", None, ttl=600)
