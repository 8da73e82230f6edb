"""Connections for the threaded client. Each carries one request at a time, and is pooled while idle."""

from __future__ import annotations

import _thread
import queue
import socket
import ssl
from contextlib import suppress
from typing import Any, Callable, Optional, Union

from ._credentials import Credentials, code_of
from ._frames import Body
from ._messages import Certainty, Error, Welcome
from ._platform import CONNECT_SECONDS, now, prepare, split_endpoint
from ._process import current_process
from ._protocol import ConnectionState
from ._steps import Rejected, Send, Signal, Unreachable
from .errors import Code

READ_BYTES = 256 * 1024
TIMER_SLACK_SECONDS = 0.02
"""A socket timeout may fire this much early by the clock of `now`."""
IDLE_MAX = 16
"""The limit on idle connections per node."""


def _connect(address: str, until: float) -> socket.socket:
    """Connects to the first of a node's addresses that accepts. Each address gets an equal share of the remaining time."""
    found = _resolve(*split_endpoint(address), until)
    problem = OSError("the host name resolved to no addresses")
    for tried, place in enumerate(found):
        try:
            return socket.create_connection(place, max(0.001, (until - now()) / (len(found) - tried)))
        except OSError as error:
            problem = error
    raise problem


def _resolve(host: str, port: int, until: float) -> list[tuple[str, int]]:
    """Resolves a host name. A slow or dead DNS server cannot delay the caller beyond the deadline."""
    results: queue.SimpleQueue[Union[list[Any], Exception]] = queue.SimpleQueue()

    def resolve() -> None:
        try:
            results.put(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except (OSError, ValueError) as problem:
            results.put(problem)

    try:
        found: Union[list[Any], Exception] = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        # A DNS lookup cannot be cancelled, so it runs in its own thread.
        try:
            _thread.start_new_thread(resolve, ())
        except RuntimeError:  # Python 3.12 starts no threads in exit handlers.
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

    def __init__(self, address: str, client: str, cluster_id: Optional[int], until: float, credentials: Credentials) -> None:
        """Raises `OSError` if the node cannot be reached."""
        self._process = current_process()
        self._socket = _connect(address, until)
        prepare(self._socket)
        tls = credentials.context()
        if tls:
            self._socket.settimeout(max(0.001, until - now()))
            self._socket = tls.wrap_socket(self._socket, server_hostname=split_endpoint(address)[0])
        self._state = ConnectionState(address, client, cluster_id, now(), credentials.login(address))
        self._was_full = False
        """Whether the last send left bytes unsent."""

    def handshake(self, until: float) -> Any:
        """Completes the handshake. Returns the node's `Welcome`, or an `Error`."""
        return self._answer(self._state.hello_id, until)

    def send(self, request: Body, until: float) -> Any:
        return self._answer(self._state.send(request, now()), until)

    def has_failed(self) -> bool:
        return self._state.ended is not None

    def is_idle(self) -> bool:
        """Whether the connection is open and has no outstanding request. A caller that timed out or was interrupted leaves one."""
        return self._state.ended is None and not self._state.outstanding()

    def is_usable(self) -> bool:
        """Whether another request can be sent. First reads any pending bytes, which may show that the node closed the connection."""
        self._socket.setblocking(False)
        while self._state.ended is None:
            try:
                self._state.receive(self._socket.recv(READ_BYTES), now())
            except (BlockingIOError, ssl.SSLWantReadError):
                return True
            except OSError as problem:
                self._state.end(str(problem))
        return False

    def shut_down(self) -> None:
        """Ends the connection, also in forked children, and wakes the thread that uses it. Safe to call from any thread."""
        if not self._process.is_current():
            return  # A finalizer in a forked child can still reach a connection of the parent.
        with suppress(OSError):
            # `SSLSocket.shutdown` would turn off TLS for a concurrent send.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close_descriptor(self) -> None:
        """Has no effect on another process that shares the socket."""
        self._socket.close()

    def close(self) -> None:
        self.shut_down()
        self.close_descriptor()

    def _answer(self, request_id: int, until: float) -> Any:
        state = self._state
        while request_id not in state.responses:
            time = now()
            if time >= until:
                state.end("timed out waiting for a response", Code.TIMEOUT)
            elif time >= state.check_at():
                state.check(time)
            else:
                self._pump(min(until, state.check_at()) - time)
        return state.responses.pop(request_id)

    def _pump(self, seconds: float) -> None:
        """Sends or receives some bytes, waiting at most `seconds`."""
        state, began = self._state, now()
        try:
            self._socket.settimeout(max(0.001, seconds))
            if not state.outgoing:
                state.receive(self._socket.recv(READ_BYTES), now())
                return
            sent = self._socket.send(state.outgoing)
            del state.outgoing[:sent]
            if self._was_full:
                # The send buffer was full, so the node must have accepted bytes.
                state.record_activity(now())
            self._was_full = bool(state.outgoing)
        except OSError as problem:
            if problem.errno is not None:
                state.end(str(problem), code_of(problem))
            elif not isinstance(problem, socket.timeout) or now() - began < seconds - TIMER_SLACK_SECONDS:
                raise  # Not from the socket: signal handlers commonly raise `TimeoutError`, which is an `OSError`.


class Pool:
    """The connections of a client in one process. Threads share it without a lock: each operation on a container is atomic."""

    def __init__(self, client: str, credentials: Credentials) -> None:
        self._client = client
        self._credentials = credentials
        self._idle: dict[str, list[Connection]] = {}
        self._busy: set[Connection] = set()
        self._closed = Signal()

    def send(self, step: Send, cluster_id: Optional[int], on_welcome: Callable[[Welcome], None]) -> Any:
        """Returns the reply, or an `Error`. Calls `on_welcome` with the greeting of a new connection."""
        connection = self._take_idle(step.address)
        is_new, connect_until = connection is None, min(step.until, now() + CONNECT_SECONDS)
        try:
            connection = connection or Connection(step.address, self._client, cluster_id, connect_until, self._credentials)
        except (OSError, ValueError) as problem:
            return Unreachable(code_of(problem), Certainty.NOT_DONE, f"{step.address}: {problem}")
        signals = [self._closed, step.cancel] if step.cancel else [self._closed]
        is_reusable = False
        try:
            self._busy.add(connection)
            for signal in signals:
                signal.waiters.add(connection.shut_down)
            if any(signal.was_notified for signal in signals):
                return Error(Code.SHUTTING_DOWN, Certainty.NOT_DONE, "the client is closed")
            if is_new:
                hello_response = connection.handshake(connect_until)
                if not isinstance(hello_response, Welcome):
                    return Rejected(*hello_response)
                on_welcome(hello_response)
            answer = connection.send(step.request, step.until)
            if connection.has_failed() and not any(signal.was_notified for signal in signals):
                # A firewall or NAT that dropped this connection has probably dropped the idle ones too.
                self._close_idle()
            is_reusable = connection.is_idle()
            return answer
        finally:
            for signal in signals:
                signal.waiters.discard(connection.shut_down)
            self._busy.discard(connection)
            self._put_back(step.address, connection, is_reusable and not any(signal.was_notified for signal in signals))

    def close(self) -> None:
        """Closes all connections, including those with a request in flight."""
        self._closed.notify()
        self._close_idle()

    def close_inherited(self) -> None:
        """Closes a forked child's copies of the sockets. The parent continues to use them."""
        for connection in [*self._busy, *(connection for idle in self._idle.values() for connection in idle)]:
            connection.close_descriptor()

    def _put_back(self, address: str, connection: Connection, is_reusable: bool) -> None:
        idle = self._idle.setdefault(address, [])
        if not is_reusable or len(idle) >= IDLE_MAX:
            connection.close()
            return
        idle.append(connection)
        if self._closed.was_notified:
            self._close_idle()

    def _close_idle(self) -> None:
        for address in list(self._idle):
            while connection := self._pop_idle(address):
                connection.close()

    def _take_idle(self, address: str) -> Optional[Connection]:
        while connection := self._pop_idle(address):
            if connection.is_usable():
                return connection
            connection.close()
        return None

    def _pop_idle(self, address: str) -> Optional[Connection]:
        try:
            return self._idle.get(address, []).pop()
        except IndexError:
            return None
