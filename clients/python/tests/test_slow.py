"""Slow disks, slow links and hung nodes: timeouts follow the observed latency, and failover stays fast."""

import unittest
from typing import Any
from unittest import mock

from fake_node import WELCOME, Node
from script import REFUSED, Script, advance
from test_connections import on_tasks, on_threads
from test_protocol import GET, frame

from holdfast_client import Code, OutcomeUnknown, Unavailable, _protocol
from holdfast_client import _messages as m
from holdfast_client._calls import Writes
from holdfast_client._frames import FrameReader
from holdfast_client._links import Link
from holdfast_client._sessions import SessionState, State

NO_LEADER = m.Error(Code.NOT_LEADER, m.Certainty.NOT_DONE, "no leader is known")


def status(node: int, role: m.Role, term: int, *peers: m.Peer) -> m.NodeStatus:
    return m.NodeStatus(node, 77, "test", role, term, None, 0, 0, 0, 0, 0, 0, 0, 0, 0, "test", False, 0, peers)


def put(script: Script, responses: Any) -> int:
    return script.play(Writes(script.core).put("city", "Bonn", None), responses)


class Timeouts(unittest.TestCase):
    def seconds_until_failure(self, script: Script) -> int:
        began = script.core.now
        self.assertRaises(Unavailable, put, script, iter(lambda: REFUSED, None))
        return round(script.core.now - began)

    def test_only_the_default_timeout_waits_longer_for_a_node_that_has_the_request(self) -> None:
        for client_timeout, call_timeout, seconds in ((None, None, 30), (5.0, None, 5), (None, 5.0, 5)):
            core = Script(timeout=client_timeout).core
            send = advance(Writes(core).put("city", "Bonn", call_timeout))
            self.assertEqual((send.until - core.now, send.connect_until - core.now), (seconds, 5))

    def test_default_timeout_follows_the_latency_of_writes_up_and_down(self) -> None:
        script = Script(timeout=None)
        self.assertEqual(self.seconds_until_failure(script), 5)
        put(script, [script.after(2, m.PutDone(9))])
        self.assertEqual(self.seconds_until_failure(script), 21)
        for _ in range(8):
            script.core.now += 10
            put(script, [m.PutDone(9)])
        self.assertEqual(self.seconds_until_failure(script), 5)

    def test_session_that_opens_late_counts_its_ttl_from_a_keep_alive(self) -> None:
        # Regression: a session whose opening took longer than its TTL was lost at once.
        script = Script(timeout=None)
        responses = [script.after(6, m.SessionOpened(5, 1, 5000)), m.SessionAlive(5000)]
        self.assertIs(script.play(SessionState.open(script.core, 5.0, "test", None), responses).state(), State.SAFE)

    @mock.patch.object(_protocol, "DEAD_SECONDS", 1.75)
    def test_ping_timeout_backs_off_after_a_timeout_and_returns(self) -> None:
        link = Link()

        def survives_pause(now: float) -> bool:
            state = _protocol.ConnectionState("a:1", "test", None, now, link=link)
            state.receive(frame(state.hello_id, WELCOME), now)
            state.send(GET, now)
            state.check(now + 0.25)
            state.check(now + 2.5)
            return state.ended is None

        self.assertEqual([survives_pause(now) for now in (0, 3, 6, 20)], [False, True, True, False])

    def test_connections_to_a_dead_node_time_out_together(self) -> None:
        link = Link()
        states = [_protocol.ConnectionState("a:1", "test", None, 0.0, link=link) for _ in range(3)]
        for state in states:
            state.receive(frame(state.hello_id, WELCOME), 0.0)
            state.send(GET, 0.0)
            state.check(1.0)
        with mock.patch.object(link.round_trip, "seconds", _protocol.DEAD_SECONDS):
            self.assertEqual({state.check_at() for state in states}, {1.0 + _protocol.DEAD_SECONDS})

    def test_slow_handshake_lengthens_the_ping_timeout(self) -> None:
        state = _protocol.ConnectionState("a:1", "test", None, 0.0)
        state.receive(frame(state.hello_id, WELCOME), 100.0)
        state.outgoing.clear()
        state.send(GET, 100.0)
        state.check(101.0)
        self.assertIsInstance(list(FrameReader(4096).receive(bytes(state.outgoing)))[-1].message, m.Ping)
        self.assertEqual(state.check_at(), 301.0)


class Failover(unittest.TestCase):
    def test_new_leader_is_found_within_50_ms_after_a_short_election(self) -> None:
        # Regression: the backoff grew to 0.3 s while the cluster elected a leader.
        for tenths in range(1, 5):
            script = Script()
            core, elected = script.core, script.core.now + tenths / 10
            put(script, (NO_LEADER if core.now < elected else m.PutDone(9) for _ in range(1000)))
            self.assertLessEqual(core.now - elected, 0.05)

    def test_node_that_declines_is_skipped_in_the_search_for_a_leader(self) -> None:
        script = Script()
        put(script, [m.Error(Code.UNAVAILABLE, m.Certainty.NOT_DONE, "this node is behind"), NO_LEADER, NO_LEADER, m.PutDone(9)])
        self.assertEqual([address for address, _ in script.sent], ["a:1", "b:1", "c:1", "b:1"])

    def test_write_leaves_a_hung_leader_as_soon_as_another_node_leads(self) -> None:
        # Regression: the client waited 2 s for a hung leader, although the cluster had replaced it after 0.3 s.
        hung, successor = Node(self, lambda request: None), Node(self, lambda request: None)
        hung.defaults = {m.Hello: WELCOME._replace(leader=m.Leader(WELCOME.node, hung.endpoint))}
        successor.defaults = {m.Hello: WELCOME._replace(node=2), m.Status: status(2, m.Role.LEADER, 5)}
        for call in (on_threads, on_tasks):
            with self.subTest(call.__name__), self.assertRaisesRegex(OutcomeUnknown, "another node is the leader"):
                call([hung.endpoint, successor.endpoint], "put", "city", "Bonn")

    def test_silent_follower_keeps_its_write_while_the_leader_is_unchanged(self) -> None:
        script = Script("a:1", "b:1")
        link = advance(Writes(script.core).put("city", "Bonn", None)).link
        for term, is_replaced in ((5, False), (6, True)):
            script.core._target = "a:1"
            script.core.look_for_leader("a:1")
            script.statuses = iter([status(2, m.Role.LEADER, term)])
            script.play(script.core.spawned.pop(), [])
            self.assertEqual((script.core._target, link.replaced_at == script.core.now), ("b:1", is_replaced))
