//! Interns member states and messages, and memoizes the transitions between them.
//!
//! The core is deterministic, so each pair of a member state and an input runs only once, however
//! many cluster states contain it. This makes millions of cluster states affordable.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use raft::{Config, LogIndex, Message, NodeId, RoleKind, Timer};

use super::mail::{Mail, MailId, Mails};
use super::map::{Map, Set};
use super::member::{Facts, Input, Member, fingerprint};
use super::reduction::LocalState;

/// The number of members in the cluster that the model checker explores.
pub(crate) const MEMBERS: usize = 3;

/// The bounds of the model checker's search. The number of messages is not bounded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// No member campaigns for a term above this one.
    pub(crate) terms: u64,
    /// A leader stops proposing once its log has this many entries, not counting no-ops.
    pub(crate) entries: usize,
    pub(crate) crashes: u8,
    /// How many connections may break and reconnect, not counting those of crashed members.
    pub(crate) reconnects: u8,
    /// Whether a member may discard its log at any time, which counts as a crash.
    pub(crate) discards: bool,
}

/// The ID of an interned member state.
pub(crate) type MemberId = u32;

/// The result of one input to a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Move {
    pub(crate) next: MemberId,
    /// The messages sent to each member.
    pub(crate) sent: [MailId; MEMBERS],
    pub(crate) is_crash: bool,
}

/// An input to one member whose result the model checker caches: a message, a reconnect, an
/// election timeout or a completed write.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Cause {
    /// A message, identified by its number among the interned messages to this member.
    Message(usize),
    Reconnect(NodeId),
    /// The election timer fires.
    Silence,
    /// The oldest write becomes durable.
    Sync,
}

struct Known {
    member: Member,
    /// The predecessor and the input that first led to this state.
    origin: Option<(MemberId, Input)>,
    /// The cached transitions from this state that need no incoming message.
    alone: Option<Rc<[Move]>>,
}

/// The interned member states and their memoized transitions.
pub(crate) struct Space {
    pub(crate) bounds: Bounds,
    known: Vec<Known>,
    facts: Vec<Facts>,
    /// For each member state, the equivalent state under each permutation of node IDs. Filled in on
    /// demand.
    renamed: Vec<[Option<MemberId>; 6]>,
    ids: Map<u128, MemberId>,
    pub(crate) mails: Mails,
    after: Map<(MemberId, Cause), Move>,
    moves: Map<(MemberId, MailId), Rc<[Move]>>,
    settled: Map<u128, (MailId, [MailId; MEMBERS])>,
    /// The states for which the partial-order reduction has been verified: the steps that a member
    /// takes before all others hide no behaviour. The flag is whether the member may still crash.
    pub(crate) confirmed: Set<(LocalState, bool)>,
    /// The number of times the Raft core actually ran. Memoized results are not counted.
    pub(crate) runs: u64,
}

impl Space {
    /// Creates the state space with each member's initial state. Those states get the IDs
    /// `0..MEMBERS`.
    pub(crate) fn new(bounds: Bounds, change: impl Fn(&mut Config)) -> Space {
        let mut space = Space {
            bounds,
            known: Vec::new(),
            facts: Vec::new(),
            renamed: Vec::new(),
            ids: Map::default(),
            mails: Mails::new(),
            after: Map::default(),
            moves: Map::default(),
            settled: Map::default(),
            confirmed: Set::default(),
            runs: 0,
        };
        for id in 1..=MEMBERS as u64 {
            let mut config = Config::new(NodeId(id));
            change(&mut config);
            space.number(Member::new(config, MEMBERS as u64), None);
        }
        space
    }

    pub(crate) fn facts(&self, id: MemberId) -> &Facts {
        &self.facts[id as usize]
    }

    pub(crate) fn id(&self, at: MemberId) -> NodeId {
        self.known[at as usize].member.id()
    }

    fn number(&mut self, member: Member, origin: Option<(MemberId, Input)>) -> MemberId {
        let fingerprint = member.fingerprint();
        if let Some(&id) = self.ids.get(&fingerprint) {
            return id;
        }
        let facts = member.facts();
        self.add(fingerprint, facts, Known { member, origin, alone: None })
    }

    fn add(&mut self, fingerprint: u128, facts: Facts, known: Known) -> MemberId {
        let id = u32::try_from(self.known.len()).unwrap();
        self.facts.push(facts);
        self.renamed.push([None; 6]);
        self.known.push(known);
        self.ids.insert(fingerprint, id);
        id
    }

    /// Runs the core on one input and interns the result.
    fn run(&mut self, at: MemberId, input: &Input) -> Move {
        self.runs += 1;
        let mut member = self.known[at as usize].member.clone();
        let from = member.id();
        let result = catch_unwind(AssertUnwindSafe(|| {
            let sent = member.take(input);
            (member, sent)
        }));
        let is_crash = matches!(input, Input::Crash { .. } | Input::Discard);
        let mut sent = [Mail::default(); MEMBERS];
        let next = match result {
            Ok((member, messages)) => {
                for (to, message) in messages {
                    let number = self.mails.number(from, to, message);
                    sent[at_of(to)].insert(number);
                }
                self.number(member, Some((at, input.clone())))
            }
            Err(panic) => self.broken(at, input, &text(panic.as_ref())),
        };
        Move { next, sent: sent.map(|mail| self.mails.id(mail)), is_crash }
    }

    /// Interns an error state that represents a failed assertion.
    fn broken(&mut self, at: MemberId, input: &Input, text: &str) -> MemberId {
        let fingerprint = fingerprint(&(at, format!("{input:?} {text}")));
        if let Some(&id) = self.ids.get(&fingerprint) {
            return id;
        }
        let facts = Facts { broken: Some(text.to_owned()), ..self.facts(at).clone() };
        let member = self.known[at as usize].member.clone();
        let origin = Some((at, input.clone()));
        self.add(fingerprint, facts, Known { member, origin, alone: None })
    }

    /// The member's possible inputs other than messages and reconnects.
    pub(crate) fn inputs(&self, at: MemberId) -> Vec<Input> {
        let (member, facts) = (&self.known[at as usize].member, self.facts(at));
        let mut inputs = vec![Input::Fire(Timer::Heartbeat)];
        if facts.role == RoleKind::Leader {
            inputs.push(Input::Fire(Timer::Quorum));
            inputs.extend((facts.proposed < self.bounds.entries).then_some(Input::Propose));
        } else if facts.term < self.bounds.terms {
            inputs.push(Input::Fire(Timer::Election));
        }
        inputs.extend((1..=facts.writes).map(Input::Sync));
        if self.bounds.crashes > 0 {
            let crash = |(writes, steps)| Input::Crash { writes, steps };
            inputs.extend(member.crashes().into_iter().map(crash));
            inputs.extend(self.bounds.discards.then_some(Input::Discard));
        }
        inputs
    }

    fn alone(&mut self, at: MemberId) -> Rc<[Move]> {
        if let Some(moves) = &self.known[at as usize].alone {
            return Rc::clone(moves);
        }
        let moves: Vec<Move> = self.inputs(at).iter().map(|input| self.run(at, input)).collect();
        let moves: Rc<[Move]> = distinct(moves).into();
        self.known[at as usize].alone = Some(Rc::clone(&moves));
        moves
    }

    /// Returns the result of applying the input `cause` to the member state `at`. The result is
    /// cached.
    pub(crate) fn after(&mut self, at: MemberId, cause: Cause) -> Move {
        if let Some(&known) = self.after.get(&(at, cause)) {
            return known;
        }
        let input = match cause {
            Cause::Message(number) => self.mails.input(self.id(at), number),
            Cause::Reconnect(peer) => Input::Reconnect(peer),
            Cause::Silence => Input::Fire(Timer::Election),
            Cause::Sync => Input::Sync(1),
        };
        let step = self.run(at, &input);
        self.after.insert((at, cause), step);
        step
    }

    /// Returns every step that changes the member's state, including deliveries of the messages in
    /// `mail`.
    pub(crate) fn moves(&mut self, at: MemberId, mail: MailId) -> Rc<[Move]> {
        if let Some(moves) = self.moves.get(&(at, mail)) {
            return Rc::clone(moves);
        }
        let mut moves = self.alone(at).to_vec();
        for number in self.mails.mail(mail).numbers() {
            moves.push(self.after(at, Cause::Message(number)));
        }
        moves.retain(|step| step.next != at);
        let moves: Rc<[Move]> = distinct(moves).into();
        self.moves.insert((at, mail), Rc::clone(&moves));
        moves
    }

    /// Simplifies `mail`, the set of messages that may reach one member. Returns the messages that
    /// can still have an effect, and the messages that the member can send without changing state.
    /// `done` is the bit set of members that no longer need replies.
    pub(crate) fn settle(
        &mut self,
        at: MemberId,
        mail: MailId,
        done: u64,
        may_crash: bool,
    ) -> (MailId, [MailId; MEMBERS]) {
        let key = u128::from(at) << 64
            | u128::from(mail) << 8
            | u128::from(done) << 1
            | u128::from(may_crash);
        if let Some(&settled) = self.settled.get(&key) {
            return settled;
        }
        let id = self.id(at);
        let (mut kept, mut sent) = (Mail::default(), [Mail::default(); MEMBERS]);
        let mut moves = self.alone(at).to_vec();
        for number in self.mails.mail(mail).numbers() {
            let (from, message) = self.mails.message(id, number);
            let facts = self.facts(at);
            if matters(message, facts, done >> at_of(from) & 1 == 1) {
                let is_last = facts.term == self.bounds.terms && !may_crash;
                let is_over = is_last && has_no_future(message, facts);
                let step = self.after(at, Cause::Message(number));
                if step.next != at || !is_over {
                    kept.insert(number);
                }
                moves.push(step);
            }
        }
        for step in moves.iter().filter(|step| step.next == at) {
            for (all, more) in sent.iter_mut().zip(step.sent) {
                all.extend(self.mails.mail(more));
            }
        }
        let settled = (self.mails.id(kept), sent.map(|mail| self.mails.id(mail)));
        self.settled.insert(key, settled);
        settled
    }

    /// The member's step when its connection to `peer` breaks and is re-established.
    pub(crate) fn reconnect(&mut self, at: MemberId, peer: NodeId) -> Move {
        self.after(at, Cause::Reconnect(peer))
    }

    /// Returns the equivalent of a member state under a permutation of node IDs. Computes it by
    /// replaying the member's inputs with the permuted IDs.
    pub(crate) fn renamed(&mut self, at: MemberId, permutation: usize) -> MemberId {
        if let Some(id) = self.renamed[at as usize][permutation] {
            return id;
        }
        let names = self.mails.permutations()[permutation];
        let id = match self.known[at as usize].origin.clone() {
            None => u32::try_from(names[at as usize].0 - 1).unwrap(),
            Some((before, input)) => {
                let before = self.renamed(before, permutation);
                let input = match input {
                    Input::Hear { from, message } => {
                        Input::Hear { from: names[at_of(from)], message }
                    }
                    Input::Reconnect(peer) => Input::Reconnect(names[at_of(peer)]),
                    Input::Fire(_)
                    | Input::Propose
                    | Input::Sync(_)
                    | Input::Crash { .. }
                    | Input::Discard => input,
                };
                self.run(before, &input).next
            }
        };
        self.renamed[at as usize][permutation] = Some(id);
        id
    }
}

/// Returns true if a message can still have an effect, now or later. Terms only increase, and a
/// node that has stepped down or lost an election will not lead that term. A crash can lower a
/// term, but it also closes the connections that carry the old messages.
fn matters(message: &Message, to: &Facts, sender_is_done: bool) -> bool {
    let term = message.term().0;
    let is_news = term > to.term;
    // A candidate whose timer has expired is a pre-candidate, and still counts votes.
    let may_win =
        to.role == RoleKind::Candidate || (to.role == RoleKind::PreCandidate && to.vote.is_some());
    let leads_or_may = to.role == RoleKind::Leader || may_win;
    match message {
        Message::HeartbeatReply { .. } | Message::PreVoteReply { .. } => is_news,
        Message::VoteReply { .. } => is_news || (term == to.term && may_win),
        Message::AppendReply { .. } => is_news || (term == to.term && leads_or_may),
        // A request matters even if its term is stale, as long as its sender can still use the
        // reply, which carries the newer term.
        Message::PreVote { .. } => is_news || !sender_is_done,
        Message::Append { .. }
        | Message::Heartbeat { .. }
        | Message::Vote { .. }
        | Message::TimeoutNow { .. }
        | Message::Read { .. }
        | Message::ReadReply { .. }
        | Message::Snapshot { .. } => term >= to.term || !sender_is_done,
    }
}

/// Returns true if a message that has no effect now can never have one later. The search then needs
/// to deliver it only once. Assumes that the receiver's term cannot rise and that no more crashes
/// occur.
fn has_no_future(message: &Message, to: &Facts) -> bool {
    let is_known = |commit: LogIndex| commit.0 <= u64::from(to.committed.count());
    match message {
        Message::PreVote { term, .. } => term.0 <= to.term,
        Message::Heartbeat { term, commit, .. } => term.0 < to.term || is_known(*commit),
        Message::Append { term, prev, commit, .. } => {
            term.0 < to.term || (to.log.holds(*prev) && is_known(*commit))
        }
        Message::AppendReply { .. }
        | Message::HeartbeatReply { .. }
        | Message::PreVoteReply { .. }
        | Message::Vote { .. }
        | Message::VoteReply { .. }
        | Message::Snapshot { .. }
        | Message::TimeoutNow { .. }
        | Message::Read { .. }
        | Message::ReadReply { .. } => message.term().0 < to.term,
    }
}

fn distinct(moves: Vec<Move>) -> Vec<Move> {
    let mut distinct: Vec<Move> = Vec::new();
    for step in moves {
        if !distinct.contains(&step) {
            distinct.push(step);
        }
    }
    distinct
}

pub(crate) fn at_of(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).unwrap()
}

fn text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.to_owned()));
    text.unwrap_or_default().lines().collect::<Vec<_>>().join(" ")
}
