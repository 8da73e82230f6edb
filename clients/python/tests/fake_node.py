"""A fake node on a real socket, for replies and failures that a real node does not produce on demand."""

import socket
import threading
import time
import unittest
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import support  # noqa: F401 (finds the package)

from holdfast_client import Item
from holdfast_client import _messages as m
from holdfast_client._frames import FrameReader, encode_body, encode_frame

WELCOME = m.Welcome(11, 77, 1, None, 4096, 1 << 20, 4096, 1 << 24)
GOT = m.Got(9, Item(2, 9, 3, 0, b"Bonn"))

REPLIES: dict[type, Any] = {
    m.Get: GOT,
    m.Put: m.PutDone(9),
    m.Transaction: m.TransactionDone(9, ()),
    m.SessionOpen: m.SessionOpened(5, 1, 600_000),
    m.SessionClose: m.SessionClosed(True),
    m.LockAcquire: m.LockGranted(41),
    m.LockRelease: m.LockReleased(),
    m.Ping: m.Pong(),
}
"""The replies of a healthy node."""

DEFAULT_RESPONSES = {m.Hello: WELCOME, m.Status: m.Error(500, m.Certainty.NOT_DONE, "who else there is does not matter here")}


def healthy(request: Any) -> Any:
    return REPLIES.get(type(request), m.Pong())


def silent_on(*kinds: type) -> Callable[[Any], Any]:
    """The answers of a node that is healthy, except that it never answers these requests."""
    return lambda request: None if isinstance(request, kinds) else healthy(request)


class Node:
    """Responds to each request with the result of `answer`, or stays silent if that is `None`. It closes at the end of `test`.

    If `answer` returns a pair, the second element responds to the oldest unanswered request.
    """

    def __init__(self, test: unittest.TestCase, answer: Callable[[Any], Any] = healthy) -> None:
        self.answer = answer
        self.defaults: dict[Any, Any] = DEFAULT_RESPONSES
        self.connections = 0
        self.hung_up = threading.Event()
        """Set when the node has closed a connection, which it does after responding to a put if `hangs_up` is set."""
        self.hangs_up = False
        self.reads_slowly = False
        self.received_bytes = 0
        self.dead_connections = 0
        """The node ignores all requests on its first `dead_connections` connections, as if a firewall had dropped them."""
        self.dropped: list[Any] = []
        self._listener = socket.socket()
        # A small receive buffer keeps unread data queued at the sender.
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * 1024)
        self._listener.bind(("127.0.0.1", 0))
        self._listener.listen(256)
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()
        test.addCleanup(self.close)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.connections += 1
            threading.Thread(target=self._serve, args=(connection, self.connections), daemon=True).start()

    def _serve(self, connection: socket.socket, number: int) -> None:
        reader, unanswered = FrameReader(1 << 24), []
        with connection, suppress(ConnectionError):
            while data := connection.recv(16 * 1024):
                self.received_bytes += len(data)
                if self.reads_slowly:
                    time.sleep(0.015)  # Simulates a slow network.
                for request_id, request in reader.receive(data):
                    if number <= self.dead_connections:
                        self.dropped.append(request)
                        continue
                    answer = self.defaults.get(type(request)) or self.answer(request)
                    if answer is None:
                        unanswered.append(request_id)
                        continue
                    for answered, message in zip([request_id, *unanswered], answer if type(answer) is tuple else [answer]):
                        # Split the frame inside its header, to exercise reassembly.
                        frame = encode_frame(answered, encode_body(message))
                        connection.sendall(frame[:9])
                        connection.sendall(frame[9:])
                    if self.hangs_up and isinstance(request, m.Put):
                        connection.close()
                        self.hung_up.set()
                        return
