"""Backpressure and load shedding for reads and writes. No I/O and no clock.

A queue limits the bytes in flight, counting requests and their expected replies, to a fraction of a second of link time.
Further calls wait here, where they cost the link nothing and can still be discarded. A waiting call keeps no encoded request.

Invariants:
- If nothing is in flight, nothing waits.
- A request counts as in flight until it no longer occupies the link, even if its caller has gone.
- `leave` is idempotent, so a caller can repeat it after an interrupt. Totals that the interrupt has damaged are reset when idle.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

WINDOW_BYTES_INITIAL = 256 * 1024
WINDOW_BYTES_MIN = 32 * 1024
WINDOW_BYTES_MAX = 16 * 1024 * 1024
READS_INITIAL = 4
"""The initial limit on reads in flight. It is low because the size of a reply is unknown until the reply arrives."""
WRITES_INITIAL = 1024
REQUESTS_MAX = 16 * 1024
PART_REQUESTS_MAX = 1024
"""The limit on the requests in one part of a batch, which bounds how long encoding and decoding delay other calls."""
DELAY_SECONDS = 0.25
"""The latency that the client's own load may add to a request, besides half of the latency without load."""
LARGE_REPLY_SECONDS_MAX = 1.0
FAST_SECONDS = 0.02
"""The latency below which the link counts as fast."""
PERIOD_SECONDS = 1.0
"""How long the queue remembers its peak concurrency, and a caller that gave up."""
SMALL_REPLY_BYTES = 1024
NEVER = float("inf")


class Ticket:
    """The place of one request, or of one part of a batch, in a queue."""

    __slots__ = (
        "admitted_at",
        "count",
        "has_effect",
        "is_on_link",
        "is_shed",
        "is_wanted",
        "link_delay",
        "queue",
        "reply_bytes",
        "size",
        "timeout",
        "until",
        "until_max",
        "wake",
    )

    def __init__(self, queue: RequestQueue, count: int, size: int, until: float, timeout: float, has_effect: bool = False) -> None:
        self.queue = queue
        self.count = count
        self.has_effect = has_effect
        self.size = size
        """The bytes of the requests."""
        self.until = until
        self.until_max = until
        """A later deadline that applies while the backlog drains, for a call with the default timeout."""
        self.timeout = timeout
        self.wake: Callable[[], object] | None = None
        """Called when a waiting ticket is admitted or shed. `None` if the ticket never waited."""
        self.admitted_at: float | None = None
        self.is_shed = False
        self.is_wanted = True
        self.is_on_link = False
        """Set by a connection that stays open if the caller gives up. The connection calls `on_reply` later."""
        self.reply_bytes = 0
        """The approximate bytes of the replies, set by the connection; 0 if the node did not reply."""
        self.link_delay = NEVER
        """The round-trip time of a ping that overtook the request, set by the connection. A slow disk does not delay pings."""


class RequestQueue:
    """The requests in flight in one direction of the link, and the calls that wait for room.

    The limits grow while they are reached and replies arrive promptly, and shrink when replies are late.
    """

    def __init__(self, count_initial: int) -> None:
        self.abandoned_writes: dict[Ticket, list[Callable[[], object]]] = {}
        """The writes in flight whose callers have gone, each with the functions to call when it has its reply."""
        self._window_bytes: float = WINDOW_BYTES_INITIAL
        self._count_initial = count_initial
        self._count_max = count_initial
        self._reply_bytes = 0.0
        """The expected size of a reply."""
        self._sent: dict[Ticket, bool] = {}
        """The tickets in flight. Each value states whether the link was nearly idle when the ticket was admitted."""
        self._sent_count = 0
        self._sent_bytes = 0
        self._waiting: OrderedDict[Ticket, None] = OrderedDict()
        self._latency = 0.0
        """The expected time from admission to reply."""
        self._unloaded_latency = NEVER
        """The delay of the link when the client does not load it."""
        self.others: tuple[RequestQueue, ...] = ()
        """The queues that share the link. Every request passes through both directions, so their load delays it too."""
        self._peak_count = 0
        self._peak_until = 0.0
        self._newest_first_until = 0.0
        self._backlog_peak = 0
        self._backlog_grew_at = 0.0
        self._replied_at = float("-inf")

    def enter(self, ticket: Ticket, now: float) -> bool:
        """Admits the ticket if there is room. Otherwise returns `False`, and the caller must call `wait` or `leave`."""
        if now >= self._peak_until:
            # A burst far above the recent concurrency starts slowly, because its replies may be larger than expected.
            self._count_max = min(self._count_max, max(self._count_initial, 2 * self._peak_count))
            self._peak_count, self._peak_until = self._sent_count, now + PERIOD_SECONDS
        if self._sent and (self._waiting or self._is_full()):
            return False
        self._admit(ticket, now)
        return True

    def wait(self, ticket: Ticket, wake: Callable[[], object], now: float) -> None:
        """Adds a ticket to the backlog. `wake` is called when the ticket is admitted or shed."""
        ticket.wake = wake
        if not self._waiting or len(self._waiting) >= self._backlog_peak:
            self._backlog_peak, self._backlog_grew_at = len(self._waiting) + 1, now
        self._waiting[ticket] = None

    def deadline(self, ticket: Ticket, now: float) -> float:
        """The deadline of a waiting ticket. A burst that the cluster is working off is slow, but is not overload."""
        is_draining = now >= self._backlog_grew_at + PERIOD_SECONDS and now < self._replied_at + PERIOD_SECONDS + 2 * self._latency
        return max(ticket.until, ticket.until_max) if is_draining else ticket.until

    def leave(self, ticket: Ticket, now: float) -> None:
        """Records that the caller has its reply, or has failed."""
        ticket.is_wanted = False
        if not ticket.is_on_link:
            self._release(ticket, now)
        elif ticket.has_effect:
            self.abandoned_writes.setdefault(ticket, [])

    def cancel(self, ticket: Ticket, now: float) -> None:
        """Like `leave`, for a caller that gave up before its deadline."""
        if ticket.wake and not ticket.has_effect and (ticket.is_on_link or ticket is next(iter(self._waiting), None)):
            # The application has its own, unknown deadline, and the oldest calls are about to miss it. Writes keep their order.
            self._newest_first_until = now + PERIOD_SECONDS
        self.leave(ticket, now)

    def on_reply(self, ticket: Ticket, now: float) -> None:
        """Records that a request with `is_on_link` has its reply, or that its connection has ended."""
        ticket.is_on_link = False
        if not ticket.is_wanted:
            self._release(ticket, now)
            for wake in self.abandoned_writes.pop(ticket, ()):
                wake()

    def has_backlog(self) -> bool:
        return bool(self._waiting)

    def is_idle_and_fast(self) -> bool:
        return not self._sent and 0 < self._latency < FAST_SECONDS

    def batch_count(self) -> int:
        """The limit on the requests in one part of a batch."""
        return min(self._count_max, PART_REQUESTS_MAX, 1 + int(self._window_bytes / (self._reply_bytes + 1)))

    def batch_bytes(self) -> tuple[float, float]:
        """The limit on the bytes of one part of a batch, and the bytes to count for each reply."""
        return self._window_bytes, self._reply_bytes

    def describe(self) -> str:
        return f"{self._sent_count} requests of about {self._load():.0f} bytes are in flight, and {len(self._waiting)} calls are waiting"

    def _load(self) -> float:
        return self._sent_bytes + self._sent_count * self._reply_bytes

    def _is_full(self) -> bool:
        return self._sent_count >= self._count_max or self._load() >= self._window_bytes

    def _admit(self, ticket: Ticket, now: float) -> None:
        if not self._sent:
            self._sent_count = self._sent_bytes = 0
        self._sent[ticket] = not self._sent or self._load() <= WINDOW_BYTES_MIN
        self._sent_count += ticket.count
        self._sent_bytes += ticket.size
        ticket.admitted_at = now
        if self._sent_count > self._peak_count:  # noqa: PLR1730 (faster than `max`)
            self._peak_count = self._sent_count

    def _release(self, ticket: Ticket, now: float) -> None:
        was_unloaded = self._sent.pop(ticket, None)
        if was_unloaded is not None:
            if ticket.admitted_at is not None:
                self._adapt(ticket, now, now - ticket.admitted_at, was_unloaded)
            self._sent_count -= ticket.count
            self._sent_bytes -= ticket.size
        if self._waiting:
            self._waiting.pop(ticket, None)
            self._admit_waiting(now)

    def _admit_waiting(self, now: float) -> None:
        order: Callable[[OrderedDict[Ticket, None]], Ticket] = _newest if now < self._newest_first_until else _oldest
        while self._waiting and not (self._sent and self._is_full()):
            ticket, newest = order(self._waiting), _newest(self._waiting)
            if self._has_time(ticket, now):
                self._admit(ticket, now)
            elif self._has_time(newest, now) or self.deadline(ticket, now) - now < self._latency:
                ticket.is_shed, self._backlog_peak = True, len(self._waiting) - 1
            elif self._sent:
                return
            else:
                # No call is sure to succeed, but the estimate may come from a stall. One request at a time tests it.
                self._admit(ticket, now)
            if ticket.wake:
                ticket.wake()
            del self._waiting[ticket]

    def _has_time(self, ticket: Ticket, now: float) -> bool:
        return self.deadline(ticket, now) - now >= 1.5 * self._latency + min(ticket.timeout / 10, DELAY_SECONDS)

    def _are_others_unloaded(self) -> bool:
        for other in self.others:
            if other._sent and other._load() > 2 * WINDOW_BYTES_MIN:
                return False
        return True

    def _is_unloaded(self) -> bool:
        return self._sent_count <= 1 or self._load() <= 2 * WINDOW_BYTES_MIN

    def _adapt(self, ticket: Ticket, now: float, latency: float, was_unloaded: bool) -> None:
        """Updates the estimates and the limits from a finished request, which the totals still include."""
        if not ticket.reply_bytes:
            if now >= ticket.until:
                self._count_max = max(1, self._count_max - ticket.count)
                self._latency = max(self._latency, latency)
            return
        reply_bytes, self._replied_at = ticket.reply_bytes / ticket.count, now
        self._reply_bytes = reply_bytes if reply_bytes > self._reply_bytes else (3 * self._reply_bytes + reply_bytes) / 4
        average = (3 * self._latency + latency) / 4 if self._latency else latency
        self._latency = min(2 * latency, average)
        load = self._sent_bytes + self._sent_count * self._reply_bytes
        if ticket.link_delay < latency and reply_bytes < SMALL_REPLY_BYTES:
            latency = ticket.link_delay
        if latency < self._unloaded_latency or (was_unloaded and self._is_unloaded() and self._are_others_unloaded()):
            self._unloaded_latency = latency
        if latency == self._unloaded_latency and load < self._window_bytes and self._sent_count < self._count_max:
            return
        target = self._unloaded_latency + min(DELAY_SECONDS + self._unloaded_latency / 2, ticket.timeout / 4)
        if reply_bytes >= WINDOW_BYTES_MIN:
            # Large replies on separate connections slow each other down equally, so even the first ones overstate the unloaded latency.
            target = min(target, LARGE_REPLY_SECONDS_MAX)
        size = ticket.size + ticket.reply_bytes
        if latency > target:
            # Over one round trip, these steps scale the window by `target / latency`.
            self._window_bytes = max(WINDOW_BYTES_MIN, self._window_bytes - min(size, self._window_bytes) * (1 - target / latency))
        elif load >= self._window_bytes:
            self._window_bytes = min(WINDOW_BYTES_MAX, self._window_bytes + size * min(1.0, target / latency - 1 if latency else 1.0))
        elif self._sent_count >= self._count_max:
            self._count_max = min(REQUESTS_MAX, self._count_max + 3 * ticket.count)


class Queues:
    """A client's queues. Reads and writes load opposite directions of the link, and stale reads must not wait for a quorum."""

    def __init__(self) -> None:
        self.reads = RequestQueue(READS_INITIAL)
        self.stale_reads = RequestQueue(READS_INITIAL)
        self.writes = RequestQueue(WRITES_INITIAL)
        self.reads.others, self.stale_reads.others = (self.stale_reads, self.writes), (self.reads, self.writes)
        self.writes.others = (self.reads, self.stale_reads)

    def has_backlog(self) -> bool:
        return self.reads.has_backlog() or self.stale_reads.has_backlog() or self.writes.has_backlog()


def _oldest(tickets: OrderedDict[Ticket, None]) -> Ticket:
    return next(iter(tickets))


def _newest(tickets: OrderedDict[Ticket, None]) -> Ticket:
    return next(reversed(tickets))
