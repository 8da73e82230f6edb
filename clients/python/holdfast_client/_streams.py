"""Connections for the asyncio client. Each multiplexes many requests."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Any, Callable, Optional, Union, cast

from ._conversation import Conversation
from ._credentials import Credentials, code_of
from ._frames import Body
from ._ground import CONNECT_SECONDS, now, place_of, prepare, seconds_until
from ._messages import Certainty, Error, Welcome
from ._steps import Ask, Rejected, Unreachable
from .errors import Code

HEAD_START_SECONDS = 0.25
"""How long the first address of a node is tried before the next one is tried as well."""


async def wait_until(future: asyncio.Future[Any], until: float) -> None:
    """Waits for a future without cancelling it. Never times out early, although uvloop rounds timers to milliseconds."""
    await asyncio.wait([future], timeout=seconds_until(until))
    while not future.done() and now() < until:
        await asyncio.wait([future], timeout=max(0.001, until - now()))


class Connection(asyncio.Protocol):
    """An asyncio transport and its protocol state."""

    def __init__(self, talk: Conversation) -> None:
        self.talk = talk
        loop = asyncio.get_running_loop()
        self.lost = loop.create_future()
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._writable = asyncio.Event()
        self._transport = cast(asyncio.Transport, None)
        self._unsent = 0
        self._moving: Optional[asyncio.Handle] = None
        self._timer: Optional[asyncio.TimerHandle] = None
        self._timer_at = float("inf")
        self._is_retired = False

    async def ask(self, request: Body, sent: float, until: float) -> Any:
        """Sends a request and returns its response. Cancelling the caller leaves the connection usable."""
        if not self._writable.is_set():
            try:
                await asyncio.wait_for(self._writable.wait(), seconds_until(until))
            except asyncio.TimeoutError:
                return Error(
                    Code.TIMEOUT, Certainty.NOT_DONE, f"{self.talk.address}: timed out sending the request; the send buffer is full"
                )
            sent = now()
        return await self.answer(self.talk.ask(request, sent), until)

    async def answer(self, request_id: int, until: float) -> Any:
        answer = self._waiting[request_id] = asyncio.get_running_loop().create_future()
        try:
            if self._moving is None:
                # Batch all requests of this event-loop iteration into one write.
                self._moving = asyncio.get_running_loop().call_soon(self._move)
            await wait_until(answer, until)
            if answer.done():
                return answer.result()
            return Error(Code.TIMEOUT, Certainty.UNKNOWN, f"{self.talk.address}: timed out waiting for a response")
        finally:
            del self._waiting[request_id]
            self.talk.forget(request_id)
            if self._is_retired:
                self.retire()

    def retire(self) -> None:
        """Takes no new requests, and closes once no caller waits for a reply."""
        self._is_retired = True
        if not self._waiting:
            self.close()

    def has_room(self) -> bool:
        """Whether the connection can take another request. Half of the window stays free, because older nodes count blocked
        acquires.
        """
        welcome = self.talk.welcome
        is_open = self.talk.ended is None and not self._is_retired
        return welcome is not None and is_open and self.talk.owed() < welcome.inflight_requests_max // 2

    def close(self) -> None:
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
        self._move()

    def data_received(self, data: bytes) -> None:
        self.talk.receive(data, now())
        self._move()

    def connection_lost(self, problem: Optional[Exception]) -> None:
        self.talk.end(str(problem or "the connection was closed"), code_of(problem))
        self._writable.set()
        self._move()
        if self._timer:
            self._timer.cancel()
        self.lost.set_result(None)

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def _move(self) -> None:
        """Writes pending bytes, delivers responses, and schedules the next liveness check."""
        self._moving = None
        # uvloop raises on a write to a closing transport.
        if self.talk.outgoing and not self._transport.is_closing():
            self._transport.write(bytes(self.talk.outgoing))
            self.talk.outgoing.clear()
            self._unsent = self._transport.get_write_buffer_size()
        for request_id in list(self.talk.answers):
            if request_id in self._waiting and not self._waiting[request_id].done():
                self._waiting[request_id].set_result(self.talk.answers.pop(request_id))
        if self.talk.ended:
            self._transport.abort()
        elif self.talk.check_at() < self._timer_at:
            if self._timer:
                self._timer.cancel()
            self._timer_at = self.talk.check_at()
            self._timer = asyncio.get_running_loop().call_later(max(0.001, self._timer_at - now()), self._check)

    def _check(self) -> None:
        self._timer, self._timer_at = None, float("inf")
        unsent = self._transport.get_write_buffer_size()
        if unsent < self._unsent:
            self.talk.moved(now())
        self._unsent = unsent
        self.talk.check(now())
        self._move()


class Connections:
    """A client's connections: one per node, and more when a connection's request window is full."""

    def __init__(self, client: str, credentials: Credentials) -> None:
        self._client = client
        self._credentials = credentials
        self._closed = False
        self._made: dict[str, list[Connection]] = {}
        self._making: dict[str, asyncio.Task[Union[Connection, Error]]] = {}

    async def ask(self, ask: Ask, cluster_id: Optional[int], welcomed: Callable[[Welcome], None]) -> Any:
        """Returns the reply, or an `Error`. Calls `welcomed` with the node's greeting."""
        connection = await self._connection(ask, cluster_id)
        if isinstance(connection, Error):
            return connection
        welcomed(cast(Welcome, connection.talk.welcome))
        sent = now()
        answer = await connection.ask(ask.request, sent, ask.until)
        if isinstance(answer, Error) and (answer.code == Code.TIMEOUT or connection.talk.ended):
            # A firewall or NAT that dropped this connection has probably dropped the other silent ones too.
            for other in self._all():
                if other.talk.welcome and other.talk.is_silent_since(sent):
                    other.retire()
        return answer

    async def close(self) -> None:
        lost = [connection.lost for connection in self._all()]
        making = list(self._making.values())
        self.abandon()
        if lost or making:
            await asyncio.wait([*lost, *making])

    def abandon(self) -> None:
        """Closes the connections without waiting. Their event loop may have stopped."""
        self._closed = True
        for making in self._making.values():
            with suppress(RuntimeError):  # The event loop is closed.
                making.cancel()
        for connection in self._all():
            connection.close()
        self._made.clear()

    def _all(self) -> list[Connection]:
        return [connection for connections in self._made.values() for connection in connections]

    async def _connection(self, ask: Ask, cluster_id: Optional[int]) -> Union[Connection, Error]:
        while True:
            made = self._made[ask.address] = [one for one in self._made.get(ask.address, []) if one.talk.ended is None]
            for connection in made:
                if connection.has_room():
                    return connection
            making = self._making.get(ask.address)
            if self._closed:
                return Error(Code.SHUTTING_DOWN, Certainty.NOT_DONE, "the client is closed")
            if making is None:
                making = self._making[ask.address] = asyncio.create_task(self._connect(ask.address, cluster_id))
            # Callers share this connection attempt, so one caller's timeout must not cancel it.
            await wait_until(making, ask.until)
            if not making.done():
                return Unreachable(Code.TIMEOUT, Certainty.NOT_DONE, f"{ask.address}: timed out connecting")
            if not making.cancelled() and isinstance(making.result(), Error):
                return making.result()

    async def _connect(self, address: str, cluster_id: Optional[int]) -> Union[Connection, Error]:
        until = now() + CONNECT_SECONDS
        try:
            talk = Conversation(address, self._client, cluster_id, now(), self._credentials.login(address))
            connection = await asyncio.wait_for(_open(talk, self._credentials.context(), until), CONNECT_SECONDS)
            if self._closed:  # Before Python 3.12, `wait_for` can swallow a cancellation.
                connection.close()
                return connection
            self._made.setdefault(address, []).append(connection)
            greeting = await connection.answer(talk.greeting_id, until)
            if isinstance(greeting, Welcome):
                return connection
            connection.close()
            return Rejected(*greeting)
        except (OSError, ValueError, asyncio.TimeoutError) as problem:
            return Unreachable(code_of(problem), Certainty.NOT_DONE, f"{address}: {str(problem) or 'timed out connecting'}")
        finally:
            del self._making[address]


async def _open(talk: Conversation, tls: Optional[ssl.SSLContext], until: float) -> Connection:
    """Connects to the first address of a node that accepts."""
    loop, (host, port) = asyncio.get_running_loop(), place_of(talk.address)
    if isinstance(loop, asyncio.BaseEventLoop):
        return (await loop.create_connection(lambda: Connection(talk), host, port, ssl=tls, happy_eyeballs_delay=HEAD_START_SECONDS))[1]
    # uvloop does not implement `happy_eyeballs_delay`. Each address gets an equal share of the remaining time.
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    problem: Exception = OSError("the host name resolved to no addresses")
    for tried, (*_, place) in enumerate(found):
        opening = loop.create_connection(lambda: Connection(talk), str(place[0]), port, ssl=tls, server_hostname=host if tls else None)
        try:
            return (await asyncio.wait_for(opening, (until - now()) / (len(found) - tried)))[1]
        except ssl.SSLError:
            raise
        except (OSError, asyncio.TimeoutError) as error:
            problem = error
    raise problem
