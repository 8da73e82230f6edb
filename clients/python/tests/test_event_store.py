"""The event store of the guide, run from the page's own code."""

import contextlib
import io
import unittest
from typing import Any

from nodes import SmallCluster
from projection import COMMANDS, PROJECTION, check_through_kills
from support import TIMEOUT, connect, in_threads, set_deadline


class EventStore(unittest.TestCase):
    def test_projection_has_at_most_ten_lines(self) -> None:
        self.assertLessEqual(sum(map(bool, PROJECTION.splitlines())), 10)

    def test_projection_gets_every_event_once_and_in_order_through_kills_and_idles_without_polling(self) -> None:
        set_deadline(self)
        with SmallCluster(3, "--tick-ms=50", "--heartbeat-ms=100", "--election-timeout-ms=700").running() as cluster:
            check_through_kills(cluster, logs=300, rounds=4)

    def test_concurrent_transfers_never_overdraw_an_account(self) -> None:
        set_deadline(self)
        client = connect(self, self.enterContext(SmallCluster(1).running()).endpoints)
        names: dict[str, Any] = {"client": client}
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            exec(COMMANDS + PROJECTION, names)  # noqa: S102 (it is ours)
        self.assertEqual(printed.getvalue().split(), ["True", "False", "b'70'"])
        with client.session(ttl=TIMEOUT) as session:
            self.assertEqual(sum(in_threads(8, lambda _: names["transfer"](session, "account-bob", "account-ann", 20))), 3)
        names["project"](client, wait=0)
        self.assertEqual([client.add(f"balance/account-{name}", 0) for name in ("ann", "bob")], [90, 10])
