"""Routing, retries and shutdown: the state that all calls of a client share. No sockets, clocks or threads."""

from __future__ import annotations

import functools
import logging
import weakref
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Protocol

from . import _messages as messages
from ._batches import Followers, Part
from ._frames import HEADER_BYTES, Body, encode_body
from ._links import AdaptiveDeadline, Latency, Link, is_name
from ._login_grace import LoginGrace
from ._messages import Certainty, Error, NodeStatus, Welcome
from ._queue import PERIOD_SECONDS, Queues, Ticket
from ._retries import NO_ATTEMPTS, RETRYABLE, TRY_ELSEWHERE, Attempts, call_failure, is_refusal, is_safe_to_retry
from ._steps import Flow, Rejected, Send, Signal, Unreachable, Wait
from ._subscriptions import Subscription
from ._traffic import CONTROL_BYTES_MAX, LANES, READS, STATE_READS, Lane
from ._unflushed import Unflushed
from ._waiters import Waiters
from .errors import Code, HoldfastError, error_of

TIMEOUT_SECONDS = 5.0
"""The timeout of a call if the application sets none."""
EXTENSION_SECONDS_MAX = 25.0
"""How far a call may outlast an `AdaptiveDeadline`."""
FAILOVER_LATENCIES = 8
"""The duration of a failover, as a multiple of the latency of a write."""
CONNECT_SECONDS_MAX = 12.0
"""The limit on the connect timeout that slow links can cause."""
DISCOVERY_SECONDS = 3.0
"""How long a call waits for the addresses of the other nodes."""
CLOSE_SECONDS_MIN = 1.0
"""The minimum default timeout for closing one session while the client shuts down."""
CLOSE_CONCURRENCY = 16
"""The maximum number of sessions that the client closes concurrently when it shuts down."""
BACKOFF_SECONDS_MIN = 0.02
BACKOFF_SECONDS_MAX = 0.5
SEARCH_SECONDS = 0.05
"""The limit on the backoff at the start of a failover. The limit later grows to a tenth of the time that the call has taken."""
AVOIDED_SECONDS = 2.0
"""How long the search for a leader prefers other nodes after a node was unavailable."""
ADDRESSES_MAX = 64
"""How many addresses the client remembers from redirects. It forgets the oldest first."""

FORWARDING_SECONDS = 60.0
"""How long requests are forwarded through a follower before the client tries the leader's address again."""
UNREACHABLE_SECONDS = 10.0
"""How long the client avoids a leader's address after an attempt to connect there timed out."""
SLOW_CONNECT_SECONDS = 1.0
SAMPLE_SECONDS = 0.1
CLOSED = Error(Code.SHUTTING_DOWN, Certainty.NOT_DONE, "the client is closed")
NOT_SENT = Error(Code.TIMEOUT, Certainty.NOT_DONE, "the timeout expired before the request was sent")
POLLS = (messages.Watch, messages.LogRead, messages.LogConsume, messages.PrefixRead)
MAY_WAIT = (*POLLS, messages.LockAcquire, messages.LockClaim)


def then[S, T](flow: Flow[S], make: Callable[[S], T]) -> Flow[T]:
    """Runs the generator `flow` to completion, passes its result to `make`, and returns the result of `make`."""
    return make((yield from flow))


def immediately[T](function: Callable[[], T]) -> Flow[T]:
    """Wraps `function` in a generator, the form in which the client executes calls. The generator does no I/O and never waits."""
    yield from ()
    return function()


def _size_of(requests: Sequence[Body]) -> int:
    return sum([HEADER_BYTES + len(request.data) for request in requests])


def _reads_state(message: Any) -> bool:
    return not message.has_writes() if type(message) is Part else type(message) in STATE_READS


def _is_repeatable(message: Any) -> bool:
    return message.is_repeatable() if type(message) is Part else is_safe_to_retry(message)


def _is_final(message: Any, answer: Error, attempts: Attempts, nodes: Sequence[str]) -> bool:
    """Whether a call that may use `nodes` must fail with `answer`."""
    if answer.code == Code.UNSUPPORTED_VERSION and not isinstance(answer, Unreachable):
        return True  # The request needs the feature level of the whole cluster, so no other node can serve it either.
    if is_refusal(answer):
        return attempts.refusing.issuperset(nodes)
    return answer.code not in RETRYABLE or (answer.certainty is not Certainty.NOT_DONE and not is_safe_to_retry(message))


class Closable(Protocol):
    """What the core needs of a session in order to close it when the client shuts down."""

    def mark_closed(self, reason: str) -> None: ...

    def send_close(self, until: float) -> Flow[None]: ...


class Core:
    """The state that all calls of a client share."""

    def __init__(
        self, endpoints: Sequence[str], timeout: float | None, cluster_id: int | None, random: Random, follows_leader: bool = True
    ) -> None:
        self.now = 0.0
        """The monotonic time in seconds. The runner sets it before it resumes a call, because the core reads no clock."""
        self.timeout = TIMEOUT_SECONDS if timeout is None else timeout
        self._adapts_timeout = timeout is None
        self.cluster_id = cluster_id
        """The ID of the only cluster that this client accepts. Unless configured, it comes from the first node that responds."""
        self.random = random
        self._login_grace = LoginGrace()
        self.caller: Callable[[], object] = lambda: None
        """A function that returns the identity of the current thread or asyncio task. The runner sets it."""
        self.on_silence: Callable[[str], object] = lambda _: None
        """A function that runs `look_for_leader` on behalf of a connection. The runner sets it."""
        self.has_cancellation = False
        """Whether applications routinely cancel calls, as they do with asyncio. The runner sets it."""
        self.queues = Queues()
        self.waiters = Waiters()
        self.unflushed = Unflushed()
        self.end_reads: dict[Signal, None] = {}
        """A signal for each request that fixes a reader's start at the end of a log. Writes wait for them, so the reader sees them."""
        self.refuses_messages = False
        """Set when the client starts to close. It works as usual while it flushes its producers, but they accept no further message."""
        self.closed = False
        """Set when the closing client has flushed its producers. From then on it sends nothing except requests that close sessions."""
        self.stopped = False
        """Set when the client has finished closing. From then on it sends nothing."""
        self.closing = Signal()
        """Wakes every waiting call when the client closes."""
        self.sessions: dict[Closable, None] = {}
        """The sessions that may still exist in the cluster, oldest first."""
        self.lost_sessions: weakref.WeakSet[Closable] = weakref.WeakSet()
        """The sessions that the client has given up, but whose end the cluster has not confirmed. A new leader restarts their TTL."""
        self.guards: dict[object, object] = {}
        """Weak references to lock objects. Each callback releases a lock that the application has dropped.

        The references are stored here, because a callback runs only while its weak reference is alive.
        """
        self.spawned: list[Flow[None]] = []
        """The generators of background work, such as keep-alives, that the threaded or asyncio runner has not started yet."""
        self.can_spawn = True
        """False while the runner cannot start background work, for example because no new thread can be created."""
        self._unreachable: dict[str, float] = {}
        """Maps each address that had a connect timeout to the time at which the client may try it again."""
        self._unavailable: dict[str, float] = {}
        """Maps each address that was unavailable to the time until which the search for a leader prefers other nodes."""
        self._rejection: Error | None = None
        """The last permanent rejection of a handshake, until a node accepts the client or serves a call.

        It outlives its call, because the next call may use up its timeout on unreachable nodes.
        """
        self._links: dict[str, Link] = {}
        self._latency = Latency()
        """How long the cluster takes to respond to a request that does not wait."""
        self._connect_latency = Latency()
        self._sample_at = 0.0
        """Until this time, only a latency above the estimate is recorded."""
        self._extension_seconds = 0.0
        """How long a call is retried beyond an `AdaptiveDeadline`."""
        self._connect_seconds = 0.0
        """The connect timeout that the observed latency calls for."""
        self._probed: set[str] = set()
        """The addresses that are being asked whether they have replaced a silent leader."""
        self._term: int | None = None
        """The highest term in a status reply."""
        self._endpoints = tuple(endpoints)
        self._nodes = list(endpoints)
        """All known node addresses."""
        self._target = endpoints[0]
        """The address to which requests are sent."""
        self._read_target = None if follows_leader else endpoints[0]
        """The configured endpoint that serves reads and watches instead; `None` if they go to the leader too."""
        self._forwarding_until = 0.0
        """Until this time, the client asks a follower to forward its requests, because the leader's address was unreachable."""
        self._discovered_from: str | None = None
        """The node that the client last asked for the addresses of the other nodes."""

    def until(self, timeout: float | None) -> float:
        """The deadline of a call that starts now. Without a `timeout`, the client's default timeout applies."""
        if timeout is not None:
            return self.now + timeout
        return AdaptiveDeadline(self.now + self.timeout) if self._adapts_timeout else self.now + self.timeout

    def latency(self) -> float:
        """The recent peak of the time that the cluster takes for a request that does not wait."""
        return self._latency.seconds

    def quick_target(self) -> str | None:
        """The node for a read that bypasses routing and the queue. `None` unless the client is settled, and its reads are idle and fast."""
        is_settled = (self._read_target or self._target == self._discovered_from) and not self.closed
        return (self._read_target or self._target) if is_settled and self.queues.reads.is_idle_and_fast() else None

    def remaining(self, timeout: float | None, elapsed: float) -> float | None:
        """What is left of a call's timeout. The default timeout stays `None` if it is adaptive."""
        return None if timeout is None and self._adapts_timeout else (self.timeout if timeout is None else timeout) - elapsed

    def adapt(self, until: float) -> float:
        """Lets a deadline adapt to a slow cluster, unless the application has set the client's timeout."""
        return AdaptiveDeadline(until) if self._adapts_timeout else until

    def look_for_leader(self, silent: str) -> None:
        """Asks the other nodes in the background whether one of them leads, if requests go to the `silent` node or a write waits there."""
        if (silent == self._target or self._link(silent).has_waiting_write) and not self.closed:
            self._link(silent).has_waiting_write = False
            others = [address for address in self._nodes if address != silent and address not in self._probed]
            self.spawned.extend([self._probe(address, silent) for address in others])
            self._probed.update(others)

    def on_welcome(self, welcome: Welcome) -> None:
        """Records that a node has accepted the client, and the node's cluster ID."""
        self._rejection = None
        if self.cluster_id is None:
            self.cluster_id = welcome.cluster_id

    def reset_after_fork(self) -> None:
        """Forgets the parent's sessions and background work in a forked child. Keeps the node addresses and the cluster ID."""
        self.closing, self.sessions, self.guards, self.spawned = Signal(), {}, {}, []
        self._probed, self.queues, self.lost_sessions = set(), Queues(), weakref.WeakSet()
        self.waiters, self.end_reads = Waiters(), {}
        self.unflushed.clear()

    def check_open(self) -> None:
        if self.closed:
            raise error_of(CLOSED)

    def close_timeout(self) -> float:
        return max(self.timeout, CLOSE_SECONDS_MIN)

    def begin_close(self) -> None:
        self.refuses_messages = True
        self.closed |= not self.unflushed

    def end(self, timeout: float | None) -> Flow[None]:
        """Closes the client. The caller must then report the messages that remain in `unflushed`.

        The producers are flushed first, because they may require a lock. New requests are refused before the sessions close, so that
        no call can open a replacement session.
        """
        self.begin_close()
        yield from self.unflushed.drain(float("inf") if timeout is None else self.now + timeout)
        self.unflushed.stop()
        self.closed = True
        self.closing.notify()
        if not self.stopped:
            self.sessions.update(dict.fromkeys(self.lost_sessions))
            yield from self.close_sessions("the client was closed", self.close_timeout() if timeout is None else timeout)
        self.stopped = True
        self.closing.notify()

    def close_sessions(self, reason: str, timeout: float) -> Flow[None]:
        """Closes all sessions. `timeout` applies to each close request, and the first request that fails ends the attempt."""
        queue = list(self.sessions)
        for session in queue:
            session.mark_closed(reason)
        failures: list[HoldfastError] = []

        def work() -> Flow[None]:
            try:
                while queue and not failures:
                    # Close the newest session first, so that lock waiters usually leave their queues before the holder releases the lock.
                    yield from queue.pop().send_close(self.now + timeout)
            except HoldfastError as error:
                failures.append(error)

        self.spawned.extend([work() for _ in range(min(len(queue), CLOSE_CONCURRENCY) - 1)])
        while self.sessions and not failures:
            # Also resend the close requests that background work is already sending, because that work may never run. Closing a
            # session is idempotent.
            queue[:] = queue or self.sessions
            yield from work()
        if self.sessions and not self.stopped:
            message = "could not close %d sessions; their locks stay held until their TTL expires: %s"
            logging.getLogger(__package__).warning(message, len(self.sessions), failures[0])

    def call[T](
        self, build: Callable[[], Any], until: float, *expected: type[T], lane: Lane | None = None, awaits_login: bool = False
    ) -> Flow[T]:
        """Sends a request with retries and returns its response. `build` creates the request for each attempt."""
        answer, _ = yield from self.exchange(build, until, *expected, lane=lane, awaits_login=awaits_login)
        return answer

    def exchange[T](
        self,
        build: Callable[[], Any],
        until: float,
        *expected: type[T],
        lane: Lane | None = None,
        cancel: Signal | None = None,
        as_stream: bool = False,
        hold_seconds: float = 0.0,
        awaits_login: bool = False,
        followers: Followers | None = None,
    ) -> Flow[tuple[T, float]]:
        """Like `call`, but also returns the time at which the successful attempt was sent.

        `lane` overrides the lane of the request's type. The request can be a `Part` of a batch, which is then also the response.

        With `as_stream`, the request is a `Watch` that opens a stream. The result is then a `Subscription` whose first `Events` have
        arrived, or only those `Events` if the runner cannot serve another stream.

        `hold_seconds` is the longest time for which a node may hold the first attempt as a long poll. The deadline is postponed by
        the time that the poll was actually held, so the retries after a failed poll get the caller's timeout and no more.

        With `awaits_login`, a rejected login is retried until the deadline, because it may be between the two steps of a rotation.
        """
        began, attempts, adapts = self.now, NO_ATTEMPTS, type(until) is AdaptiveDeadline
        answer: Any = NOT_SENT
        while True:
            message = build()
            if self.end_reads and attempts is NO_ATTEMPTS and not lane and type(message) not in READS and type(message) not in LANES:
                yield from self._await_end_reads(until)
            if self.closed:
                self._check_allowed(message, attempts)
            # A watch or a log reader has no latency to learn from, and waits if any node responds.
            extension = EXTENSION_SECONDS_MAX if attempts.was_answered and type(message) in POLLS else self._extension_seconds
            retry_until = until + extension if adapts else until
            if self.now >= retry_until:
                if (rejection := self._rejection) and attempts.is_shut_out():
                    # A timeout would hide the cause, and ask for a retry that cannot succeed.
                    raise call_failure(message, rejection, attempts.may_have_applied)
                errors = attempts.describe() or answer.message
                problem = f"request timed out after {(self.now if adapts else until) - began:.3g} s; last error: {errors}"
                raise call_failure(message, answer._replace(code=Code.TIMEOUT, message=problem), attempts.may_have_applied)

            ticket = None
            try:
                requests, used_lane, ticket = self._prepare(message, lane, retry_until, until - began, followers)
                if ticket and not ticket.queue.enter(ticket, self.now):
                    del requests
                    ticket.until_max = until + EXTENSION_SECONDS_MAX if adapts else until
                    yield from self._wait_for_room(ticket, message, attempts, began, cancel)
                    retry_until = max(retry_until, min(ticket.until_max, self.now + SLOW_CONNECT_SECONDS))
                    requests, _, _ = self._prepare(message, lane, retry_until, 0.0, followers)
                replica = self._read_target if self._read_target and _reads_state(message) else None
                address, sent, is_forwardable = replica or self._target, self.now, requests[0].is_forwardable
                # An attempt may use the whole extension, because unanswered pings end it if the node has failed.
                attempt_until = until + EXTENSION_SECONDS_MAX if adapts else self._attempt_deadline(message, attempts, until)
                stream = encode_body(messages.WatchOpen(message), is_forwardable) if as_stream else None
                link, batch = self._link(address), requests if type(message) is Part or len(requests) > 1 else ()
                connect = (link, retry_until + hold_seconds, self._connect_seconds)
                sending = (*connect, used_lane, ticket, batch, 0.0 if _is_repeatable(message) else retry_until)
                answer = yield Send(address, requests[0], attempt_until + hold_seconds, cancel, stream, *sending)
                if ticket:
                    ticket.queue.leave(ticket, self.now)
            except BaseException as error:
                if ticket:
                    (ticket.queue.leave if isinstance(error, HoldfastError) else ticket.queue.cancel)(ticket, self.now)
                raise
            if batch and followers:
                answer = followers.absorb(answer)
            elif batch and type(answer) is list:
                answer = message.absorb(answer)
            if self.now - sent >= self._latency.seconds or self.now >= self._sample_at:
                self._record_latency(link, message, answer, sent)
            if as_stream and isinstance(answer, Subscription):
                answer = yield from self._confirm(answer, attempt_until, cancel)
            elif hold_seconds and not isinstance(answer, Unreachable):
                held = min(self.now - sent, hold_seconds)
                began, until = began + held, until + held
            hold_seconds = 0.0
            if isinstance(answer, expected):
                self._rejection = None
                if self._unreachable:
                    self._unreachable.pop(address, None)
                if self._discovered_from != address and not replica and not self.closed:
                    yield from self._learn_nodes(address, attempt_until if adapts else until, used_lane)
                return answer, sent
            if not isinstance(answer, Error):
                problem = f"{address}: protocol error: unexpected response {type(answer).__name__} to request {type(message).__name__}"
                raise error_of(Error(Code.INTERNAL, Certainty.UNKNOWN, problem))
            if cancel and cancel.was_notified:
                raise HoldfastError("the request was cancelled", Code.SHUTTING_DOWN)

            if attempts is NO_ATTEMPTS:
                attempts = Attempts()
            answer = self._note_rejection(address, answer)
            attempts.note(address, answer)
            attempts.was_answered |= link.refused_at >= sent
            nodes = self._endpoints if replica else self._nodes
            # Avoid an address only if connecting was slow. A quick failure, such as a node restart, is cheap to repeat.
            if isinstance(answer, Unreachable) and self.now >= min(attempt_until, retry_until, sent + SLOW_CONNECT_SECONDS):
                self._unreachable[address] = self.now + UNREACHABLE_SECONDS
                # One slow node has probably failed. If all are slow, the network is the likely cause.
                if all(map(self._is_avoided, nodes)):
                    self._record_connect_latency(self.now - sent)
            if _is_final(message, answer, attempts, nodes) and not (awaits_login and answer.code == Code.UNAUTHENTICATED):
                raise call_failure(message, answer, attempts.may_have_applied)
            self._check_allowed(message, attempts)
            if replica:
                self._choose_next_replica(address, answer)
            else:
                self._choose_next_node(address, answer, attempts, is_forwardable)
            yield Wait(min(retry_until, self.now + self._backoff(attempts.failures // len(nodes), answer, self.now - began)))

    def await_abandoned_writes(self, until: float) -> Flow[None]:
        """Waits for the cancelled writes in flight. A release on another connection could overtake them, and leave them unprotected."""
        for ticket in [*self.queues.writes.abandoned_writes, *self.queues.reads.abandoned_writes]:
            answered = Signal()
            ticket.queue.abandoned_writes.get(ticket, []).append(answered.notify)
            while ticket in ticket.queue.abandoned_writes and ticket.queue in (self.queues.writes, self.queues.reads):
                if self.now >= until or self.stopped:
                    raise error_of(
                        Error(Code.TIMEOUT, Certainty.NOT_DONE, "timed out waiting for a cancelled write that must finish first")
                    )
                yield Wait(min(until, self.now + PERIOD_SECONDS), answered)

    def fail_over(self, address: str, error: Error, failures: int) -> Flow[None]:
        """Chooses the next node and backs off after a watch stream has failed. `failures` counts consecutive failed streams."""
        if error.code in RETRYABLE and self._read_target:
            self._choose_next_replica(address, error)
        elif error.code in RETRYABLE:
            attempts = Attempts()
            attempts.note(address, error)
            self._choose_next_node(address, error, attempts, self.now < self._forwarding_until)
        rounds = failures // len(self._endpoints if self._read_target else self._nodes)
        yield Wait(self.now + self._backoff(rounds, error, float("inf")))

    def _await_end_reads(self, until: float) -> Flow[None]:
        for done in list(self.end_reads):
            while not done.was_notified and not self.closed:
                if self.now >= until:
                    problem = "timed out waiting for a reader to find the end of its log, which must precede this write"
                    raise error_of(Error(Code.TIMEOUT, Certainty.NOT_DONE, problem))
                yield Wait(until, done)

    def _prepare(
        self, message: Any, lane: Lane | None, until: float, timeout: float, followers: Followers | None
    ) -> tuple[Sequence[Body], Lane, Ticket | None]:
        """Encodes a request or a part of a batch. Also returns its lane, and a ticket if it must pass through a queue."""
        record, is_forwardable = type(message), self.now < self._forwarding_until
        if record is Part:
            requests = message.unfinished(is_forwardable)
            return requests, Lane.DATA, Ticket(message.queue, len(requests), _size_of(requests), until, timeout, message.has_writes())
        if followers and followers.unsent:
            requests = [encode_body(write, is_forwardable) for write in (message, *followers.unsent)]
            return requests, Lane.DATA, Ticket(self.queues.writes, len(requests), _size_of(requests), until, timeout, True)
        request = encode_body(message, is_forwardable)
        size = HEADER_BYTES + len(request.data)
        if lane or record in LANES:
            lane = lane or LANES[record]
            if lane is not Lane.CONTROL or size <= CONTROL_BYTES_MAX:
                return (request,), lane, None
        queue = self.queues.writes
        if record in READS:
            queue = self.queues.stale_reads if getattr(message, "consistency", 0) else self.queues.reads
        return (request,), Lane.DATA, Ticket(queue, 1, size, until, timeout, record not in READS)

    def _wait_for_room(self, ticket: Ticket, message: Any, attempts: Attempts, began: float, cancel: Signal | None) -> Flow[None]:
        """Waits until the queue admits the ticket. Raises if the call can no longer meet its deadline."""
        queue, woken = ticket.queue, Signal()
        queue.wait(ticket, woken.notify, self.now)
        while ticket.admitted_at is None and not ticket.is_shed and self.now < queue.deadline(ticket, self.now):
            recheck_at = ticket.until if self.now < ticket.until else min(ticket.until_max, self.now + PERIOD_SECONDS)
            yield Wait(recheck_at, woken, (cancel,) if cancel else ())
            self._check_allowed(message, attempts)
            if cancel and cancel.was_notified:
                raise HoldfastError("the request was cancelled", Code.SHUTTING_DOWN)
        if ticket.admitted_at is None or self.now >= ticket.until_max:
            problem = (
                f"request expired in the client's queue after {self.now - began:.3g} s, because the client makes more calls than the "
                f"link or the cluster can serve ({queue.describe()}); reduce the load or raise the timeout"
            )
            raise call_failure(message, Error(Code.TIMEOUT, Certainty.NOT_DONE, problem), attempts.may_have_applied)

    def _request_status(self, address: str, until: float, lane: Lane) -> Send:
        request = encode_body(messages.Status())
        return Send(address, request, until, link=self._link(address), connect_seconds=self._connect_seconds, lane=lane)

    def _link(self, address: str) -> Link:
        if address not in self._links:
            self._forget_former_nodes()
            on_silence = functools.partial(self.on_silence, address)
            self._links[address] = Link(on_silence, {address} == set(self._endpoints), is_name(address), self._login_grace)
        return self._links[address]

    def _forget_former_nodes(self) -> None:
        """Keeps the tables small although nodes change their addresses."""
        self._links = {address: link for address, link in self._links.items() if address in self._nodes}
        self._unreachable = {address: until for address, until in self._unreachable.items() if until > self.now}
        self._unavailable = {address: until for address, until in self._unavailable.items() if until > self.now}

    def _probe(self, address: str, silent: str) -> Flow[None]:
        """Switches to the node at `address` if it reports itself as the leader. A follower's information may be stale."""
        try:
            status = yield self._request_status(address, self.now + DISCOVERY_SECONDS + self._latency.seconds, Lane.CONTROL)
        finally:
            self._probed.discard(address)
        self._note_rejection(address, status)
        link = self._link(silent)
        if isinstance(status, NodeStatus) and status.role is messages.Role.LEADER and status.node != link.node:
            known_term = status.term if self._term is None else self._term
            if status.term > known_term or (status.term == known_term and link.was_leader):
                link.replaced_at = self.now
            if status.term >= known_term:
                link.bypassed_at, self._target, self._term = self.now, address, status.term

    def _note_rejection(self, address: str, answer: Any) -> Any:
        """Remembers `answer` if it is a permanent rejection of the handshake. Returns the answer to report."""
        if isinstance(answer, Rejected) and answer.code in TRY_ELSEWHERE:
            if answer.code == Code.WRONG_CLUSTER:
                answer = answer._replace(message=f"{address}: {answer.message}; restart the client if the cluster was recovered")
            elif answer.code == Code.UNSUPPORTED_VERSION:
                advice = "if the node is older than release 0.1.6, stop all nodes and upgrade them"
                answer = answer._replace(message=f"{address}: {answer.message}; {advice}")
            self._rejection = answer
        return answer

    def _record_latency(self, link: Link, message: Any, answer: Any, sent: float) -> None:
        if not isinstance(answer, Error) or answer.code == Code.NOT_LEADER:
            # Connecting takes two round trips with TLS.
            self._record_connect_latency(min(self.now - sent, 2 * link.round_trip.seconds))
            if type(message) not in MAY_WAIT:
                self._latency.record(self.now, self.now - sent)
                self._extension_seconds = min(FAILOVER_LATENCIES * self._latency.seconds, EXTENSION_SECONDS_MAX)
                self._sample_at = self.now + SAMPLE_SECONDS

    def _record_connect_latency(self, seconds: float) -> None:
        self._connect_latency.record(self.now, seconds)
        self._connect_seconds = min(2 * self._connect_latency.seconds, CONNECT_SECONDS_MAX)

    def _confirm(self, subscription: Subscription, until: float, cancel: Signal | None) -> Flow[Any]:
        """Waits for the first reply on a watch stream. Returns the subscription if the node accepted the stream, or else the error."""
        while (reply := subscription.peek()) is None and self.now < until:
            if self.closed or (cancel and cancel.was_notified):
                reply = CLOSED
                break
            yield subscription.wait(until, cancel)
        if isinstance(reply, messages.Events):
            return subscription
        subscription.cancel()
        return (
            Error(Code.TIMEOUT, Certainty.UNKNOWN, f"{subscription.address}: timed out waiting for a response") if reply is None else reply
        )

    def _attempt_deadline(self, message: Any, attempts: Attempts, until: float) -> float:
        """Returns the deadline of one attempt of a call.

        An attempt to open a session gets only half of the remaining time if other nodes have not been tried yet. A lock acquire may
        allow little time to open its session, and one silent node must not use all of that time.
        """
        if isinstance(message, messages.SessionOpen) and set(self._nodes) - attempts.errors.keys() - {self._target}:
            return self.now + (until - self.now) / 2
        return until

    def _check_allowed(self, message: Any, attempts: Attempts) -> None:
        if self.stopped or (self.closed and not isinstance(message, messages.SessionClose)):
            raise call_failure(message, CLOSED, attempts.may_have_applied)

    def _is_avoided(self, address: str) -> bool:
        return self.now < self._unreachable.get(address, 0.0)

    def _choose_next_node(self, address: str, answer: Error, attempts: Attempts, was_forwardable: bool) -> None:
        """Chooses the next node to try, unless a concurrent call has already switched nodes."""
        leader = answer.leader
        if answer.code in (Code.UNAVAILABLE, Code.SHUTTING_DOWN):
            self._unavailable[address] = self.now + AVOIDED_SECONDS
        if leader and not was_forwardable and (attempts.rules_out(leader) or self._is_avoided(leader.address)):
            # This client cannot reach the leader directly. Send the requests through the follower that responded.
            self._target, self._forwarding_until = address, self.now + FORWARDING_SECONDS
        elif leader and leader.address != address and not attempts.rules_out(leader):
            self._target = leader.address
            if self._target not in self._nodes:
                learned = [node for node in self._nodes if node not in self._endpoints]
                self._nodes = [*self._endpoints, *learned[1 - ADDRESSES_MAX :], self._target]
        elif self._target == address and answer.code != Code.TOO_MANY_REQUESTS:
            self._forwarding_until = 0.0
            self._target = self._node_after(address, self._nodes)

    def _choose_next_replica(self, address: str, answer: Error) -> None:
        """Moves reads to the next configured endpoint, unless a concurrent call has already done so."""
        if self._read_target == address and answer.code != Code.TOO_MANY_REQUESTS:
            self._read_target = self._node_after(address, self._endpoints)

    def _node_after(self, address: str, nodes: Sequence[str]) -> str:
        """The next of `nodes` in turn. A node that was just unavailable comes last."""
        index = nodes.index(address) + 1 if address in nodes else 0
        others = [other for other in (*nodes[index:], *nodes[:index]) if other != address]
        return min(others, key=lambda other: max(self.now, self._unavailable.get(other, 0.0)), default=address)

    def _backoff(self, rounds: int, answer: Error, elapsed: float) -> float:
        """The delay before a retry, after every node has failed `rounds` times: none at first, then exponential backoff with jitter."""
        pause = min(BACKOFF_SECONDS_MAX, BACKOFF_SECONDS_MIN * 2 ** min(rounds, 10)) if rounds else 0.0
        if answer.code not in (Code.TOO_MANY_REQUESTS, Code.UNAUTHENTICATED):
            pause = min(pause, max(SEARCH_SECONDS, elapsed / 10))
        return max(pause * (1 + self.random.random()) / 2, (answer.retry_after_ms or 0) / 1000)

    def _learn_nodes(self, address: str, until: float, lane: Lane) -> Flow[None]:
        """Asks the node that responded for the leader and for the other nodes' addresses, which failover needs."""
        try:
            self._discovered_from = address
            # Use at most half of the remaining time for this status request. The caller's own reply has already arrived, and must be
            # returned before the deadline. The caller's lane already has a connection.
            status = yield self._request_status(address, self.now + min((until - self.now) / 2, DISCOVERY_SECONDS), lane)
        except BaseException:
            self._discovered_from = None
            raise
        if isinstance(status, Error) and status.code in RETRYABLE:
            self._discovered_from = None  # The next call asks again: without the other addresses there is no failover.
        if isinstance(status, NodeStatus):
            self._term = max(status.term, self._term or 0)
            addresses = [address, *(peer.address for peer in status.peers if peer.address)]
            self._nodes = list(dict.fromkeys([*self._endpoints, *addresses]))
            leader = status.leader and status.leader.address
            if leader and self.now >= self._forwarding_until and not self._is_avoided(leader):
                self._target = leader
