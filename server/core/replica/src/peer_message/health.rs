//! The message in which a node reports its conditions and its broken links.

use engine::bytes_reader::{Malformed, Reader};
use raft::{LEARNERS_MAX, NodeId, VOTERS_MAX};
use support::condition::Conditions;

use super::fields::put_u64;

/// A joint membership has two sets of voters.
const MEMBERS_MAX: usize = 2 * VOTERS_MAX + LEARNERS_MAX;

/// The health report that a node sends to its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Health {
    /// The sender's conditions.
    pub conditions: Conditions,
    /// The members to which the sender has no link.
    pub unreachable: Vec<NodeId>,
}

impl Health {
    pub(super) fn encode_into(&self, body: &mut Vec<u8>) {
        put_u64(body, self.conditions.0);
        put_u64(body, self.unreachable.len() as u64);
        for node in &self.unreachable {
            put_u64(body, node.0);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Health, Malformed> {
        const WHAT: &str = "health report";
        let (conditions, count) = (Conditions(reader.u64(WHAT)?), reader.u64(WHAT)?);
        if count > MEMBERS_MAX as u64 {
            return Err(Malformed { what: WHAT });
        }
        let unreachable = (0..count).map(|_| reader.u64(WHAT).map(NodeId));
        Ok(Health { conditions, unreachable: unreachable.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_has_fixed_bytes_and_a_bounded_list() {
        let (health, mut body) =
            (Health { conditions: Conditions(6), unreachable: vec![NodeId(3)] }, Vec::new());
        health.encode_into(&mut body);
        assert_eq!(body, [6, 1, 3].map(u64::to_le_bytes).concat());
        assert_eq!(Health::decode(&mut Reader::new(&body)), Ok(health));
        let long = [1_000_u64.to_le_bytes(); 1_002].concat();
        assert!(Health::decode(&mut Reader::new(&long)).is_err());
    }
}
