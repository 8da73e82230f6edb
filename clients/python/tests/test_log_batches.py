"""The format of a log's batches. The samples are the seeds of the server's fuzz target."""

import unittest

from support import ROOT

from holdfast_client._codec import Malformed
from holdfast_client._log_batches import HEADER_BYTES_MAX, decode_batch, encode_batch, packed_bytes_max
from holdfast_client._log_types import StoredBatch

SEEDS = ROOT / "fuzz" / "corpus" / "batch_decode"
PLAIN, MERGED = ((SEEDS / name).read_bytes() for name in ("plain", "merged"))
MALFORMED = (
    *("other_version", "unknown_flag", "no_span", "empty_span", "last_span_with_distance", "last_span_with_age"),
    *("overlapping_spans", "rising_age", "overflowing_span", "padded_number", "padded_length", "number_of_65_bits"),
    *("huge_span_count", "huge_count", "huge_length", "short_message", "trailing_byte"),
)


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
