//! The quorum check, which every API applies before a change and the cluster report applies to the
//! current members. Each caller supplies what it knows about the nodes and their links.

use std::fmt;

/// An election among `voters`.
#[derive(Clone, Copy, Debug)]
pub struct Election<'a> {
    /// The IDs of the voters.
    pub voters: &'a [u64],
    /// How many voters a leader needs, itself included, to be elected and to commit.
    pub quorum: usize,
    /// The voters of which one must win.
    pub candidates: &'a [u64],
}

/// Why no leader could be elected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Shortfall {
    /// Too few voters are up. The field lists the voters that are down.
    Down(Vec<u64>),
    /// Enough voters are up, but the links between these pairs are broken.
    Unlinked(Vec<(u64, u64)>),
}

impl Election<'_> {
    /// Checks that a candidate has links to a quorum of voters that are up. `is_broken` receives the
    /// lower ID first.
    pub fn check(
        self,
        is_up: impl Fn(u64) -> bool,
        is_broken: impl Fn(u64, u64) -> bool,
    ) -> Result<(), Shortfall> {
        let (up, down): (Vec<u64>, Vec<u64>) = self.voters.iter().partition(|id| is_up(**id));
        if up.len() < self.quorum {
            return Err(Shortfall::Down(down));
        }
        let pairs = up.iter().flat_map(|one| up.iter().map(move |other| (*one, *other)));
        let broken: Vec<_> =
            pairs.filter(|(one, other)| one < other && is_broken(*one, *other)).collect();
        let wins = |id: &u64| {
            let lost = broken.iter().filter(|(one, other)| one == id || other == id).count();
            self.candidates.contains(id) && up.len() - lost >= self.quorum
        };
        if up.iter().any(wins) {
            Ok(())
        } else if broken.is_empty() {
            Err(Shortfall::Down(down))
        } else {
            Err(Shortfall::Unlinked(broken))
        }
    }
}

/// The size of a majority of `voters` voters.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Names nodes in a message: "node 2" or "nodes 2, 3".
pub fn name_nodes(ids: &[u64]) -> String {
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", "))
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shortfall::Down(nodes) => {
                let verb = if nodes.len() == 1 { "is" } else { "are" };
                write!(f, "{} {verb} unreachable or cannot vote yet", name_nodes(nodes))
            }
            Shortfall::Unlinked(pairs) => {
                let pair =
                    |(one, other): &_| format!("node {one} is not connected to node {other}");
                f.write_str(&pairs.iter().map(pair).collect::<Vec<_>>().join(", and "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(
        (voters, candidate): (&[u64], Option<u64>),
        down: &[u64],
        broken: &[(u64, u64)],
    ) -> Result<(), Shortfall> {
        let candidates = if candidate.is_some() { candidate.as_slice() } else { voters };
        Election { voters, quorum: majority(voters.len()), candidates }
            .check(|id| !down.contains(&id), |one, other| broken.contains(&(one, other)))
    }

    #[test]
    fn quorum_needs_enough_voters_that_are_up() {
        assert_eq!(check((&[1, 2, 3], None), &[3], &[]), Ok(()));
        assert_eq!(check((&[1, 2, 3], None), &[2, 3], &[]), Err(Shortfall::Down(vec![2, 3])));
        assert_eq!(check((&[1, 2, 3], Some(3)), &[3], &[]), Err(Shortfall::Down(vec![3])));
        assert_eq!(check((&[], None), &[], &[]), Err(Shortfall::Down(Vec::new())));
    }

    /// Regression: two voters counted as a quorum although they could not reach each other.
    #[test]
    fn candidate_needs_links_to_a_quorum() {
        let broken = [(2, 3)];
        assert_eq!(check((&[1, 2, 3], None), &[], &broken), Ok(()));
        assert_eq!(check((&[2, 3], None), &[], &broken), Err(Shortfall::Unlinked(broken.into())));
        let star = [(2, 3), (2, 4), (2, 5)];
        assert_eq!(check((&[1, 2, 3, 4, 5], Some(3)), &[], &star), Ok(()));
        assert!(check((&[1, 2, 3, 4, 5], Some(2)), &[], &star).is_err());
    }
}
