"""Connections for the threaded client. Each carries one call at a time, and is pooled while idle.

Control requests have their own idle connections, so that they work even if other calls use up the process's file descriptors.

Watch streams are the exception. The streams to one node share a connection, and a dedicated thread reads from it.
"""

from __future__ import annotations

import _thread
import functools
import queue
import select
import selectors
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from ._credentials import Credentials, code_of
from ._frames import Body
from ._links import Link
from ._messages import Certainty, Error, Welcome
from ._platform import CONNECT_SECONDS, now, prepare, seconds_until, split_endpoint
from ._process import current_process
from ._protocol import ConnectionState
from ._queue import Ticket
from ._races import race
from ._steps import Rejected, Send, Signal, Unreachable
from ._subscriptions import Action, Subscription
from ._traffic import Lane
from .errors import Code

READ_BYTES = 64 * 1024
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
IDLE_MAX = 16
"""The limit on idle connections per node, for control requests and again for all others."""
CLOSED = Error(Code.SHUTTING_DOWN, Certainty.NOT_DONE, "the client is closed")


def _connect(address: str, until: float, link: Link) -> tuple[socket.socket, str]:
    """Connects to the first of a node's IP addresses that accepts, and also returns it. Each gets an equal share of the remaining time."""
    name, port = split_endpoint(address)
    hosts = link.begin_attempt([host for host, _ in _resolve(name, port, until)], now())
    problem = OSError("the host name resolved to no addresses")
    for tried, host in enumerate(hosts):
        try:
            return socket.create_connection((host, port), max(0.001, (until - now()) / (len(hosts) - tried))), host
        except OSError as error:
            problem = error
    raise problem


def _resolve(host: str, port: int, until: float) -> list[tuple[str, int]]:
    """Resolves a host name. A slow or dead DNS server cannot delay the caller beyond the deadline."""
    results: queue.SimpleQueue[list[Any] | Exception] = queue.SimpleQueue()

    def resolve() -> None:
        try:
            results.put(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except (OSError, ValueError) as problem:
            results.put(problem)

    try:
        found: list[Any] | Exception = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        # Run the DNS lookup in its own thread, because it cannot be cancelled at the deadline.
        try:
            _thread.start_new_thread(resolve, ())
        except RuntimeError:  # The process is at its thread limit, or the interpreter is shutting down.
            resolve()
        try:
            found = results.get(timeout=max(0.001, until - now()))
        except queue.Empty:
            raise OSError(f"DNS lookup of {host} timed out") from None
    if isinstance(found, Exception):
        raise found
    return [place[:2] for *_, place in found]


class Connection:
    """A socket and its protocol state. Not thread-safe."""

    def __init__(self, step: Send, client: str, cluster_id: int | None, credentials: Credentials) -> None:
        """Connects to the node of `step`. Raises `OSError` if the node cannot be reached."""
        address, until = step.address, _connect_until(step)
        self._process = current_process()
        self._link = step.link or Link()
        self._socket, self._host = _connect(address, until, self._link)
        prepare(self._socket)
        tls = credentials.context()
        if tls:
            self._socket.settimeout(max(0.001, until - now()))
            self._socket = tls.wrap_socket(self._socket, server_hostname=split_endpoint(address)[0])
        self._socket.setblocking(False)
        # Prefer `poll`. Unlike `select`, it accepts any descriptor number. Unlike `epoll`, it shares no state with a forked child.
        self._poll = select.poll() if hasattr(select, "poll") else None
        self._polled_events = 0
        self.overdue = 0
        """The number of requests that have timed out, and that the node may still execute."""
        self.received_bytes = 0
        """The bytes that arrived during the last call of `send`."""
        self.state = ConnectionState(address, client, cluster_id, now(), credentials.login(address), self._link)
        self.on_drain: Callable[[], None] | None = None
        """Called once if a ping times out while a write keeps the connection open."""
        self._was_full = False
        """Whether the last send left bytes unsent."""

    def handshake(self, until: float) -> Any:
        """Completes the handshake. Returns the node's `Welcome`, or an `Error`."""
        self._await_responses(1, now(), until)
        if self.state.welcome:
            self._link.record_handshake(self._host)
        return self.state.responses.pop(self.state.hello_id)

    def send(self, requests: Sequence[Body], time: float, until: float, stays_open: bool = False, stays_until: float = 0.0) -> list[Any]:
        """Sends requests at the current `time`, and returns a reply or an `Error` for each.

        A timeout ends the connection, unless it `stays_open`. The caller must then `drain` or close it. The node's silence ends
        the connection only after `stays_until`.
        """
        self.received_bytes, count = 0, len(requests)
        first_id = self.state.send_all(requests, time)
        if stays_until:
            self.state.staying = lambda time: range(first_id, first_id + count) if time < stays_until else ()
        self._await_responses(count, time, until, stays_open)
        take = self.state.responses.pop
        if stays_open and len(self.state.responses) < count:
            timeout = Error(Code.TIMEOUT, Certainty.UNKNOWN, f"{self.state.address}: timed out waiting for a response")
            answers = [take(request_id, timeout) for request_id in range(first_id, first_id + count)]
            self.overdue = sum(answer is timeout for answer in answers)
            return answers
        return [take(first_id)] if count == 1 else list(map(take, range(first_id, first_id + count)))

    def drain(self) -> None:
        """Waits for the overdue replies, or until the connection fails."""
        self._await_responses(self.overdue, now(), float("inf"))

    def has_failed(self) -> bool:
        return self.state.ended is not None

    def is_usable(self) -> bool:
        """Whether another request can be sent. First reads any pending bytes, which may show that the node closed the connection."""
        while self.state.ended is None and self._is_ready(0.0):
            self._receive()
        return self.state.ended is None

    def transfer(self, wakeup: socket.socket) -> None:
        """Sends and receives once. Blocks first until the socket is ready, `wakeup` is readable or a liveness check is due."""
        state = self.state
        with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
            selector.register(wakeup, selectors.EVENT_READ)
            selector.register(self._socket, selectors.EVENT_READ | (selectors.EVENT_WRITE if state.outgoing else 0))
            selector.select(seconds_until(state.check_at()))
        self._receive()
        if state.outgoing:
            self._send_some()
        state.check(now())

    def shut_down(self) -> None:
        """Shuts down the socket, which wakes any thread that is blocked on it. Thread-safe. Does nothing in a forked child."""
        if not self._process.is_current():
            return  # A finalizer in a forked child must not shut down the parent's connection.
        with suppress(OSError):
            # Call the base class's method, because `SSLSocket.shutdown` would turn off TLS for a concurrent send.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close_descriptor(self) -> None:
        """Closes this process's socket descriptor. Has no effect on another process that shares the socket after a fork."""
        self._socket.close()

    def close(self) -> None:
        self.shut_down()
        self.close_descriptor()

    def _await_responses(self, count: int, time: float, until: float, stays_open: bool = False) -> None:
        state = self.state
        while len(state.responses) < count:
            check_at = state.check_at()
            if time >= until:
                if stays_open:
                    return
                state.end("timed out waiting for a response", Code.TIMEOUT)
            elif time >= check_at:
                state.check(time)
                if state.is_draining and (on_drain := self.on_drain):
                    self.on_drain = None
                    on_drain()
            else:
                if state.outgoing:
                    self._send_some()
                if state.ended is None:
                    time = self._receive() if self._is_ready((min(check_at, until)) - time) else now()

    def _is_ready(self, seconds: float) -> bool:
        """Waits at most `seconds` until the socket is readable, or writable if there are bytes to send."""
        if self._poll is None:
            return any(select.select([self._socket], [self._socket] if self.state.outgoing else [], [], seconds))
        events = select.POLLIN | select.POLLOUT if self.state.outgoing else select.POLLIN
        if events != self._polled_events:
            self._poll.register(self._socket, events)
            self._polled_events = events
        return bool(self._poll.poll(seconds * 1000))

    def _receive(self) -> float:
        """Processes the bytes that have arrived, if any. Returns the current time."""
        try:
            data = self._socket.recv(READ_BYTES)
        except OSError as problem:
            self._on_error(problem)
            return now()
        time = now()
        self.received_bytes += len(data)
        self.state.receive(data, time)
        return time

    def _send_some(self) -> None:
        state = self.state
        try:
            del state.outgoing[: self._socket.send(state.outgoing)]
        except OSError as problem:
            self._on_error(problem)
            return
        if self._was_full:
            # This send succeeded after the send buffer was full. The node has therefore accepted bytes and is alive.
            state.record_activity(now())
        self._was_full = bool(state.outgoing)

    def _on_error(self, problem: OSError) -> None:
        if problem.errno is None:
            raise problem  # This error is not from the socket. It may be a `TimeoutError` from a signal handler.
        if not isinstance(problem, WOULD_BLOCK):
            self.state.end(str(problem), code_of(problem))


class StreamConnection:
    """A connection that carries watch streams. A dedicated thread does its I/O until the last stream has ended.

    Only background threads use this object, so an interrupt such as `KeyboardInterrupt` cannot leave its lock held.
    """

    def __init__(self, connection: Connection) -> None:
        """Takes over `connection` for watch streams. Raises `OSError` if the process has no file descriptors left."""
        self.connection = connection
        self._lock = threading.RLock()
        self._actions: list[Action] = []
        self._is_finished = False
        self._wakeup, self._waker = socket.socketpair()
        self._wakeup.setblocking(False)

    def subscribe(self, address: str, request: Body) -> Subscription | None:
        """Opens a watch stream. Returns `None` if this connection is full, has ended or is not connected to `address`."""
        state = self.connection.state
        with self._lock:
            if self._is_finished or state.address != address or not state.has_capacity(len(self._actions)):
                return None
            return Subscription(address, request, self._schedule)

    def run(self) -> None:
        """Drives the connection until it fails or has no outstanding request."""
        try:
            while self._execute_actions():
                self.connection.transfer(self._wakeup)
        except BaseException as problem:
            self.connection.state.end(repr(problem), Code.INTERNAL)
            self._execute_actions()
            raise

    def close_wakeup(self) -> None:
        self._wakeup.close()
        self._waker.close()

    def _schedule(self, action: Action) -> None:
        with self._lock:
            if not self._is_finished:
                self._actions.append(action)
                if len(self._actions) == 1:
                    self._waker.send(b"\0")

    def _execute_actions(self) -> bool:
        """Runs the queued requests of this connection's watch streams. Returns whether the connection still has an outstanding request."""
        state = self.connection.state
        with self._lock:
            with suppress(BlockingIOError):
                self._wakeup.recv(64)
            for action in self._actions:
                action(state, now())
            self._actions.clear()
            self._is_finished = not state.outstanding()
            return not self._is_finished


class Pool:
    """The connections of a client in one process. Calls share it without a lock: each operation on a container is atomic."""

    def __init__(self, client: str, credentials: Credentials, run_locked: Callable[[Callable[[], None]], None]) -> None:
        self._client = client
        self._run_locked = run_locked
        """Runs a function under the client's mutex."""
        self._credentials = credentials
        self._idle: dict[tuple[str, bool], list[Connection]] = {}
        """The idle connections by address, and by whether they are for control requests."""
        self._busy: set[Connection] = set()
        self._draining: set[Connection] = set()
        self._streaming: list[StreamConnection] = []
        self._streaming_lock = threading.Lock()
        """Serializes opening watch streams on new connections, so that they share one connection. Only background threads take it."""
        self._is_closed = False

    def send(self, step: Send, cluster_id: int | None, on_welcome: Callable[[Welcome], None]) -> Any:
        """Sends one request. Returns the reply, a `Subscription` or an `Error`. Passes a new connection's `Welcome` to `on_welcome`."""
        if step.stream and (subscription := self._subscribe(step.address, step.stream)):
            return subscription
        key = step.address, step.lane is Lane.CONTROL
        if connection := self._take_idle(key):
            return self._send_on(connection, key, step)
        self._close_stale()
        dial, delay = functools.partial(self._dial, step, cluster_id, on_welcome), step.redial_seconds()
        answer = race(dial, delay, step.cancel) if delay else dial(step.cancel)
        if isinstance(answer, Connection):
            return self._send_on(answer, key, step)
        if isinstance(answer, Rejected) and answer.code == Code.TOO_MANY_REQUESTS:
            # The node is at its connection limit, so borrow a connection of the other kind. Data borrows only if it has no connection
            # to wait for, and a request that may wait never borrows, because it would block the keep-alives.
            key = step.address, step.lane is not Lane.CONTROL
            may_borrow = step.lane is Lane.CONTROL or (step.lane is Lane.DATA and not self._busy)
            if may_borrow and (connection := self._take_idle(key)):
                return self._send_on(connection, key, step)
        return answer

    def _dial(self, step: Send, cluster_id: int | None, on_welcome: Callable[[Welcome], None], cancel: Signal | None) -> Connection | Error:
        """Connects to the node of `step`, and completes the handshake."""
        try:
            connection = Connection(step, self._client, cluster_id, self._credentials)
        except (OSError, ValueError) as problem:
            return Unreachable(code_of(problem), Certainty.NOT_DONE, f"{step.address}: {problem}")
        is_open = False
        try:
            self._busy.add(connection)
            if cancel:
                cancel.waiters.add(connection.shut_down)
            if self._is_closed or (cancel and cancel.was_notified):
                return CLOSED
            hello_response = connection.handshake(_connect_until(step))
            if not isinstance(hello_response, Welcome):
                return Rejected(*hello_response)
            on_welcome(hello_response)
            is_open = True
            return connection
        finally:
            if cancel:
                cancel.waiters.discard(connection.shut_down)
            self._busy.discard(connection)
            if not is_open:
                connection.close()

    def _send_on(self, connection: Connection, key: tuple[str, bool], step: Send) -> Any:
        """Performs `step` on a connection, which then returns to the idle connections of `key` if it is reusable."""
        cancel, ticket = step.cancel, step.ticket
        is_reusable = is_handed_over = False
        try:
            self._busy.add(connection)
            if cancel:
                cancel.waiters.add(connection.shut_down)
            if self._is_closed or (cancel and cancel.was_notified):
                return CLOSED
            if step.stream:
                if cancel:
                    cancel.waiters.discard(connection.shut_down)  # Other watchers may share the connection.
                with self._streaming_lock:
                    subscription = self._subscribe(step.address, step.stream)
                    if subscription is None:
                        subscription = self._start_streaming(connection, step.stream)
                        is_handed_over = subscription is not None
                if subscription:
                    is_reusable = True
                    return subscription
                if cancel:
                    cancel.waiters.add(connection.shut_down)
            # The idle connections have probably gone silent too, and each would hold a write until its deadline.
            sent_at, connection.on_drain = now(), self._close_idle
            answers = connection.send(
                step.batch or (step.request,), sent_at, step.until, ticket is not None and ticket.has_effect, step.stays_until
            )
            if ticket and connection.overdue:
                is_handed_over = self._start_draining(connection, ticket)
            elif connection.state.ended is None:
                is_reusable = not connection.state.outstanding() and not connection.state.is_draining
                if ticket:
                    ticket.reply_bytes = connection.received_bytes
                    if connection.state.last_ping[0] >= sent_at:
                        ticket.link_delay = connection.state.last_ping[1]
            elif not (cancel and cancel.was_notified):
                # A firewall or NAT that dropped this connection has probably dropped the idle ones too.
                self._close_idle()
            return answers if step.batch else answers[0]
        finally:
            if cancel:
                cancel.waiters.discard(connection.shut_down)
            self._busy.discard(connection)
            connection.on_drain = None
            if not is_handed_over:
                self._put_back(key, connection, is_reusable and not (cancel and cancel.was_notified))

    def send_on_idle(self, address: str, read: Body, time: float, until: float) -> Any:
        """Sends a read on an idle connection, which the node may have closed. Returns the answer, or `None` without such a connection."""
        key = address, False
        connection = _pop(self._idle.get(key))
        if connection is None:
            return None
        is_reusable = False
        try:
            self._busy.add(connection)
            (answer,) = connection.send((read,), time, until)
            is_reusable = connection.state.ended is None and not connection.state.outstanding()
            return answer
        finally:
            self._busy.discard(connection)
            self._put_back(key, connection, is_reusable)

    def close(self) -> None:
        """Closes all connections, including those with a request in flight."""
        self._is_closed = True
        for connection in self._busy | self._draining:
            connection.shut_down()
        for streams in list(self._streaming):
            streams.connection.shut_down()
        self._close_idle()

    def close_inherited(self) -> None:
        """Closes a forked child's copies of the sockets. The parent continues to use them."""
        for connection in [*self._busy, *self._draining, *(connection for idle in self._idle.values() for connection in idle)]:
            connection.close_descriptor()
        for streams in self._streaming:
            streams.connection.close_descriptor()
            streams.close_wakeup()

    def _start_draining(self, connection: Connection, ticket: Ticket) -> bool:
        """Awaits the replies to timed-out writes in a new thread, so that a lock release can wait for them. Returns whether it started."""

        def drain() -> None:
            try:
                if not self._is_closed:
                    connection.drain()
            finally:
                self._draining.discard(connection)
                connection.close()
                self._run_locked(lambda: ticket.queue.on_reply(ticket, now()))

        try:
            ticket.is_on_link = True
            self._draining.add(connection)
            _thread.start_new_thread(drain, ())
        except BaseException as problem:
            ticket.is_on_link = False
            self._draining.discard(connection)
            if isinstance(problem, RuntimeError):  # The process cannot start a thread.
                return False
            raise
        return True

    def _subscribe(self, address: str, request: Body) -> Subscription | None:
        """Opens a watch stream on an existing stream connection to `address`. Returns `None` if no such connection has room."""
        for streams in list(self._streaming):
            if subscription := streams.subscribe(address, request):
                return subscription
        return None

    def _start_streaming(self, connection: Connection, request: Body) -> Subscription | None:
        """Opens a stream and hands the connection to a new thread. Returns `None` if the process is out of threads or descriptors."""
        try:
            streams = StreamConnection(connection)
        except OSError:
            return None
        subscription = streams.subscribe(connection.state.address, request)
        if subscription:
            with suppress(RuntimeError):
                _thread.start_new_thread(self._run_streams, (streams,))
                self._streaming.append(streams)
                return subscription
        streams.close_wakeup()
        return None

    def _run_streams(self, streams: StreamConnection) -> None:
        try:
            streams.run()
        finally:
            with self._streaming_lock:
                self._streaming.remove(streams)
            streams.close_wakeup()
            if streams.connection.has_failed():
                self._close_idle()
            streams.connection.close()

    def _put_back(self, key: tuple[str, bool], connection: Connection, is_reusable: bool) -> None:
        idle = self._idle.setdefault(key, [])
        if not is_reusable or len(idle) >= IDLE_MAX:
            connection.close()
            return
        idle.append(connection)
        if self._is_closed or self._idle.get(key) is not idle:
            _close_all(idle)

    def _close_idle(self) -> None:
        for key in list(self._idle):
            _close_all(self._idle.pop(key, []))

    def _close_stale(self) -> None:
        """Drops the connections that their nodes have closed. The client never returns to the former address of a node that moved."""
        for key in list(self._idle):
            if connection := self._take_idle(key):
                self._put_back(key, connection, True)
            else:
                _close_all(self._idle.pop(key, []))

    def _take_idle(self, key: tuple[str, bool]) -> Connection | None:
        while connection := _pop(self._idle.get(key)):
            if connection.is_usable():
                return connection
            connection.close()
        return None


def _connect_until(step: Send) -> float:
    return min(step.until, step.connect_until, now() + max(CONNECT_SECONDS, step.connect_seconds))


def _pop(connections: list[Connection] | None) -> Connection | None:
    try:
        return connections.pop() if connections else None
    except IndexError:  # Another thread took the last connection.
        return None


def _close_all(connections: list[Connection]) -> None:
    while connection := _pop(connections):
        connection.close()
