//! Numbered keys, and the rules of a transaction that puts them.
//!
//! Such a transaction has a frame type of its own, [`kind::APPEND`](crate::kind::APPEND), in which
//! the tag of a sequential put means a numbered put. One transaction therefore cannot have both.

use bytes::Bytes;

use super::{OPERATION_BYTES, Operation, check_counts};
use crate::error::Error;
use crate::limits::{Limits, SEQUENTIAL_DIGITS};
use crate::validate::{check_length, require};

/// The kind of put that completes a key with a number. The frame's type selects it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Numbering {
    Sequential,
    Numbered,
}

impl Numbering {
    pub(crate) fn of(operations: &[Operation]) -> Numbering {
        let is_numbered = |operation: &Operation| {
            if let Operation::If { then, otherwise, .. } = operation {
                [then, otherwise].iter().any(|it| Numbering::of(it) == Numbering::Numbered)
            } else {
                matches!(operation, Operation::PutNumbered { .. })
            }
        };
        if operations.iter().any(is_numbered) { Numbering::Numbered } else { Numbering::Sequential }
    }
}

/// Returns the numbered key with `number`: the prefix and [`SEQUENTIAL_DIGITS`] digits.
pub fn numbered_key(prefix: &[u8], number: u64) -> Bytes {
    let mut key = Vec::with_capacity(prefix.len() + SEQUENTIAL_DIGITS);
    key.extend_from_slice(prefix);
    key.extend_from_slice(&position_digits(number));
    key.into()
}

/// Returns the number of a numbered or sequential key, or `None` if `key` is not `prefix` followed
/// by such a number.
pub fn key_number(prefix: &[u8], key: &[u8]) -> Option<u64> {
    let digits = key.strip_prefix(prefix).filter(|digits| digits.len() == SEQUENTIAL_DIGITS)?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    // Neither half can overflow, so only their sum needs a check.
    let number = |half: &[u8]| half.iter().fold(0, |sum, it| sum * 10 + u64::from(it - b'0'));
    let (high, low) = digits.split_at(SEQUENTIAL_DIGITS / 2);
    number(high).checked_mul(10_000_000_000)?.checked_add(number(low))
}

/// Returns a key's number or a log's position as digits, which sort in numeric order.
pub fn position_digits(mut position: u64) -> [u8; SEQUENTIAL_DIGITS] {
    let mut digits = [b'0'; SEQUENTIAL_DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += (position % 10) as u8;
        position /= 10;
    }
    digits
}

/// Checks a transaction that has a numbered put. The first such put counts only with its value, so
/// that the value may have the full size. The others also count with their digits.
pub(super) fn check(operations: &[Operation], limits: &Limits) -> Result<(), Error> {
    let (mut puts, mut exempt_bytes) = (0, None);
    for operation in operations {
        require(!matches!(operation, Operation::If { .. }), || {
            "a transaction with a numbered put cannot have an `if`; use a `require`".to_owned()
        })?;
        require(!matches!(operation, Operation::PutSequential { .. }), || {
            "a transaction cannot have both numbered and sequential puts".to_owned()
        })?;
        if let Operation::PutNumbered { prefix, .. } = operation {
            puts += 1;
            exempt_bytes.get_or_insert(OPERATION_BYTES + prefix.len() + SEQUENTIAL_DIGITS);
        }
    }
    let bytes = check_counts(operations)? + puts * SEQUENTIAL_DIGITS;
    check_length("a transaction", bytes - exempt_bytes.unwrap_or(0), limits.value_bytes_max)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::{Condition, DecodeError, ErrorCode, Lifetime, Origin, Request, frame, kind};

    fn numbered(bytes: usize) -> Operation {
        Operation::put_numbered(Lifetime::Endless, "jobs/", vec![0; bytes])
    }

    fn sequential() -> Operation {
        Operation::put_sequential(Lifetime::Endless, "queue/", "")
    }

    fn branch(then: Vec<Operation>) -> Operation {
        Operation::If { conditions: Vec::new(), then, otherwise: Vec::new() }
    }

    fn request(operations: &[Operation]) -> Request {
        Request::Transaction { origin: Origin::NONE, operations: operations.into() }
    }

    fn refusal(operations: &[Operation]) -> Option<ErrorCode> {
        request(operations).validate(&Limits::default()).err().map(|error| error.code)
    }

    fn encoded(operations: &[Operation]) -> frame::Frame {
        let mut wire = BytesMut::new();
        request(operations).encode_into(1, &mut wire);
        frame::decode(&mut wire, u32::MAX).unwrap().unwrap()
    }

    #[test]
    fn one_numbered_put_may_have_the_size_of_any_value() {
        let max = Limits::default().value_bytes_max as usize;
        assert_eq!(refusal(&[numbered(max)]), None);
        assert_eq!(refusal(&[numbered(max + 1)]), Some(ErrorCode::TooLarge));
        assert_eq!(refusal(&[numbered(max - 73), numbered(0)]), None);
        assert_eq!(refusal(&[numbered(max - 73), numbered(1)]), Some(ErrorCode::TooLarge));
    }

    #[test]
    fn numbered_put_excludes_branches_and_sequential_puts() {
        let bad = Some(ErrorCode::BadRequest);
        assert_eq!(refusal(&[branch(Vec::new()), numbered(1)]), bad);
        assert_eq!(refusal(&[branch(vec![numbered(1)])]), bad);
        assert_eq!(refusal(&[sequential(), numbered(1)]), bad);
        assert_eq!(refusal(&[Operation::Require(Condition::exists("k")), numbered(1)]), None);
    }

    /// A `Connection` sends requests without validating them.
    #[test]
    fn neither_kind_of_put_is_decoded_as_the_other() {
        let decode = |it: frame::Frame| Request::decode(it.header.kind, it.body);
        for operation in [sequential(), numbered(1), branch(vec![numbered(1)])] {
            let operations = [operation];
            assert_eq!(decode(encoded(&operations)), Ok(request(&operations)));
        }
        assert!(decode(encoded(&[sequential(), numbered(1)])).is_err());
    }

    #[test]
    fn append_frame_needs_a_numbered_put() {
        let body = encoded(&[Operation::put("k", "v")]).body;
        assert_eq!(Request::decode(kind::APPEND, body), Err(DecodeError::NoNumberedPut));
    }

    #[test]
    fn only_the_prefix_with_twenty_digits_is_a_numbered_key() {
        for number in [0, 7, u64::MAX] {
            let key = numbered_key(b"jobs/", number);
            assert_eq!(key, format!("jobs/{number:020}"));
            assert_eq!(key_number(b"jobs/", &key), Some(number));
        }
        let others = ["7", "+0000000000000000007", "000000000000000000007", "99999999999999999999"];
        for rest in others {
            assert_eq!(key_number(b"jobs/", format!("jobs/{rest}").as_bytes()), None);
        }
    }
}
