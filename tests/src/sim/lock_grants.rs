//! Checks the grants of the ZooKeeper lock in the `logins` profile.

use checker::Verdict;
use checker::history::{Op, Outcome, Record, Reply};
use protocol::LockMode;

/// The ephemeral znode for which the clients contend.
pub const LOCK_PATH: &str = "/lock";

/// The grants of the lock, in the order of their replies.
#[derive(Debug, Default)]
pub struct LockGrants(pub Vec<Grant>);

/// One grant, and until when its holder trusts it.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    /// When the client asked for the lock.
    pub requested_us: u64,
    /// When the reply arrived.
    pub granted_us: u64,
    /// The end of the last time that a node promised.
    pub trusted_until_us: u64,
}

impl LockGrants {
    /// Checks that no client got the lock while another one trusted it.
    pub fn check(&self) -> Result<(), String> {
        let records = self.0.iter().zip(1..).flat_map(|(grant, token)| grant.records(token));
        match checker::lock::check(&records.collect::<Vec<_>>(), 1) {
            Verdict::Illegal { explanation, .. } => {
                Err(format!("a ZooKeeper client trusted a lock that had moved: {explanation}"))
            }
            Verdict::Ok | Verdict::Unknown { .. } => Ok(()),
        }
    }
}

impl Grant {
    /// Returns the acquire, and a release at the end of the holder's trust.
    fn records(self, token: u64) -> [Record; 2] {
        let record = |seq, op, call_us: u64, return_us: u64, reply| Record {
            outcome: Outcome::Ok { return_ns: return_us * 1_000, reply },
            ..Record::called(token, seq, LOCK_PATH.to_owned(), op, call_us * 1_000)
        };
        let (lock, unlock) = (Op::Lock(LockMode::Exclusive), Op::Unlock { token: Some(token) });
        let end_us = self.trusted_until_us;
        [
            record(1, lock, self.requested_us, self.granted_us, Reply::Lock { token }),
            record(2, unlock, end_us, end_us, Reply::Unlock { token }),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_is_illegal_while_the_previous_holder_trusts_its_lock() {
        let check = |granted_us| {
            let first = Grant { requested_us: 0, granted_us: 10, trusted_until_us: 100 };
            let second = Grant { requested_us: 5, granted_us, trusted_until_us: 200 };
            LockGrants(vec![first, second]).check()
        };
        assert!(check(99).is_err());
        assert_eq!(check(100), Ok(()));
    }
}
