"""Ranges and watches deliver their buffered items safely across threads, interrupts and forks."""

import itertools
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from forking import Child
from interrupting import interrupt_at
from script import Script
from support import (
    TIMEOUT,
    ClusterTest,
    in_threads,
)

from holdfast_client import ChangePosition, Event, EventKind, Item, KeyRange, Put
from holdfast_client import _messages as m
from holdfast_client._subscriptions import BUFFER_BYTES_MAX
from holdfast_client._watches import WatchStream

KEYS = [b"key/%04d" % number for number in range(1000)]


class BufferedRange(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.client.transaction([Put(key, "") for key in KEYS])
        self.items = self.client.range(KeyRange.prefix("key/"))
        self.assertEqual(next(self.items).key, KEYS[0])

    def test_threads_that_share_an_iterator_get_each_key_once(self) -> None:
        shares = in_threads(4, lambda _: [key for key, _ in self.items])
        self.assertEqual(sorted(itertools.chain(*shares)), KEYS[1:])

    def test_interrupt_leaves_the_client_usable_for_other_threads(self) -> None:
        for line in itertools.count():
            was_interrupted = interrupt_at(line, lambda: next(self.items))
            self.assertFalse(self.client._runner._mutex._is_owned(), line)
            if not was_interrupted:
                break

    def test_child_iterates_although_a_thread_was_inside_the_client_at_the_fork(self) -> None:
        inside, forked = threading.Event(), threading.Event()

        def stay_inside() -> None:
            inside.set()
            forked.wait(TIMEOUT)

        with ThreadPoolExecutor(1) as pool:
            pool.submit(self.client._runner.call, stay_inside)
            self.assertTrue(inside.wait(TIMEOUT))
            child = Child(lambda: [key for key, _ in self.items])
            forked.set()
            self.assertEqual(child.result(), KEYS[1:])


class WatchBuffer(unittest.TestCase):
    def test_each_consumed_event_frees_its_own_size(self) -> None:
        small, half = Item(1, 1, 1, 0, b""), Item(1, 1, 1, 0, bytes(BUFFER_BYTES_MAX // 2))
        events = [Event(5, 0, "", b"k", item, previous) for item, previous in ((small, None), (half, None), (None, half), (small, None))]
        script = Script()
        stream = WatchStream(script.core, None, m.Watch("k", None, EventKind.ANY, True, False, False))
        script.play(stream.open(), [m.Events(ChangePosition(5), False, events)])
        was_full = [stream._is_full()]
        while stream.pop():
            was_full.append(stream._is_full())
        self.assertEqual(was_full, [True, True, False, False, False])
