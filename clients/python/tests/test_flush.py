"""Accepted messages are stored or reported when a client closes, an event loop ends, or the interpreter exits."""

import asyncio
import signal
import subprocess
import sys
import unittest
from collections.abc import Iterator
from contextlib import suppress
from unittest import mock

from concurrency import concurrently
from fake_node import Node
from support import TIMEOUT, AsyncClusterTest, ClusterTest, cluster, connect, connect_async, eventually, program_environment, set_deadline

from holdfast_client import Certainty, Client, Code, ConditionFailed, HoldfastError, OutcomeUnknown, aio, exists, holds
from holdfast_client import _messages as m

COUNT = 1000
PRELUDE = f"""
import asyncio, atexit, multiprocessing, sys, threading
import holdfast_client as h
from holdfast_client import aio
h._exit.EXIT_SECONDS_MAX = h._protocol.DEAD_SECONDS = {TIMEOUT}

def produce(name, **options):
    producer = h.Client(timeout={TIMEOUT}, close_at_exit=False).log(name).producer(**options)
    for _ in range({COUNT}):
        producer.send(bytes(1000))

async def produce_async(name):
    producer = await aio.Client(timeout={TIMEOUT}).log(name).producer()
    for _ in range({COUNT}):
        await producer.send(bytes(1000))
"""


def node_that_answers_batches_with(test: unittest.TestCase, answer: m.Error | None) -> Node:
    def respond(request: object) -> object:
        if not isinstance(request, m.LogWrite):
            return m.Pong()
        return answer if len(request.log_operations) > 1 else m.LogWritten(7, 0, 1 << 20)

    node = Node(test, respond)
    return node


class Close(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.log = self.client.log("closed")
        self.addCleanup(self.log.delete)
        self.closing = connect(self, cluster().endpoints)

    def test_close_flushes_the_producers_before_it_releases_their_locks(self) -> None:
        # Closing the client discarded the queued messages silently.
        lock = self.closing.lock("closed", ttl=TIMEOUT)
        lock.acquire()
        with self.closing:
            producers = [self.closing.log("closed").producer(require=[holds(lock.name, lock.token)]) for _ in range(2)]
            for producer in producers * COUNT:
                producer.send(bytes(1000))
        self.assertEqual([status.messages for status in self.client.logs("closed")], [2 * COUNT])
        self.assertRaisesRegex(HoldfastError, "client is closed", producers[0].send, "late")

    def test_signal_handler_can_close_the_client_during_a_send(self) -> None:
        # The interrupted call holds the client's mutex, which the producer's thread needs.
        producer = self.closing.log("closed").producer()
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: self.closing.close()))
        with mock.patch.object(self.closing._runner, "_start_spawned"):
            producer.send("a")
        with mock.patch.object(producer._state, "_start_worker") as start_worker, self.assertRaisesRegex(OutcomeUnknown, "closed"):
            start_worker.side_effect = lambda: signal.raise_signal(signal.SIGUSR1) if start_worker.call_count == 1 else None
            producer.send("b")
        self.assertEqual([message.value for message in self.log.reader().try_next()], [b"a", b"b"])

    def test_close_raises_a_failure_that_no_call_has_raised(self) -> None:
        seen, unseen, masked = (self.closing.log("closed").producer(require=[exists("key")]) for _ in range(3))
        self.assertRaises(ConditionFailed, seen.send("a").wait)
        unseen.send("b")
        with suppress(KeyError), masked:
            masked.send("c")
            raise KeyError
        with self.assertRaisesRegex(ConditionFailed, "1 messages for the log 'closed' were not stored") as raised:
            self.closing.close()
        self.assertEqual(raised.exception.unsent_messages, 2)
        self.assertRaisesRegex(HoldfastError, "client is closed", self.closing.get, "key")
        self.closing.close()

    def test_close_counts_the_messages_that_are_unsent_at_its_timeout(self) -> None:
        client = connect(self, node_that_answers_batches_with(self, None).endpoint)
        producer = client.log("orders").producer()
        receipts = [producer.send("a") for _ in range(COUNT)]
        with self.assertRaisesRegex(HoldfastError, f"{COUNT} messages") as raised:
            client.close(timeout=0.05)
        self.assertEqual((raised.exception.code, raised.exception.unsent_messages), (Code.TIMEOUT, COUNT))
        self.assertRaises(HoldfastError, receipts[-1].wait)

    def test_interrupted_block_waits_only_for_the_timeout_of_the_client_and_logs_the_loss(self) -> None:
        client = Client(node_that_answers_batches_with(self, None).endpoint, timeout=0.05)
        with self.assertLogs("holdfast_client", "ERROR") as logs, self.assertRaises(KeyboardInterrupt), client:
            client.log("orders").producer(timeout=100 * TIMEOUT).send("a")
            raise KeyboardInterrupt
        self.assertIn("1 messages", logs.output[0])

    def test_no_producer_lingers_while_the_close_waits_for_another(self) -> None:
        # A producer that could not store its messages used up the deadline of the lingering ones behind it.
        stuck = self.closing.log("closed").producer()._state
        self.closing._runner.call(lambda: stuck._core.unflushed.add(stuck))
        lingering = self.closing.log("closed").producer(linger=3600)
        lingering.send("a")
        are_due: list[bool] = []

        def drain(_until: float) -> Iterator[None]:
            are_due.extend(batch.due.was_notified for batch in lingering._state._batches)
            stuck._core.unflushed.discard(stuck)
            yield from ()

        with mock.patch.object(stuck, "drain", drain):
            self.closing.close()
        self.assertEqual(are_due, [True])


class TaskClose(AsyncClusterTest):
    async def test_close_flushes_the_producers(self) -> None:
        # Closing the client discarded the queued messages silently.
        self.addAsyncCleanup(self.client.log("closed").delete)
        async with aio.Client(cluster().endpoints, timeout=TIMEOUT) as client:
            producer = await client.log("closed").producer()
            for _ in range(COUNT):
                await producer.send("a")
        self.assertEqual([status.messages for status in await self.client.logs("closed")], [COUNT])

    async def test_cancelled_close_logs_the_loss_and_leaves_it_to_the_next_close(self) -> None:
        client = connect_async(self, node_that_answers_batches_with(self, None).endpoint)
        await (await client.log("orders").producer()).send("a")
        with self.assertLogs("holdfast_client", "ERROR") as logs:
            closing = asyncio.ensure_future(client.close(timeout=0.05))
            await asyncio.sleep(0)
            closing.cancel()
            await eventually(lambda: logs.output, "the report")
        with self.assertRaisesRegex(OutcomeUnknown, "1 messages for the log 'orders' may not have been stored"):
            await client.close()


class Exit(unittest.TestCase):
    def setUp(self) -> None:
        set_deadline(self)

    def run_program(self, program: str, endpoints: str | None = None) -> tuple[int, str]:
        """Returns the exit code and the standard error."""
        command, environment = [sys.executable, "-c", program], program_environment(endpoints)
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=3 * TIMEOUT, check=False)
        return done.returncode, done.stderr

    def stored(self, *names: str) -> dict[str, int]:
        client = connect(self, cluster().endpoints)
        counts = {name: sum(status.messages for status in client.logs(name)) for name in names}
        for name in names:
            client.log(name).delete()
        return counts

    def test_exit_flushes_the_producers_of_dropped_clients(self) -> None:
        # The exit discarded the queued messages, with the exit code 0.
        program = """
child = multiprocessing.get_context("fork").Process(target=produce, args=["child"])
child.start()
child.join()
asyncio.new_event_loop().run_until_complete(produce_async("stopped loop"))
running = asyncio.new_event_loop()
threading.Thread(target=running.run_forever, daemon=True).start()
asyncio.run_coroutine_threadsafe(produce_async("running loop"), running).result()
produce("threads")
"""
        late = "import atexit\natexit.register(lambda: h.Client(timeout=30).log('late handler').producer().send('a'))"
        code, errors = self.run_program(late + PRELUDE + program)
        expected = {**dict.fromkeys(["child", "stopped loop", "running loop", "threads"], COUNT), "late handler": 1}
        self.assertEqual((code, self.stored(*expected)), (0, expected), errors)

    def test_uncaught_exception_flushes_the_producers(self) -> None:
        code, _ = self.run_program(PRELUDE + "produce('crash'); 1 / 0")
        self.assertEqual((code, self.stored("crash")), (1, {"crash": COUNT}))

    def test_end_of_asyncio_run_flushes_the_producers(self) -> None:
        # The end of the event loop cancelled the producer's tasks.
        self.assertEqual(self.run_program(PRELUDE + "asyncio.run(produce_async('run')); import os; os._exit(0)"), (0, ""))
        self.assertEqual(self.stored("run"), {"run": COUNT})

    def test_failed_flush_is_reported_in_the_exit_code(self) -> None:
        node = node_that_answers_batches_with(self, m.Error(Code.RESOURCE_EXHAUSTED, Certainty.NOT_DONE, "the disk is full"))
        program = "h._producers.TIMEOUT_SECONDS = 0.1; h.Client(timeout=30).log('orders').producer().send('a')"
        code, errors = self.run_program(PRELUDE + program, node.endpoint)
        self.assertEqual(
            (code, errors), (120, "holdfast_client: at exit, 1 messages for the log 'orders' were not stored: the disk is full\n")
        )


load_tests = concurrently(Exit)
