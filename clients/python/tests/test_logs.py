"""Logs against a real cluster."""

import asyncio
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Any

from concurrency import concurrently
from forking import Child
from support import (
    TIMEOUT,
    AsyncClusterTest,
    ClusterTest,
    cluster,
    connect,
    eventually,
    failover_cluster,
    kill_leader,
    set_deadline,
    wait_for,
)

from holdfast_client import (
    Add,
    Code,
    ConditionFailed,
    Fenced,
    HoldfastError,
    KeyRange,
    Last,
    LogAppend,
    LogReader,
    LogStatus,
    Message,
    MessagesMissed,
    NotHolder,
    OutcomeUnknown,
    Put,
    PutNumbered,
    Read,
    Require,
    aio,
    exists,
    holds,
)


def numbered(count: int, size: int = 0) -> list[bytes]:
    return [(b"%d" % number).ljust(size) for number in range(count)]


def values_of(messages: list[Message]) -> list[bytes]:
    return [message.value for message in messages]


def drain(reader: LogReader) -> list[Message]:
    return [message for messages in iter(reader.try_next, []) for message in messages]


async def drain_async(reader: aio.LogReader) -> list[Message]:
    drained: list[Message] = []
    while messages := await reader.try_next():
        drained += messages
    return drained


def is_polling(reader: Any) -> bool:
    poll = reader._state._fetches.get(True)
    return bool(poll and poll.is_started and poll.is_outstanding())


def entries_without_change() -> int:
    """How many Raft entries of the shared cluster have created no revision, plus a constant."""
    leader = next(node for node in cluster().status() if node["node"] == node["leader"])
    return int(leader["applied"] - leader["revision"])


class LogTest(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.log = self.client.log("orders")

    def tearDown(self) -> None:
        for status in self.client.logs():
            log = self.client.log(status.name)
            for consumer in status.consumers:  # One with unread messages would outlive its log.
                log.forget_consumer(consumer.name)
            log.delete()

    def stored(self) -> list[bytes]:
        return values_of(drain(self.log.reader()))

    def status(self) -> LogStatus:
        status = self.log.status()
        assert status
        return status


class Appends(LogTest):
    def test_appended_messages_are_read_at_their_positions(self) -> None:
        self.assertIsNone(self.log.status())
        with self.client.session(ttl=TIMEOUT) as session:
            positions = [self.log.append("a"), *session.log("orders").append_batch(iter(["", "c"]))]
        messages = drain(self.log.reader())
        self.assertEqual([(message.position, message.value) for message in messages], list(zip(positions, [b"a", b"", b"c"])))
        self.assertAlmostEqual(messages[0].time_ms / 1000, time.time(), delta=2 * TIMEOUT)
        self.assertEqual(self.status()[:4], (b"orders", positions[0], positions[2], 3))

    def test_append_is_atomic_with_its_conditions_and_operations(self) -> None:
        first = self.log.append("a", after=0)
        self.assertRaises(ConditionFailed, self.log.append, "b", after=0, operations=[Put("key", "b")])
        self.assertRaises(ConditionFailed, self.log.append, "c", operations=[Require(exists("key"))])
        self.log.append("d", after=first, operations=[Put("key", "d")])
        self.assertEqual((self.stored(), self.client.count("key")), ([b"a", b"d"], 1))

    def test_failed_after_gives_the_last_position(self) -> None:
        # Only the text of the error distinguished a concurrent writer from a failed condition on a key.
        last = self.log.append("a")
        for after, operations, expected in ((0, [], last), (last, [Require(exists("key"))], None)):
            with self.assertRaises(ConditionFailed) as raised:
                self.log.append("b", after=after, operations=operations)
            self.assertEqual(raised.exception.last_position, expected)

    def test_retain_keeps_an_omitted_limit(self) -> None:
        # Setting one limit removed the other, and a call without any removed both.
        self.log.retain(size_bytes=1500)
        self.log.retain(age=3600)
        self.assertRaisesRegex(HoldfastError, "needs age or size_bytes", self.log.retain)
        self.assertEqual(self.status().retention, (3_600_000, 1500))
        self.log.retain(size_bytes=None)
        self.assertEqual(self.status().retention, (3_600_000, 0))

    def test_invalid_arguments_change_nothing(self) -> None:
        self.assertRaisesRegex(TypeError, "list of messages", self.log.append_batch, "abc")
        self.assertRaisesRegex(HoldfastError, "at least one message", self.log.append_batch, [])
        for operation in (Read("key"), PutNumbered("log/", "a")):
            self.assertRaisesRegex(HoldfastError, "but not", self.log.append, "a", operations=[operation])
        self.assertRaisesRegex(HoldfastError, "invalid log name", self.client.log("").append, "a")
        self.assertRaisesRegex(HoldfastError, "age must be", self.log.retain, age=0)
        self.assertRaisesRegex(HoldfastError, "size_bytes must be", self.log.retain, size_bytes=0)
        self.assertRaisesRegex(HoldfastError, "cannot be empty", self.log.producer, "")
        self.assertRaisesRegex(HoldfastError, "at least 1", self.log.consumer, "billing", messages_max=0)
        self.assertRaisesRegex(ValueError, "a start must be", self.log.reader, -1)
        self.assertEqual(self.client.logs(), [])

    def test_retention_trims_and_logs_are_listed_by_name(self) -> None:
        for name in ("orders", "orders", "orders-1", "other"):
            self.client.log(name).append(bytes(1000))
        self.log.retain(age=3600, size_bytes=1500)
        self.assertEqual((self.status().retention, self.status().messages), ((3_600_000, 1500), 1))
        self.assertEqual([status.name for status in self.client.logs(KeyRange.prefix("orders"))], [b"orders", b"orders-1"])


class Producers(LogTest):
    def test_producer_sends_without_further_calls(self) -> None:
        producer = self.log.producer()
        receipts = [producer.send(value) for value in numbered(100)]
        wait_for(lambda: self.status().messages == 100, "the messages")
        self.assertEqual([receipt.wait() for receipt in receipts], [message.position for message in drain(self.log.reader())])
        producer.close()
        self.assertRaisesRegex(HoldfastError, "producer is closed", producer.send, "late")

    def test_named_producer_resumes_and_fences_its_predecessor(self) -> None:
        old = self.log.producer("import")
        old.send("a")
        old.send("b").wait()
        with self.log.producer("import") as new:
            self.assertEqual((old.resumed_count, new.resumed_count), (0, 2))
            self.assertRaises(Fenced, old.send("stale").wait)
            self.assertRaises(Fenced, old.send, "stale")
            self.assertRaises(Fenced, old.close)
            new.send("c")
        self.assertEqual((self.stored(), self.log.producer("import").resumed_count), ([b"a", b"b", b"c"], 3))
        self.log.forget_producer("import")
        self.assertEqual(self.log.producer("import").resumed_count, 0)

    def test_resume_refuses_another_input(self) -> None:
        # A producer compared only a count, so it skipped the start of a new input.
        rows = [b"ann", bytes(200), b"", b"eve"]
        for end in (1, 3):
            with self.log.producer("import") as producer:
                for row in producer.resume(rows[:end]):
                    producer.send(row)
        with self.log.producer("import") as producer:
            self.assertRaisesRegex(ConditionFailed, "stored 3 messages, but the input has only 2", producer.resume, rows[:2])
            for other in ([b"bob", *rows[1:]], [b"an", b"n" + bytes(200), b""]):
                self.assertRaisesRegex(ConditionFailed, "begins with other messages", producer.resume, other)
            for row in producer.resume(iter(rows)):
                producer.send(row)
            self.assertRaisesRegex(HoldfastError, "before the first send", producer.resume, rows)
        self.assertEqual(self.stored(), rows)

    def test_named_producers_are_listed_without_being_fenced(self) -> None:
        # Only opening a producer showed its count, which fenced it.
        shop = self.log.producer("shop")
        for producer in (shop, shop, self.log.producer("import"), self.log.producer()):
            producer.send("a").wait()
        self.assertEqual([(status.name, status.count) for status in self.log.producers()], [(b"import", 1), (b"shop", 2)])
        shop.send("b").wait()

    def test_busy_producer_writes_each_batch_once(self) -> None:
        # Batches overtook each other, and the cluster rejected them only after it had written them.
        before = entries_without_change()
        with self.log.producer() as producer:
            for _ in range(40):
                producer.send(bytes(300_000))
        self.assertLess(entries_without_change() - before, 10)

    def test_largest_message_fits_beside_a_condition_until_the_lock_is_lost(self) -> None:
        with self.client.lock("writer", ttl=TIMEOUT) as lock:
            producer = self.log.producer("n" * 255, require=[holds(lock.name, lock.token)])
            with self.assertRaises(HoldfastError) as raised:
                producer.send(bytes(producer.message_bytes_max + 1))
            self.assertEqual(raised.exception.code, Code.TOO_LARGE)
            producer.send(bytes(producer.message_bytes_max)).wait()
        with self.assertRaises(NotHolder), producer:
            producer.send("unprotected")
        self.assertEqual(list(map(len, self.stored())), [producer.message_bytes_max])

    def test_forked_child_reads_but_cannot_use_the_cursors_of_its_parent(self) -> None:
        producer, consumer, reader = self.log.producer(), self.log.consumer("billing"), self.log.reader()
        self.assertEqual(reader.next(timeout=0.05), [])

        def use() -> list[bytes]:
            self.assertRaises(Fenced, producer.send, "child")
            self.assertRaises(Fenced, consumer.commit)
            producer.close()
            self.log.append("a")
            with reader:
                return values_of(reader.next())

        self.assertEqual(Child(use).result(), [b"a"])
        self.assertEqual(values_of(reader.next()), [b"a"])
        producer.send("b").wait()


class Readers(LogTest):
    def test_reader_starts_at_a_position_a_time_or_the_end(self) -> None:
        positions = self.log.append_batch(["a", "b"])
        time.sleep(0.5)
        self.log.append("c")
        last = drain(self.log.reader())[-1]
        since = datetime.fromtimestamp(last.time_ms / 1000, UTC)
        self.assertEqual(values_of(drain(self.log.reader(positions[1]))), [b"b", b"c"])
        self.assertEqual(values_of(drain(self.log.reader(since))), [b"c"])
        self.log.move_consumer("billing", since)
        self.assertEqual(values_of(drain(self.log.consumer("billing"))), [b"c"])
        at_end = self.log.reader("end")
        self.assertEqual(at_end.next(timeout=0.05), [])
        self.log.append("d")
        self.assertEqual(values_of(at_end.next()), [b"d"])

    def test_reader_from_the_end_gets_the_messages_since_it_was_opened(self) -> None:
        # The first read determined the end, so a reply to a request was missed.
        self.log.append("old")
        reader = self.log.reader("end")
        self.log.append("reply")
        self.assertEqual(values_of(self.log.reader(reader.position).try_next()), [b"reply"])
        self.assertEqual(values_of(reader.try_next()), [b"reply"])

    def test_unresolved_position_is_not_a_start(self) -> None:
        # It was 0, so a program that saved it replayed the whole log.
        position = self.log.reader(datetime.now(UTC)).position
        self.assertRaisesRegex(ValueError, "has not found its start", self.log.reader, position)
        self.assertRaisesRegex(ValueError, "has not found its start", self.log.move_consumer, "billing", position)

    def test_position_resumes_within_a_batch(self) -> None:
        self.log.append_batch(numbered(5, 100))
        reader = self.log.reader(bytes_max=250)
        self.assertEqual([next(reader).value, *values_of(reader.next())], numbered(3, 100))
        self.assertEqual(values_of(self.log.reader(reader.position, bytes_max=1).next()), [numbered(4, 100)[3]])

    def test_missed_messages_are_reported_until_they_are_skipped(self) -> None:
        positions = [self.log.append(value) for value in numbered(4)]
        self.log.trim(positions[2])
        reader = self.log.reader(positions[1])
        self.assertRaises(MessagesMissed, reader.next)
        self.assertRaises(MessagesMissed, reader.try_next)
        reader.skip_missed()
        self.assertEqual(values_of(reader.next()), [b"2", b"3"])
        reader.skip_missed()
        self.assertEqual(reader.try_next(), [])
        self.log.delete()
        self.assertRaises(MessagesMissed, reader.next)

    def test_close_ends_an_iteration_in_another_thread(self) -> None:
        self.log.append("a")
        with ThreadPoolExecutor() as pool, self.log.reader() as reader:
            reading = pool.submit(lambda: list(reader))
            wait_for(lambda: is_polling(reader), "the long poll")
        self.assertEqual(values_of(reading.result()), [b"a"])
        self.assertRaisesRegex(HoldfastError, "reader is closed", reader.next)
        wait_for(lambda: not is_polling(reader), "the end of the long poll")


class Consumers(LogTest):
    def test_backlog_is_delivered_in_parts_that_fit_a_commit(self) -> None:
        # The results of the whole backlog would exceed the size of a transaction.
        values = numbered(10_000, 300)
        with self.log.producer() as producer:
            for value in values:
                producer.send(value)
        with self.log.consumer("copy") as consumer:
            while messages := consumer.try_next():
                consumer.commit([Add("copied", len(messages))], appends={"copies": values_of(messages), "unused": []})
        self.assertEqual(values_of(drain(self.client.log("copies").reader())), values)
        self.assertEqual((self.client.add("copied", 0), self.status().consumers[0].lag), (10_000, 0))

    def test_consumer_resumes_at_its_commit_and_fences_its_predecessor(self) -> None:
        self.log.append_batch(numbered(4))
        old = self.log.consumer("billing", messages_max=1)
        old.next()
        old.commit()
        old.next()
        new = self.log.consumer("billing")
        self.assertRaises(Fenced, old.commit, [Put("key", "stale")])
        self.assertRaises(Fenced, old.next)
        self.assertEqual((values_of(new.next()), self.client.get("key")), ([b"1", b"2", b"3"], None))

    def test_failed_commit_ends_the_consumer_and_keeps_its_position(self) -> None:
        self.log.append("a")
        consumer = self.log.consumer("billing")
        consumer.next()
        self.assertRaises(ConditionFailed, consumer.commit, [Require(exists("key"))], appends={"copies": ["a"]})
        self.assertRaises(ConditionFailed, consumer.commit)
        self.assertEqual((values_of(self.log.consumer("billing").next()), self.client.log("copies").status()), ([b"a"], None))

    def test_waiting_consumer_is_fenced_at_once(self) -> None:
        # A read had no epoch, so a moved or replaced consumer kept waiting, and then received further messages.
        self.log.append("a")
        for fence in (self.log.consumer, self.log.forget_consumer, lambda name: self.log.move_consumer(name, "beginning")):
            with ThreadPoolExecutor() as pool, self.log.consumer("billing") as consumer:
                drain(consumer)
                reading = pool.submit(consumer.next)
                wait_for(lambda: is_polling(consumer), "the long poll")
                fence("billing")
                self.assertRaises(Fenced, reading.result, TIMEOUT / 2)
                self.assertRaises(Fenced, consumer.try_next)

    def test_status_marks_an_overtaken_consumer(self) -> None:
        # An overtaken consumer had the same status as one that had read everything.
        positions = self.log.append_batch(numbered(3))
        self.log.move_consumer("behind", "beginning")
        self.log.move_consumer("current", positions[2])
        self.log.trim(positions[2])
        self.assertEqual([(status.lag, status.missed) for status in self.status().consumers], [(1, True), (1, False)])

    def test_consumer_creates_no_log_and_learns_of_a_delete(self) -> None:
        # Opening a consumer created its log, and a delete hid the consumer's unread messages.
        waiting = self.log.consumer("billing")
        self.assertEqual((waiting.try_next(), self.log.status()), ([], None))
        self.log.append("lost")
        self.assertEqual(values_of(waiting.next()), [b"lost"])
        self.log.delete()
        self.log.append("new")
        consumer = self.log.consumer("billing")
        self.assertRaises(MessagesMissed, consumer.next)
        consumer.skip_missed()
        self.assertEqual(values_of(consumer.next()), [b"new"])

    def test_consumer_is_moved_and_forgotten(self) -> None:
        positions = self.log.append_batch(numbered(3))
        starts: list[Any] = ["end", positions[2], "beginning"]
        for start, count in zip(starts, (0, 1, 3)):
            self.log.move_consumer("billing", start)
            self.assertEqual(len(drain(self.log.consumer("billing"))), count)
        self.log.forget_consumer("billing")
        self.assertEqual(self.status().consumers, ())


class Arguments(LogTest):
    def test_invalid_start_raises_before_it_fences_a_consumer(self) -> None:
        prefix = self.client.log_prefix("ord")
        with prefix.consumer("view") as consumer:
            for start in (Last(1), datetime.now(UTC)):
                self.assertRaisesRegex(HoldfastError, "start in a prefix", prefix.consumer, "view", start=start)
                self.assertRaisesRegex(HoldfastError, "start in a prefix", prefix.move_consumer, "view", start)
                self.assertRaisesRegex(HoldfastError, "start in a prefix", prefix.messages, start)
            self.assertRaisesRegex(ValueError, "count of at least 0", self.log.reader, Last(-1))
            consumer.commit()

    def test_invalid_log_append_changes_nothing(self) -> None:
        self.assertRaisesRegex(ValueError, "at least one message", LogAppend, "orders", [])
        self.assertRaisesRegex(TypeError, "list of messages", LogAppend, "orders", "abc")
        operations = (LogAppend("orders", ["a"]), PutNumbered("jobs/", "a"))
        self.assertRaisesRegex(HoldfastError, "cannot have a LogAppend", self.client.transaction, operations)
        self.assertIsNone(self.log.status())

    def test_log_append_from_a_generator_can_be_sent_twice(self) -> None:
        append = LogAppend("orders", (value for value in numbered(2)))
        self.client.transaction([append, append])
        self.assertEqual(self.stored(), numbered(2) * 2)

    def test_bounded_read_ends_at_the_earlier_of_two_bounds(self) -> None:
        positions = self.log.append_batch(numbered(2500))
        future, past = datetime(2100, 1, 1, tzinfo=UTC), datetime(2000, 1, 1, tzinfo=UTC)
        self.assertEqual(values_of(list(self.log.messages(before=positions[2000], until=future))), numbered(2000))
        self.assertEqual(list(self.log.messages(before=positions[2000], until=past)), [])

    def test_empty_prefix_covers_all_logs(self) -> None:
        with self.client.log_prefix("").reader("end") as reader:
            self.client.transaction([LogAppend("orders", ["1"]), LogAppend("alerts", ["2"])])
            self.assertEqual([(message.log, message.value) for message in drain(reader)], [(b"orders", b"1"), (b"alerts", b"2")])


class Tasks(AsyncClusterTest):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.log = self.client.log("tasks")
        self.addAsyncCleanup(self.log.delete)

    async def test_gathered_sends_keep_their_order(self) -> None:
        # These messages exceed the producer's queue, so most calls wait.
        values = numbered(5000, 1500)
        async with await self.log.producer() as producer:
            receipts = await asyncio.gather(*map(producer.send, values))
        messages = await drain_async(self.log.reader())
        self.assertEqual(values_of(messages), values)
        self.assertEqual([await receipt.wait() for receipt in receipts], [message.position for message in messages])

    async def test_producer_sends_without_further_calls_to_a_waiting_reader(self) -> None:
        async with self.log.reader() as reader:
            reading = asyncio.ensure_future(reader.__anext__())
            await eventually(lambda: is_polling(reader), "the long poll")
            await (await self.log.producer()).send("a")
            self.assertEqual((await reading).value, b"a")
        self.assertEqual([message async for message in reader], [])

    async def test_reader_from_the_end_gets_the_messages_since_it_was_opened(self) -> None:
        # The first read determined the end, so a reply to a request was missed.
        await self.log.append("old")
        reader = self.log.reader("end")
        await self.log.append("own")
        awaited = await self.log.reader("end")
        connect(self, cluster().endpoints).log("tasks").append("foreign")
        self.assertEqual(values_of(await reader.try_next()), [b"own", b"foreign"])
        self.assertEqual(values_of(await awaited.try_next()), [b"foreign"])

    async def test_resume_takes_both_kinds_of_iterable(self) -> None:
        async def rows(*values: str) -> AsyncIterator[str]:
            for value in values:
                yield value

        async with await self.log.producer("import") as producer:
            await producer.send("a")
        async with await self.log.producer("import") as producer:
            self.assertEqual(list(await producer.resume(["a", "b"])), ["b"])
            self.assertEqual([row async for row in await producer.resume(rows("a", "b"))], ["b"])
            for other in (rows(), rows("b", "a")):
                with self.assertRaises(ConditionFailed):
                    await producer.resume(other)

    async def test_cancelled_sends_are_not_stored_and_do_not_block_later_ones(self) -> None:
        values = numbered(20, 300_000)  # Each fills one batch.
        producer = await self.log.producer()
        sends = [asyncio.ensure_future(producer.send(value)) for value in values]
        closing = asyncio.ensure_future(producer.close())
        await asyncio.sleep(0)
        for send in sends[8::2]:
            self.assertTrue(send.cancel())
        await closing
        self.assertEqual(values_of(await drain_async(self.log.reader())), values[:8] + values[9::2])

    async def test_cancelled_reads_lose_no_message(self) -> None:
        values = numbered(30, 100_000)
        for value in values:
            await self.log.append(value)
        reader, messages = self.log.reader(), list[Message]()
        while len(messages) < len(values):
            reading = asyncio.ensure_future(reader.next())
            await asyncio.sleep(0)
            if not reading.cancel():
                messages += reading.result()
        self.assertEqual(values_of(messages), values)

    async def test_cancelled_steps_of_a_bounded_read_lose_no_message(self) -> None:
        values = numbered(30, 100_000)
        for value in values:
            await self.log.append(value)
        rest, messages = self.log.messages(), list[Message]()
        while len(messages) < len(values):
            reading = asyncio.ensure_future(anext(rest))
            await asyncio.sleep(0)
            if not reading.cancel():
                messages.append(reading.result())
        self.assertEqual((values_of(messages), [message async for message in rest]), (values, []))

    async def test_cancelled_commit_ends_the_consumer(self) -> None:
        await self.log.append("a")
        async with await self.log.consumer("billing") as consumer:
            await consumer.next()
            commit = asyncio.ensure_future(consumer.commit())
            while not consumer._state._is_committing:  # type: ignore[attr-defined]
                await asyncio.sleep(0)
            commit.cancel()
            await asyncio.wait([commit])
            with self.assertRaisesRegex(OutcomeUnknown, "reopen the consumer"):
                await consumer.commit()


class Failover(ClusterTest):
    def setUp(self) -> None:
        set_deadline(self)

    def test_messages_are_stored_and_read_once_and_in_order(self) -> None:
        log, values = connect(self, failover_cluster().endpoints).log("failover"), numbered(3000, 4000)
        with ThreadPoolExecutor() as pool, log.reader() as reader, log.producer() as producer:
            reading = pool.submit(lambda: [next(reader).value for _ in values])
            for number, value in enumerate(values):
                producer.send(value)
                if number == 1000:
                    kill_leader(self)
            self.assertEqual(reading.result(), values)
            producer.flush()
            self.assertEqual(reader.try_next(), [])


load_tests = concurrently(Failover)
