//! Appends, since protocol version 9: transactions that create records at positions that the
//! cluster assigns.
//!
//! An append is a type of its own, because adding a variant to [`Request`](crate::Request) or
//! [`Operation`] would break programs that match on them.
#![deny(clippy::indexing_slicing)]

use bytes::{Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_list};
use crate::error::Error;
use crate::frame::{self, IfNotLeader};
use crate::kind;
use crate::limits::{Limits, SEQUENTIAL_DIGITS};
use crate::request::Origin;
use crate::transaction::{self, Operation};
use crate::validate::{check_length, require};

/// A transaction in which every [`Operation::PutSequential`] appends a record. It is answered with
/// [`Response::Transaction`](crate::Response::Transaction).
///
/// A record is a key whose number is a *position* instead of a revision. Positions rise in commit
/// order, and are consecutive within one request. A record's value may have the full size, and
/// several records may share a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Append<O = Vec<Operation>> {
    /// The session and sequence number with which the server deduplicates retries.
    pub origin: Origin,
    /// The operations, which run in order. They include a record, and no [`Operation::If`].
    pub operations: O,
}

impl Append {
    /// The protocol version that introduced appends.
    pub const SINCE: u16 = 9;

    /// Decodes the body of a frame of type [`kind::APPEND`].
    pub fn decode(body: Bytes) -> Result<Append, DecodeError> {
        let mut reader = Reader::new(body);
        let origin = Origin::read(&mut reader)?;
        let operations = Operation::read_list(&mut reader, 0)?;
        reader.finish()?;
        Ok(Append { origin, operations })
    }
}

impl<O: AsRef<[Operation]>> Append<O> {
    /// Appends this request to `out` as a complete frame. `if_not_leader` tells a follower whether
    /// to reject the request or forward it.
    pub fn encode_for(&self, if_not_leader: IfNotLeader, request_id: u64, out: &mut BytesMut) {
        frame::encode_request(kind::APPEND, if_not_leader, request_id, out, |out| {
            self.origin.encode_body(out);
            put_list(out, self.operations.as_ref(), |out, operation| operation.encode_body(out));
        });
    }

    /// Checks the request against a node's limits. They are those of a transaction, except that the
    /// first record counts only with its value, and the others also with their digits.
    pub fn validate(&self, limits: &Limits) -> Result<(), Error> {
        self.origin.validate()?;
        let operations = self.operations.as_ref();
        let (mut records, mut exempt_bytes) = (0, None);
        for operation in operations {
            if let Operation::PutSequential { prefix, life, .. } = operation {
                let key_bytes = prefix.len() + SEQUENTIAL_DIGITS;
                check_length("a record's key", key_bytes, limits.key_bytes_max)?;
                life.validate()?;
                records += 1;
                exempt_bytes.get_or_insert(transaction::OPERATION_BYTES + key_bytes);
            } else {
                require(!matches!(operation, Operation::If { .. }), || {
                    "an append cannot have an `if`; use a `require`".to_owned()
                })?;
                operation.validate(limits)?;
            }
        }
        require(records > 0, || "an append needs at least one record".to_owned())?;
        let bytes = transaction::check_counts(operations)? + records * SEQUENTIAL_DIGITS;
        check_length("an append", bytes - exempt_bytes.unwrap_or(0), limits.value_bytes_max)
    }
}

/// Returns the key of the record at `position`: the prefix and [`SEQUENTIAL_DIGITS`] digits.
pub fn record_key(prefix: &[u8], position: u64) -> Bytes {
    let mut key = Vec::with_capacity(prefix.len() + SEQUENTIAL_DIGITS);
    key.extend_from_slice(prefix);
    key.extend_from_slice(&position_digits(position));
    key.into()
}

/// Returns the position of the record with this key, or `None` if `key` is no record of `prefix`.
pub fn record_position(prefix: &[u8], key: &[u8]) -> Option<u64> {
    let digits = key.strip_prefix(prefix).filter(|digits| digits.len() == SEQUENTIAL_DIGITS)?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    // Neither half can overflow, so only their sum needs a check.
    let number = |half: &[u8]| half.iter().fold(0, |sum, it| sum * 10 + u64::from(it - b'0'));
    let (high, low) = digits.split_at(SEQUENTIAL_DIGITS / 2);
    number(high).checked_mul(10_000_000_000)?.checked_add(number(low))
}

/// Returns the end of a record's key.
pub fn position_digits(mut position: u64) -> [u8; SEQUENTIAL_DIGITS] {
    let mut digits = [b'0'; SEQUENTIAL_DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += (position % 10) as u8;
        position /= 10;
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Condition, ErrorCode, Lifetime};

    fn record(bytes: usize) -> Operation {
        Operation::put_sequential(Lifetime::Endless, "log/", vec![0; bytes])
    }

    fn refusal(operations: &[Operation]) -> Option<ErrorCode> {
        let append = Append { origin: Origin::NONE, operations };
        append.validate(&Limits::default()).err().map(|error| error.code)
    }

    #[test]
    fn one_record_may_have_the_size_of_any_value() {
        let max = Limits::default().value_bytes_max as usize;
        assert_eq!(refusal(&[record(max)]), None);
        assert_eq!(refusal(&[record(max + 1)]), Some(ErrorCode::TooLarge));
        assert_eq!(refusal(&[record(max - 72), record(0)]), None);
        assert_eq!(refusal(&[record(max - 72), record(1)]), Some(ErrorCode::TooLarge));
    }

    #[test]
    fn append_needs_a_record_and_has_no_branch() {
        let (conditions, then, otherwise) = Default::default();
        let branch = Operation::If { conditions, then, otherwise };
        let require = Operation::Require(Condition::exists("k"));
        assert_eq!(refusal(&[branch, record(1)]), Some(ErrorCode::BadRequest));
        assert_eq!(refusal(std::slice::from_ref(&require)), Some(ErrorCode::BadRequest));
        assert_eq!(refusal(&[require, record(1)]), None);
    }

    #[test]
    fn only_the_prefix_with_twenty_digits_is_a_record() {
        for position in [0, 7, u64::MAX] {
            let key = record_key(b"log/", position);
            assert_eq!(key, format!("log/{position:020}"));
            assert_eq!(record_position(b"log/", &key), Some(position));
        }
        let others = ["7", "+0000000000000000007", "000000000000000000007", "99999999999999999999"];
        for rest in others {
            assert_eq!(record_position(b"log/", format!("log/{rest}").as_bytes()), None);
        }
    }
}
