"""How the threaded and asyncio clients handle misbehaving nodes."""

import asyncio
import itertools
import signal
import socket
import threading
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from fake_node import GOT, WELCOME, Node, healthy, silent_on
from support import (
    TIMEOUT,
    client_clock,
    cluster,
    eventually,
    in_threads,
    wait_for,
)

from holdfast_client import Client, Item, KeyRange, Unavailable, aio
from holdfast_client import _messages as m
from holdfast_client._frames import encode_body, encode_frame
from holdfast_client._platform import now
from holdfast_client._protocol import ConnectionState
from holdfast_client._streams import Call, Connection


def on_threads(endpoints: list[str], method: str, *arguments: Any, timeout: float = TIMEOUT) -> Any:
    with Client(endpoints, timeout=timeout) as client:
        return getattr(client, method)(*arguments)


def on_tasks(endpoints: list[str], method: str, *arguments: Any, timeout: float = TIMEOUT) -> Any:
    async def call() -> Any:
        async with aio.Client(endpoints, timeout=timeout) as client:
            return await getattr(client, method)(*arguments)

    return asyncio.run(call())


@contextmanager
def quick_failure_detection() -> Iterator[None]:
    """Shortens the liveness timeouts. A stall of the machine can then break a healthy connection, which the test must tolerate."""
    with mock.patch.multiple("holdfast_client._protocol", PING_SECONDS=0.05, DEAD_SECONDS=0.5):
        yield


class Connections(unittest.TestCase):
    @quick_failure_detection()
    def test_silent_node_makes_a_read_fail_over(self) -> None:
        silent, other = Node(self, lambda request: None), Node(self, lambda request: GOT if isinstance(request, m.Get) else None)
        for call in (on_threads, on_tasks):
            with self.subTest(call.__name__):
                self.assertEqual(call([silent.endpoint, other.endpoint], "get", "city"), GOT.item)

    @mock.patch("holdfast_client._protocol.PING_SECONDS", 0.01)
    def test_slow_node_that_answers_pings_is_not_abandoned(self) -> None:
        for call in (on_threads, on_tasks):
            pings = itertools.count(1)

            def answer(request: Any, pings: Iterator[int] = pings) -> Any:
                # Respond to the put after five pings. The client sends a further ping only if a pong has ended the previous probe.
                if isinstance(request, m.Ping):
                    return m.Pong() if next(pings) < 5 else (m.Pong(), m.PutDone(9))
                return None

            with self.subTest(call.__name__):
                self.assertEqual(call([Node(self, answer).endpoint], "put", "city", "Bonn"), 9)

    @quick_failure_detection()
    def test_large_value_on_a_slow_network_does_not_break_the_connection(self) -> None:
        node = Node(self)
        node.reads_slowly = True

        def elapsed(real: float) -> float:
            # Each MiB takes 1 s, even if the machine stalls. Real time counts only after `TIMEOUT`, so that a stuck call ends.
            return node.received_bytes / (1 << 20) + max(0.0, real - TIMEOUT)

        for call in (on_threads, on_tasks):
            with self.subTest(call.__name__), client_clock(elapsed):
                self.assertEqual(call([node.endpoint], "put", "city", b"x" * (1 << 20)), 9)

    def test_error_names_the_unreachable_node(self) -> None:
        # Create an endpoint that refuses connections: its port is bound but not listening.
        with socket.socket() as deaf:
            deaf.bind(("127.0.0.1", 0))
            endpoint = f"127.0.0.1:{deaf.getsockname()[1]}"
            for call in (on_threads, on_tasks):
                with self.subTest(call.__name__), self.assertRaisesRegex(Unavailable, endpoint):
                    call([endpoint], "put", "city", "Bonn", timeout=0.2)

    def test_dns_lookup_respects_the_timeout(self) -> None:
        ended = threading.Event()
        self.addCleanup(ended.set)

        def look_up(*_: Any, **options: Any) -> Any:
            if not options.get("flags"):
                ended.wait()
            raise socket.gaierror("that is a name")

        with mock.patch("socket.getaddrinfo", look_up), self.assertRaisesRegex(Unavailable, "DNS lookup of .* timed out"):
            on_threads(["node.test:1"], "get", "city", timeout=0.2)

    def test_only_endpoint_gets_further_attempts_while_the_first_is_unanswered(self) -> None:
        # Regression: a client behind a load balancer waited for the connect timeout whenever the balancer chose a dead host.
        for call, module in ((on_threads, "_sockets"), (on_tasks, "_streams")):
            with self.subTest(module), mock.patch(f"holdfast_client.{module}.CONNECT_SECONDS", TIMEOUT):
                node = Node(self)
                node.dead_connections = 2
                self.assertEqual(call([node.endpoint], "put", "city", "Bonn"), 9)

    def test_node_may_have_several_addresses(self) -> None:
        node = Node(self, lambda request: GOT)
        port = int(node.endpoint.rpartition(":")[2])
        deaf = socket.socket()
        self.addCleanup(deaf.close)
        deaf.bind(("127.195.0.1", port))

        def look_up(host: str, *_: Any, **options: Any) -> Any:
            if options.get("flags") and host == "node.test":
                raise socket.gaierror("that is a name")
            addresses = ["127.195.0.1", "127.0.0.1"] if host == "node.test" else [host]
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port)) for address in addresses]

        with mock.patch("socket.getaddrinfo", look_up):
            self.assertEqual(on_threads([f"node.test:{port}"], "get", "city"), GOT.item)

    def test_connection_closed_while_idle_does_not_make_a_write_unknown(self) -> None:
        node = Node(self, lambda request: m.PutDone(9) if isinstance(request, m.Put) else None)
        node.hangs_up = True
        with Client(node.endpoint, timeout=TIMEOUT) as client:
            for _ in range(3):
                client.put("city", "Bonn")
                self.assertTrue(node.hung_up.wait(TIMEOUT))
                node.hung_up.clear()

    def test_cancelled_call_leaves_its_connection_usable(self) -> None:
        node = Node(self, silent_on(m.Put))

        async def cancel() -> Item | None:
            async with aio.Client(node.endpoint, timeout=TIMEOUT) as client:
                await client.get("city")
                put = asyncio.create_task(client.put("city", "Bonn"))
                await client.get("city")
                put.cancel()
                await asyncio.wait([put])
                self.assertTrue(put.cancelled())
                return await client.get("city")

        self.assertEqual(asyncio.run(cancel()), GOT.item)
        self.assertEqual(node.connections, 1)

    def test_dead_idle_connections_cost_one_attempt(self) -> None:
        # Regression: after a firewall dropped the idle connections, the pool tried each of them in turn.
        all_connected = threading.Barrier(8)

        def answer(request: Any) -> Any:
            if isinstance(request, m.Put):
                all_connected.wait(TIMEOUT)
            return healthy(request)

        node = Node(self, answer)
        with Client(node.endpoint, timeout=TIMEOUT) as client:
            in_threads(8, lambda _: client.put("a", "b"))
            node.dead_connections = node.connections
            with quick_failure_detection():
                self.assertEqual(client.get("city"), GOT.item)
        self.assertLessEqual(sum(isinstance(request, m.Get) for request in node.dropped), 1)

    def test_asyncio_connection_that_timed_out_in_silence_is_not_reused(self) -> None:
        # Regression: calls with a short timeout, such as keep-alives, kept using a dead connection until its ping timed out.
        node = Node(self)

        async def read() -> None:
            async with aio.Client(node.endpoint, timeout=TIMEOUT) as client:
                await client.get("city")
                node.dead_connections = node.connections
                with self.assertRaises(Unavailable):
                    await client.get("city", timeout=0.2)
                self.assertEqual(await client.get("city"), GOT.item)

        # Send no pings, because a late pong would count as a sign of life.
        with mock.patch("holdfast_client._protocol.PING_SECONDS", 2 * TIMEOUT):
            asyncio.run(read())


class AsyncConnections(unittest.IsolatedAsyncioTestCase):
    """Each test has one connection of the asyncio client, without a socket."""

    async def asyncSetUp(self) -> None:
        self.connection = Connection(ConnectionState("a:1", "test", None, now()))
        self.connection.connection_made(mock.Mock(is_closing=lambda: False, get_write_buffer_size=lambda: 0))
        self.connection.data_received(encode_frame(self.connection.state.hello_id, encode_body(WELCOME)))

    def start_put(self, timeout: float = TIMEOUT) -> Call:
        put = encode_body(m.Put(m.NO_SESSION, "city", "Bonn"))
        return self.connection.start(mock.Mock(batch=[put], until=now() + timeout, ticket=None))

    async def test_write_that_is_cancelled_or_expires_in_the_queue_is_not_sent(self) -> None:
        self.start_put().done.cancel()
        (answer,) = await asyncio.wait_for(self.connection.complete(self.start_put(timeout=0)), TIMEOUT)
        self.assertEqual((answer.certainty, self.connection.state.outstanding()), (m.Certainty.NOT_DONE, 0))

    async def test_retired_connection_closes_only_after_its_last_reply(self) -> None:
        call = self.start_put()
        waiting = asyncio.create_task(self.connection.complete(call))
        await eventually(lambda: call.first_id, "the request")
        self.connection.retire()
        self.connection.data_received(encode_frame(call.first_id, encode_body(m.PutDone(9))))
        self.assertEqual(await asyncio.wait_for(waiting, TIMEOUT), [m.PutDone(9)])
        self.assertIsNotNone(self.connection.state.ended)


class Interrupts(unittest.TestCase):
    def setUp(self) -> None:
        # Install the default SIGINT handler, because a process ignores SIGINT if a shell script starts it in the background.
        before = signal.signal(signal.SIGINT, signal.default_int_handler)
        self.addCleanup(signal.signal, signal.SIGINT, before)

    def test_ctrl_c_interrupts_an_acquire_and_withdraws_it(self) -> None:
        with Client(cluster().endpoints, timeout=TIMEOUT) as client, client.lock("job"):

            def interrupt() -> None:
                wait_for(lambda: client.lock_state("job").waiters, "the acquire to queue")
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

            threading.Thread(target=interrupt, daemon=True).start()
            with self.assertRaises(KeyboardInterrupt):
                client.lock("job").acquire()
            wait_for(lambda: not client.lock_state("job").waiters, "the withdrawal")
            self.assertEqual(client.count(KeyRange("no such key", "no such kez")), 0)
