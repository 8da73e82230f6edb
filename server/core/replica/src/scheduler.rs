//! Decides in which order, and when, commands are proposed or forwarded; see decision 0052.
//!
//! A command passes straight through unless the turn or the [window](self::window) is full. It then
//! waits in a [fair queue](self::round_robin) with three levels: the node that received it, its
//! [party](Proposal::party) and its connection. The commands that one peer has forwarded form one
//! flow, because that peer has already scheduled them. A few light commands of flows without a
//! backlog pass even a full window, which may take long to open after large commands.
//!
//! The size of this queue is the only limit on waiting writes.
//!
//! A command counts with its bytes, and with the [weight](state::State::weigh) of the keys and values
//! that it will visit.
//!
//! Invariants:
//! - The commands of one connection, or of one peer, leave in the order of their arrival.
//! - A queued command has had no effect.

use std::collections::BTreeMap;

use protocol::ErrorCode;
use raft::{LogIndex, Micros, NodeId, Term};
use state::mutant::{self, Mutant};

use self::round_robin::{Flow, NEW_QUANTUM, Served};
pub(crate) use self::window::Placed;
use self::window::{LIGHT_BYTES_MAX, ProposalWindow};
use crate::context::Requester;
use crate::input::{ClientId, Proposal};
use crate::peer_message::{Forward, SpaceNeed};

mod round_robin;
mod window;

/// Approximate limit on the command bytes of one turn. The disk and the followers work on one
/// turn's commands during the next turn. A much longer turn could also delay the leader's
/// heartbeats enough to start an election.
const TURN_BYTES: usize = 256 << 10;
/// The highest cost and weight of a light command.
const LIGHT_COST_MAX: usize = 2 << 10;
/// Flows count as competing for this long after commands of two of them have followed each other
/// within this time.
const COMPETITION_US: u64 = 60_000_000;
/// The key of this node among the flows of its peers. No node has this ID.
const LOCAL: u64 = 0;
/// The retry delay suggested to a client when the queue is full.
const RETRY_AFTER_MS: u32 = 100;

/// Where a command comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sender {
    Client(ClientId),
    Peer(NodeId),
}

/// A command that waits for its turn.
#[derive(Debug)]
pub(crate) enum Queued {
    Local(Proposal),
    Forwarded(Requester, Forward),
}

/// The state of the commands that have left the scheduler, at the end of a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) leadership: (Term, Option<NodeId>),
    pub(crate) applied: LogIndex,
    /// The size of the forwarded commands that have no log position yet.
    pub(crate) unplaced_bytes: usize,
}

/// The commands that wait to be proposed or forwarded.
#[derive(Debug)]
pub(crate) struct Scheduler {
    queue: Flow<Queued>,
    /// The connections that have queued commands.
    backlogs: BTreeMap<ClientId, Backlog>,
    /// The cost of local commands at which the queue rejects them. The client memory budget usually
    /// keeps the queue smaller, but does not count a closed connection that has left only a few.
    cost_max: usize,
    /// Since when no command has left the queue.
    waiting_since: Micros,
    has_dequeued: bool,
    turn_bytes: usize,
    /// How many more command bytes may leave in this turn.
    allowance: usize,
    /// The cost that light commands may spend until the window has room again.
    light_allowance: usize,
    window: ProposalWindow,
    leadership: (Term, Option<NodeId>),
    /// The sender and the time of the last command.
    last_command: Option<(Sender, Micros)>,
    competing_until: Micros,
}

/// The queued commands of one connection.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    /// The party of the first command. Later ones share its flow, so that they stay in order.
    party: u64,
    cost: usize,
}

impl Scheduler {
    pub(crate) fn new(queue_bytes_max: usize, window_bytes_max: usize) -> Scheduler {
        let turn_bytes = TURN_BYTES.min(window_bytes_max);
        Scheduler {
            queue: Flow::new(),
            backlogs: BTreeMap::new(),
            cost_max: queue_bytes_max,
            waiting_since: Micros(0),
            has_dequeued: false,
            turn_bytes,
            allowance: turn_bytes,
            light_allowance: 0,
            window: ProposalWindow::new(window_bytes_max),
            leadership: (Term(0), None),
            last_command: None,
            competing_until: Micros(0),
        }
    }

    /// Changes the limit on the commands that wait.
    pub(crate) fn limit_queue(&mut self, bytes_max: u64) {
        self.cost_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    }

    /// Returns whether a command of `bytes` may go ahead at once, and charges it if so. If not, it
    /// must be queued. `weigh` returns its weight.
    #[inline]
    pub(crate) fn passes(
        &mut self,
        now: Micros,
        sender: Sender,
        bytes: usize,
        weigh: impl FnOnce() -> usize,
    ) -> bool {
        let is_competitor =
            |(last, at): (Sender, Micros)| last != sender && now < at.plus(COMPETITION_US);
        if self.last_command.replace((sender, now)).is_some_and(is_competitor) {
            self.enforce_window(now);
        }
        if self.queue.is_empty() {
            self.waiting_since = now;
            if self.allowance > 0 {
                self.allowance = self.allowance.saturating_sub(bytes);
                self.charge(now, weigh());
                return true;
            }
        }
        self.overtakes(sender, bytes + Proposal::OVERHEAD_BYTES, weigh)
    }

    /// Applies the window for a while, even if there is only one flow.
    #[inline]
    pub(crate) fn enforce_window(&mut self, now: Micros) {
        self.competing_until = Micros(now.0 + COMPETITION_US);
    }

    /// Returns whether a command is light enough to pass the queue and a full window.
    fn overtakes(&mut self, sender: Sender, cost: usize, weigh: impl FnOnce() -> usize) -> bool {
        let has_backlog = || match sender {
            Sender::Client(client) => self.backlogs.contains_key(&client),
            Sender::Peer(peer) => self.queue.cost_at(&[peer.0]) > 0,
        };
        if cost > self.light_allowance.min(LIGHT_COST_MAX) || has_backlog() {
            return false;
        }
        let cost = cost + weigh();
        let is_light = cost <= self.light_allowance.min(LIGHT_COST_MAX);
        self.light_allowance -= if is_light { cost } else { 0 };
        is_light
    }

    /// Charges the weight of commands that leave.
    #[inline]
    fn charge(&mut self, now: Micros, weight: usize) {
        // Raft's limit on uncommitted bytes does not bound such work, so even a lone flow needs the
        // window.
        if weight > Proposal::OVERHEAD_BYTES {
            self.enforce_window(now);
        }
        self.allowance = self.allowance.saturating_sub(weight);
        self.window.add_weight(weight);
    }

    /// Queues a client's command, unless the queue is full. Half as much again is reserved for
    /// light connections, for parties below an eighth of the limit, and for commands that free
    /// space.
    pub(crate) fn push_local(&mut self, proposal: Proposal) -> Result<(), protocol::Error> {
        let (client, cost) =
            (proposal.reply_to.client, proposal.command.len() + Proposal::OVERHEAD_BYTES);
        if let Some(excess) = self.queue.cost_at(&[LOCAL]).checked_sub(self.cost_max) {
            let own = self.backlogs.get(&client).map_or(0, |backlog| backlog.cost) + cost;
            let party = self.queue.cost_at(&[LOCAL, proposal.party]) + cost;
            let is_exempt = own <= NEW_QUANTUM
                || party <= self.cost_max / 8
                || proposal.room == SpaceNeed::Frees;
            if !is_exempt || excess >= self.cost_max / 2 || mutant::is(Mutant::FullQueueRejectsAll)
            {
                return Err(queue_full(self.cost_max));
            }
        }
        let first = || Backlog { party: proposal.party, cost: 0 };
        let backlog = self.backlogs.entry(client).or_insert_with(first);
        backlog.cost += cost;
        self.queue.push(&[LOCAL, backlog.party, client.0], cost, Queued::Local(proposal));
        Ok(())
    }

    /// Queues a forwarded command. The peer limits how many it has in flight.
    pub(crate) fn push_forwarded(&mut self, requester: Requester, relay: Forward) {
        let cost = relay.command_bytes() + Proposal::OVERHEAD_BYTES;
        self.queue.push(&[requester.peer.0], cost, Queued::Forwarded(requester, relay));
    }

    /// Whether queued commands may leave in this turn.
    pub(crate) fn has_work(&self) -> bool {
        self.allowance > 0 && !self.queue.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Since when commands have been queued without any of them leaving.
    pub(crate) fn waiting_since(&self) -> Option<Micros> {
        (!self.queue.is_empty()).then_some(self.waiting_since)
    }

    /// Moves the next commands of one flow to `run`, which must be empty. `weigh` returns the weight
    /// of an encoded command.
    pub(crate) fn pop_run(
        &mut self,
        now: Micros,
        run: &mut Vec<Queued>,
        weigh: impl Fn(&[u8]) -> usize,
    ) {
        assert!(run.is_empty());
        let Served { cost, weight } = self.queue.pop_run(run, &|queued| match queued {
            Queued::Local(proposal) => weigh(&proposal.command),
            Queued::Forwarded(_, relay) => weigh(relay.command()),
        });
        self.charge(now, weight);
        self.allowance = self.allowance.saturating_sub(cost - run.len() * Proposal::OVERHEAD_BYTES);
        (self.waiting_since, self.has_dequeued) = (now, true);
        if let Some(Queued::Local(proposal)) = run.first() {
            let client = proposal.reply_to.client;
            let backlog = self.backlogs.get_mut(&client).expect("the connection had commands");
            backlog.cost -= cost;
            if backlog.cost == 0 {
                self.backlogs.remove(&client);
            }
        }
        // A connection without a backlog may pass the queue, which would reorder its commands.
        assert_eq!(self.backlogs.is_empty(), self.queue.cost_at(&[LOCAL]) == 0);
    }

    /// Returns whether queued commands have left since the last call.
    pub(crate) fn take_has_dequeued(&mut self) -> bool {
        std::mem::take(&mut self.has_dequeued)
    }

    /// Records commands that have received their position in the log.
    pub(crate) fn place(&mut self, placed: Placed) {
        self.window.place(placed);
    }

    /// Records the progress of a turn, and returns the bytes that this node has proposed or
    /// forwarded and has not applied yet.
    pub(crate) fn observe(&mut self, now: Micros, progress: Progress) -> usize {
        if std::mem::replace(&mut self.leadership, progress.leadership) != progress.leadership {
            self.window.clear();
        }
        self.window.advance(now, progress.applied, progress.unplaced_bytes)
    }

    /// Decides whether commands may leave in the next turn. None do if `is_blocked`. The window
    /// applies only while flows compete or send commands with a weight, or while applying waits
    /// for the run writer.
    pub(crate) fn plan_turn(&mut self, now: Micros, unapplied_bytes: usize, is_blocked: bool) {
        let has_room = now >= self.competing_until || self.window.admits(now, unapplied_bytes);
        self.allowance = if has_room && !is_blocked { self.turn_bytes } else { 0 };
        if is_blocked {
            self.light_allowance = 0;
        } else if has_room || unapplied_bytes == 0 {
            self.light_allowance = LIGHT_BYTES_MAX.min(self.turn_bytes);
        }
    }

    /// When queued commands may leave even if nothing else happens.
    pub(crate) fn next_due(&self) -> Option<Micros> {
        self.window.next_due()
    }
}

fn queue_full(bytes_max: usize) -> protocol::Error {
    let message = format!(
        "node is overloaded: its queued writes have reached {bytes_max} bytes \
         (--client-bytes-max, or less while the node is short of memory); retry later"
    );
    protocol::Error::not_done(ErrorCode::TooManyRequests, message)
        .with_retry_after_ms(RETRY_AFTER_MS)
}

#[cfg(test)]
mod tests {
    use protocol::IfNotLeader;

    use super::*;
    use crate::input::ReplyTo;

    fn put(client: u64, party: u64, request: u64, bytes: usize) -> Proposal {
        Proposal {
            reply_to: ReplyTo::new(ClientId(client), request),
            if_not_leader: IfNotLeader::Refuse,
            command: vec![7; bytes].into(),
            room: SpaceNeed::Needs,
            wait: None,
            level: 0,
            party,
        }
    }

    /// Returns the connection and request of each command that leaves in one turn.
    fn turn(scheduler: &mut Scheduler) -> Vec<(u64, u64)> {
        let (mut run, mut left) = (Vec::new(), Vec::new());
        scheduler.plan_turn(Micros(0), 0, false);
        while scheduler.has_work() {
            scheduler.pop_run(Micros(0), &mut run, |_| 0);
            left.extend(run.drain(..).map(|queued| match queued {
                Queued::Local(Proposal { reply_to, .. }) => (reply_to.client.0, reply_to.request),
                Queued::Forwarded(..) => unreachable!("no peer forwards commands"),
            }));
        }
        left
    }

    /// Regression test: the replica took a burst of 200 MiB of values in one turn. The leader sent
    /// no heartbeats during that turn, and the followers elected a new leader.
    #[test]
    fn command_burst_spans_several_turns() {
        let (mut scheduler, sender) =
            (Scheduler::new(usize::MAX, usize::MAX), Sender::Client(ClientId(1)));
        for request in 0..5 {
            let passes = scheduler.passes(Micros(0), sender, TURN_BYTES / 2, || 0);
            assert_eq!(passes, request < 2);
            if !passes {
                scheduler.push_local(put(1, 0, request, TURN_BYTES / 2)).unwrap();
            }
        }
        assert!(!scheduler.has_work());
        assert_eq!(turn(&mut scheduler), [(1, 2), (1, 3)]);
        scheduler.plan_turn(Micros(0), 0, false);
        assert!(
            !scheduler.passes(Micros(0), sender, 1, || 0),
            "a command must not pass a queued one"
        );
        assert_eq!(turn(&mut scheduler), [(1, 4)]);
    }

    /// Regression test: a small put waited for a full window to open, and then for all of it.
    #[test]
    fn few_light_commands_pass_a_full_window() {
        let mut scheduler = Scheduler::new(usize::MAX, usize::MAX);
        let passes = |scheduler: &mut Scheduler, client, bytes, weight| {
            scheduler.passes(Micros(0), Sender::Client(ClientId(client)), bytes, || weight)
        };
        scheduler.plan_turn(Micros(0), 0, false);
        assert!(
            passes(&mut scheduler, 1, TURN_BYTES, 0) && !passes(&mut scheduler, 2, TURN_BYTES, 0)
        );
        scheduler.push_local(put(2, 0, 0, TURN_BYTES)).unwrap();
        let mut light_commands = || {
            scheduler.plan_turn(Micros(0), usize::MAX, false);
            assert!(!scheduler.has_work());
            assert!(!passes(&mut scheduler, 2, 1, 0), "a command must not pass a queued one");
            assert!(!passes(&mut scheduler, 3, 1, LIGHT_COST_MAX));
            (3..1_000).filter(|client| passes(&mut scheduler, *client, 256, 0)).count()
        };
        assert_eq!([light_commands(), light_commands()], [32, 0]);
        scheduler.plan_turn(Micros(0), 0, true);
        assert!(!passes(&mut scheduler, 3, 1, 0), "a blocked scheduler passes nothing");
    }

    #[test]
    fn party_with_many_connections_gets_no_more_than_a_party_with_one() {
        let mut scheduler = Scheduler::new(usize::MAX, usize::MAX);
        for request in 0..200 {
            scheduler.push_local(put(1 + request % 10, 7, request, 8 << 10)).unwrap();
            scheduler.push_local(put(0, 8, request, 8 << 10)).unwrap();
        }
        let left: Vec<_> = (0..6).flat_map(|_| turn(&mut scheduler)).collect();
        let single = left.iter().filter(|(client, _)| *client == 0).count();
        assert!(single.abs_diff(left.len() - single) <= 8, "{single} of {}", left.len());
    }

    #[test]
    fn commands_of_a_connection_keep_their_order_when_its_party_changes() {
        let mut scheduler = Scheduler::new(usize::MAX, usize::MAX);
        for (request, party) in (0..).zip([7, 7, 7, 0, 8]) {
            let bytes = if party == 7 { 60 << 10 } else { 1 };
            scheduler.push_local(put(1, party, request, bytes)).unwrap();
        }
        assert_eq!(turn(&mut scheduler), [(1, 0), (1, 1), (1, 2), (1, 3), (1, 4)]);
        assert!(scheduler.backlogs.is_empty());
    }

    /// Regression test: a follower's backlog filled the leader's queue, which then rejected the
    /// writes of the leader's own light clients.
    #[test]
    fn forwarded_commands_do_not_count_toward_the_limit() {
        let mut scheduler = Scheduler::new(1 << 20, usize::MAX);
        let requester = Requester { peer: NodeId(2), link: raft::Link(1), id: 1 };
        let (room, command) = (SpaceNeed::Needs, vec![7; 2 << 20].into());
        scheduler.push_forwarded(
            requester,
            Forward::Command { room, sender: None, wait_ms: 0, command },
        );
        scheduler.push_local(put(1, 0, 0, 1)).unwrap();
    }

    #[test]
    fn commands_of_closed_connections_are_bounded_and_leave_room_for_light_ones() {
        let mut scheduler = Scheduler::new(1 << 20, usize::MAX);
        let heavy = (0..100).filter(|it| scheduler.push_local(put(*it, 0, 0, 64 << 10)).is_ok());
        assert_eq!(heavy.count(), 16);
        let release = Proposal { room: SpaceNeed::Frees, ..put(0, 0, 1, 1) };
        assert!(scheduler.push_local(release).is_ok());
        assert!(scheduler.push_local(put(999, 1, 0, 100 << 10)).is_ok(), "another party");
        assert!(scheduler.push_local(put(999, 1, 1, 100 << 10)).is_err());
        let light =
            (1_000..1_100).filter(|it| scheduler.push_local(put(*it, 0, 0, 8 << 10)).is_ok());
        assert_eq!(light.count(), 50);
    }
}
