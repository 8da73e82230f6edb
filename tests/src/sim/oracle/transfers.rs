//! Checks that a leader gives up a leadership transfer that does not complete.
//!
//! A leader rejects proposals during a transfer. The final check of liveness misses a transfer
//! without a deadline, because the target takes over once its fault has ended.

use std::collections::BTreeMap;

use raft::{NodeId, Raft};

/// A transfer may take an election timeout, and this many writes of its target.
const WRITES_MAX: u64 = 3;

/// The factor by which a transfer may exceed its deadline, for slow clocks and late ticks.
const MARGIN: u64 = 3;

/// The latest term that each node has led.
#[derive(Debug, Default)]
pub(super) struct Transfers(BTreeMap<NodeId, Leadership>);

#[derive(Debug, Default)]
struct Leadership {
    term: u64,
    lags: BTreeMap<NodeId, Lag>,
    transfer: Option<Transfer>,
}

/// An upper bound on the latency of a peer's writes.
#[derive(Debug, Default)]
struct Lag {
    /// Since when the peer has not acknowledged the leader's whole log.
    since_us: Option<u64>,
    longest_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    since_us: u64,
    allowed_us: u64,
}

impl Transfers {
    /// Checks a leader after an event-loop iteration. Its timers have run since `running_since_us`.
    pub(super) fn check(
        &mut self,
        raft: &Raft,
        running_since_us: u64,
        now_us: u64,
    ) -> Result<(), String> {
        let (node, term) = (raft.id(), raft.term().0);
        let leadership = self.0.entry(node).or_default();
        if leadership.term != term {
            *leadership = Leadership { term, ..Leadership::default() };
        }
        for peer in raft.peers() {
            let lag = leadership.lags.entry(peer.id).or_default();
            let since_us = lag.since_us.unwrap_or(now_us);
            lag.longest_us = lag.longest_us.max(now_us - since_us);
            lag.since_us = (peer.match_index < raft.last_index()).then_some(since_us);
        }
        let Some(target) = raft.transfer_target() else {
            leadership.transfer = None;
            return Ok(());
        };
        let write_us = leadership.lags.get(&target).map_or(0, |lag| lag.longest_us);
        let allowed_us = MARGIN * (raft.election_timeout().0 + WRITES_MAX * write_us);
        let transfer = leadership.transfer.get_or_insert(Transfer { since_us: now_us, allowed_us });
        let for_us = now_us.saturating_sub(transfer.since_us.max(running_since_us));
        if for_us <= transfer.allowed_us {
            return Ok(());
        }
        Err(format!(
            "node {node} has been transferring its leadership to node {target} for {for_us} us, \
             and should have given up within {} us",
            transfer.allowed_us
        ))
    }
}
