//! Checks that the reachable voters can still elect a leader and commit after a membership, quorum
//! or leadership change.
//!
//! The checks run on the client side, using the leader's member list. That lets `--force` skip
//! them, and makes them work against older nodes. Member removals are checked by the leader
//! instead.

use client::{Client, MemberRole, MemberStatus, Members};
use ctl::outcome::Failure;
use ctl::output::notice;
use raft::{Quorums, VOTERS_MAX};
use tokio::time::Instant;

use super::{CONNECT_GRACE, member, wait};

/// The `--force` flag that skips the reachability check.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct ForceArgs {
    /// Proceed even if too few voters are reachable to elect a leader or to commit afterwards
    #[arg(long)]
    force: bool,
}

/// The `--force` flag of commands that add a voter. The flag skips the client's check that enough
/// voters are reachable, but the leader still postpones the promotion until they are.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct ForcePromotionArgs {
    /// Submit the change even if too few voters are reachable; the leader still postpones the
    /// promotion until enough voters are reachable, and the command waits
    #[arg(long)]
    force: bool,
}

/// A change that requires enough reachable voters.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    /// Sets the election quorum to the given number of votes. 0 selects a majority.
    Quorum(u8),
    /// Promotes the given node to a voter.
    Vote(u64),
    /// Transfers leadership to the given node, or to any voter if `None`.
    Transfer(Option<u64>),
}

impl ForceArgs {
    /// Fails if the reachable voters could not elect a leader or commit after `change`. `--force`
    /// skips the check.
    pub(super) async fn check(self, client: &Client, change: Change) -> Result<(), Failure> {
        if self.force {
            return Ok(());
        }
        let begun = Instant::now();
        let is_decided = |members: &Members| {
            shortfall(members, change).is_none() || begun.elapsed() > CONNECT_GRACE
        };
        match shortfall(&wait(client, is_decided).await?, change) {
            None => Ok(()),
            Some(message) => Err(Failure::failed(message).hint(
                "bring the missing voters back first (`holdfast member list` shows them), or add --force",
            )),
        }
    }
}

impl ForcePromotionArgs {
    /// Fails if the reachable voters could not elect a leader or commit after `node` becomes a
    /// voter. With `--force`, only warns that the command will wait for enough voters.
    pub(super) async fn check(self, client: &Client, node: u64) -> Result<(), Failure> {
        let change = Change::Vote(node);
        if !self.force {
            return ForceArgs { force: false }.check(client, change).await;
        }
        if shortfall(&client.members().await?, change).is_some() {
            notice(&format!(
                "warning: too few voters are reachable, so the leader postpones the promotion of \
                 node {node}; this command waits until enough voters are reachable"
            ));
        }
        Ok(())
    }
}

/// Checks whether enough voters would be reachable after `change`. If too few would be, returns an
/// error message that names the unreachable voters. Returns `None` otherwise, and also if the
/// change is invalid or has no effect; the leader rejects invalid changes itself.
fn shortfall(members: &Members, change: Change) -> Option<String> {
    let voters: Vec<&MemberStatus> =
        members.members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    let current = Quorums { election: members.election_quorum, commit: members.commit_quorum };
    let (count, quorums, action) = match change {
        Change::Quorum(election) => {
            let quorums = quorums_for(election, voters.len()).filter(|next| *next != current)?;
            (voters.len(), quorums, "cannot change the quorums".to_owned())
        }
        Change::Vote(node) => {
            let is_voter = member(members, node).is_some_and(|it| it.role == MemberRole::Voter);
            let count = voters.len() + 1;
            if is_voter || count > VOTERS_MAX {
                return None;
            }
            (count, Quorums::majority(count), format!("cannot make node {node} a voter"))
        }
        Change::Transfer(_) => (voters.len(), current, "cannot transfer leadership".to_owned()),
    };
    // Do not count the target of a leadership transfer as missing. The leader itself waits for that
    // node, as it does for a new voter.
    let is_awaited = |node| matches!(change, Change::Transfer(Some(target)) if target == node);
    let missing: Vec<String> = voters
        .iter()
        .filter(|voter| (!voter.peer.connected || voter.in_doubt) && !is_awaited(voter.peer.node))
        .map(|voter| voter.peer.node.to_string())
        .collect();
    let needed = usize::from(quorums.election.max(quorums.commit));
    (count - missing.len() < needed).then(|| {
        format!(
            "{action}: electing a leader would need {needed} of {count} voters, but node {} is unreachable or cannot vote yet",
            missing.join(", ")
        )
    })
}

/// Returns the election and commit quorums that `member quorum` would set. Returns `None` if
/// `election` is invalid for this number of voters.
fn quorums_for(election: u8, voters: usize) -> Option<Quorums> {
    match usize::from(election) {
        0 => Some(Quorums::majority(voters)),
        election => (voters / 2 < election && election <= voters)
            .then(|| Quorums::with_election(election, voters)),
    }
}

/// Returns a warning about possible data loss if the commit quorum is smaller than a majority of
/// the voters.
pub(super) fn minority_commit_warning(members: &Members) -> Option<String> {
    let voters = members.members.iter().filter(|member| member.role == MemberRole::Voter).count();
    let Members { election_quorum, commit_quorum, .. } = members;
    (usize::from(*commit_quorum) <= voters / 2).then(|| {
        format!(
            "warning: writes now commit on {commit_quorum} of {voters} disks, fewer than a majority: losing {commit_quorum} of the disks can lose \
             acknowledged writes, and an election needs {election_quorum} of {voters} voters; `holdfast member quorum 0` restores majorities"
        )
    })
}

#[cfg(test)]
mod tests {
    use protocol::{PeerState, PeerStatus};

    use super::*;

    /// Builds a member list with `voters` voters, of which the first `up` are connected. Node 1 is
    /// the leader.
    fn cluster(voters: u8, up: u8, election: u8) -> Members {
        let status = |node: u8| MemberStatus {
            peer: PeerStatus {
                node: node.into(),
                addr: String::new(),
                match_index: 9,
                lag_entries: 0,
                state: PeerState::Replicate,
                connected: node <= up,
            },
            peer_addr: String::new(),
            role: MemberRole::Voter,
            in_doubt: false,
        };
        let quorums = quorums_for(election, voters.into()).unwrap();
        Members {
            leader: 1,
            changing: false,
            election_quorum: quorums.election,
            commit_quorum: quorums.commit,
            members: (1..=voters).map(status).collect(),
            waiting: Vec::new(),
        }
    }

    /// Regression test: only `member remove` used to check which voters were reachable.
    #[test]
    fn change_is_rejected_exactly_when_the_reachable_voters_could_not_elect() {
        for (voters, up, election, change, is_rejected) in [
            (3, 2, 0, Change::Quorum(3), true),
            (3, 3, 0, Change::Quorum(3), false),
            (3, 2, 3, Change::Quorum(0), false),
            (3, 1, 3, Change::Quorum(0), true),
            (3, 2, 3, Change::Quorum(3), false),
            (3, 2, 0, Change::Quorum(4), false),
            (5, 3, 0, Change::Quorum(4), true),
            (3, 2, 0, Change::Vote(4), false),
            (3, 1, 3, Change::Vote(4), true),
            (3, 1, 3, Change::Vote(2), false),
            (9, 9, 0, Change::Vote(10), false),
            (3, 2, 0, Change::Transfer(None), false),
            (3, 2, 3, Change::Transfer(None), true),
            (3, 2, 3, Change::Transfer(Some(2)), true),
            (3, 2, 3, Change::Transfer(Some(3)), false),
        ] {
            let found = shortfall(&cluster(voters, up, election), change);
            assert_eq!(found.is_some(), is_rejected, "{up} of {voters}, {change:?}: {found:?}");
        }
    }

    #[test]
    fn recovering_voter_does_not_count_as_reachable() {
        let mut members = cluster(3, 3, 0);
        members.members[1].in_doubt = true;
        assert!(shortfall(&members, Change::Quorum(3)).unwrap().contains("node 2"));
    }

    #[test]
    fn only_a_minority_commit_quorum_causes_a_warning() {
        for (voters, election, warns) in [(1, 0, false), (3, 2, false), (3, 3, true), (4, 3, true)]
        {
            let warning = minority_commit_warning(&cluster(voters, voters, election));
            assert_eq!(warning.is_some(), warns, "{election} of {voters}");
        }
    }
}
