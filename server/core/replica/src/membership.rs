//! The data types that describe nodes, clusters and their members.
//!
//! A node is identified by its ID and its incarnation, a random number that belongs to its data
//! directory. A cluster is identified by the sorted list of its initial members.
//!
//! The Raft core knows only node IDs. The member table adds each member's incarnation, its peer
//! address, and whether it is due for promotion. The table is stored in the `context` field of each
//! Raft membership.
//!
//! This module only stores and encodes. It does not decide who is a member.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use engine::bytes_reader::{Malformed, Reader, length_u32};
use raft::{Discarded, HardState, LogId, LogIndex, Membership, NodeId, RecoveryId, Term};

/// A node ID together with its incarnation, a random number that identifies one data directory. A
/// wiped node gets a new incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Member {
    /// The ID that the operator assigned; never 0.
    pub id: NodeId,
    /// A random number that identifies the data directory, persisted at the first start.
    pub incarnation: u128,
}

/// The identity of a cluster: a hash of its initial membership.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClusterId(pub u128);

/// The initial membership of a cluster. Its encoding is identical on every node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct InitialMembership {
    members: Vec<Member>,
}

impl InitialMembership {
    /// Maximum number of initial members.
    pub const MEMBERS_COUNT_MAX: usize = 9;

    /// Creates an initial membership from members in any order.
    pub fn new(mut members: Vec<Member>) -> Result<InitialMembership, Malformed> {
        members.sort_unstable();
        let unique = members.windows(2).all(|pair| pair[0].id != pair[1].id);
        let labelled = members.iter().all(|member| member.id.0 != 0);
        if members.is_empty() || members.len() > Self::MEMBERS_COUNT_MAX || !unique || !labelled {
            return Err(Malformed { what: "initial membership" });
        }
        Ok(InitialMembership { members })
    }

    /// The initial members, sorted by ID.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The incarnation (data directory identity) of the initial member `id`. `None` if `id` is not
    /// an initial member.
    pub fn incarnation_of(&self, id: NodeId) -> Option<u128> {
        self.members.iter().find(|member| member.id == id).map(|member| member.incarnation)
    }

    /// The Raft membership that every log of the cluster starts with.
    pub fn membership(&self) -> Membership {
        let voters = self.members.iter().map(|member| member.id);
        let context = MemberTable::initial(self).encode();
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

    /// Reads what [`InitialMembership::encode_into`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Result<InitialMembership, Malformed> {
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
        InitialMembership::new(members)
    }
}

/// The record that makes a node a member. Before the node acts as a member, it persists the record
/// in the engine's `META` file. The engine treats the record as opaque.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LocalMembership {
    /// The initial membership, which identifies the cluster.
    pub founding: InitialMembership,
    /// Index of the membership entry that admitted this node; 0 for initial members.
    pub admitted: LogIndex,
    /// Set while this node is recovering: it may have lost votes or acknowledged entries.
    pub doubt: Option<RecoveryId>,
    /// What this node remembers of a log that it has discarded, until its new log has caught up.
    /// Releases before 0.2.0 refuse a record that has it.
    pub discarded: Option<Discarded>,
    /// Whether the log must be deleted before it is opened. Stored only together with `doubt` or
    /// `discarded`.
    pub is_discarding: bool,
}

impl LocalMembership {
    /// The format version, which is the first field of the membership record. In older releases
    /// that field held the number of initial members. Versions are larger than any member count, so
    /// the two formats cannot be confused.
    const VERSION: u32 = 3 << 16;
    /// A version with the same layout, which releases up to 0.1.6 stored for nodes without TLS.
    const UNGUARDED_VERSION: u32 = 2 << 16;
    /// The flag in the version field that announces the field `discarded`.
    const HAS_DISCARDED: u32 = 1;

    /// The record of an initial member.
    pub fn initial(founding: InitialMembership) -> LocalMembership {
        LocalMembership {
            founding,
            admitted: LogIndex(0),
            doubt: None,
            discarded: None,
            is_discarding: false,
        }
    }

    /// Encodes version (u32), admission index (u64), recovery ID (u64, 0 if the node is not
    /// recovering), the initial membership, any discarded log (term, vote, and the last entry's
    /// term and index; u64 each), and the byte 1 while the node is discarding its data.
    pub fn encode(&self) -> Vec<u8> {
        let flags = if self.discarded.is_some() { Self::HAS_DISCARDED } else { 0 };
        let mut out = (Self::VERSION | flags).to_le_bytes().to_vec();
        out.extend_from_slice(&self.admitted.0.to_le_bytes());
        out.extend_from_slice(&self.doubt.map_or(0, |doubt| doubt.0).to_le_bytes());
        self.founding.encode_into(&mut out);
        if let Some(Discarded { hard_state: HardState { term, vote }, last }) = self.discarded {
            let numbers = [term.0, vote.map_or(0, |id| id.0), last.term.0, last.index.0];
            out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        }
        let may_discard = self.doubt.is_some() || self.discarded.is_some();
        out.extend((self.is_discarding && may_discard).then_some(1));
        out
    }

    /// Reads what [`LocalMembership::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<LocalMembership, Malformed> {
        const WHAT: &str = "cluster metadata";
        let mut reader = Reader::new(bytes);
        let version = reader.u32(WHAT)?;
        if !matches!(version & !Self::HAS_DISCARDED, Self::VERSION | Self::UNGUARDED_VERSION) {
            let what = "cluster metadata: it was written by a different version of holdfast";
            return Err(Malformed { what });
        }
        let admitted = LogIndex(reader.u64(WHAT)?);
        let doubt = Some(reader.u64(WHAT)?).filter(|doubt| *doubt != 0).map(RecoveryId);
        let founding = InitialMembership::decode(&mut reader)?;
        let mut discarded = None;
        if version & Self::HAS_DISCARDED != 0 {
            let term = Term(reader.u64(WHAT)?);
            let vote = Some(reader.u64(WHAT)?).filter(|id| *id != 0).map(NodeId);
            let last = LogId { term: Term(reader.u64(WHAT)?), index: LogIndex(reader.u64(WHAT)?) };
            discarded = Some(Discarded { hard_state: HardState { term, vote }, last });
        }
        let is_discarding = (doubt.is_some() || discarded.is_some()) && reader.remaining() == 1;
        if is_discarding && reader.u8(WHAT)? != 1 {
            return Err(Malformed { what: WHAT });
        }
        reader.finish(WHAT)?;
        Ok(LocalMembership { founding, admitted, doubt, discarded, is_discarding })
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Maximum length of a peer address. The limit bounds the size of the member table, which members
/// send in every handshake.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// One member's entry in the member table.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct MemberInfo {
    /// The member's ID and its incarnation, the random number that identifies its data directory.
    pub member: Member,
    /// The member's peer address. Empty for initial members, whose address comes from `--peers`.
    pub address: String,
    /// Whether the member is a learner that is promoted once it has caught up.
    pub becomes_voter: bool,
}

/// The members of one membership, sorted by ID.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct MemberTable {
    members: Vec<MemberInfo>,
}

impl MemberTable {
    /// The table of a cluster's initial membership.
    pub fn initial(founding: &InitialMembership) -> MemberTable {
        let info = |member: &Member| MemberInfo {
            member: *member,
            address: String::new(),
            becomes_voter: false,
        };
        MemberTable { members: founding.members().iter().map(info).collect() }
    }

    /// Decodes the member table from the `context` field of a Raft membership.
    pub fn from_membership(membership: &Membership) -> Result<MemberTable, Malformed> {
        MemberTable::decode(&mut Reader::new(&membership.context))
    }

    /// All members, sorted by ID.
    pub fn members(&self) -> &[MemberInfo] {
        &self.members
    }

    /// The member with this ID.
    pub fn get(&self, id: NodeId) -> Option<&MemberInfo> {
        self.members.iter().find(|info| info.member.id == id)
    }

    /// Returns a copy with `info` added, replacing any member with the same ID.
    #[must_use]
    pub fn with(&self, info: MemberInfo) -> MemberTable {
        let mut table = self.without(info.member.id);
        let at = table.members.partition_point(|other| other.member.id < info.member.id);
        table.members.insert(at, info);
        table
    }

    /// Returns a copy without the member `id`.
    #[must_use]
    pub fn without(&self, id: NodeId) -> MemberTable {
        let others = self.members.iter().filter(|info| info.member.id != id);
        MemberTable { members: others.cloned().collect() }
    }

    /// Keeps only the members whose ID satisfies `keep`.
    pub fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.members.retain(|info| keep(info.member.id));
    }

    /// Encodes the table for the `context` field of a Raft membership. The member count (u32) comes
    /// first. Each member then has its ID (u64), incarnation (u128), promotion flag (u8), address
    /// length (u16) and address.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        Bytes::from(out)
    }

    /// Like [`MemberTable::encode`], but appends to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&length_u32(self.members.len()).to_le_bytes());
        for MemberInfo { member, address, becomes_voter } in &self.members {
            assert!(address.len() <= ADDRESS_BYTES_MAX);
            out.extend_from_slice(&member.id.0.to_le_bytes());
            out.extend_from_slice(&member.incarnation.to_le_bytes());
            out.push(u8::from(*becomes_voter));
            let length = u16::try_from(address.len()).expect("the address length is checked above");
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(address.as_bytes());
        }
    }

    /// Reads what [`MemberTable::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Result<MemberTable, Malformed> {
        const WHAT: &str = "member list";
        let count = reader.u32(WHAT)? as usize;
        if count > 2 * raft::VOTERS_MAX + raft::LEARNERS_MAX {
            return Err(Malformed { what: WHAT });
        }
        let mut members = Vec::with_capacity(count);
        for _ in 0..count {
            let id = NodeId(reader.u64(WHAT)?);
            let member = Member { id, incarnation: reader.u128(WHAT)? };
            let becomes_voter = reader.bool(WHAT)?;
            let address = reader.string(WHAT)?.to_owned();
            if address.len() > ADDRESS_BYTES_MAX {
                return Err(Malformed { what: WHAT });
            }
            members.push(MemberInfo { member, address, becomes_voter });
        }
        let is_sorted = members.is_sorted_by(|a, b| a.member.id < b.member.id);
        if is_sorted { Ok(MemberTable { members }) } else { Err(Malformed { what: WHAT }) }
    }
}

/// What a member knows about its cluster and its membership, as sent in the peer handshake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterView {
    /// The initial membership, which identifies the cluster.
    pub founding: InitialMembership,
    /// Index of the membership entry that admitted the sender; 0 for initial members.
    pub admitted: LogIndex,
    /// Index of the newest committed membership entry that the sender knows.
    pub index: LogIndex,
    /// The members as of `index`.
    pub roster: MemberTable,
}

/// What the peer transport knows about other nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownNodes {
    /// The peer address of each node.
    pub addresses: BTreeMap<NodeId, String>,
    /// The nodes that are waiting to join.
    pub joining: Vec<MemberInfo>,
}

/// The handshake of an empty node that asks a member to be admitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinRequest {
    /// The node's identity, and the peer address that it advertises.
    pub node: MemberInfo,
    /// The addresses that the member knows for the node's ID.
    pub known_addresses: Vec<String>,
    /// The peer address of each node that the member knows.
    pub addresses: BTreeMap<NodeId, String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, incarnation: u128) -> Member {
        Member { id: NodeId(id), incarnation }
    }

    #[test]
    fn initial_membership_ignores_member_order() {
        let one = InitialMembership::new(vec![member(2, 20), member(1, 10)]).unwrap();
        let other = InitialMembership::new(vec![member(1, 10), member(2, 20)]).unwrap();
        assert_eq!(one, other);
        assert_eq!(one.cluster_id(), other.cluster_id());
    }

    #[test]
    fn cluster_id_depends_on_incarnations() {
        let one = InitialMembership::new(vec![member(1, 10), member(2, 20)]).unwrap();
        let other = InitialMembership::new(vec![member(1, 10), member(2, 21)]).unwrap();
        assert_ne!(one.cluster_id(), other.cluster_id());
    }

    #[test]
    fn initial_membership_round_trips_and_rejects_truncation() {
        let founding = InitialMembership::new(vec![member(1, 10), member(2, 20)]).unwrap();
        let mut bytes = Vec::new();
        founding.encode_into(&mut bytes);
        assert_eq!(InitialMembership::decode(&mut Reader::new(&bytes)), Ok(founding));
        for end in 0..bytes.len() {
            assert!(InitialMembership::decode(&mut Reader::new(&bytes[..end])).is_err());
        }
    }

    #[test]
    fn local_membership_round_trips_and_rejects_older_formats() {
        let founding = InitialMembership::new(vec![member(1, 10), member(2, 20)]).unwrap();
        let admitted = LogIndex(7);
        let doubt = Some(RecoveryId(9));
        let record = LocalMembership { admitted, doubt, ..LocalMembership::initial(founding) };
        let bytes = record.encode();
        assert_eq!(LocalMembership::decode(&bytes), Ok(record.clone()));
        for end in 0..bytes.len() {
            assert!(LocalMembership::decode(&bytes[..end]).is_err());
        }
        let mut older = Vec::new();
        record.founding.encode_into(&mut older);
        assert!(
            LocalMembership::decode(&older)
                .unwrap_err()
                .to_string()
                .contains("a different version")
        );
    }

    /// Golden bytes for the format in `docs/internals/state-format.md`.
    #[test]
    fn local_membership_has_fixed_bytes() {
        let founding = InitialMembership::new(vec![member(3, 0x0102)]).unwrap();
        let (admitted, doubt) = (LogIndex(7), Some(RecoveryId(9)));
        let record = LocalMembership { admitted, doubt, ..LocalMembership::initial(founding) };
        let mut expected = vec![0, 0, 3, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        expected.extend([1, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, 1]);
        expected.extend([0; 14]);
        assert_eq!(record.encode(), expected);
        // Releases without TLS wrote version 2 of the record.
        expected[2] = 2;
        assert_eq!(LocalMembership::decode(&expected), Ok(record));
    }

    /// Golden bytes for the format in `docs/internals/state-format.md`.
    #[test]
    fn discarded_log_has_fixed_bytes_and_another_version() {
        let plain = LocalMembership::initial(InitialMembership::new(vec![member(3, 1)]).unwrap());
        let hard_state = HardState { term: Term(5), vote: Some(NodeId(2)) };
        let discarded =
            Some(Discarded { hard_state, last: LogId { term: Term(4), index: LogIndex(9) } });
        for is_discarding in [false, true] {
            let record = LocalMembership { discarded, is_discarding, ..plain.clone() };
            let mut expected =
                [plain.encode(), [5, 2, 4, 9].map(u64::to_le_bytes).concat()].concat();
            expected[0] = 1;
            expected.extend(is_discarding.then_some(1));
            assert_eq!(record.encode(), expected);
            assert_eq!(LocalMembership::decode(&expected), Ok(record));
        }
    }

    /// Regression: the decoder accepted unsorted members, so one cluster had many encodings.
    #[test]
    fn unsorted_initial_members_are_rejected() {
        let mut bytes = 2_u32.to_le_bytes().to_vec();
        for id in [2_u64, 1] {
            bytes.extend_from_slice(&id.to_le_bytes());
            bytes.extend_from_slice(&[0; 16]);
        }
        assert!(InitialMembership::decode(&mut Reader::new(&bytes)).is_err());
    }

    #[test]
    fn duplicate_member_ids_are_rejected() {
        assert!(InitialMembership::new(vec![member(1, 10), member(1, 20)]).is_err());
    }

    fn info(id: u64, address: &str) -> MemberInfo {
        let member = Member { id: NodeId(id), incarnation: u128::from(id) << 90 };
        MemberInfo { member, address: address.to_owned(), becomes_voter: id == 4 }
    }

    fn table() -> MemberTable {
        MemberTable::default().with(info(4, "d:1")).with(info(1, "")).with(info(2, "b:1"))
    }

    #[test]
    fn member_replaces_the_one_with_the_same_id() {
        let table = table().with(info(2, "c:1"));
        let ids: Vec<u64> = table.members().iter().map(|info| info.member.id.0).collect();
        assert_eq!(ids, [1, 2, 4]);
        assert_eq!(table.get(NodeId(2)), Some(&info(2, "c:1")));
        assert_eq!(table.without(NodeId(2)).get(NodeId(2)), None);
    }

    #[test]
    fn member_table_round_trips_and_rejects_truncation() {
        let table = table();
        let bytes = table.encode();
        assert_eq!(MemberTable::decode(&mut Reader::new(&bytes)), Ok(table));
        for end in 0..bytes.len() {
            assert!(MemberTable::decode(&mut Reader::new(&bytes[..end])).is_err());
        }
    }

    /// Golden bytes for the format in `docs/internals/state-format.md`.
    #[test]
    fn member_table_has_fixed_bytes() {
        let member = Member { id: NodeId(4), incarnation: 0x0102 };
        let info = MemberInfo { member, address: "d:1".to_owned(), becomes_voter: true };
        let mut expected = vec![1, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 2, 1];
        expected.extend([0; 14]);
        expected.extend([1, 3, 0]);
        expected.extend(b"d:1");
        assert_eq!(MemberTable::default().with(info).encode(), expected);
    }

    #[test]
    fn largest_member_table_fits_a_membership() {
        let address = "x".repeat(ADDRESS_BYTES_MAX);
        let count = 2 * raft::VOTERS_MAX + raft::LEARNERS_MAX;
        let members = (1..=count as u64).map(|id| info(id, &address)).collect();
        assert!(MemberTable { members }.encode().len() <= raft::CONTEXT_BYTES_MAX);
    }
}
