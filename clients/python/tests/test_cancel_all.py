"""The asyncio client's background work survives when a program cancels all tasks of the event loop."""

import asyncio
import unittest
import warnings

from support import TIMEOUT, AsyncClusterTest, cluster, connect, connect_async, eventually, set_deadline

from holdfast_client import State, aio
from holdfast_client import _messages as m


async def cancel_other_tasks() -> None:
    while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


class RunningLoop(AsyncClusterTest):
    async def test_reader_gets_a_new_message(self) -> None:
        # The reader waited forever for its cancelled long poll.
        log = self.client.log("cancelled")
        self.addAsyncCleanup(log.delete)
        reader = log.reader()
        self.assertEqual(await reader.next(timeout=0.05), [])
        await cancel_other_tasks()
        await log.append("a")
        self.assertEqual(len(await reader.next(timeout=TIMEOUT)), 1)

    async def test_listener_learns_of_a_lost_session_without_a_further_call(self) -> None:
        # The cancelled keep-alive was never restarted, so the session expired unnoticed.
        session, states = await self.client.session(ttl=2), list[State]()
        session.on_change(states.append)
        await cancel_other_tasks()
        other = connect(self, cluster().endpoints)
        other._runner.run(other._runner.core.call(lambda: m.SessionClose(session.id), float("inf"), m.SessionClosed))
        await eventually(lambda: State.LOST in states, "the listener")

    async def test_call_connects_again(self) -> None:
        # An attempt to connect that was cancelled before its first step blocked all later calls.
        client = connect_async(self, cluster().endpoints)
        call = asyncio.ensure_future(client.get("key"))
        while not client._runner._connections._connecting:
            await asyncio.sleep(0)
        await cancel_other_tasks()
        self.assertTrue(call.cancelled())
        self.assertIsNone(await client.get("key"))


class EndOfRun(unittest.TestCase):
    def test_cancelled_task_closes_its_producer_and_no_task_is_left(self) -> None:
        # The task waited forever for the producer's cancelled workers, so `asyncio.run` never returned.
        set_deadline(self)
        client, log = aio.Client(cluster().endpoints, timeout=TIMEOUT), connect(self, cluster().endpoints).log("end of run")
        self.addCleanup(log.delete)
        self.addCleanup(lambda: asyncio.run(client.close()))
        # The connections of a loop that has ended are left to the garbage collector.
        warnings.filterwarnings("ignore", category=ResourceWarning)

        async def work(started: asyncio.Event) -> None:
            await client.session(ttl=TIMEOUT)
            producer = await client.log(log.name).producer()
            try:
                await producer.send("a")
                started.set()
                await asyncio.Event().wait()
            finally:
                await producer.send("b")
                await producer.close()

        async def main() -> asyncio.Task[None]:
            started = asyncio.Event()
            task = asyncio.ensure_future(work(started))
            await started.wait()
            return task

        task = asyncio.run(main())
        self.assertTrue(task.cancelled())
        self.assertEqual(asyncio.all_tasks(task.get_loop()), set())
        self.assertEqual([message.value for message in log.reader().try_next()], [b"a", b"b"])
