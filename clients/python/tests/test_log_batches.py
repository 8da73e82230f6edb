"""The format of a log's batches. The samples are the seeds of the server's fuzz target."""

import functools
import pickle
import unittest
from typing import Any

from support import ROOT

from holdfast_client import Message, NewMessage
from holdfast_client._codec import Malformed
from holdfast_client._log_batches import (
    HEADER_BYTES_MAX,
    checksum_with_batch,
    checksum_with_message,
    decode_batch,
    encode_batch,
    list_of_messages,
    message_of,
    packed_bytes_max,
)
from holdfast_client._log_types import NamedBatch, StoredBatch

SEEDS = ROOT / "fuzz" / "corpus" / "batch_decode"
PLAIN, MERGED = ((SEEDS / name).read_bytes() for name in ("plain", "merged"))
MALFORMED = (
    *("other_version", "unknown_flag", "no_span", "empty_span", "last_span_with_distance", "last_span_with_age"),
    *("overlapping_spans", "rising_age", "overflowing_span", "padded_number", "padded_length", "number_of_65_bits"),
    *("huge_span_count", "huge_count", "huge_length", "short_message", "trailing_byte"),
    *("binary_header_name", "empty_metadata", "header_without_value", "truncated_key"),
)
ONE_MESSAGE = b"\x01\x01\x01\x00\x01\x00"
"""The header of a batch with one message, which may have metadata."""
KEYED = b"\x01\x01\x01\x00\x03\x00" + b"\x80\x00\x06\x02k\x01h\x01v\x01a" + b"\x01b" + b"\x80\x00\x01\x01\x00"


class Batches(unittest.TestCase):
    def test_encoded_batch_has_the_golden_bytes(self) -> None:
        self.assertEqual(encode_batch([b"paid", b"", b"sent"]), PLAIN)

    def test_messages_of_a_merged_batch_keep_their_positions_and_times(self) -> None:
        messages = [(10, 4000, b"paid"), (11, 4000, b""), (12, 4000, b"sent"), (300, 5000, b"done")]
        self.assertEqual(decode_batch(StoredBatch(300, 5000, MERGED)), messages)
        self.assertEqual(decode_batch(StoredBatch(300, 5000, MERGED), 12), messages[2:])

    def test_numbers_of_several_bytes_round_trip_within_the_size_bound(self) -> None:
        for values in ([b"x" * size for size in (0, 127, 128, 16_383, 16_384, 1 << 21)], [b"m"] * 16_384):
            data = encode_batch(values)
            self.assertLessEqual(len(data), HEADER_BYTES_MAX + sum(map(packed_bytes_max, values)))
            self.assertEqual([message.value for message in decode_batch(StoredBatch(1 << 40, 9, data))], values)

    def test_malformed_batch_is_rejected(self) -> None:
        for name in MALFORMED:
            with self.subTest(name):
                self.assertRaises(Malformed, decode_batch, StoredBatch(2**64 - 1, 9, (SEEDS / name).read_bytes()))

    def test_truncated_batch_is_rejected(self) -> None:
        for size in range(len(MERGED)):
            self.assertRaises(Malformed, decode_batch, StoredBatch(300, 5000, MERGED[:size]))

    def test_batch_that_extends_below_position_zero_is_rejected(self) -> None:
        self.assertRaises(Malformed, decode_batch, StoredBatch(289, 5000, MERGED))


class KeysAndHeaders(unittest.TestCase):
    def setUp(self) -> None:
        self.messages = decode_batch(StoredBatch(12, 9, KEYED))

    def test_batch_has_the_golden_bytes(self) -> None:
        for headers in ({"h": "v"}, [("h", b"v")]):
            self.assertEqual(encode_batch(list_of_messages([NewMessage("a", "k", headers), "b", NewMessage("", key="")])), KEYED)
        details = [(message.key, message.headers, message.log) for message in self.messages]
        self.assertEqual(details, [(b"k", (("h", b"v"),), None), (None, (), None), (b"", (), None)])

    def test_message_without_either_is_plain(self) -> None:
        self.assertEqual(encode_batch(list_of_messages([NewMessage("paid"), Message(1, 2, b""), NewMessage("sent", None, {})])), PLAIN)

    def test_copy_has_the_same_bytes_and_checksum(self) -> None:
        copies = list_of_messages(self.messages)
        self.assertEqual(encode_batch(copies), KEYED)
        self.assertEqual(functools.reduce(checksum_with_message, copies, 0), checksum_with_batch(0, KEYED))

    def test_long_parts_round_trip_within_the_size_bound(self) -> None:
        for size in (126, 127, 128, 16_384):
            part, name = b"\x80\x00".ljust(size), "ä" * size
            packed = message_of(NewMessage(part, part, [(name, part), (name, "")]))
            data = encode_batch([packed])
            self.assertLessEqual(len(data), HEADER_BYTES_MAX + packed_bytes_max(packed))
            (message,) = decode_batch(StoredBatch(5, 9, data))
            self.assertEqual((message.value, message.key, message.headers), (part, part, ((name, part), (name, b""))))

    def test_message_stays_a_tuple_of_three_fields(self) -> None:
        self.assertEqual(self.messages, [(10, 9, b"a"), Message(11, 9, b"b"), (12, 9, b"")])
        self.assertEqual(repr(self.messages[0]), "Message(position=10, time_ms=9, value=b'a', key=b'k', headers=(('h', b'v'),))")

    def test_pickled_or_changed_message_keeps_its_key_and_log(self) -> None:
        (first, *_) = decode_batch(NamedBatch(b"log", 12, 9, KEYED))
        changed = [first._replace(value=b"c"), pickle.loads(pickle.dumps(first))]
        self.assertEqual([(each.value, each.key, each.log) for each in changed], [(value, b"k", b"log") for value in (b"c", b"a")])

    def test_invalid_headers_and_single_messages_are_type_errors(self) -> None:
        invalid: list[Any] = [("id", "42"), [(b"name", "v")], [("name",)], {"name": 1}]
        for headers in invalid:
            self.assertRaises(TypeError, message_of, NewMessage("a", headers=headers))
        for message in (NewMessage("a", "k"), self.messages[0]):
            self.assertRaisesRegex(TypeError, "list of messages", list_of_messages, message)

    def test_malformed_metadata_is_rejected(self) -> None:
        for metadata in (b"", b"\x00", b"\x03k", b"\x00\x01h", b"\x00\x01h\x02v", b"\x00\x01\xff\x00", b"\x81\x00"):
            with self.subTest(metadata):
                data = ONE_MESSAGE + b"\x80\x00" + bytes([len(metadata)]) + metadata + b"\x01a"
                self.assertRaises(Malformed, decode_batch, StoredBatch(5, 9, data))

    def test_metadata_needs_the_flag_and_all_its_bytes(self) -> None:
        for data in (b"\x01\x00" + KEYED[2:], KEYED + b"\x00", *(KEYED[:size] for size in range(len(KEYED)))):
            self.assertRaises(Malformed, decode_batch, StoredBatch(12, 9, data))
            self.assertRaises(Malformed, decode_batch, NamedBatch(b"log", 12, 9, data))
