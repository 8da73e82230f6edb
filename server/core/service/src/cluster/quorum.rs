//! Decides whether a membership change would endanger the quorum, by the rules that etcd's tools
//! expect. The leader applies its own checks in addition.
//!
//! A reserved node counts as a voter that is down, because the operator intends the node to become
//! a voter.

use std::time::Duration;

use support::quorum::{Election, Shortfall, majority};

use super::Member;

/// The reason why a membership change is unsafe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Risk {
    /// Too few of the voters have ever joined.
    NotStarted,
    /// Too few of the voters have a stable connection to this node.
    NotConnected,
}

/// Checks that the current voters would still form a majority after adding one member that is down.
/// Only voters that have been connected for `stable` count as up.
pub(super) fn check_add(
    members: &[Member],
    is_learner: bool,
    stable: Duration,
) -> Result<(), Risk> {
    let voters: Vec<&Member> = members.iter().filter(|member| !member.is_learner).collect();
    // Skip the check for a single voter, because the cluster could otherwise never add a second
    // voter.
    if voters.len() == 1 {
        return Ok(());
    }
    let quorum = majority(voters.len() + 1);
    if !is_learner {
        check(&voters, quorum, has_started).or(Err(Risk::NotStarted))?;
    }
    check(&voters, quorum, |voter| voter.connected_for >= Some(stable)).or(Err(Risk::NotConnected))
}

/// Checks that the voters other than `removed` have a majority among themselves.
pub(super) fn check_remove(
    members: &[Member],
    removed: &Member,
    stable: Duration,
) -> Result<(), Risk> {
    if removed.is_learner || removed.role.is_none() {
        return Ok(());
    }
    let stays = |member: &&Member| !member.is_learner && member.id != removed.id;
    let voters: Vec<&Member> = members.iter().filter(stays).collect();
    let quorum = majority(voters.len());
    check(&voters, quorum, has_started).or(Err(Risk::NotStarted))?;
    // Removing a voter that is down never weakens the quorum.
    if removed.connected_for.is_none() {
        return Ok(());
    }
    check(&voters, quorum, |voter| voter.connected_for >= Some(stable)).or(Err(Risk::NotConnected))
}

/// Runs the quorum check with etcd's meaning of "up". The leader checks the links.
fn check(
    voters: &[&Member],
    quorum: usize,
    is_up: impl Fn(&Member) -> bool,
) -> Result<(), Shortfall> {
    let ids: Vec<u64> = voters.iter().map(|voter| voter.id).collect();
    let is_up = |id| voters.iter().any(|voter| voter.id == id && is_up(voter));
    Election { voters: &ids, quorum, candidates: &ids }.check(is_up, |_, _| false)
}

fn has_started(voter: &Member) -> bool {
    voter.role.is_some()
}

#[cfg(test)]
mod tests {
    use protocol::MemberRole;

    use super::*;
    use crate::cluster::Attributes;

    const STABLE: Duration = Duration::from_secs(5);

    /// One voter per letter: `u` is up, `n` is newly connected, `d` is down and `r` is reserved.
    fn voters(letters: &str) -> Vec<Member> {
        let member = |(letter, id)| Member {
            id,
            attributes: Attributes::default(),
            is_learner: false,
            role: (letter != 'r').then_some(MemberRole::Voter),
            connected_for: match letter {
                'u' => Some(STABLE),
                'n' => Some(Duration::ZERO),
                _ => None,
            },
            kafka_address: None,
        };
        letters.chars().zip(1..).map(member).collect()
    }

    #[test]
    fn member_is_added_only_if_the_quorum_does_not_depend_on_it() {
        let add = |letters| check_add(&voters(letters), false, STABLE);
        for letters in ["u", "uu", "uuu", "uuud", "uuuud", "uuur"] {
            assert_eq!(add(letters), Ok(()), "{letters}");
        }
        for letters in ["uud", "uun", "uuudd"] {
            assert_eq!(add(letters), Err(Risk::NotConnected), "{letters}");
        }
        assert_eq!(add("ur"), Err(Risk::NotStarted));
    }

    #[test]
    fn voter_is_removed_only_if_the_others_keep_a_quorum() {
        let remove_last = |letters| {
            let members = voters(letters);
            check_remove(&members, members.last().unwrap(), STABLE)
        };
        for letters in ["uu", "uuu", "uud", "und", "ur"] {
            assert_eq!(remove_last(letters), Ok(()), "{letters}");
        }
        for letters in ["udu", "unn"] {
            assert_eq!(remove_last(letters), Err(Risk::NotConnected), "{letters}");
        }
        assert_eq!(remove_last("u"), Err(Risk::NotStarted));
    }
}
