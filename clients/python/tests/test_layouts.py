"""The precompiled decoders of ranges and watches agree with the derived codecs, on valid and on malformed replies."""

import unittest
from collections.abc import Iterator
from typing import Any
from unittest import mock

from support import (
    counted_calls,
)

from holdfast_client import ChangePosition, Event, Item
from holdfast_client import _messages as m
from holdfast_client._codec import Malformed
from holdfast_client._frames import Body, FrameReader, encode_body, encode_frame
from holdfast_client._layouts import DECODERS
from holdfast_client._types import RangeItem

BONN = Item(2, 9, 3, 0, b"Bonn")
EMPTY = Item(2**64 - 1, 2**63, 2**32, 2**64 - 2, b"")
RANGE_ITEMS = (RangeItem(b"city", BONN), RangeItem(b"", EMPTY), RangeItem(b"\xff\0", BONN))
EVENTS = (
    Event(9, 1_800_000_000_000, "", b"city", BONN, None),
    Event(10, 2**64 - 1, "zoë", b"\xff\0", EMPTY, BONN),
    Event(11, 0, "ann", b"", None, EMPTY),
    Event(2**64 - 1, 7, "", b"city", None, None),
)
REPLIES = [
    *(m.RangePage(12, count == 1, RANGE_ITEMS[:count]) for count in range(len(RANGE_ITEMS) + 1)),
    *(m.Events(ChangePosition(12, 3), count == 1, EVENTS[:count]) for count in range(len(EVENTS) + 1)),
]
NEIGHBOR = encode_frame(1, encode_body(m.Got(0, Item(0, 0, 0, 0, bytes(300)))))
"""A frame of mostly zeros, which a decoder that overruns the preceding frame would accept as fields."""


def outcome_of(body: Body, following: bytes) -> str:
    """The decoded frames, with the type of every field, or the error."""
    try:
        return repr(list(FrameReader(1 << 20).receive(NEIGHBOR + encode_frame(2, body) + following)))
    except Malformed as error:
        return f"Malformed: {error}"


def corruptions_of(data: bytes) -> Iterator[bytes]:
    yield data + b"\0"
    for offset, byte in enumerate(data):
        yield data[:offset]
        for other in {0, 1, 2, 0xFF, (byte + 1) % 256} - {byte}:
            yield data[:offset] + bytes([other]) + data[offset + 1 :]


class Layouts(unittest.TestCase):
    def test_valid_reply_is_decoded_without_the_derived_codec(self) -> None:
        for reply in REPLIES:
            with self.subTest(reply):
                body = encode_body(reply)
                decoded = DECODERS[body.kind](b"before" + body.data + b"after", 6, 6 + len(body.data))
                self.assertEqual(repr(decoded), repr(reply))

    def test_corrupt_reply_gives_the_result_or_the_error_of_the_derived_codec(self) -> None:
        for reply in REPLIES:
            body = encode_body(reply)
            cases = [(body._replace(data=data), following) for data in corruptions_of(body.data) for following in (b"", NEIGHBOR)]
            with mock.patch.dict(DECODERS):
                del DECODERS[body.kind]
                expected = [outcome_of(*case) for case in cases]
            for case, outcome in zip(cases, expected):
                self.assertEqual(outcome_of(*case), outcome, case)

    def test_decoding_takes_few_calls_per_key(self) -> None:
        # The derived codecs take dozens of calls per key.
        replies: list[Any] = [m.RangePage(12, False, RANGE_ITEMS[:1] * 1000), m.Events(ChangePosition(12), False, EVENTS[:1] * 1000)]
        for reply in replies:
            frame = encode_frame(1, encode_body(reply))
            with self.subTest(type(reply).__name__):
                with counted_calls() as calls:
                    list(FrameReader(len(frame)).receive(frame))
                self.assertLess(calls[0], 10 * 1000)
