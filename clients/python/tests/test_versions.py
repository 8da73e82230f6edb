"""Nodes of other releases: both clients against fake nodes."""

import asyncio
import unittest

from fake_node import DEFAULT_RESPONSES, WELCOME, Node
from support import TIMEOUT, connect

from holdfast_client import Certainty, Code, Counter, HoldfastError, PutNumbered, Require, aio
from holdfast_client import _messages as m

REFUSAL = "the client speaks protocol versions 10 to 11, but this server speaks 1 to 9; use a client of this server's release"
"""What a node of release 0.1.5 answers to the handshake."""


class Versions(unittest.TestCase):
    def test_node_older_than_0_1_6_is_reported_with_the_remedy(self) -> None:
        node = Node(self)
        node.defaults = {m.Hello: m.Error(Code.UNSUPPORTED_VERSION, Certainty.NOT_DONE, REFUSAL)}

        async def put() -> None:
            async with aio.Client(node.endpoint, timeout=TIMEOUT) as client:
                await client.put("key", "value")

        for call in (lambda: connect(self, node.endpoint).put("key", "value"), lambda: asyncio.run(put())):
            with self.assertRaisesRegex(HoldfastError, "1 to 9; .* older than release 0.1.6, stop all nodes and upgrade them") as raised:
                call()
            self.assertIn(node.endpoint, raised.exception.message)
            self.assertEqual((raised.exception.code, raised.exception.certainty), (Code.UNSUPPORTED_VERSION, Certainty.NOT_DONE))

    def test_leader_of_version_10_serves_all_but_the_requests_of_version_11(self) -> None:
        leader = Node(self)
        leader.defaults = {**DEFAULT_RESPONSES, m.Hello: WELCOME._replace(version=10)}
        # An upgraded follower redirects the client to the older leader.
        follower = Node(self, lambda _: m.Error(Code.NOT_LEADER, Certainty.NOT_DONE, "node 1 leads", m.Leader(1, leader.endpoint)))
        follower.defaults = {**DEFAULT_RESPONSES, m.Hello: WELCOME._replace(node=2)}
        client = connect(self, f"{follower.endpoint},{leader.endpoint}")
        for writes in ([], [PutNumbered("jobs/", "a")]):
            with self.assertRaisesRegex(HoldfastError, "needs protocol version 11, but the node supports 10") as raised:
                client.transaction([Require(Counter("stock") > 0), *writes])
            self.assertEqual((raised.exception.code, raised.exception.certainty), (Code.UNSUPPORTED_VERSION, Certainty.NOT_DONE))
        self.assertEqual(client.put("key", "value"), 9)
