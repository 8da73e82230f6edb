"""The protocol state of one connection, driven with scripted bytes."""

import os
import unittest
from typing import Any

from fake_node import WELCOME
from support import (
    GOLDEN,
)

from holdfast_client import Code, Counter, HoldfastError, KeyRange, QuotaExceeded, Require
from holdfast_client import _messages as m
from holdfast_client._credentials import _login
from holdfast_client._frames import HEADER, FrameReader, encode_body, encode_frame
from holdfast_client._links import Link
from holdfast_client._protocol import DEAD_SECONDS, PING_SECONDS, ConnectionState
from holdfast_client._types import Consistency, Item
from holdfast_client.errors import error_of

GET = encode_body(m.Get(Consistency.LINEARIZABLE, "city"))
GOT = m.Got(9, None)


def frame(request_id: int, message: Any) -> bytes:
    return encode_frame(request_id, encode_body(message))


class ConnectionStates(unittest.TestCase):
    def setUp(self) -> None:
        self.state = ConnectionState("a:1", "test", None, 0.0)

    def handshake(self) -> None:
        self.state.receive(frame(self.state.hello_id, WELCOME), 0.0)
        self.assertEqual(self.state.responses.pop(self.state.hello_id), WELCOME)
        self.state.outgoing.clear()

    def assert_ended(self, request_id: int, code: Code, certainty: m.Certainty) -> None:
        answer = self.state.responses.pop(request_id)
        self.assertEqual((answer.code, answer.certainty), (code, certainty), answer.message)
        later = self.state.responses.pop(self.state.send(GET, 0.0))
        self.assertEqual((later.code, later.certainty), (code, m.Certainty.NOT_DONE))

    def test_hello_is_sent_first_with_the_client_name(self) -> None:
        (hello,) = FrameReader(4096).receive(bytes(self.state.outgoing))
        self.assertEqual(hello.message, m.Hello(10, 11, None, "test"))

    def test_reordered_and_fragmented_responses_match_their_requests(self) -> None:
        self.handshake()
        first, second = self.state.send(GET, 0.0), self.state.send(GET, 0.0)
        for byte in frame(second, GOT) + frame(first, GOT._replace(revision=10)):
            self.state.receive(bytes([byte]), 0.0)
        self.assertEqual(self.state.responses, {first: GOT._replace(revision=10), second: GOT})
        self.assertEqual(self.state.outstanding(), 0)

    def test_response_to_an_abandoned_request_is_dropped(self) -> None:
        self.handshake()
        given_up, other = self.state.send(GET, 0.0), self.state.send(GET, 0.0)
        self.state.forget(given_up)
        self.state.receive(frame(given_up, GOT) + frame(other, GOT), 0.0)
        self.assertEqual(self.state.responses, {other: GOT})

    def test_connection_that_breaks_leaves_every_request_unknown(self) -> None:
        self.handshake()
        request = self.state.send(GET, 0.0)
        self.state.receive(b"", 0.0)
        self.assert_ended(request, Code.UNAVAILABLE, m.Certainty.UNKNOWN)

    def test_failure_before_the_handshake_is_not_done(self) -> None:
        self.state.receive(b"", 0.0)
        self.assert_ended(self.state.hello_id, Code.UNAVAILABLE, m.Certainty.NOT_DONE)

    def test_clean_shutdown_fails_outstanding_requests_as_not_done(self) -> None:
        self.handshake()
        request = self.state.send(GET, 0.0)
        self.state.receive(frame(0, m.Error(Code.SHUTTING_DOWN, m.Certainty.NOT_DONE, "bye")), 0.0)
        self.state.receive(b"", 0.0)
        self.assert_ended(request, Code.SHUTTING_DOWN, m.Certainty.NOT_DONE)

    def test_silent_node_is_pinged_and_then_disconnected(self) -> None:
        self.handshake()
        request = self.state.send(GET, 0.0)
        self.state.outgoing.clear()
        self.state.check(PING_SECONDS / 2)
        self.assertFalse(self.state.outgoing)
        self.state.check(PING_SECONDS)
        (ping,) = FrameReader(0).receive(bytes(self.state.outgoing))
        self.assertEqual(type(ping.message), m.Ping)
        # A pong is enough to keep a long wait alive.
        self.state.receive(frame(ping.request_id, m.Pong()), PING_SECONDS)
        self.assertFalse(self.state.responses)
        # The client waits twice as long before its second ping as before its first.
        self.state.check(3 * PING_SECONDS)
        self.state.check(3 * PING_SECONDS + DEAD_SECONDS / 2)
        self.assertIsNone(self.state.ended)
        self.state.check(3 * PING_SECONDS + DEAD_SECONDS)
        self.assert_ended(request, Code.UNAVAILABLE, m.Certainty.UNKNOWN)

    def test_write_stays_on_a_silent_connection_while_other_requests_fail(self) -> None:
        # Regression: the ping timeout ended the connection, so a pause of 2 s gave a write an unknown outcome.
        self.handshake()
        put = encode_body(m.Put(m.NO_SESSION, "city", "Bonn"))
        read, first, second = (self.state.send(request, 0.0) for request in (GET, put, put))
        self.state.staying = lambda time: (first, second) if time < 10 * DEAD_SECONDS else ()
        for time in (PING_SECONDS, 2 * DEAD_SECONDS, 4 * DEAD_SECONDS):
            self.state.check(time)
        self.assertEqual(self.state.responses.pop(read).certainty, m.Certainty.UNKNOWN)
        self.assertEqual(self.state.responses.pop(self.state.send(put, 4 * DEAD_SECONDS)).certainty, m.Certainty.NOT_DONE)
        self.assertFalse(self.state.has_capacity(0))
        self.state.receive(frame(read, m.Got(9, None)) + frame(first, m.PutDone(9)), 5 * DEAD_SECONDS)
        self.assertEqual(self.state.responses, {first: m.PutDone(9)})
        del self.state.responses[first]
        for time in (6 * DEAD_SECONDS, 20 * DEAD_SECONDS):
            self.state.check(time)
        self.assert_ended(second, Code.UNAVAILABLE, m.Certainty.UNKNOWN)

    def test_invalid_frame_leaves_the_outstanding_requests_unknown(self) -> None:
        # Regression: the certainty of the invalid frame was reported for the earlier writes too.
        self.handshake()
        request = self.state.send(GET, 0.0)
        self.state.receive(frame(0, m.Error(Code.BAD_FRAME, m.Certainty.NOT_DONE, "wrong checksum")), 0.0)
        self.assert_ended(request, Code.BAD_FRAME, m.Certainty.UNKNOWN)

    def test_refused_jwt_is_retried_for_a_minute_after_a_login(self) -> None:
        # Regression: calls failed for good if the issuer's new key reached the nodes after the new token.
        def greet(link: Link, token: str, reply: Any, now: float) -> Any:
            state = ConnectionState("a:1", "test", None, now, _login(None, None, token, reread=False), link)
            state.receive(frame(state.hello_id, reply), now)
            return state.responses[state.hello_id]

        final, expired = (m.Error(code, m.Certainty.NOT_DONE, "no") for code in (Code.UNAUTHENTICATED, Code.UNAVAILABLE))
        for token, retried in (("eyJh.eyJz.c2ln", expired), ("secret", final)):
            link = Link()
            self.assertEqual(greet(link, token, final, 0.0), final)
            for start in (1000.0, 2000.0):
                greet(link, token, WELCOME, start - 500)
                replies = [greet(link, token, reply, start + late) for reply, late in ((expired, 0), (final, 59), (final, 61))]
                self.assertEqual(replies, [expired, retried, final])

    def test_idle_connection_is_not_pinged(self) -> None:
        self.handshake()
        self.state.check(1e6)
        self.assertFalse(self.state.outgoing)

    def test_silence_counts_from_the_request_after_an_idle_hour(self) -> None:
        self.handshake()
        self.state.send(GET, 3600.0)
        self.state.outgoing.clear()
        self.state.check(3600.0 + PING_SECONDS / 2)
        self.assertFalse(self.state.outgoing)
        # Even if the client checks late, the node gets its full timeout from the time of the ping.
        self.state.check(3600.0 + 2 * DEAD_SECONDS)
        self.state.check(3600.0 + 2 * DEAD_SECONDS)
        self.assertTrue(self.state.outgoing)
        self.assertIsNone(self.state.ended)

    def test_requests_may_fill_the_window_except_for_a_ping(self) -> None:
        # Regression: the client used half of the window, and opened twice as many connections as it needed.
        self.handshake()
        limit = WELCOME.inflight_requests_max
        self.assertTrue(self.state.has_capacity(0, 2 * limit))
        self.state.send_all([GET] * (limit - 3), 0.0)
        room = [self.state.has_capacity(unsent, count) for unsent, count in ((0, 2), (1, 1), (0, 3), (2, 1))]
        self.assertEqual(room, [True, True, False, False])

    def test_oversized_request_is_not_sent(self) -> None:
        self.handshake()
        answer = self.state.responses.pop(self.state.send(encode_body(m.Put(m.NO_SESSION, "k", b"x" * (2 << 20))), 0.0))
        self.assertEqual((answer.code, answer.certainty), (Code.TOO_LARGE, m.Certainty.NOT_DONE))
        self.assertFalse(self.state.outgoing)

    def test_value_above_the_limit_of_the_node_is_readable(self) -> None:
        """Regression: once an operator had lowered the value limit, the client failed on the larger values that the cluster stored."""
        self.handshake()
        request_id, got = self.state.send(GET, 0.0), m.Got(9, Item(2, 2, 1, 0, b"x" * (8 << 20)))
        self.state.receive(frame(request_id, got), 0.0)
        self.assertIsNone(self.state.ended)
        self.assertTrue(self.state.responses.pop(request_id) == got)

    def test_request_of_version_11_is_not_sent_to_a_node_of_version_10(self) -> None:
        self.state.receive(frame(self.state.hello_id, WELCOME._replace(version=10)), 0.0)
        self.state.outgoing.clear()
        for request in (m.LogProducers("log", KeyRange.all()), m.Transaction(m.NO_SESSION, [Require(Counter("stock") > 0)])):
            answer = self.state.responses.pop(self.state.send(encode_body(request), 0.0))
            self.assertEqual(answer.code, Code.UNSUPPORTED_VERSION)
        self.assertFalse(self.state.outgoing)
        self.state.send(GET, 0.0)
        self.assertTrue(self.state.outgoing)

    def test_bad_frames_end_the_connection(self) -> None:
        good = frame(2, GOT)
        longest = HEADER.pack(b"HFD", 1, 0, 0xFFFFFFFF, 0xA0, 0, 0, 2)
        trailing = bytearray(frame(2, m.Error(1, m.Certainty.NOT_DONE, "")))
        trailing[12] = m.kind_of(m.Got)
        bad = {
            "another protocol": b"HTTP/1.1 400 Bad Request\r\n\r\n",
            "a length beyond the limit, before its body": longest,
            "a flipped bit": good[:-1] + bytes([good[-1] ^ 1]),
            "a request that was never made": frame(9, GOT),
            "a second welcome": frame(2, WELCOME),
        }
        for name, data in bad.items():
            with self.subTest(name):
                self.setUp()
                self.handshake()
                request = self.state.send(GET, 0.0)
                self.state.receive(data, 0.0)
                self.assert_ended(request, Code.BAD_FRAME, m.Certainty.UNKNOWN)

    def test_every_flipped_byte_of_every_golden_file_is_detected(self) -> None:
        for name in sorted(os.listdir(GOLDEN)):
            with open(os.path.join(GOLDEN, name), "rb") as file:
                golden = file.read()
            for place in range(len(golden)):
                damaged = golden[:place] + bytes([golden[place] ^ 0x55]) + golden[place + 1 :]
                try:
                    # A corrupted length that is still within the limit makes the reader wait for more bytes.
                    self.assertEqual(list(FrameReader(4096).receive(damaged)), [], f"{name}, byte {place}")
                except ValueError:
                    pass


class Errors(unittest.TestCase):
    def test_only_a_quota_error_raises_quota_exceeded(self) -> None:
        for message, kind in [("quota exceeded: prefix `t/` uses 1 of 1 keys", QuotaExceeded), ("the disk is full", HoldfastError)]:
            self.assertIs(type(error_of(m.Error(Code.RESOURCE_EXHAUSTED, m.Certainty.NOT_DONE, message))), kind)
