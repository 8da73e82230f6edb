"""Key-value operations on a real cluster."""

import time
import unittest
from collections.abc import Callable

from support import (
    cluster,
    connect,
    in_threads,
)

from holdfast_client import Code, Compacted, Delete, Filter, HoldfastError, If, KeyRange, Order, Unavailable


class Keys(unittest.TestCase):
    def setUp(self) -> None:
        # One endpoint is enough: the client discovers the other nodes.
        self.client = connect(self, cluster().address(2))
        self.client.delete(KeyRange.all())

    def test_key_is_set_read_changed_and_deleted(self) -> None:
        first = self.client.put("city", "Bonn")
        second = self.client.put(b"city", b"\xff\0")
        item = self.client.get("city")
        self.assertEqual(item, (first, second, 2, 0, b"\xff\0"))
        self.assertEqual(self.client.delete("city"), (second + 1, 1))
        self.assertFalse(self.client.delete("city"))
        self.assertIsNone(self.client.get("city"))

    def test_delete_refuses_a_range_whose_end_was_omitted(self) -> None:
        # `KeyRange("cart/1")` deleted all later keys, and an empty prefix all keys.
        log = self.client.log("deletes")
        self.addCleanup(log.delete)
        consumer = log.consumer("billing")
        deletes: list[Callable[[KeyRange], object]] = [
            self.client.delete,
            lambda keys: self.client.pipeline().delete(keys).run(),
            lambda keys: self.client.transaction([If([], then=[], otherwise=[Delete(keys)]), Delete("other")]),
            lambda keys: self.client.pipeline().transaction([Delete(keys)]).run(),
            lambda keys: log.append("a", operations=[Delete(keys)]),
            lambda keys: consumer.commit([Delete(keys)]),
        ]
        for key in ("app", "cart/1", "user", b"\xff\xff"):
            self.client.put(key, "x")
        for keys in (KeyRange("cart/1"), KeyRange("cart/1", None), KeyRange(), KeyRange.prefix(""), KeyRange.starting_at("")):
            for delete in deletes:
                self.assertRaisesRegex(HoldfastError, "has no end", delete, keys)
        named = (KeyRange.prefix(b"\xff"), KeyRange.all().after(b"cart/1"), KeyRange.starting_at("cart/1"), KeyRange.all())
        self.assertEqual([self.client.delete(keys).deleted for keys in named], [1, 1, 1, 1])

    def test_range_fails_if_its_revision_is_compacted_between_pages(self) -> None:
        for number in range(8):
            self.client.put(f"page/{number}", bytes(300_000))
        pages = self.client.range(KeyRange.prefix("page/"))
        next(pages)
        self.client.compact(self.client.put("page/7", "later"))
        for _ in range(2):
            self.assertRaises(Compacted, list, pages)

    def test_key_with_a_ttl_expires(self) -> None:
        watcher = self.client.watch("seen")
        begun = time.time()
        self.client.put("seen", "yes", ttl=1)
        # Read the item from its event, because the key may expire before a get arrives.
        item = next(watcher).item
        self.assertTrue(item and item.expires and begun + 0.9 < item.expires < time.time() + 1.1)
        self.assertIsNone(next(watcher).item)

    def test_range_of_many_pages_shows_one_revision(self) -> None:
        value = b"x" * 300_000
        for number in range(8):
            self.client.put(f"page/{number}", value)
        pages = self.client.range(KeyRange.prefix("page/"))
        first, _ = next(pages)
        self.client.delete(KeyRange.prefix("page/"))
        self.client.put("page/9", "")
        self.assertEqual([first, *(key for key, _ in pages)], [b"page/%d" % number for number in range(8)])
        self.assertEqual(self.client.count(KeyRange.all(), revision=pages.revision), 8)
        self.assertEqual(self.client.count(KeyRange.all()), 1)

    def test_range_can_be_reversed_limited_and_filtered(self) -> None:
        revisions = [self.client.put(f"k{number}", "v") for number in range(5)]
        newest = self.client.range(KeyRange.all(), order=Order.DESCENDING, limit=2, keys_only=True)
        self.assertEqual([(key, item.value) for key, item in newest], [(b"k4", b""), (b"k3", b"")])
        middle = self.client.range(KeyRange.all(), filter=Filter(mod_revision_min=revisions[1], mod_revision_max=revisions[2]))
        self.assertEqual([key for key, _ in middle], [b"k1", b"k2"])
        self.assertEqual([key for key, _ in self.client.range("k3")], [b"k3"])

    def test_old_revisions_are_readable_until_compacted(self) -> None:
        first = self.client.put("city", "Bonn")
        second = self.client.put("city", "Berlin")
        third = self.client.delete("city").revision
        old = self.client.get("city", revision=first)
        self.assertEqual(old and old.value, b"Bonn")
        changes = [(change.revision, change.item and change.item.value) for change in self.client.history("city", limit=3)]
        self.assertEqual(changes, [(third, None), (second, b"Berlin"), (first, b"Bonn")])
        self.assertEqual([change.revision for change in self.client.history("city", before=third, limit=1)], [second])
        self.assertEqual(self.client.compact(third), third)
        with self.assertRaises(Compacted):
            self.client.get("city", revision=first)
        with self.assertRaises(HoldfastError) as caught:
            self.client.compact(third + 1_000_000)
        self.assertEqual(caught.exception.code, Code.FUTURE_REVISION)

    def test_threads_share_a_client(self) -> None:
        def put(name: int) -> None:
            for number in range(20):
                self.client.put(f"{name}/{number}", str(number))

        in_threads(8, put)
        self.assertEqual(self.client.count(KeyRange.all()), 160)

    def test_bad_input_is_refused_with_a_reason(self) -> None:
        with self.assertRaisesRegex(TypeError, "bytes or str, not int"):
            self.client.put("k", 1)  # type: ignore[arg-type]
        with self.assertRaisesRegex(ValueError, "does not fit"):
            self.client.get("k", revision=-1)
        with self.assertRaises(HoldfastError) as caught:
            self.client.put("", "v")
        self.assertEqual(caught.exception.code, Code.BAD_REQUEST)
        with self.assertRaises(HoldfastError) as caught:
            self.client.put("k", b"x" * (4 << 20))
        self.assertEqual(caught.exception.code, Code.TOO_LARGE)

    def test_closed_client_rejects_calls(self) -> None:
        self.client.close()
        with self.assertRaises(Unavailable):
            self.client.get("k")
