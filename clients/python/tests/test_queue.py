"""The request queue on a simulated link, with a simulated clock."""

import heapq
import itertools
import unittest
from collections.abc import Callable

import support  # noqa: F401 (finds the package)

from holdfast_client._queue import READS_INITIAL, WRITES_INITIAL, Queues, RequestQueue, Ticket

RATE = 1.25e6


class Simulation:
    """Calls whose replies pass through one FIFO link with an unlimited buffer."""

    def __init__(self, queue: RequestQueue, round_trip: float = 0.001) -> None:
        self.queue = queue
        self.now = 0.0
        self.successes: list[float] = []
        self.wasted = 0
        """The replies that arrived after their callers had gone."""
        self.delay_max = 0.0
        """The longest time for which the link's buffer would have delayed a keep-alive."""
        self.round_trip = round_trip
        self._free_at = 0.0
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._order = itertools.count()

    def at(self, time: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._events, (time, next(self._order), action))

    def run(self) -> None:
        while self._events:
            self.now, _, action = heapq.heappop(self._events)
            action()

    def call(self, reply_bytes: int, timeout: float, cancel_after: float | None = None, timeout_max: float = 0.0) -> None:
        queue, ticket = self.queue, Ticket(self.queue, 1, 40, self.now + timeout, timeout)
        ticket.until_max = self.now + max(timeout, timeout_max)

        def send() -> None:
            if ticket.is_shed:
                return
            ticket.is_on_link = True
            self._free_at = max(self._free_at, self.now) + reply_bytes / RATE
            self.delay_max = max(self.delay_max, self._free_at - self.now)
            self.at(self._free_at + self.round_trip, reply)

        def reply() -> None:
            ticket.reply_bytes = reply_bytes
            queue.on_reply(ticket, self.now)
            if ticket.is_wanted:
                self.successes.append(self.now)
                queue.leave(ticket, self.now)
            else:
                self.wasted += 1

        self.at(ticket.until_max, lambda: queue.leave(ticket, self.now))
        if cancel_after:
            self.at(self.now + cancel_after, lambda: queue.cancel(ticket, self.now) if ticket.is_wanted else None)
        if queue.enter(ticket, self.now):
            send()
        else:
            queue.wait(ticket, send, self.now)


class Overload(unittest.TestCase):
    def share_of_capacity(self, reply_bytes: int, timeout: float, cancel_after: float | None = None, timeout_max: float = 0.0) -> float:
        simulation, capacity = Simulation(RequestQueue(READS_INITIAL)), RATE / reply_bytes
        for number in range(int(2 * capacity * 60)):
            simulation.at(number / capacity / 2, lambda: simulation.call(reply_bytes, timeout, cancel_after, timeout_max))
        simulation.run()
        return sum(30 <= time < 60 for time in simulation.successes) / (30 * capacity)

    def test_link_stays_useful_at_twice_its_capacity(self) -> None:
        for reply_bytes, timeout in ((10_000, 5), (10_000, 1), (10_000, 0.2), (100_000, 2), (1_000_000, 5)):
            with self.subTest(reply_bytes=reply_bytes, timeout=timeout):
                self.assertGreaterEqual(self.share_of_capacity(reply_bytes, timeout), 0.9)

    def test_link_stays_useful_with_the_default_timeout(self) -> None:
        self.assertGreaterEqual(self.share_of_capacity(10_000, 5, timeout_max=30), 0.9)

    def test_link_stays_useful_if_the_application_cancels_at_its_own_deadline(self) -> None:
        self.assertGreaterEqual(self.share_of_capacity(10_000, 30, cancel_after=1), 0.9)

    def test_burst_of_large_replies_wastes_nothing_and_leaves_time_for_keep_alives(self) -> None:
        simulation = Simulation(RequestQueue(READS_INITIAL))
        for _ in range(300):
            simulation.call(500_000, 20)
        simulation.run()
        self.assertEqual(simulation.wasted, 0)
        self.assertGreaterEqual(len(simulation.successes), 45)
        self.assertLess(simulation.delay_max, 2.0)

    def test_burst_may_outlast_the_default_timeout_while_it_drains(self) -> None:
        simulation = Simulation(RequestQueue(READS_INITIAL))
        for _ in range(200):
            simulation.call(100_000, 5, timeout_max=30)
        simulation.run()
        self.assertEqual(len(simulation.successes), 200)

    def test_one_stall_does_not_shed_calls_that_have_time_left(self) -> None:
        simulation = Simulation(RequestQueue(READS_INITIAL), round_trip=1.4)
        for _ in range(200):
            simulation.call(100, 3)
        simulation.round_trip = 0.001
        simulation.run()
        self.assertEqual(len(simulation.successes), 200)

    def test_delay_from_the_other_direction_is_not_taken_for_the_links_own(self) -> None:
        # Regression: each queue added its margin to the delay that the other caused, until keep-alives were late.
        queues = Queues()
        simulation = Simulation(queues.reads)
        simulation.call(100, 60)
        simulation.run()
        queues.writes.enter(Ticket(queues.writes, 1, 1_000_000, 600, 600), simulation.now)
        simulation.round_trip, simulation.delay_max = 2.0, 0.0
        for _ in range(200):
            simulation.call(10_000, 600)
        simulation.run()
        self.assertLess(simulation.delay_max, 0.1)

    def test_slow_cluster_does_not_shrink_the_window(self) -> None:
        simulation = Simulation(RequestQueue(WRITES_INITIAL), round_trip=2.0)
        for number in range(10_000):
            simulation.at(number / 400, lambda: simulation.call(32, 5))
        simulation.run()
        self.assertEqual(len(simulation.successes), 10_000)
