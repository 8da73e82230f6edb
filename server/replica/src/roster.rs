//! The member table, which is stored as the context of each Raft membership.
//!
//! The Raft core knows only node IDs. The table adds each member's incarnation, its peer address,
//! and whether it is due for promotion.

use bytes::Bytes;
use raft::{Membership, NodeId};
use state::bytes_reader::{Malformed, Reader, length_u32};

use crate::identity::{Founding, Member};

/// Maximum length of a peer address. Every hello carries the member table.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// One member's entry in the member table.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Card {
    /// The member's ID and the incarnation of its data directory.
    pub member: Member,
    /// The member's peer address. Empty for initial members, whose address comes from `--peers`.
    pub address: String,
    /// Whether the member is a learner that is promoted once it has caught up.
    pub becomes_voter: bool,
}

/// The members of one membership, sorted by ID.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Roster {
    cards: Vec<Card>,
}

impl Roster {
    /// The table of a cluster's initial membership.
    pub fn of_founders(founding: &Founding) -> Roster {
        let card = |member: &Member| Card {
            member: *member,
            address: String::new(),
            becomes_voter: false,
        };
        Roster { cards: founding.members().iter().map(card).collect() }
    }

    /// Decodes the table from the context of a Raft membership.
    pub fn of(membership: &Membership) -> Result<Roster, Malformed> {
        Roster::decode(&mut Reader::new(&membership.context))
    }

    /// All members, sorted by ID.
    pub fn cards(&self) -> &[Card] {
        &self.cards
    }

    /// The member with this ID.
    pub fn card(&self, id: NodeId) -> Option<&Card> {
        self.cards.iter().find(|card| card.member.id == id)
    }

    /// Returns a copy with `card` added, replacing any member with the same ID.
    #[must_use]
    pub fn with(&self, card: Card) -> Roster {
        let mut roster = self.without(card.member.id);
        let at = roster.cards.partition_point(|other| other.member.id < card.member.id);
        roster.cards.insert(at, card);
        roster
    }

    /// Returns a copy without the member `id`.
    #[must_use]
    pub fn without(&self, id: NodeId) -> Roster {
        let others = self.cards.iter().filter(|card| card.member.id != id);
        Roster { cards: others.cloned().collect() }
    }

    /// Encodes the table as a membership context: the count (u32), then for each member the ID
    /// (u64), incarnation (u128), promotion flag (u8), address length (u16) and address.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        Bytes::from(out)
    }

    /// Like [`Roster::encode`], but appends to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&length_u32(self.cards.len()).to_le_bytes());
        for Card { member, address, becomes_voter } in &self.cards {
            assert!(address.len() <= ADDRESS_BYTES_MAX);
            out.extend_from_slice(&member.id.0.to_le_bytes());
            out.extend_from_slice(&member.incarnation.to_le_bytes());
            out.push(u8::from(*becomes_voter));
            let length = u16::try_from(address.len()).expect("the address length is checked above");
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(address.as_bytes());
        }
    }

    /// Reads what [`Roster::encode`] wrote.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Roster, Malformed> {
        const WHAT: &str = "member list";
        let count = reader.u32(WHAT)? as usize;
        if count > 2 * raft::VOTERS_MAX + raft::LEARNERS_MAX {
            return Err(Malformed { what: WHAT });
        }
        let mut cards = Vec::with_capacity(count);
        for _ in 0..count {
            let id = NodeId(reader.u64(WHAT)?);
            let member = Member { id, incarnation: reader.u128(WHAT)? };
            let becomes_voter = reader.bool(WHAT)?;
            let address = reader.string(WHAT)?.to_owned();
            if address.len() > ADDRESS_BYTES_MAX {
                return Err(Malformed { what: WHAT });
            }
            cards.push(Card { member, address, becomes_voter });
        }
        let is_sorted = cards.is_sorted_by(|a, b| a.member.id < b.member.id);
        if is_sorted { Ok(Roster { cards }) } else { Err(Malformed { what: WHAT }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn card(id: u64, address: &str) -> Card {
        let member = Member { id: NodeId(id), incarnation: u128::from(id) << 90 };
        Card { member, address: address.to_owned(), becomes_voter: id == 4 }
    }

    fn roster() -> Roster {
        Roster::default().with(card(4, "d:1")).with(card(1, "")).with(card(2, "b:1"))
    }

    #[test]
    fn card_takes_the_place_of_the_one_with_its_id() {
        let roster = roster().with(card(2, "c:1"));
        let ids: Vec<u64> = roster.cards().iter().map(|card| card.member.id.0).collect();
        assert_eq!(ids, [1, 2, 4]);
        assert_eq!(roster.card(NodeId(2)), Some(&card(2, "c:1")));
        assert_eq!(roster.without(NodeId(2)).card(NodeId(2)), None);
    }

    #[test]
    fn encoded_roster_decodes_and_every_cut_of_it_is_refused() {
        let roster = roster();
        let bytes = roster.encode();
        assert_eq!(Roster::decode(&mut Reader::new(&bytes)), Ok(roster));
        for end in 0..bytes.len() {
            assert!(Roster::decode(&mut Reader::new(&bytes[..end])).is_err());
        }
    }

    /// Golden bytes for the format in docs/internals/state-format.md.
    #[test]
    fn roster_has_these_bytes() {
        let member = Member { id: NodeId(4), incarnation: 0x0102 };
        let card = Card { member, address: "d:1".to_owned(), becomes_voter: true };
        let mut expected = vec![1, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 2, 1];
        expected.extend([0; 14]);
        expected.extend([1, 3, 0]);
        expected.extend(b"d:1");
        assert_eq!(Roster::default().with(card).encode(), expected);
    }

    #[test]
    fn largest_roster_fits_a_membership() {
        let address = "x".repeat(ADDRESS_BYTES_MAX);
        let count = 2 * raft::VOTERS_MAX + raft::LEARNERS_MAX;
        let cards = (1..=count as u64).map(|id| card(id, &address)).collect();
        assert!(Roster { cards }.encode().len() <= raft::CONTEXT_BYTES_MAX);
    }
}
