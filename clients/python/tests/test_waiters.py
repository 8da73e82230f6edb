"""The limit on the waiters of one lock that have their own session."""

import unittest

from script import Script, advance

from holdfast_client import _messages as m
from holdfast_client._claims import Claim
from holdfast_client._locks import LockState
from holdfast_client._steps import Flow, Send, Wait


class Waiters(unittest.TestCase):
    def test_waiters_beyond_the_limit_queue_in_the_client_in_order(self) -> None:
        # Regression: the keep-alives of 20,000 waiters took all the time of the event loop, and the holder lost its lock.
        script = Script()

        def acquire(name: bytes = b"job", wait: float = 60) -> Flow[bool]:
            return LockState(script.core, Claim((name,)), None, 9.0, None).acquire(wait)

        admitted, queued, others = [acquire() for _ in range(1024)], [acquire(), acquire()], [acquire(b"other"), acquire(wait=0)]
        self.assertEqual({type(advance(flow)) for flow in admitted}, {Send})
        first, second = map(advance, queued)
        self.assertEqual((type(first), type(second)), (Wait, Wait))
        self.assertEqual([type(advance(flow)) for flow in others], [Send, Send])

        admitted[0].close()
        self.assertEqual((first.signal.was_notified, second.signal.was_notified), (True, False))
        self.assertTrue(script.play(queued[0], [m.SessionOpened(5, 1, 9000), m.LockGranted(41)]))
        self.assertIsInstance(advance(queued[1]), Send)
        for flow in (*admitted, *queued, *others):
            flow.close()
