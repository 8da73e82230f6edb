//! Membership changes on the leader (paper, section 6; thesis, section 4.3).
//!
//! Only one change runs at a time, and none before the leader has committed an entry of its own
//! term. The second step of a voter change is derived from the log. If the newest membership is
//! joint and committed, the leader appends the membership without the old voters. It does so even
//! if an earlier leader began the change.
//!
//! The leader replicates to a removed member until that member learns of its removal. A removed
//! leader keeps leading until its removal is committed, but does not count itself towards quorums.
//! It then transfers leadership.

use crate::core::Core;
use crate::leader::progress::Progress;
use crate::leader::{Leader, append};
use crate::{Kind, LogId, LogIndex, Membership, ProposeError};

impl Leader {
    pub(crate) fn propose_membership(
        &mut self,
        core: &mut Core,
        target: Membership,
    ) -> Result<LogId, ProposeError> {
        self.accepts_proposals()?;
        if !self.is_ready(core) {
            return Err(ProposeError::NotReady);
        }
        let (index, current) = core.log.memberships.newest();
        if current.is_joint() || index > core.commit_index() {
            return Err(ProposeError::ChangePending);
        }
        if target.is_joint() {
            return Err(ProposeError::Membership("it is a joint configuration"));
        }
        target.check().map_err(ProposeError::Membership)?;
        let next = first_step(core, current, target);
        let id = self.append_membership(core, &next);
        if core.bugs().leaves_joint_early() && next.is_joint() {
            self.append_membership(core, &next.without_outgoing());
        }
        Ok(id)
    }

    fn append_membership(&mut self, core: &mut Core, next: &Membership) -> LogId {
        let id = append(core, Kind::Membership, next.encode());
        self.sync_membership(core);
        id
    }

    /// Leaves joint consensus once the joint membership is committed.
    pub(super) fn finish_joint_change(&mut self, core: &mut Core) {
        let (index, current) = core.log.memberships.newest();
        if current.is_joint() && index <= core.commit_index() && !is_forgotten(core, index) {
            let next = current.without_outgoing();
            self.append_membership(core, &next);
        }
    }

    /// Tracks progress for every member of the newest membership, and marks the other peers as
    /// removed.
    pub(crate) fn sync_membership(&mut self, core: &Core) {
        let (since, membership) = core.log.memberships.newest();
        for progress in &mut self.progress {
            let is_member = membership.contains(progress.id);
            progress.removed = (!is_member).then(|| progress.removed.unwrap_or(since));
        }
        for id in membership.members().into_iter().filter(|&id| id != core.config.id) {
            if let Err(at) = self.progress.binary_search_by_key(&id, |progress| progress.id) {
                self.progress.insert(at, Progress::new(id, core.log.last_index(), core.ticks()));
            }
        }
    }

    /// Stops tracking removed members that have learned of their removal or are disconnected.
    pub(super) fn forget_removed(&mut self, core: &mut Core) {
        self.progress.retain(|progress| {
            let is_gone = progress.removed.is_some()
                && (progress.has_left() || core.link_to(progress.id).is_none());
            if is_gone {
                progress.stop_sending(core);
            }
            !is_gone
        });
    }
}

// Membership decisions that mutation tests can alter; see `raft/src/mutant.rs`.

/// The first membership to append on the way from `current` to `target`.
fn first_step(core: &Core, current: &Membership, target: Membership) -> Membership {
    let (bugs, mut next) = (core.bugs(), current.towards(target));
    if bugs.change_in_one_step() {
        next.outgoing = None;
    }
    if bugs.joint_needs_one_half() && next.is_joint() {
        next.outgoing = Some(next.voters.clone());
    }
    next
}

fn is_forgotten(core: &Core, index: LogIndex) -> bool {
    core.bugs().leave_forgotten() && core.log.term(index) != Some(core.term())
}
