//! Partial-order reduction: steps that a member takes eagerly, before anything else happens.
//!
//! An eager step disables no other step: everything else can still happen after it, with the same
//! result. The search can therefore skip the states in which such a step is pending. This assumes
//! that the core is correct, so [`Space::confirm`] verifies the reduction against the core within
//! small bounds.

use raft::{Message, RoleKind};

use super::mail::MailId;
use super::space::{Cause, MEMBERS, MemberId, Move, Space, at_of};

/// A member's state, and the messages in flight to each member.
pub(crate) type LocalState = (MemberId, [MailId; MEMBERS]);

impl Space {
    /// Returns the member's next eager step, if any. A step is eager if it disables no other step,
    /// so the search can take it immediately.
    pub(crate) fn eager_step(
        &mut self,
        at: MemberId,
        mail: MailId,
        may_crash: bool,
    ) -> Option<Move> {
        let facts = self.facts(at);
        let is_idle = facts.role == RoleKind::Follower && !facts.knows_leader;
        let cause = if facts.broken.is_some() {
            return None;
        } else if facts.writes > 0 && facts.role != RoleKind::Leader && !may_crash {
            // The member has a pending write, is not the leader and cannot crash, so complete the
            // write now. This hides no behaviour from the search: a slow write only delays
            // messages, and any message may be delayed anyway.
            Cause::Sync
        } else if is_idle && facts.term < self.bounds.terms {
            // The member is a follower without a leader, so start a pre-vote now. This hides no
            // behaviour from the search, because it changes neither the member's term nor its vote.
            Cause::Silence
        } else if is_idle {
            // Deliver a heartbeat of the member's term, if there is one. The member is in the
            // highest term that the search allows, so it cannot campaign. Learning who the leader
            // is therefore disables no other step.
            let (id, now) = (self.id(at), facts.term);
            let says_who_leads = |number: &usize| {
                let message = self.mails.message(id, *number).1;
                matches!(message, Message::Heartbeat { term, .. } if term.0 == now)
            };
            Cause::Message(self.mails.mail(mail).numbers().find(says_who_leads)?)
        } else {
            return None;
        };
        // A member that has discarded its log ignores its election timer.
        Some(self.after(at, cause)).filter(|step| step.next != at)
    }

    /// Verifies that eager steps, which the search takes before all others, hide no behaviour.
    /// Every step that is possible now must still be possible after them. It must reach the same
    /// state and send at least the same messages. Recurses into successors that have eager steps
    /// pending.
    pub(crate) fn confirm(&mut self, now: LocalState, may_crash: bool) {
        let mail = now.1[at_of(self.id(now.0))];
        if self.eager_step(now.0, mail, may_crash).is_none()
            || !self.confirmed.insert((now, may_crash))
        {
            return;
        }
        let first = self.take_eager_steps(now, may_crash);
        let near = self.steps_from(first, may_crash);
        for step in self.moves(now.0, mail).iter().filter(|step| may_crash || !step.is_crash) {
            let next = self.moved(now, step);
            let end = self.take_eager_steps(next, may_crash);
            let is_reached = self.covers(&first, &end)
                || near.iter().any(|place| self.covers(place, &end))
                || near.iter().any(|&place| {
                    self.steps_from(place, may_crash).iter().any(|place| self.covers(place, &end))
                });
            let [was, is] = [now.0, next.0].map(|id| self.facts(id));
            assert!(is_reached, "the eager step hides this transition: {was:?}, then {is:?}");
            self.confirm(next, may_crash);
        }
    }

    /// Returns the states that the member can reach in one step. After that step, the member also
    /// takes all eager steps: those that disable no other step.
    fn steps_from(&mut self, now: LocalState, may_crash: bool) -> Vec<LocalState> {
        let moves = self.moves(now.0, now.1[at_of(self.id(now.0))]);
        let next = moves.iter().filter(|step| may_crash || !step.is_crash).map(|step| {
            let next = self.moved(now, step);
            self.take_eager_steps(next, may_crash)
        });
        next.collect()
    }

    fn covers(&self, one: &LocalState, other: &LocalState) -> bool {
        let mut mails = one.1.iter().zip(other.1);
        one.0 == other.0 && mails.all(|(&one, other)| self.mails.holds(one, other))
    }

    /// Advances the member until it has no eager step left. A step is eager if it disables no other
    /// step.
    fn take_eager_steps(&mut self, mut now: LocalState, may_crash: bool) -> LocalState {
        let own = at_of(self.id(now.0));
        loop {
            let sent = self.settle(now.0, now.1[own], 0, may_crash).1;
            now.1 = self.joined(now.1, sent);
            let Some(step) = self.eager_step(now.0, now.1[own], may_crash) else { return now };
            now = self.moved(now, &step);
        }
    }

    fn moved(&mut self, now: LocalState, step: &Move) -> LocalState {
        (step.next, self.joined(now.1, step.sent))
    }

    fn joined(&mut self, mails: [MailId; MEMBERS], more: [MailId; MEMBERS]) -> [MailId; MEMBERS] {
        std::array::from_fn(|to| self.mails.union(mails[to], more[to]))
    }
}
