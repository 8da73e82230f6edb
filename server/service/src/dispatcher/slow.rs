//! Tells the log of requests that took long, without a key or a value.

use raft::Micros;
use replica::LatencyBreakdown;

use super::inflight::PendingRequest;
use crate::counters::Requests;
use crate::dispatcher::Dispatcher;
use crate::sink::ReplySink;

impl<W: ReplySink> Dispatcher<W> {
    /// The answer to a request comes late, which had arrived at the replica then.
    pub(super) fn tell_slow(
        &self,
        pending: Option<PendingRequest>,
        since: Micros,
        took: LatencyBreakdown,
    ) {
        let counters = &self.shared.clients.counters;
        let now = counters.requests.last_turn();
        let Some((pending, left_out)) = pending.zip(counters.slow.limiter.try_acquire(now)) else {
            return;
        };
        let ms = |us: u64| us / 1_000;
        tracing::warn!(
            request = Requests::name_of(pending.kind),
            bytes = pending.bytes,
            client = self.from.map(tracing::field::display),
            took_ms = ms(now.0.saturating_sub(since.0)),
            turn_ms = ms(took.turn),
            disk_ms = ms(took.disk),
            peers_ms = ms(took.peers),
            applying_ms = ms(took.applying),
            left_out,
            "slow request"
        );
    }

    /// The values of a read have come from the disk, which was asked for them then.
    pub(super) fn mind_slow_disk(&self, pending: PendingRequest, fetched: Micros) {
        let counters = &self.shared.clients.counters;
        let now = counters.requests.last_turn();
        if pending.since.0 > 0 && now.0.saturating_sub(pending.since.0) >= counters.slow.from_us {
            let disk = now.0.saturating_sub(fetched.0);
            let peers = fetched.0.saturating_sub(pending.since.0);
            self.tell_slow(
                Some(pending),
                pending.since,
                LatencyBreakdown { disk, peers, ..LatencyBreakdown::default() },
            );
        }
    }
}
