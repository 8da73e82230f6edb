"""Ranges and watches deliver their buffered items safely across threads and forks."""

import functools
import itertools
import sys
import threading
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

from forking import Child
from script import Script
from support import (
    TIMEOUT,
    ClusterTest,
    in_threads,
)

from holdfast_client import ChangePosition, Event, EventKind, Item, KeyRange, Put
from holdfast_client import _messages as m
from holdfast_client._steps import Send, Wait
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


def opened(events: list[Event]) -> WatchStream:
    script = Script()
    stream = WatchStream(script.core, None, m.Watch("k", ChangePosition(4), EventKind.ANY, True, False, False))
    return script.play(stream.open(), [m.Events(ChangePosition(5), False, events)])


def with_rival[T](stream: WatchStream, line: int, function: Callable[[], T]) -> tuple[T, list[Event]]:
    """Calls `function`, and takes an event before its `line`th line, as an iterating thread would. Also returns the taken events."""
    lines, taken = itertools.count(), list[Event]()

    def trace(_: FrameType, event: str, __: Any) -> Any:
        if event == "line" and next(lines) == line and stream.ready:
            taken.append(stream.ready.popleft())
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        return function(), taken
    finally:
        sys.settrace(previous)


def next_or_wait(stream: WatchStream) -> Any:
    """The batch of a `next` without a timeout, or its first step if it has no batch yet."""
    try:
        return stream.next(None).send(None)
    except StopIteration as end:
        return end.value


class WatchBuffer(unittest.TestCase):
    def test_event_is_delivered_once_whenever_an_iterating_thread_takes_it(self) -> None:
        event = Event(5, 0, "", b"k", None, None)
        for line in range(60):
            with self.subTest(line):
                stream = opened([event])
                batch, taken = with_rival(stream, line, stream.pop)
                self.assertEqual(batch + taken, [event])

                stream = opened([event])
                outcome, taken = with_rival(stream, line, functools.partial(next_or_wait, stream))
                self.assertTrue(isinstance(outcome, (Send, Wait)) if taken else outcome == [event], outcome)

                stream = opened([event])
                self.assertIn(with_rival(stream, line, stream.upto)[0], (ChangePosition(4), ChangePosition(5)))

    def test_each_consumed_event_frees_its_own_size(self) -> None:
        small, half = Item(1, 1, 1, 0, b""), Item(1, 1, 1, 0, bytes(BUFFER_BYTES_MAX // 2))
        events = [Event(5, 0, "", b"k", item, previous) for item, previous in ((small, None), (half, None), (None, half), (small, None))]
        stream = opened(events)
        was_full = [stream._is_full()]
        while stream.pop():
            was_full.append(stream._is_full())
        self.assertEqual(was_full, [True, True, False, False, False])
