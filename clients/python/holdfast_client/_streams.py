"""Connections for the asyncio client. Each multiplexes many requests."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Any, Callable, Optional, Union, cast

from ._credentials import Credentials, code_of
from ._frames import Body
from ._messages import Certainty, Error, Welcome
from ._platform import CONNECT_SECONDS, now, prepare, seconds_until, split_endpoint
from ._protocol import ConnectionState
from ._steps import Rejected, Send, Unreachable
from ._subscriptions import Action, Subscription
from .errors import Code

HEAD_START_SECONDS = 0.25
"""How long the client tries to connect to one of a node's IP addresses before it also tries the next."""


async def wait_until(future: asyncio.Future[Any], until: float) -> None:
    """Waits for a future without cancelling it. Never times out early, although uvloop rounds timers to milliseconds."""
    await asyncio.wait([future], timeout=seconds_until(until))
    while not future.done() and now() < until:
        await asyncio.wait([future], timeout=max(0.001, until - now()))


class Connection(asyncio.Protocol):
    """An asyncio transport and its protocol state."""

    def __init__(self, state: ConnectionState) -> None:
        self.state = state
        loop = asyncio.get_running_loop()
        self.lost = loop.create_future()
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._writable = asyncio.Event()
        self._transport = cast(asyncio.Transport, None)
        self._unsent = 0
        self._pump_handle: Optional[asyncio.Handle] = None
        self._timer: Optional[asyncio.TimerHandle] = None
        self._timer_at = float("inf")
        self._is_retired = False

    async def send(self, request: Body, sent: float, until: float) -> Any:
        """Sends a request and returns its response. Cancelling the caller leaves the connection usable."""
        if not self._writable.is_set():
            try:
                await asyncio.wait_for(self._writable.wait(), seconds_until(until))
            except asyncio.TimeoutError:
                return Error(
                    Code.TIMEOUT, Certainty.NOT_DONE, f"{self.state.address}: timed out sending the request; the send buffer is full"
                )
            sent = now()
        return await self.answer(self.state.send(request, sent), until)

    async def answer(self, request_id: int, until: float) -> Any:
        answer = self._waiting[request_id] = asyncio.get_running_loop().create_future()
        try:
            self._pump_soon()
            await wait_until(answer, until)
            if answer.done():
                return answer.result()
            return Error(Code.TIMEOUT, Certainty.UNKNOWN, f"{self.state.address}: timed out waiting for a response")
        finally:
            del self._waiting[request_id]
            self.state.forget(request_id)
            if self._is_retired:
                self.retire()

    def schedule(self, action: Action) -> None:
        """Calls `action` with this connection's protocol state, for example to cancel a watch stream. Then sends any new requests."""
        action(self.state, now())
        if self.state.ended is None:
            self._pump_soon()

    def retire(self) -> None:
        """Stops using this connection for new requests. It closes when its waiting calls and its watch streams have all ended."""
        self._is_retired = True
        if not self._waiting and not self.state.has_streams():
            self.close()

    def has_capacity(self) -> bool:
        return not self._is_retired and self.state.has_capacity()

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
        self._writable.set()
        self._pump()

    def data_received(self, data: bytes) -> None:
        self.state.receive(data, now())
        self._pump()

    def connection_lost(self, problem: Optional[Exception]) -> None:
        self.state.end(str(problem or "the connection was closed"), code_of(problem))
        self._writable.set()
        self._pump()
        if self._timer:
            self._timer.cancel()
        self.lost.set_result(None)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def _pump_soon(self) -> None:
        """Batches all requests of this event-loop iteration into one write."""
        if self._pump_handle is None:
            self._pump_handle = asyncio.get_running_loop().call_soon(self._pump)

    def _pump(self) -> None:
        """Writes pending bytes, delivers responses, and schedules the next liveness check."""
        self._pump_handle = None
        # Write pending bytes unless the transport is closing, because uvloop raises on a write to a closing transport.
        if self.state.outgoing and not self._transport.is_closing():
            self._transport.write(bytes(self.state.outgoing))
            self.state.outgoing.clear()
            self._unsent = self._transport.get_write_buffer_size()
        for request_id in list(self.state.responses):
            if request_id in self._waiting and not self._waiting[request_id].done():
                self._waiting[request_id].set_result(self.state.responses.pop(request_id))
        if self._is_retired:
            self.retire()
        if self.state.ended:
            self._transport.abort()
        elif self.state.check_at() < self._timer_at:
            if self._timer:
                self._timer.cancel()
            self._timer_at = self.state.check_at()
            self._timer = asyncio.get_running_loop().call_later(max(0.001, self._timer_at - now()), self._check)

    def _check(self) -> None:
        self._timer, self._timer_at = None, float("inf")
        unsent = self._transport.get_write_buffer_size()
        if unsent < self._unsent:
            self.state.record_activity(now())
        self._unsent = unsent
        self.state.check(now())
        self._pump()


class Connections:
    """A client's connections. There is one per node, plus more if a connection reaches its limit on outstanding requests."""

    def __init__(self, client: str, credentials: Credentials) -> None:
        self._client = client
        self._credentials = credentials
        self._closed = False
        self._open_connections: dict[str, list[Connection]] = {}
        self._connecting: dict[str, asyncio.Task[Union[Connection, Error]]] = {}

    async def send(self, step: Send, cluster_id: Optional[int], on_welcome: Callable[[Welcome], None]) -> Any:
        """Sends one request. Returns the reply, a `Subscription` or an `Error`. Passes the node's `Welcome` to `on_welcome`."""
        connection = await self._connection(step, cluster_id)
        if isinstance(connection, Error):
            return connection
        on_welcome(cast(Welcome, connection.state.welcome))
        if step.stream and connection.state.supports(step.stream):
            return Subscription(step.address, step.stream, connection.schedule)
        sent = now()
        answer = await connection.send(step.request, sent, step.until)
        if isinstance(answer, Error) and (answer.code == Code.TIMEOUT or connection.state.ended):
            self._retire_silent(sent)
        return answer

    async def close(self) -> None:
        lost = [connection.lost for connection in self._all()]
        connecting = list(self._connecting.values())
        self.abandon()
        if lost or connecting:
            await asyncio.wait([*lost, *connecting])

    def abandon(self) -> None:
        """Closes the connections without waiting. Their event loop may have stopped."""
        self._closed = True
        for connecting in self._connecting.values():
            with suppress(RuntimeError):  # The event loop is closed.
                connecting.cancel()
        for connection in self._all():
            connection.close()
        self._open_connections.clear()

    def _all(self) -> list[Connection]:
        return [connection for connections in self._open_connections.values() for connection in connections]

    def _retire_silent(self, since: float) -> None:
        """Stops using all connections that have been silent since `since`. A firewall often drops several connections together."""
        for other in self._all():
            if other.state.welcome and other.state.is_silent_since(since):
                other.retire()

    def _on_lost(self, state: ConnectionState) -> None:
        if state.has_lost_streams:
            self._retire_silent(state.active_at)

    async def _connection(self, step: Send, cluster_id: Optional[int]) -> Union[Connection, Error]:
        while True:
            made = self._open_connections[step.address] = [
                one for one in self._open_connections.get(step.address, []) if one.state.ended is None
            ]
            for connection in made:
                if connection.has_capacity():
                    return connection
            connecting = self._connecting.get(step.address)
            if self._closed:
                return Error(Code.SHUTTING_DOWN, Certainty.NOT_DONE, "the client is closed")
            if connecting is None:
                connecting = self._connecting[step.address] = asyncio.create_task(self._connect(step, cluster_id))
            # Callers share this connection attempt, so one caller's timeout must not cancel it.
            await wait_until(connecting, min(step.until, step.connect_until))
            if not connecting.done():
                return Unreachable(Code.TIMEOUT, Certainty.NOT_DONE, f"{step.address}: timed out connecting")
            if not connecting.cancelled() and isinstance(connecting.result(), Error):
                return connecting.result()

    async def _connect(self, step: Send, cluster_id: Optional[int]) -> Union[Connection, Error]:
        address, seconds = step.address, max(CONNECT_SECONDS, step.connect_seconds)
        try:
            state = ConnectionState(address, self._client, cluster_id, now(), self._credentials.login(address), step.link)
            connection = await asyncio.wait_for(_open(state, self._credentials.context(), now() + seconds), seconds)
            if self._closed:  # Before Python 3.12, `wait_for` can swallow a cancellation.
                connection.close()
                return connection
            self._open_connections.setdefault(address, []).append(connection)
            connection.lost.add_done_callback(lambda _: self._on_lost(state))
            hello_response = await connection.answer(state.hello_id, now() + seconds)
            if isinstance(hello_response, Welcome):
                return connection
            connection.close()
            return Rejected(*hello_response)
        except (OSError, ValueError, asyncio.TimeoutError) as problem:
            return Unreachable(code_of(problem), Certainty.NOT_DONE, f"{address}: {str(problem) or 'timed out connecting'}")
        finally:
            del self._connecting[address]


async def _open(state: ConnectionState, tls: Optional[ssl.SSLContext], until: float) -> Connection:
    """Connects to the first address of a node that accepts."""
    loop, (host, port) = asyncio.get_running_loop(), split_endpoint(state.address)
    if isinstance(loop, asyncio.BaseEventLoop):
        return (await loop.create_connection(lambda: Connection(state), host, port, ssl=tls, happy_eyeballs_delay=HEAD_START_SECONDS))[1]
    # Resolve the host here and try its addresses one by one, because uvloop does not implement `happy_eyeballs_delay`. Each address
    # gets an equal share of the remaining time.
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    problem: Exception = OSError("the host name resolved to no addresses")
    for tried, (*_, place) in enumerate(found):
        opening = loop.create_connection(lambda: Connection(state), str(place[0]), port, ssl=tls, server_hostname=host if tls else None)
        try:
            return (await asyncio.wait_for(opening, (until - now()) / (len(found) - tried)))[1]
        except ssl.SSLError:
            raise
        except (OSError, asyncio.TimeoutError) as error:
            problem = error
    raise problem
