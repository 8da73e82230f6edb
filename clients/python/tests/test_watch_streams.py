"""Watch streams: both clients against a fake node that keeps a history of one key."""

import asyncio
import inspect
import socket
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any
from unittest import mock

from concurrency import concurrently
from fake_node import DEFAULT_RESPONSES, WELCOME, Node
from forking import Child
from support import (
    TIMEOUT,
    client_clock,
    eventually,
    wait_for,
)

from holdfast_client import (
    ChangePosition,
    Client,
    Code,
    Compacted,
    Event,
    EventKind,
    HoldfastError,
    Item,
    Unavailable,
    _protocol,
    _sockets,
    _watches,
    aio,
)
from holdfast_client import _messages as m
from holdfast_client._frames import FrameReader, encode_body, encode_frame
from holdfast_client._subscriptions import BUFFER_BYTES_MAX, Subscription

MEBIBYTE = b"x" * (1 << 20)


class WatchNode(Node):
    """A fake node that serves watches. Every watch matches every event. Each reply has at most one event."""

    def __init__(self, test: unittest.TestCase) -> None:
        self.revision = 4
        self.compacted = 0
        self.rejects_progress = False
        self.is_down = False
        """Whether the node closes every new connection."""
        self.requests: list[Any] = []
        self._streams: dict[tuple[socket.socket, int], ChangePosition] = {}
        self._events: list[Event] = []
        self._open: set[socket.socket] = set()
        self._lock = threading.RLock()
        super().__init__(test)

    @property
    def streams(self) -> list[tuple[socket.socket, int]]:
        """The open streams. The lock hides the moment between a reply and the registration of its stream."""
        with self._lock:
            return list(self._streams)

    def write(self, value: bytes = b"") -> int:
        with self._lock:
            self.revision += 1
            self._events.append(Event(self.revision, 0, "", b"k", Item(1, self.revision, 1, 0, value), None))
            self._push()
            return self.revision

    def report_progress(self, revision: int) -> None:
        with self._lock:
            self.revision = revision
            for key in self._streams:
                self._send(key, m.Events(ChangePosition(revision), False, ()))

    def count(self, kind: type) -> int:
        return sum(type(request) is kind for request in self.requests)

    def end_streams(self, code: Code) -> None:
        with self._lock:
            for key in self._streams:
                self._send(key, m.Error(code, m.Certainty.NOT_DONE, "ended"))
            self._streams.clear()

    def forget_streams(self) -> None:
        """Drops the streams without telling the client."""
        with self._lock:
            self._streams.clear()

    def disconnect(self) -> None:
        """Ends all connections and their watches atomically, so that a client cannot move a watch to another old connection."""
        with self._lock:
            for connection in self._open:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
            self._open.clear()
            self._streams.clear()

    def _serve(self, connection: socket.socket, number: int) -> None:
        with self._lock:
            if self.is_down:
                connection.close()
                return
            self._open.add(connection)
        reader = FrameReader(1 << 24)
        with suppress(OSError):
            while data := connection.recv(16 * 1024):
                for request_id, request in reader.receive(data):
                    with self._lock:
                        if number > self.dead_connections and connection in self._open:
                            self._handle((connection, request_id), request)
        with self._lock, connection:
            self._open.discard(connection)
            for key in [key for key in self._streams if key[0] is connection]:
                del self._streams[key]

    def _handle(self, key: tuple[socket.socket, int], request: Any) -> None:
        self.requests.append(request)
        if isinstance(request, m.Hello):
            self._send(key, WELCOME)
        elif isinstance(request, m.Watch):
            self._send(key, self._read(request.after))
        elif isinstance(request, m.WatchOpen):
            reply = self._read(request.watch.after)
            self._send(key, reply)
            if isinstance(reply, m.Events):
                self._streams[key] = reply.upto
        elif isinstance(request, m.WatchCancel):
            self._streams.pop((key[0], request.stream), None)
            self._send(key, m.WatchCanceled())
        elif isinstance(request, m.WatchProgress):
            busy = m.Error(Code.TOO_MANY_REQUESTS, m.Certainty.NOT_DONE, "busy")
            self._send(key, busy if self.rejects_progress else m.WatchProgressed(self.revision))
        elif isinstance(request, m.Scan):
            self._send(key, m.RangePage(self.revision, False, ()))
        else:
            self._send(key, DEFAULT_RESPONSES.get(type(request), m.Pong()))
        self._push()

    def _read(self, after: ChangePosition | None) -> Any:
        if after and after.revision < self.compacted:
            return m.Error(Code.COMPACTED, m.Certainty.NOT_DONE, "compacted")
        events = [event for event in self._events if after and event.revision > after.revision]
        return m.Events(ChangePosition(events[0].revision if events[1:] else self.revision), len(events) > 1, events[:1])

    def _push(self) -> None:
        for key in list(self._streams):
            while key in self._streams and self._events and self._events[-1].revision > self._streams[key].revision:
                reply = self._read(self._streams.pop(key))
                self._send(key, reply)
                if isinstance(reply, m.Events):
                    self._streams[key] = reply.upto

    def _send(self, key: tuple[socket.socket, int], message: Any) -> None:
        with suppress(OSError):
            key[0].sendall(encode_frame(key[1], encode_body(message)))


class ThreadStreams(unittest.TestCase):
    client: Any

    def setUp(self) -> None:
        self.node = WatchNode(self)
        self.client = self.connect()
        self.addCleanup(lambda: self.done(self.client.close()))

    def connect(self) -> Any:
        return Client(self.node.endpoint, timeout=TIMEOUT)

    def done(self, result: Any) -> Any:
        """Returns the result of a client call. The asyncio subclass overrides this to await the result."""
        return result

    def watch(self, **options: Any) -> Any:
        """Opens a watch, waits until the fake node has registered it, and returns the watcher."""
        known = set(self.node.streams)
        watcher = self.done(self.client.watch("k", **options))
        self.assertEqual(self.done(watcher.next(timeout=0.01)), [])
        wait_for(lambda: set(self.node.streams) - known, "the watch")
        wait_for(lambda: watcher._state._receiver.subscription, "the first frame")
        return watcher

    def collect(self, watcher: Any, count: int) -> list[int]:
        revisions: list[int] = []
        while len(revisions) < count:
            events = self.done(watcher.next(timeout=TIMEOUT))
            self.assertTrue(events)
            revisions += [event.revision for event in events]
        return revisions

    def assert_delivers(self, watcher: Any) -> None:
        written = [self.node.write() for _ in range(3)]
        self.assertEqual(self.collect(watcher, 3), written)

    def test_watchers_share_a_connection(self) -> None:
        watchers = [self.watch() for _ in range(5)]
        self.assertEqual(len({connection for connection, _ in self.node.streams}), 1)
        revision = self.node.write()
        self.assertEqual([self.collect(watcher, 1) for watcher in watchers], [[revision]] * 5)

    def test_timeouts_share_one_stream_and_open_no_new_connections(self) -> None:
        # Regression: each `next` that timed out dropped its request and its connection.
        watcher = self.watch()
        connections = self.node.connections
        for _ in range(5):
            self.assertEqual(self.done(watcher.next(timeout=0.01)), [])
        self.assertEqual((self.node.count(m.WatchOpen), self.node.connections), (1, connections))

    def test_stream_is_reopened_after_a_transient_error_while_nothing_reads(self) -> None:
        watcher = self.watch()
        self.node.end_streams(Code.SHUTTING_DOWN)
        wait_for(lambda: self.node.streams, "the new stream")
        self.assert_delivers(watcher)

    def test_final_error_follows_the_events_before_it(self) -> None:
        watcher = self.watch()
        revision = self.node.write()
        self.node.compacted = revision + 1
        self.node.end_streams(Code.COMPACTED)
        self.assertEqual(self.collect(watcher, 1), [revision])
        self.assertRaises(Compacted, lambda: self.done(watcher.next()))

    def test_unread_watcher_cancels_its_stream_and_misses_nothing(self) -> None:
        watcher, other = self.watch(), self.watch()
        written = []
        for _ in range(12):
            written.append(self.node.write(MEBIBYTE))
            self.assertEqual(self.collect(other, 1), written[-1:])
        wait_for(lambda: len(self.node.streams) == 1, "the cancellation")
        wait_for(lambda: watcher._state._receiver.is_done, "the end of the receiver")
        self.assertEqual(len(watcher._state.ready), BUFFER_BYTES_MAX // len(MEBIBYTE))
        self.assertEqual(self.collect(watcher, 12), written)
        self.assert_delivers(watcher)

    def test_close_cancels_only_its_stream(self) -> None:
        watcher, other = self.watch(), self.watch()
        self.done(watcher.close())
        wait_for(lambda: len(self.node.streams) == 1, "the cancellation")
        self.assertRaisesRegex(HoldfastError, "closed", lambda: self.done(watcher.request_progress()))
        self.assert_delivers(other)
        self.assertEqual(self.node.count(m.WatchOpen), 2)

    def test_dropped_watcher_cancels_its_stream(self) -> None:
        watcher = self.watch()
        del watcher
        wait_for(lambda: self.node.count(m.WatchCancel) and not self.node.streams, "the cancellation")

    def test_closing_the_client_ends_its_streams(self) -> None:
        watcher = self.watch()
        self.done(self.client.close())
        wait_for(lambda: not self.node.streams, "the end of the stream")
        self.assertRaisesRegex(HoldfastError, "closed", lambda: self.done(watcher.next()))

    def test_silent_stream_on_a_live_connection_is_replaced(self) -> None:
        with mock.patch.object(_watches, "STREAM_SILENCE_SECONDS", 1 - TIMEOUT):
            watcher = self.watch()
            self.node.forget_streams()
            self.assert_delivers(watcher)

    def test_idle_watcher_outlasts_its_timeout_and_a_reconnect(self) -> None:
        watcher = self.watch(timeout=TIMEOUT / 2)
        receiver = watcher._state._receiver
        with client_clock(lambda real: real + TIMEOUT / 2 + 1):
            self.node.disconnect()
            self.assert_delivers(watcher)
        self.assertIsNone(receiver.error)
        self.done(watcher.close())

    def test_blocked_watcher_fails_after_its_timeout_without_a_node(self) -> None:
        # Regression: the watcher raised `Unavailable` 30 s after its timeout.
        watcher = self.watch()
        # Shorten the timeout only after the setup.
        watcher._state._timeout = 1.0
        self.node.is_down = True
        self.node.disconnect()
        with self.assertRaisesRegex(Unavailable, "timed out after 1 s"):
            self.done(watcher.next(timeout=TIMEOUT / 2))
        self.assertIsNotNone(watcher._state._receiver.error)

    def test_progress_advances_the_position_after_the_events_before_it(self) -> None:
        watcher, requests = self.watch(), self.node.count(m.WatchProgress)
        written = [self.node.write(), self.node.write()]
        self.node.revision += 10
        self.assertEqual(self.done(watcher.request_progress()), self.node.revision)
        self.assertEqual(self.node.count(m.WatchProgress), requests + 1)
        self.assertLess(watcher.upto, ChangePosition(written[0]))
        self.assertEqual(self.collect(watcher, 2), written)
        self.assertEqual(watcher.upto, ChangePosition(self.node.revision))
        self.assert_delivers(watcher)
        self.done(watcher.close())

    def test_rejected_progress_request_falls_back_and_keeps_the_stream(self) -> None:
        watcher = self.watch()
        self.node.rejects_progress, self.node.revision = True, 20
        self.assertEqual((self.done(watcher.request_progress()), watcher.upto), (20, ChangePosition(20)))
        self.assert_delivers(watcher)
        self.assertEqual(self.node.count(m.WatchOpen), 1)

    def test_progress_beyond_a_full_buffer_is_reached_by_reading(self) -> None:
        watcher = self.done(self.client.watch("k"))
        written = [self.node.write(MEBIBYTE) for _ in range(6)]
        self.node.revision += 10
        revision = self.done(watcher.request_progress())
        self.assertEqual((revision, len(watcher._state.ready)), (self.node.revision, 4))
        seen: list[int] = []
        while watcher.upto < ChangePosition(revision):
            seen += [event.revision for event in self.done(watcher.next())]
        self.assertEqual(seen, written)

    def test_progress_times_out_without_a_node(self) -> None:
        watcher = self.watch()
        self.node.dead_connections = 1000
        self.assertRaises(Unavailable, lambda: self.done(watcher.request_progress(timeout=0.2)))


class TaskStreams(ThreadStreams):
    """Runs the tests of `ThreadStreams` with the asyncio client, whose event loop runs in another thread."""

    def connect(self) -> Any:
        self.loop = asyncio.new_event_loop()
        thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        thread.start()
        self.addCleanup(self.loop.close)
        self.addCleanup(thread.join)
        self.addCleanup(self.loop.call_soon_threadsafe, self.loop.stop)
        return aio.Client(self.node.endpoint, timeout=TIMEOUT)

    def done(self, result: Any) -> Any:
        assert inspect.iscoroutine(result)
        return asyncio.run_coroutine_threadsafe(result, self.loop).result(2 * TIMEOUT)


class Lifetimes(unittest.TestCase):
    def setUp(self) -> None:
        self.node = WatchNode(self)

    def test_watcher_continues_on_a_new_event_loop(self) -> None:
        client = aio.Client(self.node.endpoint, timeout=TIMEOUT)
        watcher = asyncio.run(client.watch("k"))
        for _ in range(3):
            revision = self.node.write()
            self.assertEqual([event.revision for event in asyncio.run(watcher.next())], [revision])
        asyncio.run(client.close())

    def test_forked_child_leaves_the_parents_stream_alone(self) -> None:
        with Client(self.node.endpoint, timeout=TIMEOUT) as client:
            watcher = client.watch("k")
            revision = self.node.write()
            self.assertEqual(next(watcher).revision, revision)

            def use_and_close() -> int:
                progress = watcher.request_progress()
                watcher.close()
                client.close()
                return progress

            self.assertEqual(Child(use_and_close).result(), revision)
            revision = self.node.write()
            self.assertEqual(next(watcher).revision, revision)
            self.assertEqual((self.node.count(m.WatchOpen), self.node.count(m.WatchCancel)), (1, 0))

    def test_watcher_dropped_in_a_child_leaves_the_parents_stream_alone(self) -> None:
        # Regression: the watcher's finalizer shut down the socket that the child shares with its parent.
        with Client(self.node.endpoint, timeout=TIMEOUT) as client:
            watchers = [client.watch("k")]
            revision = self.node.write()
            self.assertEqual(next(watchers[0]).revision, revision)
            Child(watchers.clear).result()
            revision = self.node.write()
            self.assertEqual(next(watchers[0]).revision, revision)
            self.assertEqual((self.node.count(m.WatchOpen), self.node.count(m.WatchCancel)), (1, 0))

    def test_cancelled_iteration_keeps_receiving(self) -> None:
        # Regression: the reply to a cancelled request was discarded, so a quiet watch fell behind until it was compacted.
        async def cancel() -> None:
            async with aio.Client(self.node.endpoint, timeout=TIMEOUT) as client:
                watcher = await client.watch("k")
                waiting = asyncio.ensure_future(watcher.__anext__())
                await eventually(lambda: self.node.streams, "the stream")
                waiting.cancel()
                await asyncio.wait([waiting])
                self.node.report_progress(20)
                await eventually(lambda: watcher.upto == ChangePosition(20), "the progress")

        asyncio.run(cancel())

    def test_close_ends_an_iteration_in_another_thread(self) -> None:
        with ThreadPoolExecutor(1) as pool, Client(self.node.endpoint, timeout=TIMEOUT) as client:
            watcher = client.watch("k")
            events = pool.submit(lambda: list(watcher))
            wait_for(lambda: self.node.streams, "the stream")
            watcher.close()
            self.assertEqual(events.result(TIMEOUT), [])
            self.assertRaisesRegex(HoldfastError, "closed", watcher.next)

    def test_watcher_polls_until_the_process_can_serve_a_stream(self) -> None:
        with Client(self.node.endpoint, timeout=TIMEOUT) as client:
            watcher = client.watch("k")
            with mock.patch.object(_sockets, "StreamConnection", side_effect=OSError("too many open files")):
                self.assertEqual(watcher.next(timeout=0.01), [])
                revision = self.node.write()
                self.assertEqual(next(watcher).revision, revision)
                self.assertEqual(self.node.count(m.WatchOpen), 0)
            self.assertEqual(watcher.next(timeout=0.01), [])
            wait_for(lambda: self.node.streams, "the stream")

    def test_dropped_election_observer_cancels_its_stream(self) -> None:
        with Client(self.node.endpoint, timeout=TIMEOUT) as client:
            observer = client.observe("job")
            next(observer)
            self.node.write()
            next(observer)
            self.assertTrue(self.node.streams)
            del observer
            wait_for(lambda: not self.node.streams, "the cancellation")

    def test_queue_that_no_flow_consumes_is_bounded(self) -> None:
        state = _protocol.ConnectionState("a:1", "test", None, 0.0)
        state.receive(encode_frame(state.hello_id, encode_body(WELCOME)), 0.0)
        watch = m.Watch("k", ChangePosition(4), EventKind.ANY, False, False, False)

        def schedule(action: Any) -> None:
            action(state, 0.0)

        subscription = Subscription("a:1", encode_body(m.WatchOpen(watch)), schedule)
        events = m.Events(ChangePosition(5), False, (Event(5, 0, "", b"k", Item(1, 5, 1, 0, MEBIBYTE), None),))
        for _ in range(12):
            state.receive(encode_frame(2, encode_body(events)), 0.0)
        self.assertEqual([type(reply) for reply in iter(subscription.take, None)], [m.Events] * 8 + [m.Error])
        state.receive(encode_frame(3, encode_body(m.WatchCanceled())), 0.0)
        self.assertEqual((state.ended, state.outstanding()), (None, 0))


load_tests = concurrently(ThreadStreams, TaskStreams)
