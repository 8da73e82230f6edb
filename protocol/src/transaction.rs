//! Atomic transactions: operations, conditions and results.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::PROTOCOL_VERSION_MIN;
use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::error::{Error, ErrorCode};
use crate::item::{Item, RangeItem};
use crate::lifetime::Lifetime;
use crate::limits::{
    LOG_OPERATION_BYTES, Limits, SEQUENTIAL_DIGITS, SEQUENTIAL_VALUE_BYTES_MAX,
    TRANSACTION_BRANCHES_MAX, TRANSACTION_OPERATIONS_MAX, TRANSACTION_ORDERED_MAX,
};
use crate::log_name::check_log_name;
use crate::range::KeyRange;
use crate::scan::Scan;
use crate::validate::{check_deleted_range, check_key, check_length, check_read_range, require};

mod log_appends;
mod numbered;
mod written;

pub(crate) use numbered::Numbering;
pub use numbered::{key_number, numbered_key, position_digits};

/// The fixed overhead of one operation, in bytes. It counts towards the transaction size limit, in
/// addition to the operation's keys and values.
const OPERATION_BYTES: usize = 48;

/// The tag of a put that its frame cannot express. A server refuses it, and so never runs the other
/// kind of put instead.
const INVALID_TAG: u8 = 0xff;

const TOO_DEEP: DecodeError = DecodeError::TooDeep { max: TRANSACTION_BRANCHES_MAX };

/// One operation of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Operation {
    /// Runs one of two branches. The conditions are evaluated against the state before the
    /// transaction, so they must not name a key that an earlier operation may write. Such a
    /// transaction fails with [`ErrorCode::BadRequest`].
    If {
        /// The conditions, all of which must be true to select `then`.
        conditions: Vec<Condition>,
        /// The operations to run if all conditions are true.
        then: Vec<Operation>,
        /// The operations to run if any condition is false.
        otherwise: Vec<Operation>,
    },
    /// Aborts the transaction unless the condition is true. The condition sees the effects of
    /// earlier operations.
    Require(Condition),
    /// Sets a key's value.
    Put {
        /// The key to set.
        key: Bytes,
        /// The value to store.
        value: Bytes,
        /// The key's lifetime, starting from this write.
        life: Lifetime,
    },
    /// Deletes the keys in a range. Use [`KeyRange::key`] for a single key.
    Delete(KeyRange),
    /// Adds to a counter stored as decimal text. A missing key counts as 0. The key's expiry is
    /// unchanged.
    Add {
        /// The key of the counter.
        key: Bytes,
        /// The amount to add, which may be negative.
        amount: i64,
    },
    /// Creates a sequential key: the prefix followed by a number of [`SEQUENTIAL_DIGITS`] digits.
    /// The number is greater than that of every sequential key from an earlier transaction. A
    /// transaction can create one such key per prefix.
    PutSequential {
        /// The part of the key before the number.
        prefix: Bytes,
        /// The value; at most [`SEQUENTIAL_VALUE_BYTES_MAX`] bytes.
        value: Bytes,
        /// The key's lifetime, starting from this write.
        life: Lifetime,
    },
    /// Creates a numbered key: the prefix followed by a number of [`SEQUENTIAL_DIGITS`] digits.
    /// Numbers rise in commit order, and are consecutive within one transaction.
    ///
    /// Unlike a sequential key, its value may have the full size, and a transaction can create
    /// several keys per prefix. That transaction cannot have an [`Operation::If`] or an
    /// [`Operation::PutSequential`].
    PutNumbered {
        /// The part of the key before the number.
        prefix: Bytes,
        /// The value to store.
        value: Bytes,
        /// The key's lifetime, starting from this write.
        life: Lifetime,
    },
    /// Stores the fencing token `token` in `key`, as decimal text. Aborts the transaction if the
    /// key already holds a higher token.
    Advance {
        /// The key that stores the highest fencing token seen.
        key: Bytes,
        /// The fencing token to compare with the stored one, and then to store.
        token: u64,
    },
    /// Reads a key range, including the effects of earlier operations. The scan's revision must
    /// be 0. All reads of a transaction share the size limit of one page. If a read without a limit
    /// does not fit, a transaction that changes a key fails with [`ErrorCode::TooLarge`].
    Read(Scan),
    /// Appends messages to a log, at consecutive positions; see [`Operation::log_append`]. Its
    /// transaction has no sequential or numbered put, and at most
    /// [16](crate::TRANSACTION_BRANCHES_WITH_APPENDS_MAX) `if` operations.
    LogAppend {
        /// The log's name.
        log: Bytes,
        /// The messages, from a [`BatchBuilder`](crate::BatchBuilder).
        batch: Bytes,
        /// The required position of the log's last message; 0 requires that it never had one.
        last: Option<u64>,
    },
}

/// A condition in a transaction. `B` is the type of its byte strings, owned or borrowed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Condition<B = Bytes> {
    /// True if the key exists and its value satisfies the comparison. Values compare as byte
    /// strings, so `"9"` is greater than `"10"`; [`Condition::Counter`] compares numbers.
    Value {
        /// The key whose value is compared.
        key: B,
        /// The comparison operator.
        relation: Relation,
        /// The value to compare with.
        value: B,
    },
    /// True if the range is not empty and every value in it satisfies the comparison. A transaction
    /// that compares more than
    /// [`TRANSACTION_RANGE_VALUES_MAX`](crate::TRANSACTION_RANGE_VALUES_MAX) such values is
    /// rejected.
    Values {
        /// The inclusive lower bound of the range.
        start: B,
        /// The exclusive upper bound; `None` for no bound.
        end: Option<B>,
        /// The comparison operator.
        relation: Relation,
        /// The value to compare with.
        value: B,
    },
    /// True if a numeric property of every key in the range satisfies the comparison. The
    /// properties of a missing key or an empty range are 0.
    Number {
        /// The inclusive lower bound of the range.
        start: B,
        /// The exclusive upper bound; `None` for no bound.
        end: Option<B>,
        /// The property to compare.
        property: Property,
        /// The comparison operator.
        relation: Relation,
        /// The number to compare with.
        number: u64,
    },
    /// True if the lock is held under this fencing token.
    Holds {
        /// The lock's name.
        lock: B,
        /// The fencing token under which the lock must be held.
        token: u64,
    },
    /// True if the key's value, as a decimal integer, satisfies the comparison. As for
    /// [`Operation::Add`], a missing key counts as 0, and any other value aborts the transaction
    /// with [`ErrorCode::NotACounter`].
    Counter {
        /// The key of the counter.
        key: B,
        /// The comparison operator.
        relation: Relation,
        /// The number to compare with.
        number: i64,
    },
}

/// What a [`Condition`] examines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject<B> {
    /// One key.
    Key(B),
    /// The keys from an inclusive start to an optional exclusive end.
    Range(B, Option<B>),
    /// The lock with this name.
    Lock(B),
}

/// A comparison operator. The stored value is the left operand.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Relation {
    /// The stored value equals the operand.
    Equal,
    /// The stored value differs from the operand.
    NotEqual,
    /// The stored value is less than the operand.
    Less,
    /// The stored value is greater than the operand.
    Greater,
}

/// A numeric property of a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Property {
    /// The number of writes to the key since its creation, starting at 1.
    Version,
    /// The revision that created the key.
    CreateRevision,
    /// The revision that last modified the key.
    ModRevision,
}

/// The result of one operation of a transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum OperationResult {
    /// The operation succeeded and returns no data.
    Done,
    /// The result of an [`Operation::If`].
    If {
        /// Whether the conditions were true, so that `then` ran.
        held: bool,
        /// The results of the operations in the branch that ran.
        results: Vec<OperationResult>,
    },
    /// The number of keys deleted.
    Deleted(u64),
    /// The counter's new value.
    Added(i64),
    /// The key that an [`Operation::PutSequential`] or [`Operation::PutNumbered`] created: its
    /// prefix followed by an increasing number.
    Created(Bytes),
    /// The result of an [`Operation::Read`].
    Read {
        /// The items, in the scan's sort order.
        items: Vec<RangeItem>,
        /// Whether more keys follow the last item.
        more: bool,
    },
    /// The result of an [`Operation::LogAppend`].
    Appended {
        /// The position of the first message.
        first: u64,
        /// The position of the last message.
        last: u64,
    },
}

impl Condition {
    /// Requires that the key exists.
    pub fn exists(key: impl Into<Bytes>) -> Condition {
        Condition::number(key, Property::Version, Relation::Greater, 0)
    }

    /// Requires that the key does not exist.
    pub fn absent(key: impl Into<Bytes>) -> Condition {
        Condition::number(key, Property::Version, Relation::Equal, 0)
    }

    /// Requires that the key has this value.
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Condition {
        Condition::Value { key: key.into(), relation: Relation::Equal, value: value.into() }
    }

    /// Compares a counter with `number`. A missing key counts as 0.
    pub fn counter(key: impl Into<Bytes>, relation: Relation, number: i64) -> Condition {
        Condition::Counter { key: key.into(), relation, number }
    }

    /// Requires that the range is not empty and that every value in it satisfies the comparison.
    pub fn every_value(range: KeyRange, relation: Relation, value: impl Into<Bytes>) -> Condition {
        let KeyRange { start, end } = range;
        Condition::Values { start, end, relation, value: value.into() }
    }

    /// Requires that the key was last modified at `mod_revision`; 0 requires that it does not
    /// exist.
    pub fn unchanged(key: impl Into<Bytes>, mod_revision: u64) -> Condition {
        Condition::number(key, Property::ModRevision, Relation::Equal, mod_revision)
    }

    /// Compares a numeric property of a key with `number`. The properties of a missing key are 0.
    pub fn number(
        key: impl Into<Bytes>,
        property: Property,
        relation: Relation,
        number: u64,
    ) -> Condition {
        Condition::every(KeyRange::key(key), property, relation, number)
    }

    /// Compares a numeric property of every key in a range with `number`. The properties of an
    /// empty range are 0.
    pub fn every(
        range: KeyRange,
        property: Property,
        relation: Relation,
        number: u64,
    ) -> Condition {
        let KeyRange { start, end } = range;
        Condition::Number { start, end, property, relation, number }
    }

    /// Requires that the lock is held under this fencing token.
    pub fn holds(lock: impl Into<Bytes>, token: u64) -> Condition {
        Condition::Holds { lock: lock.into(), token }
    }

    /// Returns a borrowed view of the condition.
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
            Condition::Counter { key, relation, number } => {
                Condition::Counter { key, relation: *relation, number: *number }
            }
        }
    }

    fn validate(&self, limits: &Limits) -> Result<(), Error> {
        match self {
            Condition::Value { key, .. } | Condition::Counter { key, .. } => check_key(key, limits),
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
            Condition::Counter { key, relation, number } => {
                out.put_u8(6);
                relation.encode_body(out);
                put_bytes(out, key);
                out.put_i64_le(*number);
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
            6 => {
                let (relation, key) = (Relation::read(reader)?, reader.bytes("key")?);
                return Ok(Condition::counter(key, relation, reader.u64("number")?.cast_signed()));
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

impl<B> Condition<B> {
    /// Returns what the condition examines.
    pub fn subject(self) -> Subject<B> {
        match self {
            Condition::Value { key, .. } | Condition::Counter { key, .. } => Subject::Key(key),
            Condition::Values { start, end, .. } | Condition::Number { start, end, .. } => {
                Subject::Range(start, end)
            }
            Condition::Holds { lock, .. } => Subject::Lock(lock),
        }
    }
}

impl Property {
    /// Every numeric property of a key that a condition can compare.
    pub const ALL: [Property; 3] =
        [Property::Version, Property::CreateRevision, Property::ModRevision];

    /// Returns the name of the corresponding [`Item`] field.
    pub fn name(self) -> &'static str {
        match self {
            Property::Version => "version",
            Property::CreateRevision => "create_revision",
            Property::ModRevision => "mod_revision",
        }
    }
}

impl Relation {
    /// All comparison operators.
    pub const ALL: [Relation; 4] =
        [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];

    /// Returns the operator's symbol: `=`, `!=`, `<` or `>`.
    pub fn sign(self) -> &'static str {
        match self {
            Relation::Equal => "=",
            Relation::NotEqual => "!=",
            Relation::Less => "<",
            Relation::Greater => ">",
        }
    }

    /// Returns whether this is a less-than or greater-than comparison. Equality can usually be
    /// decided from lengths and checksums, without loading the value.
    pub fn is_order(self) -> bool {
        matches!(self, Relation::Less | Relation::Greater)
    }

    /// Evaluates the comparison, with `stored` as the left operand.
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
        Operation::put_for(Lifetime::Endless, key, value)
    }

    /// Sets a key's value with a lifetime: permanent, a TTL or a session.
    pub fn put_for(life: Lifetime, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Operation {
        Operation::Put { key: key.into(), value: value.into(), life }
    }

    /// Deletes one key. A missing key is not an error.
    pub fn delete(key: impl Into<Bytes>) -> Operation {
        Operation::Delete(KeyRange::key(key))
    }

    /// Adds `amount` to a counter. See [`Operation::Add`].
    pub fn add(key: impl Into<Bytes>, amount: i64) -> Operation {
        Operation::Add { key: key.into(), amount }
    }

    /// Creates a key that consists of `prefix` and an increasing number. See
    /// [`Operation::PutSequential`].
    pub fn put_sequential(
        life: Lifetime,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Operation {
        Operation::PutSequential { prefix: prefix.into(), value: value.into(), life }
    }

    /// Creates a numbered key, whose value may have the full size. See [`Operation::PutNumbered`].
    pub fn put_numbered(
        life: Lifetime,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Operation {
        Operation::PutNumbered { prefix: prefix.into(), value: value.into(), life }
    }

    /// Stores `token` in the key `register`, or aborts the transaction if that key already holds a
    /// higher fencing token.
    pub fn advance(register: impl Into<Bytes>, token: u64) -> Operation {
        Operation::Advance { key: register.into(), token }
    }

    /// Returns whether the operation can write a value. Deletes, reads and conditions cannot.
    pub fn stores(&self) -> bool {
        match self {
            Operation::If { then, otherwise, .. } => {
                then.iter().chain(otherwise).any(Operation::stores)
            }
            Operation::Put { .. }
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::PutNumbered { .. }
            | Operation::Advance { .. }
            | Operation::LogAppend { .. } => true,
            Operation::Require(_) | Operation::Delete(_) | Operation::Read(_) => false,
        }
    }

    /// Returns the protocol version that the operation needs, including its nested operations.
    pub(crate) fn since(&self) -> u16 {
        let of_condition = |it: &Condition| {
            if matches!(it, Condition::Counter { .. }) { 11 } else { PROTOCOL_VERSION_MIN }
        };
        match self {
            Operation::If { conditions, then, otherwise } => {
                let nested = then.iter().chain(otherwise).map(Operation::since);
                conditions
                    .iter()
                    .map(of_condition)
                    .chain(nested)
                    .fold(PROTOCOL_VERSION_MIN, u16::max)
            }
            Operation::Require(condition) => of_condition(condition),
            Operation::LogAppend { .. } => 11,
            Operation::Put { .. }
            | Operation::Delete(_)
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::PutNumbered { .. }
            | Operation::Advance { .. }
            | Operation::Read(_) => PROTOCOL_VERSION_MIN,
        }
    }

    pub(crate) fn validate(&self, limits: &Limits) -> Result<(), Error> {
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
                    format!("invalid fencing token {token}: the maximum is {}", i64::MAX)
                })
            }
            Operation::PutSequential { prefix, value, life } => {
                let key_bytes = prefix.len() + SEQUENTIAL_DIGITS;
                check_length("a sequential key", key_bytes, limits.key_bytes_max)?;
                let what = "a sequential key's value";
                check_length(what, value.len(), SEQUENTIAL_VALUE_BYTES_MAX)?;
                life.validate()
            }
            Operation::PutNumbered { prefix, life, .. } => {
                let key_bytes = prefix.len() + SEQUENTIAL_DIGITS;
                check_length("a numbered key", key_bytes, limits.key_bytes_max)?;
                life.validate()
            }
            Operation::Delete(range) => {
                check_deleted_range(range, limits.key_bytes_max.saturating_add(1))
            }
            Operation::Read(scan) => {
                require(scan.revision == 0, || {
                    "a read in a transaction cannot specify a revision".to_owned()
                })?;
                check_read_range(&scan.range, limits)?;
                scan.filter.validate()
            }
            Operation::LogAppend { log, batch, .. } => {
                check_log_name("log", log)?;
                require(!batch.is_empty(), || "an append needs at least one message".to_owned())
            }
        }
    }

    pub(crate) fn encode_list(out: &mut BytesMut, operations: &[Operation], numbering: Numbering) {
        put_list(out, operations, |out, operation| operation.encode_body(out, numbering));
    }

    fn encode_body(&self, out: &mut BytesMut, numbering: Numbering) {
        match self {
            Operation::If { conditions, then, otherwise } => {
                out.put_u8(0);
                put_list(out, conditions, |out, condition| condition.encode_body(out));
                Operation::encode_list(out, then, numbering);
                Operation::encode_list(out, otherwise, numbering);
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
            Operation::PutSequential { prefix, value, life }
            | Operation::PutNumbered { prefix, value, life } => {
                let is_numbered = matches!(self, Operation::PutNumbered { .. });
                let fits_frame = is_numbered == (numbering == Numbering::Numbered);
                out.put_u8(if fits_frame { 6 } else { INVALID_TAG });
                put_bytes(out, prefix);
                put_bytes(out, value);
                out.put_u64_le(life.to_word());
            }
            Operation::Advance { key, token } => {
                out.put_u8(7);
                put_bytes(out, key);
                out.put_u64_le(*token);
            }
            Operation::LogAppend { log, batch, last } => {
                out.put_u8(8);
                put_bytes(out, log);
                put_optional(out, *last, BufMut::put_u64_le);
                put_bytes(out, batch);
            }
        }
    }

    /// Reads a list of operations. `depth` is the number of enclosing `If` operations.
    pub(crate) fn read_list(
        reader: &mut Reader,
        numbering: Numbering,
        depth: u32,
    ) -> Result<Vec<Operation>, DecodeError> {
        reader.list("operations", |reader| Operation::read(reader, numbering, depth))
    }

    fn read(
        reader: &mut Reader,
        numbering: Numbering,
        depth: u32,
    ) -> Result<Operation, DecodeError> {
        match reader.u8("operation")? {
            0 if depth == TRANSACTION_BRANCHES_MAX => Err(TOO_DEEP),
            0 => Ok(Operation::If {
                conditions: reader.list("conditions", Condition::read)?,
                then: Operation::read_list(reader, numbering, depth + 1)?,
                otherwise: Operation::read_list(reader, numbering, depth + 1)?,
            }),
            1 => Condition::read(reader).map(Operation::Require),
            2 => Ok(Operation::Put {
                key: reader.bytes("key")?,
                value: reader.bytes("value")?,
                life: Lifetime::from_word(reader.u64("life")?),
            }),
            3 => KeyRange::read(reader).map(Operation::Delete),
            4 => {
                let (key, amount) = (reader.bytes("key")?, reader.u64("amount")?);
                Ok(Operation::Add { key, amount: amount.cast_signed() })
            }
            5 => Scan::read(reader).map(Operation::Read),
            6 => {
                let (prefix, value) = (reader.bytes("prefix")?, reader.bytes("value")?);
                let life = Lifetime::from_word(reader.u64("life")?);
                Ok(match numbering {
                    Numbering::Sequential => Operation::PutSequential { prefix, value, life },
                    Numbering::Numbered => Operation::PutNumbered { prefix, value, life },
                })
            }
            7 => Ok(Operation::Advance { key: reader.bytes("key")?, token: reader.u64("token")? }),
            8 => Ok(Operation::LogAppend {
                log: reader.bytes("log")?,
                last: reader.optional("last", |reader| reader.u64("last"))?,
                batch: reader.bytes("batch")?,
            }),
            value => Err(DecodeError::BadField { field: "operation", value: value.into() }),
        }
    }
}

/// Validates a transaction's operations and checks its totals against the limits.
pub(crate) fn validate(operations: &[Operation], limits: &Limits) -> Result<(), Error> {
    operations.iter().try_for_each(|operation| operation.validate(limits))?;
    log_appends::check(operations)?;
    if Numbering::of(operations) == Numbering::Numbered {
        return numbered::check(operations, limits);
    }
    let bytes = check_counts(operations)? - put_condition_bytes(operations);
    check_length("a transaction", bytes, limits.value_bytes_max)?;
    written::check_conditions(operations)
}

/// Checks the numbers of a transaction's operations against the limits, and returns its size.
pub(crate) fn check_counts(operations: &[Operation]) -> Result<usize, Error> {
    let Tally { branches, operations, ordered, bytes } = Tally::of(operations);
    require(branches <= TRANSACTION_BRANCHES_MAX, || {
        format!(
            "the transaction has {branches} `if` operations, more than the limit of \
             {TRANSACTION_BRANCHES_MAX}"
        )
    })?;
    for (what, count, max) in [
        ("operations", operations, TRANSACTION_OPERATIONS_MAX),
        ("`<` and `>` value comparisons", ordered, TRANSACTION_ORDERED_MAX),
    ] {
        if count > max {
            let message =
                format!("the transaction has {count} {what}, more than the limit of {max}");
            return Err(Error::not_done(ErrorCode::TooLarge, message));
        }
    }
    Ok(bytes)
}

/// Returns the size of the condition if the transaction is one put that requires a version or a
/// revision of its key, and otherwise 0. Only a transaction sets a TTL, so without this exemption
/// the largest value with a TTL could not be written conditionally. A request has room for the two
/// bounds of the condition in addition to the value limit.
fn put_condition_bytes(operations: &[Operation]) -> usize {
    match operations {
        [
            Operation::Require(Condition::Number { start, end: Some(end), .. }),
            Operation::Put { key, .. },
        ] if start == key && end.strip_suffix(&[0]) == Some(key) => {
            OPERATION_BYTES + start.len() + end.len()
        }
        _ => 0,
    }
}

/// The totals that count towards a transaction's limits, including nested operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// The number of [`Operation::If`] operations.
    pub branches: u32,
    /// The number of operations.
    pub operations: usize,
    /// The number of less-than and greater-than comparisons on a single key's value. Each one loads
    /// the full stored value.
    pub ordered: usize,
    /// The size that counts towards the transaction size limit, in bytes.
    pub bytes: usize,
}

impl Tally {
    /// Computes the totals for a list of operations.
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
                | Operation::PutSequential { prefix: key, value, .. }
                | Operation::PutNumbered { prefix: key, value, .. } => {
                    self.bytes += key.len() + value.len();
                }
                Operation::Delete(KeyRange { start, end }) => {
                    self.bytes += start.len() + end.as_ref().map_or(0, Bytes::len);
                }
                Operation::Add { key, .. } | Operation::Advance { key, .. } => {
                    self.bytes += key.len();
                }
                Operation::LogAppend { log, batch, .. } => {
                    self.bytes += LOG_OPERATION_BYTES + log.len() + batch.len();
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
            Condition::Counter { key, .. } => key.len(),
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
            OperationResult::Appended { first, last } => {
                out.put_u8(6);
                out.put_u64_le(*first);
                out.put_u64_le(*last);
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

    /// Reads a list of results. `depth` is the number of enclosing `If` results.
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
            6 => Ok(OperationResult::Appended {
                first: reader.u64("first")?,
                last: reader.u64("last")?,
            }),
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
    fn default_limit_fits_ten_thousand_puts_and_error_states_limit() {
        let put = |number: usize| Operation::put(format!("user/{number:018}"), vec![7; 24]);
        let operations: Vec<_> = (0..10_000).map(put).collect();
        assert_eq!(validate(&operations, &Limits::default()), Ok(()));
        let operations: Vec<_> = (0..20_000).map(put).collect();
        let error = validate(&operations, &Limits::default()).unwrap_err();
        assert_eq!(error.code, ErrorCode::TooLarge);
        assert!(error.message.contains("1048576"), "{error}");
    }

    #[test]
    fn condition_of_a_single_put_on_its_own_key_is_not_counted() {
        let fits = |key, value_bytes| {
            let absent = Operation::Require(Condition::absent(key));
            let operations = [absent, Operation::put("a", vec![0; value_bytes])];
            validate(&operations, &Limits::with_value_bytes_max(1_049)).is_ok()
        };
        assert!(fits("a", 1_000) && !fits("a", 1_001) && !fits("b", 1_000));
    }

    /// Regression: a few kilobytes of nested `If` operations could use a megabyte of stack.
    #[test]
    fn too_deeply_nested_transaction_fails_to_decode() {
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
