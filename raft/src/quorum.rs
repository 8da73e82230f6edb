//! Quorum sizes.
//!
//! Elections and commits may use different quorum sizes (Howard, Malkhi and Spiegelman, *Flexible
//! Paxos*, 2016). Every election quorum must intersect every commit quorum, so that a new leader
//! has all committed entries. Any two election quorums must also intersect, so that a term has one
//! leader. The leader uses commit quorums to confirm reads and to check its quorum, because every
//! election quorum intersects them.

/// The maximum number of voters in one set.
pub const VOTERS_MAX: usize = 9;

/// How many voters of one set elect a leader, and how many commit an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Quorums {
    /// The votes needed to win an election. More than half of the voters.
    pub election: u8,
    /// The durable copies needed to commit an entry. `election + commit` must exceed the number of
    /// voters.
    pub commit: u8,
}

impl Quorums {
    /// Majority quorums for elections and commits, as in the Raft paper.
    ///
    /// Requires: at most [`VOTERS_MAX`] voters.
    pub fn majority(voters: usize) -> Quorums {
        assert!(voters <= VOTERS_MAX);
        let majority = u8::try_from(voters / 2 + 1).expect("there are few voters");
        Quorums { election: majority, commit: majority }
    }

    /// The given election quorum with the smallest commit quorum that is safe.
    ///
    /// Requires: `1 <= election <= voters <= VOTERS_MAX`.
    pub fn with_election(election: usize, voters: usize) -> Quorums {
        assert!((1..=voters).contains(&election));
        assert!(voters <= VOTERS_MAX);
        let small = |number: usize| u8::try_from(number).expect("there are few voters");
        Quorums { election: small(election), commit: small(voters - election + 1) }
    }

    /// Whether every election quorum intersects every other election quorum and every commit
    /// quorum.
    pub fn intersect(self, voters: usize) -> bool {
        let (election, commit) = (usize::from(self.election), usize::from(self.commit));
        let are_possible = election <= voters && (1..=voters).contains(&commit);
        are_possible && 2 * election > voters && election + commit > voters
    }
}

/// Returns the largest value that at least `quorum` voters have reached. `values` has one element
/// per voter, and is reordered.
///
/// Requires: `1 <= quorum <= values.len()`.
pub(crate) fn reached<T: Ord>(values: &mut [T], quorum: u8) -> &T {
    values.sort_unstable_by(|a, b| b.cmp(a));
    &values[usize::from(quorum) - 1]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Brute force: whether some subset of `quorum` voters is at or above `value`.
    fn some_quorum_reached(values: &[u8], quorum: u8, value: u8) -> bool {
        (0_u32..1 << values.len()).any(|subset| {
            let members: Vec<u8> =
                (0..values.len()).filter(|i| subset >> i & 1 == 1).map(|i| values[i]).collect();
            members.len() == usize::from(quorum) && members.iter().all(|&v| v >= value)
        })
    }

    /// Brute force: whether every quorum of size `one` intersects every quorum of size `other`.
    fn all_share_a_voter(voters: usize, one: u8, other: u8) -> bool {
        let subsets = |size: u8| {
            (0_u32..1 << voters).filter(move |subset| subset.count_ones() == u32::from(size))
        };
        subsets(one).all(|a| subsets(other).all(|b| a & b != 0))
    }

    proptest! {
        #[test]
        fn reached_value_is_the_largest_that_some_quorum_has_reached(
            values in prop::collection::vec(0_u8..12, 1..=VOTERS_MAX),
            quorum in any::<prop::sample::Index>(),
        ) {
            let quorum = u8::try_from(quorum.index(values.len()) + 1).unwrap();
            let naive = (0..12).rev().find(|&v| some_quorum_reached(&values, quorum, v));
            prop_assert_eq!(Some(*reached(&mut values.clone(), quorum)), naive);
        }
    }

    #[test]
    fn intersect_matches_brute_force() {
        for voters in 1..=7 {
            let sizes = 1..=u8::try_from(voters).unwrap();
            for election in sizes.clone() {
                for commit in sizes.clone() {
                    let by_definition = all_share_a_voter(voters, election, election)
                        && all_share_a_voter(voters, election, commit);
                    let quorums = Quorums { election, commit };
                    assert_eq!(quorums.intersect(voters), by_definition, "{quorums:?} of {voters}");
                }
            }
        }
    }

    #[test]
    fn majorities_and_smallest_commit_quorums_intersect() {
        for voters in 1..=VOTERS_MAX {
            assert!(Quorums::majority(voters).intersect(voters));
            for election in voters / 2 + 1..=voters {
                let quorums = Quorums::with_election(election, voters);
                assert!(quorums.intersect(voters));
                let fewer = Quorums { commit: quorums.commit - 1, ..quorums };
                assert!(!fewer.intersect(voters));
            }
        }
    }

    #[test]
    fn impossible_quorum_sizes_are_rejected() {
        assert!(!Quorums { election: 4, commit: 3 }.intersect(3));
        assert!(!Quorums { election: 3, commit: 4 }.intersect(3));
        assert!(!Quorums { election: 3, commit: 0 }.intersect(3));
        assert!(!Quorums { election: 0, commit: 0 }.intersect(0));
    }
}
