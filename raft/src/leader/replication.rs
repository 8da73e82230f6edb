//! Replication of the log to each peer.

use crate::core::Core;
use crate::leader::Leader;
use crate::leader::progress::{Progress, State};
use crate::leader::window::AppendWindow;
use crate::{
    AppendOutcome, Batch, Config, Event, LoadId, LogId, LogIndex, Message, Micros, NodeId,
    PeerReport, RollCall, Round, SendId, SnapshotMeta, SnapshotOrder, StepError, lease,
};

// Inputs to the leader's replication: replies, lost connections, disk reads and snapshot results.
impl Leader {
    pub(crate) fn handle_append_reply(
        &mut self,
        core: &mut Core,
        from: NodeId,
        outcome: AppendOutcome,
        report: PeerReport,
    ) -> Result<(), StepError> {
        let Some(progress) = self.hear(core, from, report) else { return Ok(()) };
        match outcome {
            AppendOutcome::Accepted { match_index } if match_index > core.log.last_index() => {
                return Err(StepError::AcknowledgesUnknown { from, index: match_index });
            }
            AppendOutcome::Accepted { match_index } => {
                progress.handle_accepted(core, match_index);
                self.maybe_commit(core);
            }
            AppendOutcome::Rejected { prev, hint } => progress.handle_rejected(core, prev, hint),
        }
        Ok(())
    }

    pub(crate) fn handle_heartbeat_reply(
        &mut self,
        core: &mut Core,
        from: NodeId,
        round: Round,
        sent_at: Micros,
        report: PeerReport,
    ) {
        let Some(progress) = self.hear(core, from, report) else { return };
        progress.round = progress.round.max(round);
        progress.acked_heartbeat_at = progress.acked_heartbeat_at.max(lease_start(core, sent_at));
        self.maybe_complete_rounds(core);
    }

    /// Records that a peer is alive, and stores the status from its reply. Returns `None` if the
    /// leader does not track the peer.
    fn hear(
        &mut self,
        core: &mut Core,
        from: NodeId,
        mut report: PeerReport,
    ) -> Option<&mut Progress> {
        if core.bugs().doubtful_counted() {
            report.doubt = None;
        }
        let progress = self.peer_mut(from)?;
        let (acknowledged, last) = (progress.match_index, report.last_index);
        progress.hear(core, report);
        if progress.match_index < acknowledged && last < acknowledged {
            core.emit(Event::PeerForgot { peer: from, acknowledged, last });
        }
        Some(progress)
    }

    /// Recovers from lost messages, which on a stream transport only happen with a lost connection.
    /// If a peer has acknowledged nothing for an election timeout, the leader sends an empty append
    /// after the last entry sent. The peer accepts it if the entries arrived and rejects it
    /// otherwise. The peer's reported last index cannot be used instead, because it may include
    /// entries that were never compared.
    pub(super) fn reprobe_silent_peers(&mut self, core: &Core) {
        for progress in &mut self.progress {
            let State::Replicate(replicate) = &mut progress.state else { continue };
            if !replicate.window.is_empty() && !core.is_recent(replicate.waiting_since) {
                replicate.waiting_since = core.ticks();
                replicate.needs_reprobe = true;
            }
        }
    }

    /// Handles a lost connection: all messages in flight are lost, so probing restarts.
    pub(crate) fn peer_lost(&mut self, core: &mut Core, peer: NodeId) {
        let Some(progress) = self.peer_mut(peer) else { return };
        (progress.was_offered_shortcut, progress.probes.1) = (false, 0);
        progress.is_confirmed = core.bugs().lost_peer_counts() && progress.is_confirmed;
        if core.bugs().window_kept_on_peer_lost() {
            return;
        }
        let next = match progress.state {
            State::Probe { .. } => progress.next_index,
            State::Replicate(_) => core.log.start().index.next(),
            State::Snapshot { .. } => core.log.last_index().next(),
        };
        progress.become_probe(core, next, None);
    }

    /// Finds the peer that is waiting for the disk read `load`, and returns the next index to send
    /// to it. Returns `None` if no peer is waiting.
    pub(crate) fn awaited(&self, load: LoadId) -> Option<LogIndex> {
        let waiting = self.progress.iter().find(|progress| progress.awaits(load))?;
        Some(waiting.next_index)
    }

    /// Accepts entries that the caller read from disk for a peer. They are ignored if the leader,
    /// the connection or the peer's state has changed since the request.
    pub(crate) fn loaded(&mut self, core: &mut Core, load: LoadId, batches: Option<Vec<Batch>>) {
        let bugs = core.bugs();
        let waits = |peer: &&mut Progress| peer.awaits(load) || bugs.stale_load_accepted();
        let Some(progress) = self.progress.iter_mut().find(waits) else { return };
        let next = progress.next_index;
        if batches.is_none() {
            // Send the peer a snapshot. The disk read returned nothing, because the caller has
            // purged the entries but has not reported the purge yet.
            progress.order_snapshot(core, false);
        } else if let State::Replicate(replicate) = &mut progress.state {
            replicate.load = None;
            replicate.loaded = core.log.checked_load(next, batches).into();
        }
    }

    pub(crate) fn snapshot_offered(&mut self, core: &mut Core, send: SendId, meta: SnapshotMeta) {
        for progress in &mut self.progress {
            if let State::Snapshot { send: id, offered, .. } = &mut progress.state
                && *id == send
            {
                assert!((core.log.start().index..=core.commit_index()).contains(&meta.last.index));
                *offered = Some(meta.last.index);
                let term = core.term();
                return core.send(progress.id, Message::Snapshot { term, meta, send });
            }
        }
    }

    pub(crate) fn needs_snapshot(&self, peer: NodeId) -> bool {
        let state = self.peer(peer).map(|progress| &progress.state);
        matches!(state, Some(State::Snapshot { is_shortcut: false, .. }))
    }

    /// See [`Raft::can_spare`](crate::Raft::can_spare).
    pub(crate) fn can_spare(&self, core: &Core, peer: NodeId, call: RollCall) -> bool {
        let mut others = self.working_members(core, call.last_index);
        others.retain(|id| *id != peer && self.has_answered(core, *id, call));
        let membership = core.log.membership();
        core.commit_index() >= call.last_index
            && membership.elects(&others)
            && membership.commits(&others)
    }

    /// See [`Raft::replicates_to_quorum`](crate::Raft::replicates_to_quorum).
    pub(crate) fn replicates_to_quorum(&self, core: &Core) -> bool {
        core.log.membership().commits(&self.working_members(core, LogIndex(0)))
    }

    /// Returns this node, and the responsive peers that replicate its log and have `needed`.
    fn working_members(&self, core: &Core, needed: LogIndex) -> Vec<NodeId> {
        let is_working = |it: &&Progress| {
            let status = it.status(core);
            matches!(it.state, State::Replicate(_))
                && status.active
                && !status.is_in_doubt
                && it.confirmed_index() >= needed
        };
        self.progress.iter().filter(is_working).map(|it| it.id).chain([core.config.id]).collect()
    }

    pub(crate) fn snapshot_sent(&mut self, core: &mut Core, peer: NodeId, send: SendId, ok: bool) {
        let Some(progress) = self.peer_mut(peer) else { return };
        if !ok && matches!(progress.state, State::Snapshot { send: id, .. } if id == send) {
            // The caller has already stopped sending the snapshot. Leave the snapshot state first,
            // so that `become_probe` does not order it to stop again.
            progress.state = State::Probe { probed_at: None };
            progress.become_probe(core, core.log.last_index().next(), Some(core.ticks()));
        }
    }
}

// Handling of one peer's replies to appends.
impl Progress {
    fn handle_accepted(&mut self, core: &mut Core, match_index: LogIndex) {
        let probed_index = self.next_index.prev();
        self.acknowledged(match_index, core.ticks());
        if match_index >= self.probes.0 {
            self.probes.1 = 0; // One acknowledgement can answer several probes.
        }
        if self.ack_latency.newest() >= core.disk_stall_ticks_min() {
            self.stalled_at = core.ticks();
        }
        match self.state {
            // The peer acknowledged less than the probed index, so probe again from its match
            // index. Either the peer cannot read the next entry, or this reply is unsolicited and
            // the reply to the probe is still in flight.
            State::Probe { .. } if match_index < probed_index => {
                self.become_probe(core, match_index.next(), Some(core.ticks()));
            }
            State::Probe { .. } => {
                self.become_replicate(core);
                self.try_shortcut(core);
            }
            // The peer has only repeated its position.
            State::Snapshot { is_shortcut: true, offered, .. }
                if offered.is_none_or(|offered| self.match_index < offered) => {}
            // The peer has everything before the leader's log start, so it no longer needs the
            // snapshot.
            State::Snapshot { .. } if self.match_index >= core.log.start().index => {
                self.become_replicate(core);
            }
            State::Snapshot { offered: Some(offered), .. } if match_index >= offered => {
                // The peer has installed the snapshot, but the leader's log was purged past it
                // during the transfer. Probe again.
                self.become_probe(core, core.log.last_index().next(), None);
            }
            State::Replicate(_) | State::Snapshot { .. } => {}
        }
    }

    fn handle_rejected(&mut self, core: &mut Core, prev: LogId, hint: LogId) {
        let is_latest_probe = core.log.contains(prev) && prev.index.next() == self.next_index;
        // A failed install and a rejected probe both name an entry, often the same one. The peer
        // rejects each probe once, and before it sees an offer that the leader has sent later.
        let answers_probe = self.probes.0 == prev.index && self.probes.1 > 0;
        self.probes.1 -= u32::from(answers_probe);
        match self.state {
            // Move the probe position back only if this rejection answers the latest probe. A
            // rejection of an earlier probe is stale.
            State::Probe { .. } if is_latest_probe || core.bugs().stale_rejection_lowers() => {
                self.back_up(agreement_upto(core, hint).next());
            }
            State::Replicate(_) if prev.index > self.match_index => {
                self.become_probe(core, core.log.start().index.next(), None);
            }
            State::Snapshot { offered, .. } if offered == Some(prev.index) && !answers_probe => {
                self.become_probe(core, core.log.last_index().next(), Some(core.ticks()));
            }
            State::Probe { .. } | State::Replicate(_) | State::Snapshot { .. } => {}
        }
    }

    /// Orders a snapshot instead of the log, if that is cheaper and has not been tried.
    fn try_shortcut(&mut self, core: &mut Core) {
        let has_log = core.log.term(self.match_index).is_some();
        if has_log && self.next_index < core.snapshot_below && !self.was_offered_shortcut {
            self.was_offered_shortcut = true;
            self.order_snapshot(core, true);
        }
    }

    fn awaits(&self, load: LoadId) -> bool {
        matches!(&self.state, State::Replicate(replicate) if replicate.load == Some(load))
    }

    // Sending probes, entries, snapshots and heartbeats to one peer.

    /// Sends the peer a probe, entries or a snapshot, depending on its replication state. Appends
    /// announce `commit` as the commit index.
    pub(super) fn replicate(&mut self, core: &mut Core, commit: LogIndex) {
        if core.link_to(self.id).is_none() {
            return;
        }
        let lacks_log = core.log.term(self.next_index.prev()).is_none();
        match &self.state {
            // The caller has withdrawn its preference, for example because it has no snapshot.
            State::Snapshot { is_shortcut: true, offered: None, .. }
                if self.next_index >= core.snapshot_below =>
            {
                self.become_probe(core, self.next_index, None);
            }
            State::Snapshot { .. } => {}
            State::Probe { probed_at } => {
                let interval = u64::from(core.config.heartbeat_ticks);
                if probed_at.is_some_and(|probed_at| core.ticks() - probed_at < interval) {
                    return;
                }
                if lacks_log { self.order_snapshot(core, false) } else { self.probe(core, commit) }
            }
            State::Replicate(_) if lacks_log => self.order_snapshot(core, false),
            State::Replicate(_) => self.fill_window(core, commit),
        }
    }

    fn probe(&mut self, core: &mut Core, commit: LogIndex) {
        self.state = State::Probe { probed_at: Some(core.ticks()) };
        let prev = self.next_index.prev();
        let earlier = if self.probes.0 == prev { self.probes.1 } else { 0 };
        self.probes = (prev, earlier.saturating_add(1));
        self.send_append(core, prev, commit, Vec::new());
    }

    /// Starts a snapshot transfer.
    fn order_snapshot(&mut self, core: &mut Core, is_shortcut: bool) {
        let id = SendId(core.next_id());
        self.state = State::Snapshot { send: id, is_shortcut, offered: None };
        if let Some(link) = core.link_to(self.id) {
            core.order(SnapshotOrder::Send { id, peer: self.id, link });
        }
    }

    /// Sends appends until no entries are left or flow control stops it. Every append carries the
    /// commit index. If there are no entries to send, an empty append announces a new commit index.
    fn fill_window(&mut self, core: &mut Core, commit: LogIndex) {
        let mut has_sent = false;
        while let Some(batches) = self.next_entries(core) {
            let prev = self.next_index.prev();
            let last = batches.last().expect("never empty").last();
            self.next_index = last.next();
            self.send_append(core, prev, commit, batches);
            has_sent = true;
            if core.log.term(last).is_none() {
                // The log was purged past these entries after they were read from disk. The next
                // append would have no known previous entry, so stop here.
                return;
            }
        }
        let (known, sent) = (self.match_index, self.next_index.prev());
        let State::Replicate(replicate) = &mut self.state else { return };
        if std::mem::take(&mut replicate.needs_reprobe) {
            self.send_append(core, sent, commit, Vec::new());
        } else if !has_sent && self.commit_sent < commit.min(sent) && core.log.term(known).is_some()
        {
            self.send_append(core, known, commit, Vec::new());
        }
    }

    /// Returns the next entries for the peer, if there are any and flow control allows sending
    /// them. Asks the caller to read them from disk if they are not in memory.
    fn next_entries(&mut self, core: &mut Core) -> Option<Vec<Batch>> {
        let (next, last) = (self.next_index, core.log.last_index());
        let State::Replicate(replicate) = &mut self.state else { return None };
        let available_bytes =
            send_budget(&core.config, &replicate.window, self.report.credit_bytes);
        if next > last || available_bytes == 0 {
            return None;
        }
        let bytes_max = available_bytes.min(u64::from(core.config.append_bytes_max));
        let mut batches = Vec::new();
        let is_loaded = replicate.loaded.back().is_some_and(|batch| batch.last() >= next);
        let bytes = if is_loaded {
            let loaded = replicate.loaded.iter().filter(|batch| batch.last() >= next);
            crate::batch::take_front(loaded, next, last, bytes_max, &mut batches)
        } else if core.log.cached_from() <= next {
            core.log.cache.take(next, last, bytes_max, &mut batches)
        } else {
            // Ask the caller to read the next entries from disk, unless a read is pending or the
            // next entry is unreadable. The next leader will send an unreadable entry, or a
            // snapshot will cover it.
            if replicate.load.is_none() && core.log.faulty().within(next, next).is_empty() {
                replicate.load = Some(core.load(next, last));
            }
            return None;
        };
        if bytes > available_bytes && !replicate.window.is_empty() {
            // An entry that exceeds the byte budget is sent only when no other append is in flight.
            return None;
        }
        let sent = batches.last().expect("at least one entry is always taken").last();
        if replicate.window.is_empty() {
            replicate.waiting_since = core.ticks();
        }
        replicate.window.push(sent, bytes, core.ticks());
        replicate.loaded.retain(|batch| batch.last() > sent);
        Some(batches)
    }

    /// Sends a heartbeat. Its commit index is capped at `match_index`, because the peer's later
    /// entries may differ from the leader's.
    pub(super) fn send_heartbeat(&self, core: &mut Core, commit: LogIndex) {
        let (term, round) = (core.term(), core.round());
        let sent_at = lease::request(&core.config, core.now());
        let (match_index, commit) = (self.match_index, commit.min(self.match_index));
        core.send(self.id, Message::Heartbeat { term, commit, match_index, round, sent_at });
    }

    fn send_append(
        &mut self,
        core: &mut Core,
        prev: LogIndex,
        commit: LogIndex,
        batches: Vec<Batch>,
    ) {
        let prev = core.log.id(prev).expect("the caller checked that the log contains this index");
        let term = core.term();
        self.commit_sent = commit;
        core.send(self.id, Message::Append { term, prev, commit, batches });
    }
}

/// The last index at which the peer's log may still agree with the leader's, given its rejection
/// `hint`. The result is below the log's start if the peer needs a snapshot.
fn agreement_upto(core: &Core, hint: LogId) -> LogIndex {
    let before_start = LogIndex(core.log.start().index.0.saturating_sub(1));
    core.log.terms.last_at_most(hint).map_or(before_start.min(hint.index), |id| id.index)
}

/// Returns how many more bytes the leader may send to a peer. Two limits apply: the window of
/// unacknowledged appends, and the peer's reported free space (`credit_bytes`). A peer without
/// space gets nothing; a peer with any space can always get one message.
fn send_budget(config: &Config, window: &AppendWindow, credit_bytes: u32) -> u64 {
    let limit = config.window_bytes_max.min(u64::from(credit_bytes));
    if window.count() >= config.window_count_max as usize {
        return 0;
    }
    limit.saturating_sub(window.bytes())
}

/// Returns the start of the lease that a heartbeat reply grants. This is the time when the
/// heartbeat was sent. A deliberate bug for mutation tests uses the time of the reply instead.
fn lease_start(core: &Core, sent_at: Micros) -> Micros {
    if core.bugs().lease_from_receipt() { core.now() } else { lease::start(sent_at) }
}
