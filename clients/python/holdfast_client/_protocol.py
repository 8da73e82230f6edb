"""The sans-I/O state of one connection: outgoing bytes, matching of responses to requests, and failure detection."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from ._codec import Malformed
from ._frames import Body, FrameReader, encode_body, encode_frame
from ._links import Link
from ._messages import VERSION_MAX, VERSION_MIN, Certainty, Error, Events, Hello, Ping, WatchCancel, WatchOpen, Welcome, kind_of
from ._retries import RETRYABLE
from .errors import Code

HANDSHAKE_BYTES_MAX = 16 << 10
"""The limit on a message body until the handshake is complete."""
FIELDS_BYTES = 4096
"""The allowance in a message body for fields other than keys and values."""
REPLY_BYTES_MAX = 16_789_504
"""The limit on a response body. It does not depend on the node's value limit, because a value may have been stored under a higher one."""

PING_SECONDS = 0.25
"""The client pings a node after this many seconds without traffic, if a request is outstanding."""
PING_SECONDS_MAX = 5.0
"""The ping interval doubles after each ping, up to this limit, because a lock or watch may wait for hours."""
DEAD_SECONDS = 1.75
"""The client leaves the connection if the node transfers no bytes for this long after a ping, or for two round trips if that is longer."""
BACKED_OFF_DEAD_SECONDS_MAX = 7.0
"""The limit on the ping timeout that repeated timeouts can cause."""
SUSPECT_SECONDS = 0.05
"""The client asks the other nodes for a new leader once a ping is unanswered for this long, or for two round trips if that is longer."""


class ConnectionState:
    """The protocol state of one connection, without I/O.

    Every request gets exactly one response. It comes from the node, or is a local `Error` that states whether the request may have
    taken effect. A watch stream is the exception: it gets any number of `Events`, until it fails or is cancelled.
    """

    def __init__(self, address: str, client: str, cluster_id: int | None, now: float, login: bytes = b"", link: Link | None = None) -> None:
        self.address = address
        self._link = link or Link()
        self._login = login
        self.welcome: Welcome | None = None
        self.ended: Error | None = None
        """The error that closed the connection, or `None` while it is open."""
        self.outgoing = bytearray()
        """The bytes waiting to be sent. The owner of the socket removes them from the front."""
        self.responses: dict[int, Any] = {}
        """The responses by request ID, until the caller collects them."""
        self.active_at = now
        """The time of the node's last sign of life."""
        self.last_ping = (float("-inf"), 0.0)
        """When the last answered ping was sent, and its round-trip time."""
        self.has_lost_streams = False
        """Whether the connection ended while watch streams were open."""
        self.is_draining = False
        """Whether a ping has timed out, and the connection stays open only for the replies to writes that cannot be repeated."""
        self.staying: Callable[[float], Collection[int]] = lambda _: ()
        """Returns the IDs of the requests that wait on a silent connection at the given time. The owner of the socket sets it."""
        self._outstanding: dict[int, bool] = {}
        """The outstanding requests by ID. Each value states whether a caller is still waiting for the response."""
        self._handlers: dict[int, Callable[[Any], object]] = {}
        """The callbacks of outstanding requests, by request ID. A response with a callback is not stored in `responses`."""
        self._streams: set[int] = set()
        """The outstanding requests that are watch streams."""
        self._last_id = 0
        self._probed_at: float | None = None
        self._ping_interval = PING_SECONDS
        self._dead_seconds = DEAD_SECONDS
        """The timeout of the last ping. It is set when the ping is sent, so that the timeouts of other connections do not prolong it."""
        self._opened_at = now
        self._round_trip = self._link.round_trip.seconds
        """The duration of the handshake or of the last ping."""
        self._suspect_at = self._suspicion(now, PING_SECONDS)
        """When to act next on an unanswered ping or handshake."""
        self._reader = FrameReader(HANDSHAKE_BYTES_MAX)
        self._request_bytes_max = HANDSHAKE_BYTES_MAX
        hello = encode_body(Hello(VERSION_MIN, VERSION_MAX, cluster_id, client))
        self.hello_id = self._send(hello._replace(data=hello.data + login))

    def send(self, request: Body, now: float) -> int:
        """Queues a request and returns its ID. A request that cannot be sent gets an error response immediately."""
        return self.send_all((request,), now)

    def send_all(self, requests: Sequence[Body], now: float) -> int:
        """Like `send`, for several requests. They get consecutive IDs, of which the first is returned."""
        if not self._outstanding:
            # The connection was idle, so the node's silence counts only from now.
            self.active_at, self._probed_at = now, None
        self._ping_interval = PING_SECONDS
        first_id, version = self._last_id + 1, self.welcome.version if self.welcome and not self.ended and not self.is_draining else 0
        for request in requests:
            if request.version <= version and len(request.data) <= self._request_bytes_max:
                self._send(request)
            else:
                self._last_id += 1
                self.responses[self._last_id] = self.ended or self._refusal(request)
        return first_id

    def submit(self, request: Body, now: float, handler: Callable[[Any], object]) -> int:
        """Like `send`, but passes each response to `handler`. A `WatchOpen` must be sent this way."""
        request_id = self.send(request, now)
        if request_id in self.responses:
            handler(self.responses.pop(request_id))
            return request_id
        self._handlers[request_id] = handler
        if request.kind == kind_of(WatchOpen):
            self._streams.add(request_id)
        return request_id

    def cancel_stream(self, stream_id: int, now: float) -> None:
        """Cancels a watch stream if it is open. Frames of the stream that are already in flight are discarded."""

        def canceled(reply: Any) -> None:
            if isinstance(reply, Error):
                # The cancel request failed, so only closing the connection can end the watch stream.
                self.end(f"could not cancel a watch stream: {reply.message}")
            self._streams.discard(stream_id)
            self._outstanding.pop(stream_id, None)

        if self._handlers.pop(stream_id, None):
            self._outstanding[stream_id] = False
            self.submit(encode_body(WatchCancel(stream_id)), now, canceled)

    def has_capacity(self, unsent: int, count: int = 1) -> bool:
        """Whether the connection has room for `count` more requests, given that `unsent` requests are already queued.

        A node stops reading at its limit on outstanding requests, so the last slot stays free for a ping. An idle connection
        accepts any batch.
        """
        if self.welcome is None or self.ended or self.is_draining:
            return False
        used = len(self._outstanding) + unsent
        return used == 0 or used + count < self.welcome.inflight_requests_max

    def has_streams(self) -> bool:
        return bool(self._streams)

    def forget(self, request_id: int) -> None:
        """Discards the response to a request whose caller has stopped waiting."""
        self.responses.pop(request_id, None)
        if request_id in self._outstanding:
            self._outstanding[request_id] = False

    def outstanding(self) -> int:
        """The number of outstanding requests."""
        return len(self._outstanding)

    def receive(self, data: bytes, now: float) -> None:
        """Processes received bytes. Empty `data` means that the node closed the connection."""
        self.active_at, self._probed_at = now, None
        if not data:
            self.end("the node closed the connection")
            return
        outstanding = self._outstanding
        try:
            for request_id, message in self._reader.receive(data):
                if outstanding.get(request_id) and request_id not in self._handlers and self.welcome and type(message) is not Welcome:
                    del outstanding[request_id]
                    self.responses[request_id] = message
                else:
                    self._take(request_id, message)
        except Malformed as fault:
            self.end(str(fault), Code.BAD_FRAME)

    def end(self, reason: str, code: Code = Code.UNAVAILABLE) -> None:
        """Marks the connection as failed, and fails all outstanding requests."""
        # Before the handshake completes, no request has been sent, so the outcome is "not done".
        self._end(Error(code, Certainty.UNKNOWN if self.welcome else Certainty.NOT_DONE, f"{self.address}: {reason}"))

    def record_activity(self, now: float) -> None:
        """Records that the node sent or accepted bytes, which shows that it is alive."""
        self.active_at, self._probed_at = now, None

    def is_silent_since(self, time: float) -> bool:
        """Whether the node has been silent since `time`."""
        return self.active_at <= time

    def check_at(self) -> float:
        """Returns the time at which `check` must next run to ping the node or detect its failure. Traffic postpones this time."""
        if not self._outstanding:
            return float("inf")
        if self.welcome is None:
            return self._suspect_at  # The connect timeout covers the handshake.
        if self._probed_at is None:
            return self.active_at + self._ping_interval
        return min(self._suspect_at, self._probed_at + self._dead_seconds)

    def check(self, now: float) -> None:
        """Pings a silent node that has a request outstanding. Leaves the connection if the ping times out or the node was replaced."""
        if now < self.check_at():
            return
        link, silence = self._link, now - self.active_at
        if self.welcome and self._probed_at is None:
            self._ping(now)
        elif self._probed_at is not None and now >= self._probed_at + self._dead_seconds:
            if not self.is_draining:
                link.round_trip.record(now, min(self._dead_seconds, BACKED_OFF_DEAD_SECONDS_MAX / 2))
            self._drain(now, f"the node was unresponsive for {silence:.1f} s")
        elif (link.replaced_at if self.welcome else link.bypassed_at) > self.active_at:
            self.end(f"the node was unresponsive for {silence:.1f} s, and another node is the leader")
        elif link.on_silence:
            self._suspect_at = now + max(SUSPECT_SECONDS / 2, silence / 10)
            link.has_waiting_write |= self.is_draining
            link.on_silence()

    def _drain(self, now: float, reason: str) -> None:
        """Fails the requests of a silent connection, except the writes that cannot be repeated. Their node may only be paused."""
        staying = set(self.staying(now)) & self._outstanding.keys()
        if not staying:
            self.end(reason)
            return
        self.is_draining, self._probed_at, self._dead_seconds = True, now, PING_SECONDS
        error = Error(Code.UNAVAILABLE, Certainty.UNKNOWN, f"{self.address}: {reason}")
        for request_id in sorted(self._outstanding.keys() - staying):
            self._complete(request_id, error)
            self._outstanding[request_id] = False

    def _suspicion(self, now: float, seconds_min: float) -> float:
        """Returns when a reply that the node should send at once becomes overdue."""
        return now + max(seconds_min, 2 * self._round_trip) if self._link.on_silence else float("inf")

    def _ping(self, now: float) -> None:
        def answered(reply: Any) -> None:
            if not isinstance(reply, Error):
                self._record_round_trip(now)
                self.last_ping = now, self._round_trip

        self._probed_at, self._ping_interval = now, min(2 * self._ping_interval, PING_SECONDS_MAX)
        self._dead_seconds = max(DEAD_SECONDS, 2 * self._link.round_trip.seconds)
        self._suspect_at = self._suspicion(now, SUSPECT_SECONDS)
        self._handlers[self._send(encode_body(Ping()))] = answered

    def _record_round_trip(self, sent: float) -> None:
        self._round_trip = self.active_at - sent
        self._link.round_trip.record(self.active_at, self._round_trip)

    def _refusal(self, request: Body) -> Error:
        """Explains why a request cannot be sent."""
        if self.welcome is None:
            return self._error(Code.BAD_REQUEST, "cannot send a request before the handshake is complete")
        if self.is_draining:
            return self._error(Code.UNAVAILABLE, "the node is unresponsive")
        if request.version > self.welcome.version:
            problem = f"{request.name} needs protocol version {request.version}, but the node supports {self.welcome.version}; upgrade it"
            return self._error(Code.UNSUPPORTED_VERSION, problem)
        return self._error(Code.TOO_LARGE, f"request of {len(request.data)} bytes exceeds the limit of {self._request_bytes_max} bytes")

    def _error(self, code: Code, problem: str) -> Error:
        return Error(code, Certainty.NOT_DONE, f"{self.address}: {problem}")

    def _send(self, body: Body) -> int:
        request_id = self._last_id = self._last_id + 1
        self._outstanding[request_id] = True
        self.outgoing += encode_frame(request_id, body)
        return request_id

    def _take(self, request_id: int, message: Any) -> None:
        if request_id == 0 and isinstance(message, Error):
            # An error with request ID 0 applies to all outstanding requests. Only a planned close, whose code is retryable, can
            # promise that none of them was executed.
            is_certain = message.code in RETRYABLE or self.welcome is None
            self._end(message if is_certain else message._replace(certainty=Certainty.UNKNOWN))
        elif request_id not in self._outstanding:
            raise Malformed(f"received a response with unknown request ID {request_id}")
        else:
            if isinstance(message, Welcome):
                self._on_welcome(message)
            elif self.welcome is None and isinstance(message, Error) and message.code in (*RETRYABLE, Code.UNAUTHENTICATED):
                self._link.refused_at = self.active_at
                message = self._link.login_grace.review(message, self.active_at)
            if self.is_draining and not self._outstanding[request_id]:
                return  # The request has failed already. If it is a watch stream, further frames may follow.
            if request_id not in self._streams or not isinstance(message, Events):
                self._complete(request_id, message)
            elif request_id in self._handlers:
                # Reset the ping interval when events arrive, so that a node failure is detected quickly on an active watch stream.
                self._ping_interval = PING_SECONDS
                self._handlers[request_id](message)

    def _complete(self, request_id: int, message: Any) -> None:
        is_wanted = self._outstanding.pop(request_id, False)
        self._streams.discard(request_id)
        if handler := self._handlers.pop(request_id, None):
            handler(message)
        elif is_wanted:
            self.responses[request_id] = message

    def _on_welcome(self, welcome: Welcome) -> None:
        if self.welcome or not VERSION_MIN <= welcome.version <= VERSION_MAX:
            raise Malformed(f"unexpected handshake response with protocol version {welcome.version}")
        self.welcome = welcome
        self._link.login_grace.accept(self._login)
        self._record_round_trip(self._opened_at)
        self._link.node, self._link.was_leader = welcome.node, welcome.leader is not None and welcome.leader.node == welcome.node
        self._request_bytes_max = welcome.value_bytes_max + 2 * welcome.key_bytes_max + FIELDS_BYTES
        self._reader.body_bytes_max = REPLY_BYTES_MAX

    def _end(self, reason: Error) -> None:
        if self.ended is None:
            # Store the error for later requests as "not done", because a closed connection never sends them.
            self.ended = reason._replace(certainty=Certainty.NOT_DONE)
            self.has_lost_streams = self.has_streams()
            for request_id in list(self._outstanding):
                self._complete(request_id, reason)
            self.outgoing.clear()
