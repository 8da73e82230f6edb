"""The protocol state of one connection, driven with scripted bytes."""

from __future__ import annotations

import os
import unittest
from typing import Any

from support import GOLDEN

from holdfast_client import Code
from holdfast_client import _messages as m
from holdfast_client._conversation import DEAD_SECONDS, QUIET_SECONDS, Conversation
from holdfast_client._frames import HEADER, FrameReader, encode_body, encode_frame
from holdfast_client._types import Consistency

WELCOME = m.Welcome(3, 77, 1, None, 4096, 1 << 20, 4096, 1 << 24)
GET = encode_body(m.Get(Consistency.LINEARIZABLE, "city"))
GOT = m.Got(9, None)


def frame(request_id: int, message: Any) -> bytes:
    return encode_frame(request_id, encode_body(message))


class Conversations(unittest.TestCase):
    def setUp(self) -> None:
        self.talk = Conversation("a:1", "test", None, 0.0)

    def greet(self) -> None:
        self.talk.receive(frame(self.talk.greeting_id, WELCOME), 0.0)
        self.assertEqual(self.talk.answers.pop(self.talk.greeting_id), WELCOME)
        self.talk.outgoing.clear()

    def assert_ended(self, request_id: int, code: Code, certainty: m.Certainty) -> None:
        answer = self.talk.answers.pop(request_id)
        self.assertEqual((answer.code, answer.certainty), (code, certainty), answer.message)
        later = self.talk.answers.pop(self.talk.ask(GET, 0.0))
        self.assertEqual((later.code, later.certainty), (code, m.Certainty.NOT_DONE))

    def test_hello_comes_first_and_says_who_asks(self) -> None:
        (hello,) = FrameReader(4096).receive(bytes(self.talk.outgoing))
        self.assertEqual(hello.message, m.Hello(1, 3, None, "test"))

    def test_answers_find_their_requests_in_any_order_and_in_any_pieces(self) -> None:
        self.greet()
        first, second = self.talk.ask(GET, 0.0), self.talk.ask(GET, 0.0)
        for byte in frame(second, GOT) + frame(first, GOT._replace(revision=10)):
            self.talk.receive(bytes([byte]), 0.0)
        self.assertEqual(self.talk.answers, {first: GOT._replace(revision=10), second: GOT})
        self.assertEqual(self.talk.owed(), 0)

    def test_answer_that_nobody_waits_for_is_dropped(self) -> None:
        self.greet()
        given_up, other = self.talk.ask(GET, 0.0), self.talk.ask(GET, 0.0)
        self.talk.forget(given_up)
        self.talk.receive(frame(given_up, GOT) + frame(other, GOT), 0.0)
        self.assertEqual(self.talk.answers, {other: GOT})

    def test_connection_that_breaks_leaves_every_request_unknown(self) -> None:
        self.greet()
        request = self.talk.ask(GET, 0.0)
        self.talk.receive(b"", 0.0)
        self.assert_ended(request, Code.UNAVAILABLE, m.Certainty.UNKNOWN)

    def test_connection_that_breaks_before_the_greeting_has_done_nothing(self) -> None:
        self.talk.receive(b"", 0.0)
        self.assert_ended(self.talk.greeting_id, Code.UNAVAILABLE, m.Certainty.NOT_DONE)

    def test_node_that_stops_cleanly_has_done_nothing_that_it_has_not_answered(self) -> None:
        self.greet()
        request = self.talk.ask(GET, 0.0)
        self.talk.receive(frame(0, m.Error(Code.SHUTTING_DOWN, m.Certainty.NOT_DONE, "bye")), 0.0)
        self.talk.receive(b"", 0.0)
        self.assert_ended(request, Code.SHUTTING_DOWN, m.Certainty.NOT_DONE)

    def test_silent_node_is_asked_whether_it_is_there_and_then_given_up(self) -> None:
        self.greet()
        request = self.talk.ask(GET, 0.0)
        self.talk.outgoing.clear()
        self.talk.check(QUIET_SECONDS / 2)
        self.assertFalse(self.talk.outgoing)
        self.talk.check(QUIET_SECONDS)
        (ping,) = FrameReader(0).receive(bytes(self.talk.outgoing))
        self.assertEqual(type(ping.message), m.Ping)
        # A pong is enough to keep a long wait alive.
        self.talk.receive(frame(ping.request_id, m.Pong()), QUIET_SECONDS)
        self.assertFalse(self.talk.answers)
        # The next ping comes after twice the interval.
        self.talk.check(3 * QUIET_SECONDS)
        self.talk.check(3 * QUIET_SECONDS + DEAD_SECONDS / 2)
        self.assertIsNone(self.talk.ended)
        self.talk.check(3 * QUIET_SECONDS + DEAD_SECONDS)
        self.assert_ended(request, Code.UNAVAILABLE, m.Certainty.UNKNOWN)

    def test_node_that_owes_nothing_may_be_silent(self) -> None:
        self.greet()
        self.talk.check(1e6)
        self.assertFalse(self.talk.outgoing)

    def test_silence_counts_from_the_request_after_an_idle_hour(self) -> None:
        self.greet()
        self.talk.ask(GET, 3600.0)
        self.talk.outgoing.clear()
        self.talk.check(3600.0 + QUIET_SECONDS / 2)
        self.assertFalse(self.talk.outgoing)
        # Even if the client checks late, the node gets its full timeout from the time of the ping.
        self.talk.check(3600.0 + 2 * DEAD_SECONDS)
        self.talk.check(3600.0 + 2 * DEAD_SECONDS)
        self.assertTrue(self.talk.outgoing)
        self.assertIsNone(self.talk.ended)

    def test_request_that_the_node_would_not_take_is_not_sent(self) -> None:
        self.greet()
        answer = self.talk.answers.pop(self.talk.ask(encode_body(m.Put(m.NO_SESSION, "k", b"x" * (2 << 20))), 0.0))
        self.assertEqual((answer.code, answer.certainty), (Code.TOO_LARGE, m.Certainty.NOT_DONE))
        self.assertFalse(self.talk.outgoing)

    def test_node_of_an_older_release_is_not_asked_what_it_does_not_know(self) -> None:
        self.talk.receive(frame(self.talk.greeting_id, WELCOME._replace(version=1)), 0.0)
        self.talk.outgoing.clear()
        for request in (m.Compact(9), m.LockRelease(m.NO_SESSION, "job", 41)):
            answer = self.talk.answers.pop(self.talk.ask(encode_body(request), 0.0))
            self.assertEqual(answer.code, Code.UNSUPPORTED_VERSION)
        self.assertFalse(self.talk.outgoing)
        self.talk.ask(GET, 0.0)
        self.assertTrue(self.talk.outgoing)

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
                self.greet()
                request = self.talk.ask(GET, 0.0)
                self.talk.receive(data, 0.0)
                self.assert_ended(request, Code.BAD_FRAME, m.Certainty.UNKNOWN)

    def test_every_flipped_byte_of_every_golden_file_is_found(self) -> None:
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
