"""Connections for the asyncio client. Each multiplexes many requests of one `Lane`."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from typing import Any, cast

from ._credentials import Credentials, code_of
from ._frames import Body
from ._links import Link
from ._messages import Certainty, Error, Welcome
from ._platform import CONNECT_SECONDS, now, prepare, split_endpoint
from ._protocol import ConnectionState
from ._queue import Ticket
from ._retries import ends_race
from ._steps import Rejected, Send, Unreachable
from ._subscriptions import Action, Subscription
from ._traffic import Lane
from .errors import Code

ABANDONED_SECONDS = 1.0
"""How long after its request an unwanted reply to a read may still occupy a data connection. The client then replaces the connection."""
NEVER = float("inf")


def start_task[T](work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Runs `work` from the next iteration of the event loop on.

    It bypasses the loop's task factory. An eager one would run the work before its creator has registered the task or begun to wait.
    """
    return asyncio.Task(work)


async def wait_until(woken: asyncio.Future[None], until: float) -> None:
    """Waits for a future that no other task awaits. Never times out early, although uvloop rounds timers to milliseconds."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle | None = None

    def check() -> None:
        nonlocal timer
        if now() < until:
            timer = loop.call_later(max(0.001, until - now()), check)
        elif not woken.done():
            woken.set_result(None)

    if until != NEVER:
        timer = loop.call_later(max(0.0, until - now()), check)
    try:
        await woken
    finally:
        if timer:
            timer.cancel()


class Call:
    """The requests of one caller on a connection."""

    __slots__ = ("answers", "done", "first_id", "missing", "requests", "sent_at", "stays_until", "ticket", "until")

    def __init__(self, requests: Sequence[Body], count: int, until: float, ticket: Ticket | None, done: asyncio.Future[None]) -> None:
        self.requests = requests
        self.until = until
        self.ticket = ticket
        self.done = done
        self.answers: list[Any] = [None] * count
        self.missing = count
        self.first_id = 0
        """The ID of the first request; 0 while the requests are unsent."""
        self.sent_at = NEVER
        self.stays_until = 0.0


class Connection(asyncio.Protocol):
    """An asyncio transport and its protocol state. One timer serves the deadlines of all calls and the liveness checks."""

    def __init__(self, state: ConnectionState) -> None:
        self.state = state
        self._loop = asyncio.get_running_loop()
        self.lost = self._loop.create_future()
        self._hello = Call((), 1, NEVER, None, self._loop.create_future())
        self._hello.first_id = state.hello_id
        self._unsent: dict[Call, None] = {}
        self._unsent_count = 0
        self._sent: dict[int, Call] = {state.hello_id: self._hello}
        """The call of each unanswered request. A cancelled call with a ticket stays here, because its reply will occupy the link."""
        sent = self._sent
        state.staying = lambda time: [request_id for request_id, call in sent.items() if time < call.stays_until and not call.done.done()]
        self._callers = 0
        self._deadline = NEVER
        """A time at or before the earliest deadline of a call."""
        self._transport = cast(asyncio.Transport, None)
        self._is_writable = True
        self._buffered_bytes = 0
        self._received_bytes = 0
        """The bytes that have arrived since the last complete reply."""
        self._pump_handle: asyncio.Handle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = NEVER
        self._is_retired = False

    async def handshake(self, until: float) -> Any:
        """Returns the node's `Welcome`, or an `Error`."""
        self._hello.until = until
        (answer,) = await self.complete(self._hello)
        return answer._replace(certainty=Certainty.NOT_DONE) if isinstance(answer, Error) else answer

    def start(self, step: Send) -> Call:
        """Queues the requests of a step. The caller must `complete` the call next."""
        requests = step.batch or (step.request,)
        call = Call(requests, len(requests), step.until, step.ticket, self._loop.create_future())
        call.stays_until = step.stays_until
        self._unsent[call] = None
        self._unsent_count += call.missing
        return call

    async def complete(self, call: Call) -> list[Any]:
        """Returns a reply or an `Error` for each request. Cancelling the caller discards unsent requests, and affects no other call."""
        self._callers += 1
        if call.until < self._deadline:  # noqa: PLR1730 (faster than `min`)
            self._deadline = call.until
        try:
            self._pump_soon()
            await call.done
        finally:
            self._callers -= 1
            if call.missing:
                self._abandon(call)
            if self._is_retired:
                self.retire()
        if not call.missing:
            return call.answers
        if call.first_id:
            timeout = Error(Code.TIMEOUT, Certainty.UNKNOWN, f"{self.state.address}: timed out waiting for a response")
        else:
            timeout = Error(Code.TIMEOUT, Certainty.NOT_DONE, f"{self.state.address}: timed out before the request could be sent")
        return [timeout if answer is None else answer for answer in call.answers]

    def schedule(self, action: Action) -> None:
        """Calls `action` with this connection's protocol state, for example to cancel a watch stream. Then sends any new requests."""
        action(self.state, now())
        if self.state.ended is None:
            self._pump_soon()

    def retire(self) -> None:
        """Stops using this connection for new requests. It closes when its waiting calls, its writes and its watch streams have all ended."""
        self._is_retired = True
        # A lock release waits for the replies to abandoned writes. Closing the connection would not stop those writes.
        has_writes = (call.ticket.has_effect for call in self._sent.values() if call.ticket)
        if not self._callers and not self.state.has_streams() and not any(has_writes):
            self.close()

    def has_capacity(self, count: int) -> bool:
        return not self._is_retired and self.state.has_capacity(self._unsent_count, count)

    def close(self) -> None:
        # Fail the outstanding requests now, because a stopped event loop never calls `connection_lost`. Watchers need the failure
        # to resume on the next event loop.
        self.state.end("the connection was closed")
        try:
            self._transport.abort()
        except RuntimeError:
            # The event loop is closed. The garbage collector closes the descriptor.
            with suppress(OSError, AttributeError):
                self._transport.get_extra_info("socket").shutdown(socket.SHUT_RDWR)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        prepare(transport.get_extra_info("socket"))
        self._pump()

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        self.state.receive(data, now())
        self._pump()

    def connection_lost(self, problem: Exception | None) -> None:
        self.state.end(str(problem or "the connection was closed"), code_of(problem))
        self._pump()
        if self._timer:
            self._timer.cancel()
        self.lost.set_result(None)

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._pump_soon()

    def _abandon(self, call: Call) -> None:
        if call in self._unsent:
            del self._unsent[call]
            self._unsent_count -= call.missing
        elif call.ticket:
            call.until = call.sent_at + ABANDONED_SECONDS
            self._deadline = min(self._deadline, call.until)
            with suppress(RuntimeError):  # The event loop is closed.
                self._pump_soon()
        elif self._sent.pop(call.first_id, None):
            self.state.forget(call.first_id)

    def _pump_soon(self) -> None:
        """Batches all requests of this event-loop iteration into one write."""
        if self._pump_handle is None:
            self._pump_handle = self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        """Writes pending bytes, delivers responses, and sets the timer."""
        self._pump_handle, state = None, self.state
        if self._unsent and (self._is_writable or state.ended or state.is_draining):
            self._send_unsent()
        # Write pending bytes unless the transport is closing, because uvloop raises on a write to a closing transport.
        if state.outgoing and not self._transport.is_closing():
            self._transport.write(bytes(state.outgoing))
            state.outgoing.clear()
            self._buffered_bytes = self._transport.get_write_buffer_size()
        if state.responses:
            self._deliver()
        if self._is_retired or state.is_draining:
            self.retire()
        if state.ended:
            self._transport.abort()
        elif (due := min(state.check_at(), self._deadline)) < self._timer_at:
            if self._timer:
                self._timer.cancel()
            self._timer, self._timer_at = self._loop.call_later(max(0.001, due - now()), self._on_timer), due

    def _send_unsent(self) -> None:
        calls, self._unsent, self._unsent_count, time = self._unsent, {}, 0, now()
        for call in calls:
            if call.done.done() or time >= call.until:
                _wake(call.done)  # The caller was cancelled or has timed out, but has not run since.
                continue
            first_id = call.first_id = self.state.send_all(call.requests, time)
            call.requests, call.sent_at = (), time
            for request_id in range(first_id, first_id + call.missing):
                self._sent[request_id] = call
            if call.ticket:
                call.ticket.is_on_link = True

    def _deliver(self) -> None:
        responses, time = self.state.responses, now()
        reply_bytes = 0 if self.state.ended else self._received_bytes // len(responses)
        self.state.responses, self._received_bytes = {}, 0
        pinged_at, round_trip = self.state.last_ping
        for request_id, answer in responses.items():
            call = self._sent.pop(request_id)
            call.answers[request_id - call.first_id] = answer
            call.missing -= 1
            if ticket := call.ticket:
                ticket.reply_bytes += reply_bytes
            if not call.missing:
                if ticket:
                    if pinged_at >= call.sent_at:
                        ticket.link_delay = round_trip
                    ticket.queue.on_reply(ticket, time)
                _wake(call.done)

    def _on_timer(self) -> None:
        self._timer, self._timer_at, time = None, NEVER, now()
        buffered_bytes = self._transport.get_write_buffer_size()
        if buffered_bytes < self._buffered_bytes:
            self.state.record_activity(time)
        self._buffered_bytes = buffered_bytes
        self.state.check(time)
        if time >= self._deadline:
            self._expire(time)
        self._pump()

    def _expire(self, time: float) -> None:
        calls = {*self._unsent, *self._sent.values()}
        for call in [call for call in calls if call.until <= time]:
            if call.done.done() and time >= call.sent_at + ABANDONED_SECONDS and call.ticket and not call.ticket.has_effect:
                self._is_retired = True
            call.until = NEVER
            _wake(call.done)
        self._deadline = min([call.until for call in calls], default=NEVER)


Key = tuple[str, Lane]


class Attempt:
    """An attempt to connect, which callers share. One caller's timeout or cancellation does not end it."""

    def __init__(self, task: asyncio.Task[Error | None]) -> None:
        self.task = task
        self._waiters: dict[asyncio.Future[None], None] = {}
        task.add_done_callback(self._on_done)

    async def wait(self, until: float) -> None:
        woken = asyncio.get_running_loop().create_future()
        self._waiters[woken] = None
        try:
            await wait_until(woken, until)
        finally:
            del self._waiters[woken]

    def _on_done(self, _: object) -> None:
        for woken in self._waiters:
            _wake(woken)


class Connections:
    """A client's connections. There is one per node and lane, plus more if a connection reaches its limit on outstanding requests."""

    def __init__(self, client: str, credentials: Credentials) -> None:
        self._client = client
        self._credentials = credentials
        self._closed = False
        self._open_connections: dict[Key, list[Connection]] = {}
        self._connecting: dict[Key, Attempt] = {}
        self._dials: set[asyncio.Task[Error | None]] = set()

    async def send(self, step: Send, cluster_id: int | None, on_welcome: Callable[[Welcome], None]) -> Any:
        """Performs a `Send` step, and returns its result. Passes a new connection's `Welcome` to `on_welcome`."""
        key, count = (step.address, step.lane), len(step.batch) or 1
        while (connection := self._find(key, count)) is None:
            if error := await self._await_connection(key, step, cluster_id, on_welcome):
                # A node at its connection limit still serves the connections of the other lanes.
                others = () if error.code == Code.TIMEOUT else [self._find((step.address, lane), count) for lane in Lane]
                if (connection := next(filter(None, others), None)) is None:
                    return error
                break
        if step.stream:
            return Subscription(step.address, step.stream, connection.schedule)
        call = connection.start(step)
        answers = await connection.complete(call)
        if call.first_id and (
            connection.state.ended or ((call.missing or connection.state.is_draining) and connection.state.is_silent_since(call.sent_at))
        ):
            self._retire_silent(call.sent_at)
        return answers if step.batch else answers[0]

    async def close(self) -> None:
        lost = [connection.lost for connection in self._all()]
        connecting = self.connecting_tasks()
        self.abandon()
        if lost or connecting:
            await asyncio.wait([*lost, *connecting])

    def abandon(self) -> None:
        """Closes the connections without waiting. Their event loop may have stopped."""
        self._closed = True
        _cancel(self.connecting_tasks())
        for connection in self._all():
            connection.close()
        self._open_connections.clear()

    def connecting_tasks(self) -> list[asyncio.Task[Error | None]]:
        return [*(attempt.task for attempt in self._connecting.values()), *self._dials]

    def _all(self) -> list[Connection]:
        return [connection for connections in self._open_connections.values() for connection in connections]

    def _retire_silent(self, since: float) -> None:
        """Stops using all connections that have been silent since `since`. A firewall often drops several connections together."""
        for other in self._all():
            if other.state.welcome and other.state.is_silent_since(since):
                other.retire()

    def _on_lost(self, key: Key, connection: Connection) -> None:
        others = [other for other in self._open_connections.pop(key, ()) if other is not connection]
        if others:
            self._open_connections[key] = others
        if connection.state.has_lost_streams:
            self._retire_silent(connection.state.active_at)

    def _find(self, key: Key, count: int) -> Connection | None:
        for connection in self._open_connections.get(key, ()):
            if connection.has_capacity(count):
                return connection
        return None

    async def _await_connection(self, key: Key, step: Send, cluster_id: int | None, on_welcome: Callable[[Welcome], None]) -> Error | None:
        if self._closed:
            return Error(Code.SHUTTING_DOWN, Certainty.NOT_DONE, "the client is closed")
        # An attempt that was cancelled before its first step has not removed itself.
        if key not in self._connecting or self._connecting[key].task.done():
            self._connecting[key] = Attempt(start_task(self._connect(key, step, cluster_id, on_welcome)))
        attempt = self._connecting[key]
        await attempt.wait(min(step.until, step.connect_until))
        if not attempt.task.done():
            return Unreachable(Code.TIMEOUT, Certainty.NOT_DONE, f"{step.address}: timed out connecting")
        return None if attempt.task.cancelled() else attempt.task.result()

    async def _connect(self, key: Key, step: Send, cluster_id: int | None, on_welcome: Callable[[Welcome], None]) -> Error | None:
        """Opens one connection for `key`. While that is slow, further attempts may start, and the first handshake wins."""

        def dial() -> asyncio.Task[Error | None]:
            task = start_task(self._dial(key, step, cluster_id, on_welcome))
            self._dials.add(task)
            task.add_done_callback(self._dials.discard)
            return task

        first, delay = dial(), step.redial_seconds()
        pending = {first}
        try:
            while True:
                done, pending = await asyncio.wait(pending, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
                errors = {task: error for task in done if (error := task.result())}
                if len(errors) < len(done):
                    return None
                for task, error in errors.items():
                    if ends_race(error, task is first):
                        return error
                if delay and not done:
                    pending.add(dial())
                    delay *= 2
        finally:
            del self._connecting[key]
            _cancel(pending)

    async def _dial(self, key: Key, step: Send, cluster_id: int | None, on_welcome: Callable[[Welcome], None]) -> Error | None:
        address, seconds = step.address, max(CONNECT_SECONDS, step.connect_seconds)
        link, opened = step.link or Link(), list[Connection]()

        async def open_connection(state: ConnectionState) -> tuple[Connection, str]:
            # Register the connection in this task, because `wait_for` can drop the result or swallow a cancellation.
            connection, host = await _open(state, self._credentials.context(), link)
            opened.append(connection)
            self._open_connections.setdefault(key, []).append(connection)
            connection.lost.add_done_callback(lambda _: self._on_lost(key, connection))
            if self._closed:
                connection.close()
            return connection, host

        try:
            state = ConnectionState(address, self._client, cluster_id, now(), self._credentials.login(address), link)
            connection, host = await asyncio.wait_for(open_connection(state), seconds)
            hello_response = await connection.handshake(now() + seconds)
            if isinstance(hello_response, Welcome):
                link.record_handshake(host)
                on_welcome(hello_response)
                return None
            connection.close()
            return Rejected(*hello_response)
        except (OSError, ValueError) as problem:
            return Unreachable(code_of(problem), Certainty.NOT_DONE, f"{address}: {str(problem) or 'timed out connecting'}")
        except asyncio.CancelledError:
            # A connection that has its `Welcome` may already carry calls.
            if opened and not opened[0].state.welcome:
                opened[0].close()
            raise


def _cancel(tasks: Iterable[asyncio.Task[Any]]) -> None:
    for task in tasks:
        with suppress(RuntimeError):  # The event loop is closed.
            task.cancel()


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


async def _open(state: ConnectionState, tls: ssl.SSLContext | None, link: Link) -> tuple[Connection, str]:
    """Connects to the first IP address of a node that accepts, and also returns it. A parallel attempt overtakes a silent address."""
    loop, (name, port) = asyncio.get_running_loop(), split_endpoint(state.address)
    try:
        found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        found = await loop.getaddrinfo(name, port, type=socket.SOCK_STREAM)
    problem = OSError("the host name resolved to no addresses")
    for host in link.begin_attempt([str(place[0]) for *_, place in found], now()):
        try:
            _, connection = await loop.create_connection(
                lambda: Connection(state), host, port, ssl=tls, server_hostname=name if tls else None
            )
        except ssl.SSLError:
            raise
        except OSError as error:
            problem = error
        else:
            return connection, host
    raise problem
