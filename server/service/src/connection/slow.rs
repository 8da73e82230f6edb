//! Tells the log of requests that took long, without a key or a value.

use raft::Micros;
use replica::LatencyBreakdown;

use super::conversation::Conversation;
use super::inflight::Asked;
use crate::counters::Requests;
use crate::wire::Wire;

impl<W: Wire> Conversation<W> {
    /// The answer to a request comes late, which had arrived at the replica then.
    pub(super) fn tell_slow(&self, asked: Option<Asked>, since: Micros, took: LatencyBreakdown) {
        let tallies = &self.shared.clients.tallies;
        let now = tallies.requests.last_turn();
        let Some((asked, left_out)) = asked.zip(tallies.slow.pace.may_tell(now)) else { return };
        let ms = |us: u64| us / 1_000;
        tracing::warn!(
            request = Requests::name_of(asked.kind),
            bytes = asked.bytes,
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
    pub(super) fn mind_slow_disk(&self, asked: Asked, fetched: Micros) {
        let tallies = &self.shared.clients.tallies;
        let now = tallies.requests.last_turn();
        if asked.since.0 > 0 && now.0.saturating_sub(asked.since.0) >= tallies.slow.from_us {
            let disk = now.0.saturating_sub(fetched.0);
            let peers = fetched.0.saturating_sub(asked.since.0);
            self.tell_slow(
                Some(asked),
                asked.since,
                LatencyBreakdown { disk, peers, ..LatencyBreakdown::default() },
            );
        }
    }
}
