//! Transactions: many reads and writes as one change.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::error::{Error, ErrorCode};
use crate::life::Life;
use crate::limits::{
    Limits, SEQUENTIAL_DIGITS, SEQUENTIAL_VALUE_BYTES_MAX, TRANSACTION_BRANCHES_MAX,
    TRANSACTION_OPERATIONS_MAX, TRANSACTION_ORDERED_MAX,
};
use crate::range::KeyRange;
use crate::request::{check_key, check_length, check_range, check_read_range, require};
use crate::response::{Item, RangeItem};
use crate::scan::Scan;

/// What each operation counts besides its keys and values, in bytes.
const OPERATION_BYTES: usize = 48;

const TOO_DEEP: DecodeError = DecodeError::TooDeep { max: TRANSACTION_BRANCHES_MAX };

/// A part of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Operation {
    /// Carries out one of two lists. Which one is decided before the transaction changes anything.
    If {
        /// All of them must hold for `then`.
        conditions: Vec<Condition>,
        /// If they hold.
        then: Vec<Operation>,
        /// If one does not.
        otherwise: Vec<Operation>,
    },
    /// Undoes the whole transaction unless the condition holds after the operations before this one.
    Require(Condition),
    /// Sets a key's value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// How long the key lives from now on.
        life: Life,
    },
    /// Deletes the keys of a range; [`KeyRange::key`] is one key.
    Delete(KeyRange),
    /// Adds to the number that a key holds as decimal text; an absent key counts as 0. The key lives as long as before.
    Add {
        /// The key.
        key: Bytes,
        /// May be negative.
        amount: i64,
    },
    /// Makes a key whose name ends in a number of [`SEQUENTIAL_DIGITS`] digits, greater than that of every key that an earlier
    /// transaction has made so. One transaction makes one under a prefix.
    PutSequential {
        /// What stands before the digits.
        prefix: Bytes,
        /// The value, at most [`SEQUENTIAL_VALUE_BYTES_MAX`] long.
        value: Bytes,
        /// How long the key lives.
        life: Life,
    },
    /// Raises a register to a fencing token, or undoes the whole transaction if it has seen a higher one. The register is a
    /// key that holds a number, like that of [`Operation::Add`].
    Advance {
        /// The register.
        key: Bytes,
        /// The token.
        token: u64,
    },
    /// Reads the keys of a range as the operations before this one have left them. The scan names no
    /// revision. All reads of a transaction share the room of one page.
    Read(Scan),
}

/// What is asked of the state. `B` holds its bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Condition<B = Bytes> {
    /// The key exists, and its value compares so with another one.
    Value {
        /// The key.
        key: B,
        /// How.
        relation: Relation,
        /// With what.
        value: B,
    },
    /// A range has keys, and the value of each compares so with another one. A transaction is refused whose ranges hold
    /// more than [`TRANSACTION_RANGE_VALUES_MAX`](crate::TRANSACTION_RANGE_VALUES_MAX) such values.
    Values {
        /// The first key of the range.
        start: B,
        /// The first key after it; `None`: there is none.
        end: Option<B>,
        /// How.
        relation: Relation,
        /// With what.
        value: B,
    },
    /// A number of every key of a range compares so with another one. Those of a key that is absent are
    /// 0, and so are those of a range without keys.
    Number {
        /// The first key of the range.
        start: B,
        /// The first key after it; `None`: there is none.
        end: Option<B>,
        /// Which number.
        property: Property,
        /// How.
        relation: Relation,
        /// With what.
        number: u64,
    },
    /// The lock is held under this fencing token.
    Holds {
        /// The lock's name.
        lock: B,
        /// The token.
        token: u64,
    },
}

/// How two values compare.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Relation {
    /// They are equal.
    Equal,
    /// They differ.
    NotEqual,
    /// The one that is stored is less.
    Less,
    /// The one that is stored is greater.
    Greater,
}

/// A number that a key has.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Property {
    /// How often it was set since it was created.
    Version,
    /// The revision that created it.
    CreateRevision,
    /// The revision that changed it last.
    ModRevision,
}

/// What an operation did.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum OperationResult {
    /// It was carried out, and there is nothing to tell.
    Done,
    /// One of the lists was carried out.
    If {
        /// Whether that was `then`.
        held: bool,
        /// What its operations did.
        results: Vec<OperationResult>,
    },
    /// So many keys were deleted.
    Deleted(u64),
    /// The key holds this number.
    Added(i64),
    /// This key was made.
    Created(Bytes),
    /// What was read.
    Read {
        /// The items, in the order that the scan asks for.
        items: Vec<RangeItem>,
        /// Whether the range holds more keys after the last item.
        more: bool,
    },
}

impl Condition {
    /// The key exists.
    pub fn exists(key: impl Into<Bytes>) -> Condition {
        Condition::number(key, Property::Version, Relation::Greater, 0)
    }

    /// The key does not exist.
    pub fn absent(key: impl Into<Bytes>) -> Condition {
        Condition::number(key, Property::Version, Relation::Equal, 0)
    }

    /// The key has this value.
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Condition {
        Condition::Value { key: key.into(), relation: Relation::Equal, value: value.into() }
    }

    /// The range has keys, and the value of each compares so with this one.
    pub fn every_value(range: KeyRange, relation: Relation, value: impl Into<Bytes>) -> Condition {
        let KeyRange { start, end } = range;
        Condition::Values { start, end, relation, value: value.into() }
    }

    /// The key was last changed by this revision; 0 if it does not exist.
    pub fn unchanged(key: impl Into<Bytes>, mod_revision: u64) -> Condition {
        Condition::number(key, Property::ModRevision, Relation::Equal, mod_revision)
    }

    /// A number of a key compares so with another one.
    pub fn number(
        key: impl Into<Bytes>,
        property: Property,
        relation: Relation,
        number: u64,
    ) -> Condition {
        Condition::every(KeyRange::key(key), property, relation, number)
    }

    /// A number of every key of a range compares so with another one.
    pub fn every(
        range: KeyRange,
        property: Property,
        relation: Relation,
        number: u64,
    ) -> Condition {
        let KeyRange { start, end } = range;
        Condition::Number { start, end, property, relation, number }
    }

    /// The lock is held under this fencing token.
    pub fn holds(lock: impl Into<Bytes>, token: u64) -> Condition {
        Condition::Holds { lock: lock.into(), token }
    }

    /// The same, borrowed.
    pub fn as_ref(&self) -> Condition<&[u8]> {
        match self {
            Condition::Value { key, relation, value } => {
                Condition::Value { key, relation: *relation, value }
            }
            Condition::Values { start, end, relation, value } => {
                Condition::Values { start, end: end.as_deref(), relation: *relation, value }
            }
            Condition::Number { start, end, property, relation, number } => Condition::Number {
                start,
                end: end.as_deref(),
                property: *property,
                relation: *relation,
                number: *number,
            },
            Condition::Holds { lock, token } => Condition::Holds { lock, token: *token },
        }
    }

    fn validate(&self, limits: &Limits) -> Result<(), Error> {
        match self {
            Condition::Value { key, .. } => check_key(key, limits),
            Condition::Values { start, end, .. } | Condition::Number { start, end, .. } => {
                let range = KeyRange { start: start.clone(), end: end.clone() };
                check_read_range(&range, limits)
            }
            Condition::Holds { lock, .. } => check_key(lock, limits),
        }
    }

    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Condition::Value { key, relation, value } => {
                out.put_u8(0);
                relation.encode_body(out);
                put_bytes(out, key);
                put_bytes(out, value);
            }
            Condition::Number { start, end, property, relation, number } => {
                out.put_u8(match property {
                    Property::Version => 1,
                    Property::CreateRevision => 2,
                    Property::ModRevision => 3,
                });
                relation.encode_body(out);
                put_bytes(out, start);
                put_optional(out, end.as_ref(), |out, end| put_bytes(out, end));
                out.put_u64_le(*number);
            }
            Condition::Holds { lock, token } => {
                out.put_u8(4);
                put_bytes(out, lock);
                out.put_u64_le(*token);
            }
            Condition::Values { start, end, relation, value } => {
                out.put_u8(5);
                relation.encode_body(out);
                put_bytes(out, start);
                put_optional(out, end.as_ref(), |out, end| put_bytes(out, end));
                put_bytes(out, value);
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Condition, DecodeError> {
        let property = match reader.u8("condition")? {
            0 => {
                return Ok(Condition::Value {
                    relation: Relation::read(reader)?,
                    key: reader.bytes("key")?,
                    value: reader.bytes("value")?,
                });
            }
            1 => Property::Version,
            2 => Property::CreateRevision,
            3 => Property::ModRevision,
            4 => {
                let (lock, token) = (reader.bytes("lock")?, reader.u64("token")?);
                return Ok(Condition::Holds { lock, token });
            }
            5 => {
                let (relation, range) = (Relation::read(reader)?, KeyRange::read(reader)?);
                return Ok(Condition::every_value(range, relation, reader.bytes("value")?));
            }
            value => {
                return Err(DecodeError::BadField { field: "condition", value: value.into() });
            }
        };
        let relation = Relation::read(reader)?;
        let KeyRange { start, end } = KeyRange::read(reader)?;
        Ok(Condition::Number { start, end, property, relation, number: reader.u64("number")? })
    }
}

impl Property {
    /// All of them.
    pub const ALL: [Property; 3] =
        [Property::Version, Property::CreateRevision, Property::ModRevision];

    /// As an [`Item`] calls it.
    pub fn name(self) -> &'static str {
        match self {
            Property::Version => "version",
            Property::CreateRevision => "create_revision",
            Property::ModRevision => "mod_revision",
        }
    }
}

impl Relation {
    /// All of them.
    pub const ALL: [Relation; 4] =
        [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];

    /// As people write it.
    pub fn sign(self) -> &'static str {
        match self {
            Relation::Equal => "=",
            Relation::NotEqual => "!=",
            Relation::Less => "<",
            Relation::Greater => ">",
        }
    }

    /// Whether it asks which of two is less. Else their lengths and checksums mostly tell.
    pub fn is_order(self) -> bool {
        matches!(self, Relation::Less | Relation::Greater)
    }

    /// Whether what is stored compares so with `other`.
    pub fn holds<T: Ord + ?Sized>(self, stored: &T, other: &T) -> bool {
        match self {
            Relation::Equal => stored == other,
            Relation::NotEqual => stored != other,
            Relation::Less => stored < other,
            Relation::Greater => stored > other,
        }
    }

    fn encode_body(self, out: &mut BytesMut) {
        out.put_u8(match self {
            Relation::Equal => 0,
            Relation::NotEqual => 1,
            Relation::Less => 2,
            Relation::Greater => 3,
        });
    }

    fn read(reader: &mut Reader) -> Result<Relation, DecodeError> {
        match reader.u8("relation")? {
            0 => Ok(Relation::Equal),
            1 => Ok(Relation::NotEqual),
            2 => Ok(Relation::Less),
            3 => Ok(Relation::Greater),
            value => Err(DecodeError::BadField { field: "relation", value: value.into() }),
        }
    }
}

impl Operation {
    /// Reads one key.
    pub fn get(key: impl Into<Bytes>) -> Operation {
        Operation::Read(Scan::new(KeyRange::key(key)))
    }

    /// Sets a key's value.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
        Operation::put_for(Life::Endless, key, value)
    }

    /// The same for a key that ends by itself.
    pub fn put_for(life: Life, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
        Operation::Put { key: key.into(), value: value.into(), life }
    }

    /// Deletes one key, if it is there.
    pub fn delete(key: impl Into<Bytes>) -> Operation {
        Operation::Delete(KeyRange::key(key))
    }

    /// Adds to the number that a key holds.
    pub fn add(key: impl Into<Bytes>, amount: i64) -> Operation {
        Operation::Add { key: key.into(), amount }
    }

    /// Makes a key whose name is the prefix and a number that grows.
    pub fn put_sequential(
        life: Life,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Operation {
        Operation::PutSequential { prefix: prefix.into(), value: value.into(), life }
    }

    /// Raises a register to a fencing token, or undoes everything if it has seen a higher one.
    pub fn advance(register: impl Into<Bytes>, token: u64) -> Operation {
        Operation::Advance { key: register.into(), token }
    }

    /// Whether it may store something, if it is carried out.
    pub fn stores(&self) -> bool {
        match self {
            Operation::If { then, otherwise, .. } => {
                then.iter().chain(otherwise).any(Operation::stores)
            }
            Operation::Put { .. }
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::Advance { .. } => true,
            Operation::Require(_) | Operation::Delete(_) | Operation::Read(_) => false,
        }
    }

    fn validate(&self, limits: &Limits) -> Result<(), Error> {
        match self {
            Operation::If { conditions, then, otherwise } => {
                conditions.iter().try_for_each(|condition| condition.validate(limits))?;
                then.iter().chain(otherwise).try_for_each(|operation| operation.validate(limits))
            }
            Operation::Require(condition) => condition.validate(limits),
            Operation::Put { key, life, .. } => {
                check_key(key, limits)?;
                life.validate()
            }
            Operation::Add { key, .. } => check_key(key, limits),
            Operation::Advance { key, token } => {
                check_key(key, limits)?;
                require(i64::try_from(*token).is_ok(), || {
                    format!("{token} is no fencing token: none is above {}", i64::MAX)
                })
            }
            Operation::PutSequential { prefix, value, life } => {
                let key_bytes = prefix.len() + SEQUENTIAL_DIGITS;
                check_length("a key with its number", key_bytes, limits.key_bytes_max)?;
                let what = "the value of a key with a number";
                check_length(what, value.len(), SEQUENTIAL_VALUE_BYTES_MAX)?;
                life.validate()
            }
            Operation::Delete(range) => check_range(range, limits.key_bytes_max.saturating_add(1)),
            Operation::Read(scan) => {
                require(scan.revision == 0, || {
                    "a read of a transaction sees what the operations before it have left, and names no revision"
                        .to_owned()
                })?;
                check_read_range(&scan.range, limits)?;
                scan.filter.validate()
            }
        }
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Operation::If { conditions, then, otherwise } => {
                out.put_u8(0);
                put_list(out, conditions, |out, condition| condition.encode_body(out));
                put_list(out, then, |out, operation| operation.encode_body(out));
                put_list(out, otherwise, |out, operation| operation.encode_body(out));
            }
            Operation::Require(condition) => {
                out.put_u8(1);
                condition.encode_body(out);
            }
            Operation::Put { key, value, life } => {
                out.put_u8(2);
                put_bytes(out, key);
                put_bytes(out, value);
                out.put_u64_le(life.to_word());
            }
            Operation::Delete(range) => {
                out.put_u8(3);
                range.encode_body(out);
            }
            Operation::Add { key, amount } => {
                out.put_u8(4);
                put_bytes(out, key);
                out.put_i64_le(*amount);
            }
            Operation::Read(scan) => {
                out.put_u8(5);
                scan.encode_body(out);
            }
            Operation::PutSequential { prefix, value, life } => {
                out.put_u8(6);
                put_bytes(out, prefix);
                put_bytes(out, value);
                out.put_u64_le(life.to_word());
            }
            Operation::Advance { key, token } => {
                out.put_u8(7);
                put_bytes(out, key);
                out.put_u64_le(*token);
            }
        }
    }

    /// Reads a list of operations that lies within so many others.
    pub(crate) fn read_list(
        reader: &mut Reader,
        depth: u32,
    ) -> Result<Vec<Operation>, DecodeError> {
        reader.list("operations", |reader| Operation::read(reader, depth))
    }

    fn read(reader: &mut Reader, depth: u32) -> Result<Operation, DecodeError> {
        match reader.u8("operation")? {
            0 if depth == TRANSACTION_BRANCHES_MAX => Err(TOO_DEEP),
            0 => Ok(Operation::If {
                conditions: reader.list("conditions", Condition::read)?,
                then: Operation::read_list(reader, depth + 1)?,
                otherwise: Operation::read_list(reader, depth + 1)?,
            }),
            1 => Condition::read(reader).map(Operation::Require),
            2 => Ok(Operation::Put {
                key: reader.bytes("key")?,
                value: reader.bytes("value")?,
                life: Life::from_word(reader.u64("life")?),
            }),
            3 => KeyRange::read(reader).map(Operation::Delete),
            4 => {
                let (key, amount) = (reader.bytes("key")?, reader.u64("amount")?);
                Ok(Operation::Add { key, amount: amount.cast_signed() })
            }
            5 => Scan::read(reader).map(Operation::Read),
            6 => Ok(Operation::PutSequential {
                prefix: reader.bytes("prefix")?,
                value: reader.bytes("value")?,
                life: Life::from_word(reader.u64("life")?),
            }),
            7 => Ok(Operation::Advance { key: reader.bytes("key")?, token: reader.u64("token")? }),
            value => Err(DecodeError::BadField { field: "operation", value: value.into() }),
        }
    }
}

/// Holds a transaction against the limits.
pub(crate) fn validate(operations: &[Operation], limits: &Limits) -> Result<(), Error> {
    operations.iter().try_for_each(|operation| operation.validate(limits))?;
    let Tally { branches, operations, ordered, bytes } = Tally::of(operations);
    require(branches <= TRANSACTION_BRANCHES_MAX, || {
        format!(
            "the transaction has {branches} ifs, more than the limit of {TRANSACTION_BRANCHES_MAX}"
        )
    })?;
    for (what, count, max) in [
        ("operations", operations, TRANSACTION_OPERATIONS_MAX),
        ("conditions on the order of values", ordered, TRANSACTION_ORDERED_MAX),
    ] {
        if count > max {
            let message =
                format!("the transaction has {count} {what}, more than the limit of {max}");
            return Err(Error::not_done(ErrorCode::TooLarge, message));
        }
    }
    check_length("a transaction", bytes, limits.value_bytes_max)
}

/// What operations come to, nested ones included.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// How many of them are [`Operation::If`].
    pub branches: u32,
    /// How many there are.
    pub operations: usize,
    /// How many conditions ask whether the value of one key is less or greater: what is stored is loaded for each, however long it is.
    pub ordered: usize,
    /// What they count towards the limit of a transaction.
    pub bytes: usize,
}

impl Tally {
    /// That of a list.
    pub fn of(operations: &[Operation]) -> Tally {
        let mut tally = Tally::default();
        tally.add_all(operations);
        tally
    }

    fn add_all(&mut self, operations: &[Operation]) {
        self.operations += operations.len();
        self.bytes += operations.len() * OPERATION_BYTES;
        for operation in operations {
            match operation {
                Operation::If { conditions, then, otherwise } => {
                    self.branches += 1;
                    self.bytes += conditions.len() * OPERATION_BYTES;
                    for condition in conditions {
                        self.add_condition(condition);
                    }
                    self.add_all(then);
                    self.add_all(otherwise);
                }
                Operation::Require(condition) => self.add_condition(condition),
                Operation::Put { key, value, .. }
                | Operation::PutSequential { prefix: key, value, .. } => {
                    self.bytes += key.len() + value.len();
                }
                Operation::Delete(KeyRange { start, end }) => {
                    self.bytes += start.len() + end.as_ref().map_or(0, Bytes::len);
                }
                Operation::Add { key, .. } | Operation::Advance { key, .. } => {
                    self.bytes += key.len();
                }
                Operation::Read(_) => {}
            }
        }
    }

    fn add_condition(&mut self, condition: &Condition) {
        self.bytes += match condition {
            Condition::Value { key, relation, value } => {
                self.ordered += usize::from(relation.is_order());
                key.len() + value.len()
            }
            Condition::Values { start, end, value, .. } => {
                start.len() + end.as_ref().map_or(0, Bytes::len) + value.len()
            }
            Condition::Number { start, end, .. } => {
                start.len() + end.as_ref().map_or(0, Bytes::len)
            }
            Condition::Holds { lock, .. } => lock.len(),
        };
    }
}

impl OperationResult {
    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        match self {
            OperationResult::Done => out.put_u8(0),
            OperationResult::If { held, results } => {
                out.put_u8(1);
                out.put_u8(u8::from(*held));
                put_list(out, results, |out, result| result.encode_body(out));
            }
            OperationResult::Deleted(deleted) => {
                out.put_u8(2);
                out.put_u64_le(*deleted);
            }
            OperationResult::Added(number) => {
                out.put_u8(3);
                out.put_i64_le(*number);
            }
            OperationResult::Created(key) => {
                out.put_u8(5);
                put_bytes(out, key);
            }
            OperationResult::Read { items, more } => {
                out.put_u8(4);
                out.put_u8(u8::from(*more));
                put_list(out, items, |out, RangeItem { key, item }| {
                    put_bytes(out, key);
                    item.as_ref().encode_body(out);
                });
            }
        }
    }

    /// Reads a list of results that lies within so many others.
    pub(crate) fn read_list(
        reader: &mut Reader,
        depth: u32,
    ) -> Result<Vec<OperationResult>, DecodeError> {
        reader.list("results", |reader| OperationResult::read(reader, depth))
    }

    fn read(reader: &mut Reader, depth: u32) -> Result<OperationResult, DecodeError> {
        match reader.u8("result")? {
            0 => Ok(OperationResult::Done),
            1 if depth == TRANSACTION_BRANCHES_MAX => Err(TOO_DEEP),
            1 => Ok(OperationResult::If {
                held: reader.bool("held")?,
                results: OperationResult::read_list(reader, depth + 1)?,
            }),
            2 => reader.u64("deleted").map(OperationResult::Deleted),
            3 => reader.u64("number").map(|number| OperationResult::Added(number.cast_signed())),
            4 => Ok(OperationResult::Read {
                more: reader.bool("more")?,
                items: reader.list("count", |reader| {
                    Ok(RangeItem { key: reader.bytes("key")?, item: Item::read(reader)? })
                })?,
            }),
            5 => reader.bytes("created").map(OperationResult::Created),
            value => Err(DecodeError::BadField { field: "result", value: value.into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorCode, Request};

    fn nested(depth: u32) -> Vec<Operation> {
        (0..depth).fold(Vec::new(), |then, _| {
            vec![Operation::If { conditions: Vec::new(), then, otherwise: Vec::new() }]
        })
    }

    #[test]
    fn ten_thousand_operations_fit_the_usual_limit_and_one_that_is_too_large_is_named() {
        let put = |number: usize| Operation::put(format!("user/{number:018}"), vec![7; 24]);
        let operations: Vec<_> = (0..10_000).map(put).collect();
        assert_eq!(validate(&operations, &Limits::default()), Ok(()));
        let operations: Vec<_> = (0..20_000).map(put).collect();
        let error = validate(&operations, &Limits::default()).unwrap_err();
        assert_eq!(error.code, ErrorCode::TooLarge);
        assert!(error.message.contains("1048576"), "{error}");
    }

    /// A few kilobytes of brackets could take a megabyte of the stack.
    #[test]
    fn transaction_that_is_nested_too_deep_is_no_message() {
        let decode = |operations| {
            let request = Request::Transaction { origin: crate::Origin::NONE, operations };
            let mut wire = BytesMut::new();
            request.encode_into(1, &mut wire);
            let frame = crate::frame::decode(&mut wire, u32::MAX).unwrap().unwrap();
            Request::decode(frame.header.kind, frame.body)
        };
        assert!(decode(nested(TRANSACTION_BRANCHES_MAX)).is_ok());
        assert_eq!(decode(nested(TRANSACTION_BRANCHES_MAX + 1)), Err(TOO_DEEP));
    }
}
