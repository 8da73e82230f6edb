//! Node and cluster identity. A node is identified by its ID and the random incarnation of its data
//! directory; a cluster by the sorted list of its initial members.

use std::fmt;

use raft::{DoubtId, LogIndex, Membership, NodeId};
use state::bytes_reader::{Malformed, Reader, length_u32};

use crate::roster::Roster;

/// A node ID together with one data directory. A wiped node gets a new incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Member {
    /// The ID that the operator assigned; never 0.
    pub id: NodeId,
    /// A random number, persisted at the first start.
    pub incarnation: u128,
}

/// The identity of a cluster: a hash of its initial membership.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClusterId(pub u128);

/// The initial membership of a cluster. Its encoding is identical on every node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Founding {
    members: Vec<Member>,
}

impl Founding {
    /// Maximum number of initial members.
    pub const MEMBERS_COUNT_MAX: usize = 9;

    /// Creates an initial membership from members in any order.
    pub fn new(mut members: Vec<Member>) -> Result<Founding, Malformed> {
        members.sort_unstable();
        let unique = members.windows(2).all(|pair| pair[0].id != pair[1].id);
        let labelled = members.iter().all(|member| member.id.0 != 0);
        if members.is_empty() || members.len() > Self::MEMBERS_COUNT_MAX || !unique || !labelled {
            return Err(Malformed { what: "initial membership" });
        }
        Ok(Founding { members })
    }

    /// The initial members, sorted by ID.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The incarnation of the initial member `id`.
    pub fn incarnation_of(&self, id: NodeId) -> Option<u128> {
        self.members.iter().find(|member| member.id == id).map(|member| member.incarnation)
    }

    /// The Raft membership that every log of the cluster starts with.
    pub fn membership(&self) -> Membership {
        let voters = self.members.iter().map(|member| member.id);
        let context = Roster::of_founders(self).encode();
        Membership { context, ..Membership::of_voters(voters) }
    }

    /// The cluster ID: the 128-bit FNV-1a hash of the encoded membership.
    pub fn cluster_id(&self) -> ClusterId {
        const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
        const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
        let mut encoded = Vec::new();
        self.encode_into(&mut encoded);
        let mix = |hash: u128, byte: &u8| (hash ^ u128::from(*byte)).wrapping_mul(PRIME);
        ClusterId(encoded.iter().fold(OFFSET, mix))
    }

    /// Appends count (u32) and, per member, id (u64) and incarnation (u128).
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&length_u32(self.members.len()).to_le_bytes());
        for member in &self.members {
            out.extend_from_slice(&member.id.0.to_le_bytes());
            out.extend_from_slice(&member.incarnation.to_le_bytes());
        }
    }

    /// Reads what [`Founding::encode_into`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Founding, Malformed> {
        let count = reader.u32("initial membership")? as usize;
        if count > Self::MEMBERS_COUNT_MAX {
            return Err(Malformed { what: "initial membership" });
        }
        let mut members = Vec::with_capacity(count);
        for _ in 0..count {
            let id = NodeId(reader.u64("member id")?);
            members.push(Member { id, incarnation: reader.u128("member incarnation")? });
        }
        if !members.is_sorted() {
            return Err(Malformed { what: "initial membership" });
        }
        Founding::new(members)
    }
}

/// The record that makes a node a member. It is persisted in the engine's `META` file, which treats
/// it as opaque, before the node acts as a member.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Charter {
    /// The initial membership, which identifies the cluster.
    pub founding: Founding,
    /// Index of the membership entry that admitted this node; 0 for initial members.
    pub admitted: LogIndex,
    /// Set while this node is recovering: it may have lost votes or acknowledged entries.
    pub doubt: Option<DoubtId>,
    /// Whether the data directory was created by a release with TLS support. If so, running without
    /// TLS must be requested explicitly.
    pub is_guarded: bool,
}

impl Charter {
    /// Older releases stored the number of initial members in place of the version. Versions are
    /// larger than any such count.
    const VERSION: u32 = 3 << 16;
    const UNGUARDED_VERSION: u32 = 2 << 16;

    /// The record of an initial member.
    pub fn of_founder(founding: Founding) -> Charter {
        Charter { founding, admitted: LogIndex(0), doubt: None, is_guarded: true }
    }

    /// Encodes version (u32), admission index (u64), recovery ID (u64, 0 for none) and the initial
    /// membership.
    pub fn encode(&self) -> Vec<u8> {
        let version = if self.is_guarded { Self::VERSION } else { Self::UNGUARDED_VERSION };
        let mut out = version.to_le_bytes().to_vec();
        out.extend_from_slice(&self.admitted.0.to_le_bytes());
        out.extend_from_slice(&self.doubt.map_or(0, |doubt| doubt.0).to_le_bytes());
        self.founding.encode_into(&mut out);
        out
    }

    /// Reads what [`Charter::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Charter, Malformed> {
        const WHAT: &str = "cluster metadata";
        let mut reader = Reader::new(bytes);
        let is_guarded = match reader.u32(WHAT)? {
            Self::VERSION => true,
            Self::UNGUARDED_VERSION => false,
            _ => {
                return Err(Malformed {
                    what: "cluster metadata: it was written by a different version of holdfast",
                });
            }
        };
        let admitted = LogIndex(reader.u64(WHAT)?);
        let doubt = Some(reader.u64(WHAT)?).filter(|doubt| *doubt != 0).map(DoubtId);
        let founding = Founding::decode(&mut reader)?;
        reader.finish(WHAT)?;
        Ok(Charter { founding, admitted, doubt, is_guarded })
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, incarnation: u128) -> Member {
        Member { id: NodeId(id), incarnation }
    }

    #[test]
    fn founding_is_the_same_whatever_the_order_of_its_members() {
        let one = Founding::new(vec![member(2, 20), member(1, 10)]).unwrap();
        let other = Founding::new(vec![member(1, 10), member(2, 20)]).unwrap();
        assert_eq!(one, other);
        assert_eq!(one.cluster_id(), other.cluster_id());
    }

    #[test]
    fn another_incarnation_is_another_cluster() {
        let one = Founding::new(vec![member(1, 10), member(2, 20)]).unwrap();
        let other = Founding::new(vec![member(1, 10), member(2, 21)]).unwrap();
        assert_ne!(one.cluster_id(), other.cluster_id());
    }

    #[test]
    fn encoded_founding_decodes_and_every_cut_of_it_is_refused() {
        let founding = Founding::new(vec![member(1, 10), member(2, 20)]).unwrap();
        let mut bytes = Vec::new();
        founding.encode_into(&mut bytes);
        assert_eq!(Founding::decode(&mut Reader::new(&bytes)), Ok(founding));
        for end in 0..bytes.len() {
            assert!(Founding::decode(&mut Reader::new(&bytes[..end])).is_err());
        }
    }

    #[test]
    fn encoded_charter_decodes_and_that_of_an_older_release_is_refused_by_name() {
        let founding = Founding::new(vec![member(1, 10), member(2, 20)]).unwrap();
        let admitted = LogIndex(7);
        let doubt = Some(DoubtId(9));
        let charter = Charter { founding, admitted, doubt, is_guarded: true };
        let bytes = charter.encode();
        assert_eq!(Charter::decode(&bytes), Ok(charter.clone()));
        for end in 0..bytes.len() {
            assert!(Charter::decode(&bytes[..end]).is_err());
        }
        let mut older = Vec::new();
        charter.founding.encode_into(&mut older);
        assert!(Charter::decode(&older).unwrap_err().to_string().contains("a different version"));
    }

    /// Golden bytes for the format in docs/internals/state-format.md.
    #[test]
    fn charter_has_these_bytes() {
        let founding = Founding::new(vec![member(3, 0x0102)]).unwrap();
        let (admitted, doubt) = (LogIndex(7), Some(DoubtId(9)));
        let charter = Charter { founding, admitted, doubt, is_guarded: true };
        let mut expected = vec![0, 0, 3, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        expected.extend([1, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, 1]);
        expected.extend([0; 14]);
        assert_eq!(charter.encode(), expected);
        // Releases without TLS wrote version 2.
        expected[2] = 2;
        assert_eq!(Charter { is_guarded: false, ..charter }.encode(), expected);
    }

    /// Regression: the decoder accepted unsorted members, so one cluster had many encodings.
    #[test]
    fn founders_out_of_order_are_refused() {
        let mut bytes = 2_u32.to_le_bytes().to_vec();
        for id in [2_u64, 1] {
            bytes.extend_from_slice(&id.to_le_bytes());
            bytes.extend_from_slice(&[0; 16]);
        }
        assert!(Founding::decode(&mut Reader::new(&bytes)).is_err());
    }

    #[test]
    fn two_members_under_one_label_are_refused() {
        assert!(Founding::new(vec![member(1, 10), member(1, 20)]).is_err());
    }
}
