//! Batches the commands of one event-loop turn into one entry and proposes it.
//!
//! Invariant: `waiters` has exactly one element for each command in the entry being built, in the
//! same order.
//!
//! The proposer also assigns the positions of records. They exceed every position in the log: the
//! state has the highest one of earlier terms, and the proposer remembers that of its own term.
//! They also exceed the stored records of their prefix, which a put or an import may have copied
//! from another cluster.

use bytes::BytesMut;
use engine::bytes_reader::length_u32;
use engine::disk::Disk;
use protocol::{Certainty, ErrorCode};
use raft::{Micros, ProposeError, RoleKind};
use state::{ApplyBudget, Command, EntryBuilder, Origin, encode_command};

use crate::answers::{shutting_down, why_no_leader};
use crate::clock::TurnClock;
use crate::context::{Context, Requester};
use crate::input::Outbox;
use crate::latency::StageTimes;
use crate::peer_message::ForwardReply;
use crate::scheduler::Placed;
use crate::space::space_rejection;
use crate::timing::PROPOSAL_RETRY_US;
use crate::waiters::{Waiter, Waiters, clients};

/// An entry is proposed once it holds this many bytes. Further commands start a new entry.
const ENTRY_BYTES_TARGET: usize = 256 << 10;

/// Accepts or rejects commands on the leader, and batches the accepted ones into the next log
/// entry.
pub(crate) struct Proposer {
    entry: EntryBuilder,
    entry_bytes_max: usize,
    /// One element per command in the entry being built. `Some` if this node must track the
    /// command's outcome, for a local client or for a lock acquire's timeout.
    waiters: Vec<Option<Waiter>>,
    /// The forwarded commands in the entry being built. Each element is the command's position in
    /// the entry and the peer to notify.
    requesters: Vec<(u32, Requester)>,
    /// Bytes of commands that were admitted in this event-loop turn but not yet passed to the
    /// engine.
    pending_bytes: u64,
    /// When the last command was admitted or the last empty entry proposed.
    last_entry: Micros,
    /// The next record gets a higher position than this.
    last_position: u64,
    /// The timestamp of the entry being built, in milliseconds.
    entry_ms: u64,
}

impl Proposer {
    /// Creates a proposer whose entries hold at most `entry_bytes_max` bytes.
    pub(crate) fn new(entry_bytes_max: usize) -> Proposer {
        Proposer {
            entry: EntryBuilder::default(),
            entry_bytes_max,
            waiters: Vec::new(),
            requesters: Vec::new(),
            pending_bytes: 0,
            last_entry: Micros(0),
            last_position: 0,
            entry_ms: 0,
        }
    }

    /// Decides whether to accept a command of `bytes` bytes. Returns the error for the client, or
    /// `None` if the command is accepted. `check_level` checks that the cluster's feature level
    /// allows the command, and `check_growth` that the state has room for it.
    pub(crate) fn rejection(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        bytes: usize,
        check_level: impl FnOnce() -> Option<protocol::Error>,
        check_growth: impl FnOnce(bool) -> Option<protocol::Error>,
    ) -> Option<protocol::Error> {
        if !cx.is_running() {
            return Some(shutting_down(Certainty::NotDone));
        }
        if cx.raft.role() != RoleKind::Leader {
            return Some(cx.not_leader());
        }
        check_level()
            .or_else(|| space_rejection(cx, self.pending_bytes + bytes as u64, check_growth))
    }

    /// Rejects an append for which this leader has no safe position yet. `is_new_leader` says that
    /// it has not applied the entries of earlier terms; the scheduler normally waits for that.
    pub(crate) fn append_rejection(
        &self,
        command: &[u8],
        is_new_leader: bool,
        clock: &TurnClock,
    ) -> Option<protocol::Error> {
        let (code, message) = if is_new_leader {
            (ErrorCode::Unavailable, "the new leader has not applied its log yet")
        } else if state::has_reached_clock(self.last_position, clock.timestamp_ms()) {
            (
                ErrorCode::TooManyRequests,
                "a recovered cluster assigns at most 2^20 positions per second",
            )
        } else {
            return None;
        };
        let is_append = state::open_command(command).is_ok_and(|it| it.operations().has_appends());
        is_append.then(|| protocol::Error::not_done(code, message))
    }

    /// Whether `command` can be added to the entry being built. If not, call [`Proposer::flush`]
    /// first.
    pub(crate) fn fits(&self, command: &[u8]) -> bool {
        self.entry.bytes() + command.len() <= self.entry_bytes_max && self.entry.accepts(command)
    }

    /// Whether the entry being built is large enough to be proposed before the end of the
    /// event-loop turn.
    pub(crate) fn is_full(&self) -> bool {
        self.entry.bytes() >= ENTRY_BYTES_TARGET
    }

    /// Adds a command to the entry being built. If a peer forwarded the command, `requester`
    /// identifies that peer. The peer receives the command's log position when the entry is
    /// proposed.
    pub(crate) fn push(
        &mut self,
        clock: &TurnClock,
        command: &[u8],
        waiter: Option<Waiter>,
        requester: Option<Requester>,
    ) {
        if self.waiters.is_empty() {
            self.entry_ms = clock.timestamp_ms();
            self.entry.begin(self.entry_ms);
        }
        let position = length_u32(self.waiters.len());
        self.requesters.extend(requester.map(|requester| (position, requester)));
        self.pending_bytes += command.len() as u64;
        self.last_entry = clock.now();
        self.entry.push(command);
        self.waiters.push(waiter);
    }

    /// Adds a command that the leader itself issues, such as an expiry or a compaction.
    pub(crate) fn push_own(&mut self, clock: &TurnClock, command: &Command) {
        let mut encoded = BytesMut::new();
        encode_command(Origin::NONE, command, &mut encoded);
        if matches!(command, Command::Lease(state::LeaseCommand::Renew { .. })) {
            // Clients send this command too, so access control rejects it without a user.
            state::set_principal(state::ADMINISTRATOR, state::Credential::NONE, &mut encoded);
        }
        self.push(clock, &encoded, None, None);
    }

    /// Proposes the entry being built, if it has any commands. On success, the waiting clients are
    /// registered in `pending`, and the entry's position is returned. If the Raft core rejects the
    /// entry, their requests fail.
    pub(crate) fn flush(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        budget: &ApplyBudget,
        pending: &mut Waiters,
        times: &mut StageTimes,
    ) -> Option<Placed> {
        if self.waiters.is_empty() {
            return None;
        }
        assert_eq!(self.waiters.len(), self.entry.count() as usize, "each command has a waiter");
        let waiters = std::mem::take(&mut self.waiters);
        let requesters = std::mem::take(&mut self.requesters);
        let state = cx.state.read();
        // Starting above the revision also puts records after the sequential keys of their prefix.
        let mut last = self.last_position.max(state.grants()).max(state.revision());
        for prefix in self.entry.unassigned_prefixes() {
            let ahead = last + 1..state::copied_position_limit(self.entry_ms);
            last = state.last_record(prefix, ahead).unwrap_or(last);
        }
        self.last_position = self.entry.assign_positions(last);
        let payload = self.entry.finish();
        let (bytes, is_long) = (payload.len(), state.exceeds_budget(&payload, budget));
        drop(state);
        let proposed =
            if is_long { cx.raft.propose_long(payload) } else { cx.raft.propose(payload) };
        match proposed {
            Ok(entry) => {
                times.proposed(entry.index, cx.now);
                pending.proposed(entry, waiters);
                for (position, requester) in requesters {
                    cx.respond(requester, ForwardReply::Placed { entry, position });
                }
                Some(Placed { index: entry.index, bytes, since: cx.now })
            }
            Err(error) => {
                let error = why_not_proposed(cx, &error);
                for reply_to in clients(waiters) {
                    cx.fail(reply_to, error.clone());
                }
                for (_, requester) in requesters {
                    cx.reject(requester, error.clone());
                }
                None
            }
        }
    }

    /// Records that all admitted commands were passed to the engine or rejected.
    pub(crate) fn clear_pending_bytes(&mut self) {
        self.pending_bytes = 0;
    }

    /// Proposes an empty entry if the log has been idle for `PROPOSAL_RETRY_US`. Does nothing on a
    /// follower or during shutdown.
    pub(crate) fn propose_empty_if_idle(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        let is_due = cx.now >= self.last_entry.plus(PROPOSAL_RETRY_US);
        if is_due && cx.is_running() && cx.raft.propose_noop().is_ok() {
            self.last_entry = cx.now;
        }
    }
}

/// Converts a rejection by the Raft core to the error for clients.
fn why_not_proposed(
    cx: &Context<'_, impl Disk, impl Outbox>,
    error: &ProposeError,
) -> protocol::Error {
    if matches!(error, ProposeError::NotLeader { .. }) {
        cx.not_leader()
    } else if matches!(error, ProposeError::Transferring { .. }) {
        let is_damaged = !cx.raft.faulty().is_empty();
        let why = if is_damaged { why_no_leader(cx.raft, cx.peers) } else { error.to_string() };
        protocol::Error::not_done(ErrorCode::Unavailable, why)
    } else {
        let message = format!("the log is temporarily full: {error}");
        protocol::Error::not_done(ErrorCode::TooManyRequests, message)
    }
}

#[cfg(test)]
mod tests {
    use raft::NodeId;

    use super::*;
    use crate::peer_message::PeerMessage;
    use crate::testing::{Fixture, LINK, put_command, reply_to};

    fn flush(proposer: &mut Proposer, node: &mut Fixture) -> Waiters {
        let (mut waiters, budget) = (Waiters::default(), ApplyBudget::new(100));
        proposer.flush(&mut node.cx(), &budget, &mut waiters, &mut StageTimes::default());
        waiters
    }

    /// Returns a proposer that holds one local command and one forwarded command.
    fn with_two_commands() -> Proposer {
        let (mut proposer, clock) = (Proposer::new(1 << 20), TurnClock::new(Micros(1), 0));
        let waiter = Waiter { reply_to: Some(reply_to(1)), wait: None };
        proposer.push(&clock, &put_command(), Some(waiter), None);
        proposer.push(
            &clock,
            &put_command(),
            None,
            Some(Requester { peer: NodeId(2), link: LINK, id: 7 }),
        );
        proposer
    }

    #[test]
    fn commands_of_a_turn_share_one_entry() {
        let (mut node, mut proposer) = (Fixture::leader(), with_two_commands());
        let before = node.raft.last_index();
        assert!(flush(&mut proposer, &mut node).has_pending());
        assert!(!flush(&mut proposer, &mut node).has_pending());
        assert_eq!(node.raft.last_index(), before.next());
        let relayed = ForwardReply::Placed { entry: node.last_entry(), position: 1 };
        assert_eq!(node.out.messages, [(NodeId(2), PeerMessage::Relayed { id: 7, relayed })]);
    }

    #[test]
    fn rejected_entry_fails_local_and_forwarded_commands() {
        let (mut node, mut proposer) = (Fixture::follower(), with_two_commands());
        assert!(!flush(&mut proposer, &mut node).has_pending());
        assert_eq!(node.out.take_errors(), [(1, ErrorCode::NotLeader, Certainty::NotDone)]);
        assert!(matches!(
            node.out.messages[..],
            [(_, PeerMessage::Relayed { id: 7, relayed: ForwardReply::Refused { .. } })]
        ));
    }

    #[test]
    fn admitted_commands_reserve_space_until_the_engine_has_them() {
        let (mut node, mut proposer) = (Fixture::leader(), with_two_commands());
        let bytes = usize::try_from(node.engine.appendable_bytes()).unwrap();
        assert!(proposer.rejection(&node.cx(), bytes, || None, |_| None).is_some());
        proposer.clear_pending_bytes();
        assert!(proposer.rejection(&node.cx(), bytes, || None, |_| None).is_none());
    }

    #[test]
    fn append_waits_for_the_inherited_log_and_for_the_clock_of_recoveries() {
        let record = protocol::Operation::put_numbered(protocol::Lifetime::Endless, "log/", "");
        let (operations, mut append) = (state::encode_operations(&[record]), BytesMut::new());
        encode_command(Origin::NONE, &Command::Transaction { operations }, &mut append);
        let (mut proposer, clock) = (Proposer::new(1 << 20), TurnClock::new(Micros(1), 0));
        let mut codes = |last_position, is_new_leader| {
            proposer.last_position = last_position;
            assert!(proposer.append_rejection(&put_command(), is_new_leader, &clock).is_none());
            proposer.append_rejection(&append, is_new_leader, &clock).map(|error| error.code)
        };
        let recovered = state::bump_counter(0, clock.timestamp_ms() / 1_000);
        assert_eq!(codes(0, true), Some(ErrorCode::Unavailable));
        assert_eq!(codes(recovered - 1, false), None);
        assert_eq!(codes(recovered + 30_000, false), Some(ErrorCode::TooManyRequests));
        assert_eq!(codes(recovered + (1 << 40), false), None);
    }

    #[test]
    fn empty_entry_is_proposed_only_after_the_idle_time() {
        let (mut node, mut proposer) = (Fixture::leader(), Proposer::new(1 << 20));
        let before = node.raft.last_index();
        for now in [PROPOSAL_RETRY_US, 2 * PROPOSAL_RETRY_US - 1] {
            node.now = Micros(now);
            proposer.propose_empty_if_idle(&mut node.cx());
            assert_eq!(node.raft.last_index(), before.next());
        }
    }
}
