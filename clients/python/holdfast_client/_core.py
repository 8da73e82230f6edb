"""Routing, retries and shutdown: the state that all calls of a client share. No sockets, clocks or threads."""

from __future__ import annotations

import functools
import logging
from collections.abc import Sequence
from random import Random
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar

from . import _messages as messages
from ._frames import Body, encode_body
from ._links import AdaptiveDeadline, Latency, Link
from ._messages import Certainty, Error, NodeStatus, Welcome
from ._steps import Flow, Rejected, Send, Signal, Unreachable, Wait
from ._subscriptions import Subscription
from .errors import Code, HoldfastError, error_of

if TYPE_CHECKING:
    from ._sessions import SessionState

S = TypeVar("S")
T = TypeVar("T")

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

RETRYABLE = range(Code.NOT_LEADER, Code.TOO_MANY_REQUESTS + 1)
"""The error codes after which the client may retry a request, provided that a retry is safe."""
TRY_ELSEWHERE = (Code.UNSUPPORTED_VERSION, Code.WRONG_CLUSTER, Code.UNAUTHENTICATED)
"""Errors that may be specific to one node. A call fails with them only after every known node has returned one."""
EXECUTION_ERRORS = (Code.NOT_HOLDER, Code.TOKEN_PASSED, Code.LIMIT_DIFFERS, Code.CONDITION_FAILED, Code.NOT_A_COUNTER)
"""Errors that a node returns only after executing a request. They prove that earlier attempts also had no effect."""
FORWARDING_SECONDS = 60.0
"""How long requests are forwarded through a follower before the client tries the leader's address again."""
UNREACHABLE_SECONDS = 10.0
"""How long the client avoids a leader's address after an attempt to connect there timed out."""
SLOW_CONNECT_SECONDS = 1.0
CLOSED = Error(Code.SHUTTING_DOWN, Certainty.NOT_DONE, "the client is closed")
WITHOUT_EFFECT = (
    messages.Status,
    messages.Members,
    messages.Figures,
    messages.Get,
    messages.GetAt,
    messages.Scan,
    messages.Count,
    messages.History,
    messages.Watch,
    messages.Readers,
    messages.LockQuery,
    messages.Locks,
    messages.SessionOpen,
    messages.SessionKeepAlive,
    messages.LockAcquire,
    messages.LockClaim,
)
"""Requests that are always reported as not done when they fail, never as unknown.

Most are reads. The client withdraws a failed lock acquire, and a session that was opened unnoticed expires by its TTL.
"""


def then(flow: Flow[S], make: Callable[[S], T]) -> Flow[T]:
    """Runs the generator `flow` to completion, passes its result to `make`, and returns the result of `make`."""
    return make((yield from flow))


def immediately(function: Callable[[], T]) -> Flow[T]:
    """Wraps `function` in a generator, the form in which the client executes calls. The generator does no I/O and never waits."""
    yield from ()
    return function()


class Attempts:
    """The history of one call's failed attempts, which determines where to retry and which error to report."""

    def __init__(self) -> None:
        self.failures = 0
        self.tried: set[str] = set()
        self.may_have_applied = False
        """Whether an attempt may have taken effect."""
        self.was_answered = False
        """Whether a node has responded to an attempt."""
        self.refusing: set[str] = set()
        """The addresses that have rejected this call permanently, so that a retry there is pointless."""
        self.unusable: set[str] = set()
        """Addresses that refused the client or did not answer."""
        self.redirects: set[tuple[str, int]] = set()
        """The redirects received so far. Each is the address of a follower and the node ID of the leader that it reported."""
        self.login_rejection: Optional[Error] = None
        """The error with which a node last rejected the client's credentials. Cleared when any node accepts the credentials."""

    def note(self, address: str, answer: Error) -> None:
        if isinstance(answer, Rejected) and answer.code == Code.UNAUTHENTICATED:
            self.login_rejection = answer
        elif not isinstance(answer, Unreachable) and answer.code != Code.UNAUTHENTICATED:
            self.login_rejection = None
        self.failures += 1
        self.tried.add(address)
        self.was_answered |= not isinstance(answer, Unreachable) and answer.certainty is Certainty.NOT_DONE
        self.may_have_applied |= answer.certainty is Certainty.UNKNOWN
        if _is_refusal(answer):
            self.refusing.add(address)
        if _is_refusal(answer) or answer.code == Code.UNAVAILABLE:
            self.unusable.add(address)
        if answer.code == Code.NOT_LEADER and answer.leader:
            self.redirects.add((address, answer.leader.node))

    def rules_out(self, leader: messages.Leader) -> bool:
        """Whether the client should avoid the leader's advertised address.

        This is true if the address was unusable, or if a follower responded there, as can happen behind a load balancer.
        """
        return leader.address in self.unusable or (leader.address, leader.node) in self.redirects


class Core:
    """The state that all calls of a client share."""

    def __init__(self, endpoints: Sequence[str], timeout: Optional[float], cluster_id: Optional[int], random: Random) -> None:
        self.now = 0.0
        """The monotonic time in seconds. The runner sets it before it resumes a call, because the core reads no clock."""
        self.timeout = TIMEOUT_SECONDS if timeout is None else timeout
        self._adapts_timeout = timeout is None
        self.cluster_id = cluster_id
        """The ID of the only cluster that this client accepts. Unless configured, it comes from the first node that responds."""
        self.random = random
        self.caller: Callable[[], object] = lambda: None
        """A function that returns the identity of the current thread or asyncio task. The runner sets it."""
        self.on_silence: Callable[[str], object] = lambda _: None
        """A function that runs `look_for_leader` on behalf of a connection. The runner sets it."""
        self.closed = False
        """Set when the client starts to close. From then on it sends nothing except requests that close sessions."""
        self.stopped = False
        """Set when the client has finished closing. From then on it sends nothing."""
        self.closing = Signal()
        """Wakes every waiting call when the client closes."""
        self.sessions: dict[SessionState, None] = {}
        """The sessions that may still exist in the cluster, oldest first."""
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
        self._links: dict[str, Link] = {}
        self._latency = Latency()
        """How long the cluster takes to respond to a request that does not wait."""
        self._connect_latency = Latency()
        self._probed: set[str] = set()
        """The addresses that are being asked whether they have replaced a silent leader."""
        self._term: Optional[int] = None
        """The highest term in a status reply."""
        self._endpoints = tuple(endpoints)
        self._nodes = list(endpoints)
        """All known node addresses."""
        self._target = endpoints[0]
        """The address to which requests are sent."""
        self._forwarding_until = 0.0
        """Until this time, the client asks a follower to forward its requests, because the leader's address was unreachable."""
        self._discovered_from: Optional[str] = None
        """The node that the client last asked for the addresses of the other nodes."""

    def until(self, timeout: Optional[float]) -> float:
        """The deadline of a call that starts now. Without a `timeout`, the client's default timeout applies."""
        return self.adapt(self.now + self.timeout) if timeout is None else self.now + timeout

    def adapt(self, until: float) -> float:
        """Lets a deadline adapt to a slow cluster, unless the application has set the client's timeout."""
        return AdaptiveDeadline(until) if self._adapts_timeout else until

    def look_for_leader(self, silent: str) -> None:
        """Asks the other nodes in the background whether one of them leads, if the client sends its requests to the `silent` node."""
        if silent == self._target and not self.closed:
            others = [address for address in self._nodes if address != silent and address not in self._probed]
            self.spawned.extend([self._probe(address, silent) for address in others])
            self._probed.update(others)

    def on_welcome(self, welcome: Welcome) -> None:
        """Records the cluster ID from a node's handshake response."""
        if self.cluster_id is None:
            self.cluster_id = welcome.cluster_id

    def reset_after_fork(self) -> None:
        """Forgets the parent's sessions and background work in a forked child. Keeps the node addresses and the cluster ID."""
        self.closing, self.sessions, self.guards, self.spawned = Signal(), {}, {}, []
        self._probed = set()

    def check_open(self) -> None:
        if self.closed:
            raise error_of(CLOSED)

    def close_timeout(self) -> float:
        return max(self.timeout, CLOSE_SECONDS_MIN)

    def end(self, timeout: Optional[float]) -> Flow[None]:
        """Closes the client. New requests are refused before the sessions close, so that no call can open a replacement session."""
        self.closed = True
        self.closing.notify()
        if not self.stopped:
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

    def call(self, build: Callable[[], Any], until: float, *expected: type[T]) -> Flow[T]:
        """Sends a request with retries and returns its response. `build` creates the request for each attempt."""
        answer, _ = yield from self.exchange(build, until, *expected)
        return answer

    def exchange(
        self,
        build: Callable[[], Any],
        until: float,
        *expected: type[T],
        cancel: Optional[Signal] = None,
        as_stream: bool = False,
        hold_seconds: float = 0.0,
    ) -> Flow[tuple[T, float]]:
        """Like `call`, but also returns the time at which the successful attempt was sent.

        With `as_stream`, the request is a `Watch` that opens a stream if the connection supports streams. The result is then a
        `Subscription` whose first `Events` have arrived.

        `hold_seconds` is the longest time for which a node may hold the first attempt as a long poll. The deadline is postponed by
        the time that the poll was actually held, so the retries after a failed poll get the caller's timeout and no more.
        """
        began, attempts, adapts = self.now, Attempts(), isinstance(until, AdaptiveDeadline)
        answer: Any = Error(Code.TIMEOUT, Certainty.NOT_DONE, "the timeout expired before the request was sent")
        while True:
            message, address, sent, is_forwardable = build(), self._target, self.now, self.now < self._forwarding_until
            self._check_allowed(message, attempts)
            retry_until = until + self._extension(message, attempts) if adapts else until
            if self.now >= retry_until:
                if attempts.login_rejection:
                    # A node rejected the credentials, and no other node served the call. Report the rejection, because a timeout
                    # error would hide the cause.
                    raise _failure(message, attempts.login_rejection, attempts.may_have_applied)
                problem = f"request timed out after {(self.now if adapts else until) - began:.3g} s; last error: {answer.message}"
                raise _failure(message, answer._replace(code=Code.TIMEOUT, message=problem), attempts.may_have_applied)

            # An attempt may use the whole extension, because unanswered pings end it if the node has failed.
            attempt_until = until + EXTENSION_SECONDS_MAX if adapts else self._attempt_deadline(message, attempts, until)
            stream = encode_body(messages.WatchOpen(message._replace(wait=False)), is_forwardable) if as_stream else None
            send = self._send(address, encode_body(message, is_forwardable), attempt_until + hold_seconds)
            answer = yield send._replace(cancel=cancel, stream=stream, connect_until=retry_until + hold_seconds)
            self._record_latency(address, message, answer, sent)
            if isinstance(answer, Subscription):
                answer = yield from self._confirm(answer, attempt_until, cancel)
            elif not isinstance(answer, Unreachable):
                held = min(self.now - sent, hold_seconds)
                began, until = began + held, until + held
            hold_seconds = 0.0
            if isinstance(answer, expected):
                self._unreachable.pop(address, None)
                yield from self._learn_nodes(address, attempt_until if adapts else until)
                return answer, sent
            if not isinstance(answer, Error):
                problem = f"{address}: protocol error: unexpected response {type(answer).__name__} to request {type(message).__name__}"
                raise error_of(Error(Code.INTERNAL, Certainty.UNKNOWN, problem))
            if cancel and cancel.was_notified:
                raise HoldfastError("the request was cancelled", Code.SHUTTING_DOWN)

            attempts.note(address, answer)
            # Avoid an address only if connecting was slow. A quick failure, such as a node restart, is cheap to repeat.
            if isinstance(answer, Unreachable) and self.now >= min(attempt_until, retry_until, sent + SLOW_CONNECT_SECONDS):
                self._unreachable[address] = self.now + UNREACHABLE_SECONDS
                # One slow node has probably failed. If all are slow, the network is the likely cause.
                if all(map(self._is_avoided, self._nodes)):
                    self._connect_latency.record(self.now, self.now - sent)
            if self._is_final(message, answer, attempts):
                raise _failure(message, answer, attempts.may_have_applied)
            self._check_allowed(message, attempts)
            self._choose_next_node(address, answer, attempts, is_forwardable)
            yield Wait(min(retry_until, self.now + self._backoff(attempts.failures, answer, self.now - began)))

    def fail_over(self, address: str, error: Error, failures: int) -> Flow[None]:
        """Chooses the next node and backs off after a watch stream has failed. `failures` counts consecutive failed streams."""
        if error.code in RETRYABLE:
            attempts = Attempts()
            attempts.note(address, error)
            self._choose_next_node(address, error, attempts, self.now < self._forwarding_until)
        yield Wait(self.now + self._backoff(failures, error, float("inf")))

    def _send(self, address: str, request: Body, until: float) -> Send:
        connect_seconds = min(2 * self._connect_latency.seconds, CONNECT_SECONDS_MAX)
        return Send(address, request, until, link=self._link(address), connect_seconds=connect_seconds)

    def _link(self, address: str) -> Link:
        if address not in self._links:
            self._links[address] = Link(functools.partial(self.on_silence, address))
        return self._links[address]

    def _probe(self, address: str, silent: str) -> Flow[None]:
        """Switches to the node at `address` if it reports itself as the leader. A follower's information may be stale."""
        try:
            status = yield self._send(address, encode_body(messages.Status()), self.now + DISCOVERY_SECONDS + self._latency.seconds)
        finally:
            self._probed.discard(address)
        link = self._link(silent)
        if isinstance(status, NodeStatus) and status.role is messages.Role.LEADER and status.node != link.node:
            known_term = status.term if self._term is None else self._term
            if status.term > known_term or (status.term == known_term and link.was_leader):
                link.replaced_at = self.now
            if status.term >= known_term:
                link.bypassed_at, self._target, self._term = self.now, address, status.term

    def _record_latency(self, address: str, message: Any, answer: Any, sent: float) -> None:
        if not isinstance(answer, Error) or answer.code == Code.NOT_LEADER:
            # Connecting takes two round trips with TLS.
            self._connect_latency.record(self.now, min(self.now - sent, 2 * self._link(address).round_trip.seconds))
            if not isinstance(message, (messages.Watch, messages.LockAcquire, messages.LockClaim)):
                self._latency.record(self.now, self.now - sent)

    def _extension(self, message: Any, attempts: Attempts) -> float:
        """How long a call is retried beyond an `AdaptiveDeadline`. A watch has no latency to learn from, and waits if any node responds."""
        if isinstance(message, messages.Watch) and attempts.was_answered:
            return EXTENSION_SECONDS_MAX
        return min(FAILOVER_LATENCIES * self._latency.seconds, EXTENSION_SECONDS_MAX)

    def _confirm(self, subscription: Subscription, until: float, cancel: Optional[Signal]) -> Flow[Any]:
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
        if isinstance(message, messages.SessionOpen) and set(self._nodes) - attempts.tried - {self._target}:
            return self.now + (until - self.now) / 2
        return until

    def _check_allowed(self, message: Any, attempts: Attempts) -> None:
        if self.stopped or (self.closed and not isinstance(message, messages.SessionClose)):
            raise _failure(message, CLOSED, attempts.may_have_applied)

    def _is_final(self, message: Any, answer: Error, attempts: Attempts) -> bool:
        if _is_refusal(answer):
            return attempts.refusing.issuperset(self._nodes)
        return answer.code not in RETRYABLE or (answer.certainty is not Certainty.NOT_DONE and not _is_safe_to_retry(message))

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
                self._nodes.append(self._target)
        elif self._target == address and answer.code != Code.TOO_MANY_REQUESTS:
            self._forwarding_until = 0.0
            index = self._nodes.index(address) + 1 if address in self._nodes else 0
            others = [other for other in self._nodes[index:] + self._nodes[:index] if other != address]
            self._target = min(others, key=lambda other: max(self.now, self._unavailable.get(other, 0.0)), default=address)

    def _backoff(self, failures: int, answer: Error, elapsed: float) -> float:
        """The delay before a retry: none until every node has been tried, then exponential backoff with jitter."""
        rounds = failures // len(self._nodes)
        pause = min(BACKOFF_SECONDS_MAX, BACKOFF_SECONDS_MIN * 2 ** min(rounds, 10)) if rounds else 0.0
        if answer.code != Code.TOO_MANY_REQUESTS:
            pause = min(pause, max(SEARCH_SECONDS, elapsed / 10))
        return max(pause * (1 + self.random.random()) / 2, (answer.retry_after_ms or 0) / 1000)

    def _learn_nodes(self, address: str, until: float) -> Flow[None]:
        """Asks the node that responded for the leader and for the other nodes' addresses, which failover needs."""
        if self._discovered_from == address or self.closed:
            return
        self._discovered_from = address
        # Use at most half of the remaining time for this status request. The caller's own reply has already arrived, and must be
        # returned before the deadline.
        status = yield self._send(address, encode_body(messages.Status()), self.now + min((until - self.now) / 2, DISCOVERY_SECONDS))
        if isinstance(status, Error) and status.code in RETRYABLE:
            self._discovered_from = None  # The next call asks again: without the other addresses there is no failover.
        if isinstance(status, NodeStatus):
            self._term = max(status.term, self._term or 0)
            addresses = [address, *(peer.address for peer in status.peers if peer.address)]
            self._nodes = list(dict.fromkeys([*self._endpoints, *addresses]))
            leader = status.leader and status.leader.address
            if leader and self.now >= self._forwarding_until and not self._is_avoided(leader):
                self._target = leader


def _is_refusal(answer: Error) -> bool:
    """Whether the error means that one node will not serve this client, although another node may."""
    return answer.code in TRY_ELSEWHERE or (isinstance(answer, Unreachable) and answer.code not in RETRYABLE)


def _is_safe_to_retry(message: Any) -> bool:
    """Whether the request is safe to resend: it is idempotent, or its session deduplicates it."""
    origin: Optional[messages.Origin] = getattr(message, "origin", None)
    return origin is None or origin.session != 0


def _failure(message: Any, answer: Error, may_have_applied: bool) -> HoldfastError:
    """Returns the exception for a failed call. `may_have_applied` states whether an earlier attempt may have taken effect."""
    if isinstance(message, WITHOUT_EFFECT):
        return error_of(answer._replace(certainty=Certainty.NOT_DONE))
    if may_have_applied and answer.certainty is Certainty.NOT_DONE and answer.code not in EXECUTION_ERRORS:
        return error_of(answer._replace(certainty=Certainty.UNKNOWN))
    return error_of(answer)
