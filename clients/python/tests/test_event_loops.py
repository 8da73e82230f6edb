"""The asyncio client under uvloop, in several event loops, and with many idle sessions."""

import asyncio
import itertools
import unittest
import warnings
from collections.abc import Callable
from typing import Any

from fake_node import Node, healthy
from support import (
    TIMEOUT,
    cluster,
    counted_calls,
    extra,
)

from holdfast_client import State, aio
from holdfast_client import _messages as m


class EventLoops(unittest.TestCase):
    def setUp(self) -> None:
        self.client = aio.Client(cluster().endpoints, timeout=TIMEOUT)
        self.addCleanup(lambda: asyncio.run(self.client.close()))
        # Ignore asyncio's warning about each transport that was still open when its event loop was closed.
        warnings.filterwarnings("ignore", category=ResourceWarning)

    def check_successive_loops(self, run: Callable[[Any], Any]) -> None:
        lock = self.client.lock("loops/job", ttl=TIMEOUT)
        run(lock.acquire())
        revision = run(lock.session.put("loops/a", "1"))
        self.assertEqual(run(self.client.get("loops/a")).mod_revision, revision)
        run(lock.release())

    def test_client_works_in_one_loop_after_another(self) -> None:
        # Regression: the second event loop reused a transport of the first. The write was stored, but raised OutcomeUnknown.
        self.check_successive_loops(asyncio.run)

    def test_client_works_in_one_uvloop_after_another(self) -> None:
        self.check_successive_loops(extra("uvloop").run)

    def test_client_alternates_between_open_loops(self) -> None:
        loops = [asyncio.new_event_loop() for _ in range(2)]
        turns = itertools.cycle(loops)
        self.check_successive_loops(lambda call: next(turns).run_until_complete(call))
        loops[0].run_until_complete(self.client.close())
        for loop in loops:
            loop.run_until_complete(asyncio.sleep(0))
            loop.close()

    def test_keep_alive_resumes_in_the_next_loop(self) -> None:
        session = asyncio.run(self.client.session(ttl=600))
        # Backdate the session, so that its first keep-alive is due now.
        session._state._confirmed_at -= 200
        (job,) = self.client._runner._jobs
        job.flow, job.outcome, confirmed_at = session._state._keep_alive(), None, session._state._confirmed_at

        async def wait_for_keep_alive() -> None:
            while session._state._confirmed_at == confirmed_at:
                await session.wait(State.LOST, timeout=0.01)

        asyncio.run(asyncio.wait_for(wait_for_keep_alive(), TIMEOUT))

    def test_second_running_loop_is_refused_before_anything_is_sent(self) -> None:
        # Regression: the call used the other thread's transport and timed out.
        async def main() -> None:
            await self.client.delete("loops/refused")
            with self.assertRaisesRegex(RuntimeError, "another thread"):
                await asyncio.to_thread(asyncio.run, self.client.put("loops/refused", "1"))
            self.assertIsNone(await self.client.get("loops/refused"))

        asyncio.run(main())

    def test_writes_locks_and_watches_work_under_uvloop(self) -> None:
        # Regression: uvloop rejected the argument `happy_eyeballs_delay` with a TypeError.
        async def main() -> None:
            async with self.client as client, client.lock("loops/uvloop", ttl=TIMEOUT) as lock:
                watcher = await client.watch("loops/key")
                self.assertEqual(await watcher.next(timeout=0.02), [])
                revision = await lock.session.put("loops/key", "1")
                self.assertEqual((await watcher.__anext__()).revision, revision)
                self.assertFalse(await client.lock("loops/uvloop").acquire(timeout=0.02))

        extra("uvloop").run(main())


class IdleSessions(unittest.TestCase):
    def test_idle_sessions_add_no_work_to_a_call(self) -> None:
        # Regression: after each I/O step, the client checked every waiting background task, so idle sessions slowed down all calls.
        opened = m.SessionOpened(5, 1, 86_400_000)
        node = Node(self, lambda request: opened if isinstance(request, m.SessionOpen) else healthy(request))

        async def function_calls_of_a_get(client: aio.Client) -> int:
            await client.get("a")
            with counted_calls() as calls:
                await client.get("a")
            return calls[0]

        async def main() -> None:
            async with aio.Client(node.endpoint, timeout=TIMEOUT) as client:
                before = await function_calls_of_a_get(client)
                await asyncio.gather(*(client.session() for _ in range(1000)))
                # The keep-alive tasks start over several iterations of the event loop.
                self.assertLess(min([await function_calls_of_a_get(client) for _ in range(20)]), 3 * before)

        asyncio.run(main())
