//! Checks that the reachable voters can still elect a leader and commit after a membership, quorum
//! or leadership change.
//!
//! The checks run on the client side, using the leader's member list and a survey of the
//! members. That lets `--force` skip them. Member removals are checked by the leader instead.

use client::{Client, MemberRole, MemberStatus, Members};
use ctl::outcome::Failure;
use ctl::output::notice;
use ctl::timing::POLL_INTERVAL;
use raft::{Quorums, VOTERS_MAX};
use support::cluster_report::ClusterReport;
use support::quorum::Election;
use tokio::time::{Instant, sleep};

use super::{CONNECT_GRACE, leader_stats, member, survey};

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
        while let Some(message) = current_shortfall(client, change).await? {
            if begun.elapsed() > CONNECT_GRACE {
                return Err(Failure::failed(message).hint(
                    "bring the missing voters or links back first (`holdfast member list` shows \
                     them), or add --force",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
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
        if current_shortfall(client, change).await?.is_some() {
            notice(&format!(
                "warning: too few voters are reachable, so the leader postpones the promotion of \
                 node {node}; this command waits until enough voters are reachable"
            ));
        }
        Ok(())
    }
}

async fn current_shortfall(client: &Client, change: Change) -> Result<Option<String>, Failure> {
    let mut members = client.members().await?;
    let report = match survey(client).await? {
        Some(report) => {
            for MemberStatus { peer, .. } in &mut members.members {
                peer.connected &= report.running.contains(&peer.node);
            }
            report
        }
        None => ClusterReport::from_stats(&leader_stats(client).await?),
    };
    Ok(shortfall(&members, &report, change))
}

/// Checks whether enough voters would be reachable after `change`. If too few would be, returns an
/// error message that names the unreachable voters. Returns `None` otherwise, and also if the
/// change is invalid or has no effect; the leader rejects invalid changes itself.
fn shortfall(members: &Members, links: &ClusterReport, change: Change) -> Option<String> {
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
    // The leader itself waits for a new voter, and for the target of a leadership transfer.
    let mut ids: Vec<u64> = voters.iter().map(|voter| voter.peer.node).collect();
    let (awaited, candidates) = match change {
        Change::Quorum(_) => (None, ids.clone()),
        Change::Vote(node) => {
            ids.push(node);
            (Some(node), ids.clone())
        }
        Change::Transfer(target) => {
            let may_lead = |id: &u64| *id != members.leader && target.is_none_or(|it| it == *id);
            (target, ids.iter().copied().filter(may_lead).collect())
        }
    };
    if candidates.is_empty() {
        return None;
    }
    let is_up = |node| {
        awaited == Some(node)
            || member(members, node).is_some_and(|it| it.peer.connected && !it.in_doubt)
    };
    // The links to a node that has yet to connect to the leader do not count as broken.
    let is_connected = |node| member(members, node).is_some_and(|it| it.peer.connected);
    let is_broken =
        |one, other| is_connected(one) && is_connected(other) && links.is_broken(one, other);
    let quorum = usize::from(quorums.election.max(quorums.commit));
    let found =
        Election { voters: &ids, quorum, candidates: &candidates }.check(is_up, is_broken).err()?;
    Some(format!("{action}: electing a leader would need {quorum} of {count} voters, but {found}"))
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
            let found =
                shortfall(&cluster(voters, up, election), &ClusterReport::default(), change);
            assert_eq!(found.is_some(), is_rejected, "{up} of {voters}, {change:?}: {found:?}");
        }
    }

    #[test]
    fn recovering_voter_does_not_count_as_reachable() {
        let mut members = cluster(3, 3, 0);
        members.members[1].in_doubt = true;
        let found = shortfall(&members, &ClusterReport::default(), Change::Quorum(3));
        assert!(found.unwrap().contains("node 2"));
    }

    /// Regression: only the links of the leader counted.
    #[test]
    fn target_of_a_transfer_needs_its_own_links_to_a_quorum() {
        let links = ClusterReport { unreachable: [(3, 2)].into(), ..ClusterReport::default() };
        let found =
            |election| shortfall(&cluster(3, 3, election), &links, Change::Transfer(Some(2)));
        assert_eq!(found(0), None);
        assert!(found(3).unwrap().ends_with("node 2 is not connected to node 3"));
        assert!(shortfall(&cluster(3, 3, 3), &links, Change::Transfer(None)).is_some());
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
