"""Routing and retries: which requests are resent, to which node, and which error the caller gets."""

import itertools
import unittest

from script import BROKEN, REFUSED, Script

from holdfast_client import Code, ConditionFailed, HoldfastError, OutcomeUnknown, Unavailable, WrongCluster
from holdfast_client import _messages as m
from holdfast_client._calls import RangeStream, Reads, Writes
from holdfast_client._steps import Rejected, Unreachable
from holdfast_client._types import EVERYTHING, Consistency, Item, KeyRange, Order, RangeItem

ITEM = Item(2, 9, 3, 0, b"Bonn")
NO_CONNECTION = Unreachable(Code.TIMEOUT, m.Certainty.NOT_DONE, "no connection in time")
OTHER_CLUSTER = Rejected(Code.WRONG_CLUSTER, m.Certainty.NOT_DONE, "this is cluster 78")


def refusal(code: Code, certainty: m.Certainty = m.Certainty.NOT_DONE, leader: str = "", retry_after_ms: int = 0) -> m.Error:
    return m.Error(code, certainty, code.name, m.Leader(7, leader) if leader else None, retry_after_ms or None)


class Retries(unittest.TestCase):
    def setUp(self) -> None:
        self.script = Script()
        self.reads, self.writes = Reads(self.script.core), Writes(self.script.core)

    def put(self, *responses: object) -> int:
        return self.script.play(self.writes.put("city", "Bonn", None), responses)

    def test_client_follows_a_redirect_and_stays_with_the_leader(self) -> None:
        self.assertEqual(self.put(refusal(Code.NOT_LEADER, leader="d:1"), m.PutDone(9)), 9)
        self.assertEqual(self.put(m.PutDone(10)), 10)
        self.assertEqual([address for address, _ in self.script.sent], ["a:1", "d:1", "d:1"])

    def test_follower_forwards_if_the_leader_is_unreachable(self) -> None:
        refused = refusal(Code.NOT_LEADER, leader="d:1")
        self.assertEqual(self.put(refused, REFUSED, refused, m.PutDone(9)), 9)
        self.assertEqual(self.put(m.PutDone(10)), 10)
        relaying = self.script.sent[2][0]
        self.assertEqual([address for address, _ in self.script.sent], ["a:1", "d:1", relaying, relaying, relaying])
        self.assertEqual(self.script.forwardable, [False, False, False, True, True])

    def test_follower_behind_the_leaders_advertised_address_forwards(self) -> None:
        # Regression: behind a load balancer, the client retried at the same follower until the timeout and never asked it to forward.
        self.assertEqual(self.put(refusal(Code.NOT_LEADER, leader="a:1"), m.PutDone(9)), 9)
        self.assertEqual([address for address, _ in self.script.sent], ["a:1", "a:1"])
        self.assertEqual(self.script.forwardable, [False, True])

    def test_followers_that_redirect_to_each_other_forward(self) -> None:
        # Regression: the advertised addresses led to the wrong nodes, and the client followed their redirects in a loop.
        self.put(refusal(Code.NOT_LEADER, leader="b:1"), refusal(Code.NOT_LEADER, leader="a:1"), m.PutDone(9))
        self.assertEqual(self.script.forwardable, [False, False, True])

    def test_follower_forwards_if_the_leaders_address_rejects_the_client(self) -> None:
        # Regression: the client used forwarding only if the leader refused the connection. It did not if the leader's certificate
        # lacked the advertised address.
        for code in (Code.UNAUTHENTICATED, Code.WRONG_CLUSTER, Code.UNSUPPORTED_VERSION):
            with self.subTest(code.name):
                self.setUp()
                redirect = refusal(Code.NOT_LEADER, leader="d:1")
                self.assertEqual(self.put(redirect, Rejected(*refusal(code)), redirect, m.PutDone(9)), 9)
                self.assertEqual(self.script.forwardable, [False, False, False, True])

    def test_rejected_login_is_reported_although_a_node_is_down(self) -> None:
        # Regression: a revoked token ended in a timeout unless every node had rejected it.
        with self.assertRaises(HoldfastError) as caught:
            self.put(Rejected(Code.UNAUTHENTICATED, m.Certainty.NOT_DONE, "unknown token"), self.script.after(5, NO_CONNECTION))
        self.assertEqual(caught.exception.code, Code.UNAUTHENTICATED)

    def test_next_call_avoids_a_leader_that_did_not_accept_a_connection_in_time(self) -> None:
        # Regression: every call with a short timeout spent its whole timeout trying to connect to the unreachable leader.
        redirect = refusal(Code.NOT_LEADER, leader="d:1")
        self.assertRaises(Unavailable, self.put, redirect, self.script.after(5, NO_CONNECTION))
        self.put(redirect, m.PutDone(9))
        self.assertEqual(self.script.forwardable[2:], [False, True])

    def test_write_that_was_not_done_is_sent_to_every_node_until_the_timeout(self) -> None:
        with self.assertRaises(Unavailable) as caught:
            self.script.play(self.writes.put("city", "Bonn", 2.0), iter(lambda: REFUSED, None))
        self.assertEqual(caught.exception.certainty, m.Certainty.NOT_DONE)
        self.assertEqual(caught.exception.code, Code.TIMEOUT)
        self.assertIn("connection refused", str(caught.exception))
        self.assertAlmostEqual(self.script.core.now, 1002.0)
        self.assertEqual({address for address, _ in self.script.sent}, {"a:1", "b:1", "c:1"})

    def test_write_without_a_session_is_never_sent_again_when_its_answer_is_lost(self) -> None:
        with self.assertRaises(OutcomeUnknown) as caught:
            self.put(BROKEN)
        self.assertEqual(caught.exception.certainty, m.Certainty.UNKNOWN)

    def test_addresses_of_the_other_nodes_are_requested_again_after_a_failure(self) -> None:
        # Regression: after one lost status reply, a client with a single endpoint never learned the others and could not fail
        # over.
        self.script.statuses = iter([BROKEN, BROKEN])
        self.put(m.PutDone(9))
        self.put(m.PutDone(10))
        self.assertEqual(list(self.script.statuses), [])

    def test_write_with_a_zero_timeout_is_not_sent(self) -> None:
        with self.assertRaises(Unavailable):
            self.script.play(self.writes.put("city", "Bonn", 0), [])

    def test_read_is_sent_again_when_its_answer_is_lost(self) -> None:
        get = self.reads.get("city", 0, Consistency.LINEARIZABLE, None)
        self.assertEqual(self.script.play(get, [BROKEN, BROKEN, m.Got(9, ITEM)]), ITEM)

    def test_failed_read_is_unavailable_rather_than_unknown(self) -> None:
        with self.assertRaises(Unavailable):
            self.script.play(self.reads.get("city", 0, Consistency.LINEARIZABLE, 1.0), iter(lambda: BROKEN, None))

    def test_retry_waits_for_retry_after(self) -> None:
        self.put(refusal(Code.TOO_MANY_REQUESTS, retry_after_ms=1500), m.PutDone(9))
        self.assertGreaterEqual(self.script.core.now, 1001.5)
        self.assertEqual([address for address, _ in self.script.sent], ["a:1", "a:1"])

    def test_unknown_error_code_is_final_and_keeps_its_certainty(self) -> None:
        for certainty, kind in ((m.Certainty.NOT_DONE, HoldfastError), (m.Certainty.UNKNOWN, OutcomeUnknown)):
            with self.assertRaises(HoldfastError) as caught:
                self.put(m.Error(999, certainty, "something new"))
            self.assertIs(type(caught.exception), kind)
            self.assertEqual(caught.exception.code, 999)

    def test_wrong_cluster_is_final_only_if_every_node_reports_it(self) -> None:
        foreign = refusal(Code.WRONG_CLUSTER)
        self.assertEqual(self.put(foreign, m.PutDone(9)), 9)
        self.script = Script("a:1", "b:1")
        with self.assertRaises(HoldfastError) as caught:
            self.script.play(Writes(self.script.core).put("city", "Bonn", None), [foreign, foreign])
        self.assertEqual(caught.exception.code, Code.WRONG_CLUSTER)

    def test_new_cluster_is_reported_although_a_node_is_down(self) -> None:
        # Regression: after a disaster recovery, every call raised `Unavailable`, which asks for a retry.
        with self.assertRaisesRegex(WrongCluster, "a:1: this is cluster 78"):
            self.put(OTHER_CLUSTER, self.script.after(5, NO_CONNECTION))
        with self.assertRaises(WrongCluster, msg="a call that reaches only a lost node") as caught:
            self.put(self.script.after(5, NO_CONNECTION))
        self.assertNotIsInstance(caught.exception, (Unavailable, TimeoutError))

    def test_other_cluster_is_not_reported_while_the_own_cluster_answers(self) -> None:
        with self.assertRaisesRegex(Unavailable, "this is cluster 78.*b:1: NOT_LEADER.*c:1: no connection"):
            self.put(OTHER_CLUSTER, refusal(Code.NOT_LEADER), self.script.after(5, NO_CONNECTION))
        self.put(m.PutDone(9))
        self.assertRaises(Unavailable, self.put, self.script.after(5, NO_CONNECTION))

    def test_new_cluster_keeps_the_outcome_of_an_earlier_attempt_unknown(self) -> None:
        session = self.script.open_session()
        with self.assertRaises(OutcomeUnknown) as caught:
            self.script.play(session.put("city", "Bonn", None), itertools.chain([BROKEN, OTHER_CLUSTER], itertools.repeat(NO_CONNECTION)))
        self.assertEqual(caught.exception.code, Code.WRONG_CLUSTER)

    def test_failed_condition_settles_the_outcome_of_an_earlier_attempt(self) -> None:
        put = self.script.open_session().put("city", "Bonn", None)
        self.assertRaises(ConditionFailed, self.script.play, put, [BROKEN, refusal(Code.CONDITION_FAILED)])

    def test_applied_write_is_not_sent_again_after_a_retryable_error(self) -> None:
        with self.assertRaises(HoldfastError) as caught:
            self.put(refusal(Code.UNAVAILABLE, m.Certainty.DONE))
        self.assertEqual(caught.exception.certainty, m.Certainty.DONE)

    def test_unexpected_response_type_is_an_internal_error(self) -> None:
        with self.assertRaises(OutcomeUnknown) as caught:
            self.put(m.Pong())
        self.assertEqual(caught.exception.code, Code.INTERNAL)

    def test_failed_condition_is_certainly_not_done(self) -> None:
        with self.assertRaises(ConditionFailed) as caught:
            self.put(refusal(Code.CONDITION_FAILED))
        self.assertEqual(caught.exception.certainty, m.Certainty.NOT_DONE)


class Pages(unittest.TestCase):
    def test_later_pages_are_read_at_the_revision_of_the_first(self) -> None:
        script = Script()
        scan = m.Scan(Consistency.LINEARIZABLE, 0, KeyRange.prefix("k"), Order.ASCENDING, 3, False, EVERYTHING)
        stream = RangeStream(script.core, None, scan)
        first = m.RangePage(9, True, (RangeItem(b"k1", ITEM), RangeItem(b"k2", ITEM)))
        self.assertTrue(script.play(stream.fetch(), [first]))
        with self.assertRaises(Unavailable):
            script.play(stream.fetch(), iter(lambda: BROKEN, None))
        self.assertTrue(script.play(stream.fetch(), [m.RangePage(9, True, (RangeItem(b"k3", ITEM),))]))
        self.assertFalse(script.play(stream.fetch(), []))
        self.assertEqual([item.key for item in stream.ready], [b"k1", b"k2", b"k3"])
        self.assertEqual(script.messages()[-1], scan._replace(revision=9, keys=KeyRange(b"k2\0", b"l"), limit=1))

    def test_prefix_range_ends_at_the_next_prefix(self) -> None:
        self.assertEqual(KeyRange.prefix("user/"), (b"user/", b"user0"))
        self.assertEqual(KeyRange.prefix(b"a\xff\xff"), (b"a\xff\xff", b"b"))
        self.assertEqual(KeyRange.prefix(b"\xff"), (b"\xff", None))
        self.assertEqual(KeyRange.prefix(""), (b"", None))
