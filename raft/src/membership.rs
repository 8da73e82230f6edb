//! Voters, learners, and changes to the set of voters.
//!
//! A membership is in force from the moment its entry is appended, committed or not, unless that
//! entry is truncated. Voters change only by joint consensus (paper, section 6). The first entry
//! contains both sets, and decisions need a quorum of each. Once it is committed, a second entry
//! contains only the new set.

use bytes::{BufMut, Bytes, BytesMut};

use crate::quorum::{VOTERS_MAX, reached};
use crate::{NodeId, Quorums};

/// The maximum number of learners.
pub const LEARNERS_MAX: usize = 16;

/// The maximum size of [`Membership::context`].
pub const CONTEXT_BYTES_MAX: usize = 16 << 10;

/// A set of voters and its quorum sizes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Voters {
    /// The IDs of the voters, sorted.
    pub ids: Vec<NodeId>,
    /// The election and commit quorum sizes.
    pub quorums: Quorums,
}

/// The voters and learners of a cluster. Stored in every snapshot and in
/// [`Kind::Membership`](crate::Kind::Membership) entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Membership {
    /// The voters. During joint consensus, the incoming set.
    pub voters: Voters,
    /// During joint consensus, the previous voters. Decisions then need a quorum of both sets.
    pub outgoing: Option<Voters>,
    /// Members that receive the log and have no vote; sorted.
    pub learners: Vec<NodeId>,
    /// Opaque caller data about the members, such as their addresses. At most [`CONTEXT_BYTES_MAX`]
    /// bytes.
    pub context: Bytes,
}

impl Voters {
    /// Creates a voter set with majority quorums.
    ///
    /// Requires: at most [`VOTERS_MAX`] voters.
    pub fn by_majority(ids: impl IntoIterator<Item = NodeId>) -> Voters {
        let mut ids: Vec<NodeId> = ids.into_iter().collect();
        ids.sort_unstable();
        Voters { quorums: Quorums::majority(ids.len()), ids }
    }

    /// Returns the largest value that at least `quorum` voters have reached. `value` returns each
    /// voter's value, such as its match index.
    fn reached<T: Ord + Copy + Default>(&self, quorum: u8, value: &impl Fn(NodeId) -> T) -> T {
        let mut values = [T::default(); VOTERS_MAX];
        let values = &mut values[..self.ids.len()];
        values.iter_mut().zip(&self.ids).for_each(|(slot, &id)| *slot = value(id));
        *reached(values, quorum)
    }

    fn check(&self) -> Result<(), &'static str> {
        if self.ids.is_empty() {
            return Err("it has no voters");
        }
        if self.ids.len() > VOTERS_MAX {
            return Err("too many voters");
        }
        if !is_set(&self.ids) {
            return Err("voter IDs must be sorted, unique and nonzero");
        }
        if !self.quorums.intersect(self.ids.len()) {
            return Err("the quorums might not intersect");
        }
        Ok(())
    }

    fn encode_into(&self, out: &mut BytesMut) {
        put_ids(&self.ids, out);
        out.put_u8(self.quorums.election);
        out.put_u8(self.quorums.commit);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Voters> {
        let ids = take_ids(bytes, VOTERS_MAX)?;
        let quorums = Quorums { election: take_u8(bytes)?, commit: take_u8(bytes)? };
        Some(Voters { ids, quorums })
    }
}

impl Membership {
    /// Creates a membership with majority quorums and no learners.
    ///
    /// Requires: at most [`VOTERS_MAX`] voters.
    pub fn of_voters(ids: impl IntoIterator<Item = NodeId>) -> Membership {
        Membership { voters: Voters::by_majority(ids), ..Membership::default() }
    }

    /// Whether this is a joint membership, in the middle of a voter change.
    pub fn is_joint(&self) -> bool {
        self.outgoing.is_some()
    }

    /// Whether `id` is a voter in the incoming or the outgoing set.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.halves().any(|half| half.ids.contains(&id))
    }

    /// Whether `id` is the only voter.
    pub fn is_sole_voter(&self, id: NodeId) -> bool {
        !self.is_joint() && self.voters.ids == [id]
    }

    /// Whether `id` is a voter or a learner.
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// All voters and learners, sorted by ID.
    pub fn members(&self) -> Vec<NodeId> {
        let voters = self.halves().flat_map(|half| &half.ids);
        let mut members: Vec<NodeId> = voters.chain(&self.learners).copied().collect();
        members.sort_unstable();
        members.dedup();
        members
    }

    /// Validates the membership. The error gives the reason.
    pub fn check(&self) -> Result<(), &'static str> {
        self.halves().try_for_each(Voters::check)?;
        if self.learners.len() > LEARNERS_MAX {
            return Err("too many learners");
        }
        if !is_set(&self.learners) {
            return Err("learner IDs must be sorted, unique and nonzero");
        }
        if self.learners.iter().any(|id| self.voters.ids.contains(id)) {
            return Err("a node is listed as both a voter and a learner");
        }
        if self.context.len() > CONTEXT_BYTES_MAX {
            return Err("its context is too long");
        }
        Ok(())
    }

    /// Encodes the membership as stored in entries and snapshots.
    ///
    /// ```text
    /// voters:   count u8, ids u64…, election quorum u8, commit quorum u8
    /// outgoing: as voters, or a count of 0
    /// learners: count u8, ids u64…
    /// context:  length u32, bytes
    /// ```
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.voters.encode_into(&mut out);
        match &self.outgoing {
            Some(outgoing) => outgoing.encode_into(&mut out),
            None => out.put_u8(0),
        }
        put_ids(&self.learners, &mut out);
        out.put_u32_le(u32::try_from(self.context.len()).expect("a context is short"));
        out.extend_from_slice(&self.context);
        out.freeze()
    }

    /// The inverse of [`Membership::encode`]; `None` for any other bytes.
    pub fn decode(mut bytes: &[u8]) -> Option<Membership> {
        let bytes = &mut bytes;
        let voters = Voters::decode(bytes)?;
        let outgoing = if bytes.first() == Some(&0) {
            take_u8(bytes)?;
            None
        } else {
            Some(Voters::decode(bytes)?)
        };
        let learners = take_ids(bytes, LEARNERS_MAX)?;
        let length = u32::from_le_bytes(*bytes.split_off(..4)?.first_chunk()?);
        let is_whole = bytes.len() == length as usize;
        let context = Bytes::copy_from_slice(bytes);
        let membership = Membership { voters, outgoing, learners, context };
        (is_whole && membership.check().is_ok()).then_some(membership)
    }

    /// The next membership on the way to `target`: `target` itself if the voters do not change,
    /// otherwise the joint membership.
    pub(crate) fn towards(&self, target: Membership) -> Membership {
        assert!(!self.is_joint());
        let outgoing = (self.voters != target.voters).then(|| self.voters.clone());
        Membership { outgoing, ..target }
    }

    /// The membership that ends joint consensus.
    pub(crate) fn without_outgoing(&self) -> Membership {
        Membership { outgoing: None, ..self.clone() }
    }

    fn halves(&self) -> impl Iterator<Item = &Voters> {
        std::iter::once(&self.voters).chain(&self.outgoing)
    }

    /// Returns the largest value, such as a match index, that a commit quorum has reached. During
    /// joint consensus, a quorum of each voter set must have reached it.
    pub(crate) fn reached_by_commit_quorum<T: Ord + Copy + Default>(
        &self,
        value: impl Fn(NodeId) -> T,
    ) -> T {
        let reached = |half: &Voters| half.reached(half.quorums.commit, &value);
        let new = reached(&self.voters);
        self.outgoing.as_ref().map_or(new, |outgoing| new.min(reached(outgoing)))
    }

    /// Whether the nodes in `granted` form an election quorum.
    pub(crate) fn elects(&self, granted: &[NodeId]) -> bool {
        self.halves().all(|half| half.reached(half.quorums.election, &|id| granted.contains(&id)))
    }

    /// Whether `members` include a commit quorum.
    pub fn commits(&self, members: &[NodeId]) -> bool {
        self.halves().all(|half| half.reached(half.quorums.commit, &|id| members.contains(&id)))
    }
}

fn is_set(ids: &[NodeId]) -> bool {
    ids.first() != Some(&NodeId(0)) && ids.is_sorted_by(|a, b| a < b)
}

fn put_ids(ids: &[NodeId], out: &mut BytesMut) {
    out.put_u8(u8::try_from(ids.len()).expect("there are few members"));
    for id in ids {
        out.put_u64_le(id.0);
    }
}

fn take_u8(bytes: &mut &[u8]) -> Option<u8> {
    bytes.split_off_first().copied()
}

fn take_ids(bytes: &mut &[u8], most: usize) -> Option<Vec<NodeId>> {
    let count = usize::from(take_u8(bytes)?);
    if count > most {
        return None;
    }
    let (ids, _) = bytes.split_off(..8 * count)?.as_chunks::<8>();
    Some(ids.iter().map(|id| NodeId(u64::from_le_bytes(*id))).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn of(voters: &[u64]) -> Membership {
        Membership::of_voters(ids(voters))
    }

    fn joint(voters: &[u64], outgoing: &[u64]) -> Membership {
        Membership { outgoing: Some(of(outgoing).voters), ..of(voters) }
    }

    fn some_membership() -> impl Strategy<Value = Membership> {
        let set = |most| prop::collection::btree_set(1_u64..20, 1..=most);
        let of = |set: &std::collections::BTreeSet<u64>| {
            Voters::by_majority(set.iter().copied().map(NodeId))
        };
        let context = prop::collection::vec(any::<u8>(), 0..40);
        (set(VOTERS_MAX), prop::option::of(set(VOTERS_MAX)), set(LEARNERS_MAX), context).prop_map(
            move |(voters, outgoing, learners, context)| Membership {
                learners: learners.difference(&voters).copied().map(NodeId).collect(),
                voters: of(&voters),
                outgoing: outgoing.as_ref().map(of),
                context: Bytes::from(context),
            },
        )
    }

    /// Checks the encoding of a membership against golden bytes, which follow
    /// `docs/internals/state-format.md`.
    #[test]
    fn bytes_of_a_membership_never_change() {
        let membership = Membership {
            outgoing: Some(Voters {
                ids: ids(&[1, 2, 3, 4]),
                quorums: Quorums { election: 3, commit: 2 },
            }),
            learners: ids(&[7]),
            context: Bytes::from_static(b"hi"),
            ..of(&[2])
        };
        let mut expected = vec![1, 2, 0, 0, 0, 0, 0, 0, 0, 1, 1, 4];
        for id in 1..=4 {
            expected.extend_from_slice(&[id, 0, 0, 0, 0, 0, 0, 0]);
        }
        expected.extend_from_slice(&[3, 2, 1, 7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, b'h', b'i']);
        assert_eq!(membership.encode(), expected);
        assert_eq!(Membership::decode(&expected), Some(membership));
    }

    #[test]
    fn joint_decisions_need_both_sets() {
        let joint = joint(&[1, 4, 5], &[1, 2, 3]);
        let holds = |id: NodeId| [0, 9, 7, 0, 8, 0][usize::try_from(id.0).unwrap()];
        assert_eq!(joint.reached_by_commit_quorum(holds), 7);
        assert!(joint.elects(&ids(&[1, 2, 4])));
        assert!(!joint.elects(&ids(&[1, 4, 5])));
        assert!(!joint.elects(&ids(&[1, 2, 3])));
    }

    #[test]
    fn change_of_learners_needs_no_joint_step_and_a_change_of_voters_does() {
        let now = of(&[1, 2, 3]);
        let learner = Membership { learners: ids(&[4]), ..now.clone() };
        assert_eq!(now.towards(learner.clone()), learner);
        let promoted = of(&[1, 2, 3, 4]);
        let step = learner.towards(promoted.clone());
        assert_eq!(step, joint(&[1, 2, 3, 4], &[1, 2, 3]));
        assert_eq!(step.without_outgoing(), promoted);
    }

    /// Returns every subset of the nodes 1 to 5. Reversing the list gives their complements.
    fn subsets() -> Vec<Vec<NodeId>> {
        let subset = |bits: u64| (1..=5).filter(move |id| bits >> (id - 1) & 1 == 1).map(NodeId);
        (0..32).map(|bits| subset(bits).collect()).collect()
    }

    /// Returns every valid voter set of the nodes 1 to 5, with every valid pair of quorum sizes.
    fn small_memberships() -> Vec<Membership> {
        let mut all = Vec::new();
        for ids in subsets() {
            for election in 1..=5 {
                all.extend((1..=5).map(|commit| Membership {
                    voters: Voters { ids: ids.clone(), quorums: Quorums { election, commit } },
                    ..Membership::default()
                }));
            }
        }
        all.retain(|membership| membership.check().is_ok());
        all
    }

    /// Returns whether each of `subsets` elects a leader, and whether it commits an entry.
    fn decisions(membership: &Membership, subsets: &[Vec<NodeId>]) -> Vec<(bool, bool)> {
        let commits =
            |nodes: &[NodeId]| membership.reached_by_commit_quorum(|id| nodes.contains(&id));
        subsets.iter().map(|nodes| (membership.elects(nodes), commits(nodes))).collect()
    }

    #[test]
    fn quorums_of_every_size_count_only_voters() {
        let subsets = subsets();
        for membership in small_memberships() {
            let Voters { ids, quorums } = &membership.voters;
            for (nodes, decision) in subsets.iter().zip(decisions(&membership, &subsets)) {
                let count = nodes.iter().filter(|id| ids.contains(id)).count();
                let expected =
                    (count >= usize::from(quorums.election), count >= usize::from(quorums.commit));
                assert_eq!(decision, expected, "{nodes:?} in {membership:?}");
            }
        }
    }

    #[test]
    fn quorums_of_every_size_intersect_across_every_change() {
        let (subsets, all) = (subsets(), small_memberships());
        assert_eq!(all.len(), 122);
        let tables: Vec<_> = all.iter().map(|it| decisions(it, &subsets)).collect();
        for (from, old) in all.iter().zip(&tables) {
            for (to, new) in all.iter().zip(&tables) {
                let step = from.towards(to.clone());
                assert_eq!(step.without_outgoing(), *to);
                let joint = decisions(&step, &subsets);
                for (one, other) in [(old, &joint), (&joint, old), (new, &joint), (&joint, new)] {
                    // While some nodes elect a leader, the rest can neither elect nor commit.
                    let mut splits = one.iter().zip(other.iter().rev());
                    let is_safe = splits.all(|(some, rest)| !some.0 || *rest == (false, false));
                    assert!(is_safe, "{from:?} to {to:?}");
                }
                let both = old.iter().zip(new).map(|(old, new)| (old.0 && new.0, old.1 && new.1));
                assert!(both.eq(joint), "{from:?} to {to:?}");
            }
        }
    }

    #[test]
    fn invalid_memberships_are_rejected() {
        let refused = |membership: Membership| {
            membership.check().is_err() && Membership::decode(&membership.encode()).is_none()
        };
        let voters = |ids: Vec<NodeId>, election, commit| Membership {
            voters: Voters { ids, quorums: Quorums { election, commit } },
            ..Membership::default()
        };
        assert!(refused(Membership::default()));
        assert!(refused(voters(ids(&[2, 1]), 2, 2)));
        assert!(refused(voters(ids(&[1, 1]), 2, 2)));
        assert!(refused(voters(ids(&[0, 1]), 2, 2)));
        assert!(refused(voters(ids(&[1, 2, 3, 4]), 2, 3)));
        assert!(refused(voters((1..=10).map(NodeId).collect(), 6, 6)));
        assert!(refused(Membership { learners: ids(&[2]), ..of(&[1, 2]) }));
        assert!(refused(Membership { learners: ids(&[4, 3]), ..of(&[1, 2]) }));
        assert!(refused(Membership { learners: (3..20).map(NodeId).collect(), ..of(&[1]) }));
        let context = Bytes::from(vec![0; CONTEXT_BYTES_MAX + 1]);
        assert!(refused(Membership { context, ..of(&[1]) }));
        // A voter that is being demoted is both an outgoing voter and a learner.
        assert!(!refused(Membership { learners: ids(&[2]), ..joint(&[1], &[1, 2]) }));
    }

    proptest! {
        #[test]
        fn membership_round_trips_and_truncated_encodings_are_rejected(
            membership in some_membership(),
        ) {
            let bytes = membership.encode();
            for end in 0..bytes.len() {
                prop_assert_eq!(Membership::decode(&bytes[..end]), None);
            }
            prop_assert_eq!(Membership::decode(&bytes), Some(membership));
        }

        /// Every election quorum intersects every commit quorum, including across both steps of a
        /// voter change.
        #[test]
        fn quorums_of_neighbouring_memberships_share_a_voter(
            from in prop::collection::btree_set(1_u64..7, 1..6),
            to in prop::collection::btree_set(1_u64..7, 1..6),
            committed in 0_u64..64,
        ) {
            let [from, to] = [from, to].map(|set| Membership::of_voters(set.into_iter().map(NodeId)));
            let joint = from.towards(to.clone());
            let all: Vec<NodeId> = (1..7).map(NodeId).collect();
            let holds = |id: NodeId| committed >> id.0 & 1 == 1;
            let others: Vec<NodeId> = all.into_iter().filter(|&id| !holds(id)).collect();
            for (one, other) in [(&from, &joint), (&joint, &from), (&joint, &to), (&to, &joint)] {
                prop_assert!(!(one.reached_by_commit_quorum(holds) && other.elects(&others)));
            }
        }
    }
}
