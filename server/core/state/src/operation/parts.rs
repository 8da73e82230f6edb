//! Splits an operation into the raw fields of its encoding.

use engine::bytes_reader::length_u32;
use protocol::{Condition, Property, Relation};

use super::{
    ADD, ADVANCE, APPEND, CHECK_READ, CONDITION, ConditionRef, DELETE, DELETE_UNLIMITED, HAS_PAGE,
    IF, KEEP_LEASE, KEEP_VALUE, LEASE_CONDITION, LOG, LogOperation, OPEN, Operation, Operations,
    PUT, PUT_SEQUENTIAL, PUT_WITH_LEASE, RELATION_SHIFT, REQUIRE, TARGET_COUNTER,
    TARGET_CREATE_REVISION, TARGET_LOCK, TARGET_MOD_REVISION, TARGET_VALUE, TARGET_VALUES,
    TARGET_VERSION,
};

/// The raw fields of an encoded operation.
pub(super) struct Parts<'a> {
    pub(super) kind: u8,
    pub(super) variant: u8,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// For a condition that compares the values of a key range, the end key of that range.
    /// `arguments[0]` holds its length. For a check read, its page check.
    pub(super) appendix: &'a [u8],
    pub(super) arguments: [u64; 2],
    /// The third argument of an operation on a log, which follows the value.
    pub(super) trailer: Option<u64>,
}

const NO_PARTS: Parts<'static> = Parts {
    kind: 0,
    variant: 0,
    key: &[],
    value: &[],
    appendix: &[],
    arguments: [0, 0],
    trailer: None,
};

impl<'a> Parts<'a> {
    pub(super) fn of(operation: &Operation<'a>) -> Parts<'a> {
        match *operation {
            Operation::If { conditions, then, otherwise } => {
                let bytes =
                    |operations: Operations<'_>| u64::from(length_u32(operations.bytes.len()));
                let arguments = [bytes(conditions) | bytes(then) << 32, bytes(otherwise)];
                Parts { kind: IF, arguments, ..NO_PARTS }
            }
            Operation::Condition(condition) => Parts::of_condition(CONDITION, condition, 0),
            Operation::Require { condition, number } => {
                Parts::of_condition(REQUIRE, condition, number)
            }
            Operation::Put { key, value, life, number } => {
                let arguments = [life.to_word(), number.into()];
                Parts { kind: PUT, key, value, arguments, ..NO_PARTS }
            }
            Operation::Append { key, value, life, number } => {
                let arguments = [life.to_word(), number.into()];
                Parts { kind: APPEND, key, value, arguments, ..NO_PARTS }
            }
            Operation::Delete { start, end } => {
                let (variant, value) = bounds(end);
                Parts { kind: DELETE, variant, key: start, value, ..NO_PARTS }
            }
            Operation::Add { key, amount, number } => {
                let arguments = [amount.cast_unsigned(), number.into()];
                Parts { kind: ADD, key, arguments, ..NO_PARTS }
            }
            Operation::PutSequential { prefix, value, life, number } => {
                let arguments = [life.to_word(), number.into()];
                Parts { kind: PUT_SEQUENTIAL, key: prefix, value, arguments, ..NO_PARTS }
            }
            Operation::Advance { key, token, number } => {
                let arguments = [token, number.into()];
                Parts { kind: ADVANCE, key, arguments, ..NO_PARTS }
            }
            Operation::LeaseCondition { start: key, end, relation, lease } => {
                let ((open, value), arguments) = (bounds(end), [lease.cast_unsigned(), 0]);
                let variant = relation_bits(relation) | open;
                Parts { kind: LEASE_CONDITION, variant, key, value, arguments, ..NO_PARTS }
            }
            Operation::PutWithLease { key, value, lease, number } => {
                let variant = value.map_or(KEEP_VALUE, |_| 0) | lease.map_or(KEEP_LEASE, |_| 0);
                let arguments = [lease.unwrap_or(0).cast_unsigned(), number.into()];
                let value = value.unwrap_or_default();
                Parts { kind: PUT_WITH_LEASE, variant, key, value, arguments, ..NO_PARTS }
            }
            Operation::CheckRead { start: key, end, revision, page, number } => {
                let ((open, value), arguments) = (bounds(end), [revision, number.into()]);
                let (variant, appendix) =
                    page.map_or((open, &[][..]), |page| (open | HAS_PAGE, page.0.as_slice()));
                Parts { kind: CHECK_READ, variant, key, value, appendix, arguments, ..NO_PARTS }
            }
            Operation::DeleteUnlimited { start, end } => {
                let (variant, value) = bounds(end);
                Parts { kind: DELETE_UNLIMITED, variant, key: start, value, ..NO_PARTS }
            }
            Operation::Log(LogOperation {
                opcode,
                key,
                value,
                arguments: [arguments @ .., third],
            }) => {
                let (variant, trailer) = (opcode as u8, Some(third));
                Parts { kind: LOG, variant, key, value, arguments, trailer, ..NO_PARTS }
            }
        }
    }

    fn of_condition(kind: u8, condition: ConditionRef<'a>, operation: u32) -> Parts<'a> {
        let parts = |variant, key, value, first| Parts {
            kind,
            variant,
            key,
            value,
            arguments: [first, operation.into()],
            ..NO_PARTS
        };
        match condition {
            Condition::Value { key, relation, value } => {
                parts(TARGET_VALUE | relation_bits(relation), key, value, 0)
            }
            Condition::Values { start, end, relation, value } => {
                let (open, appendix) = bounds(end);
                let variant = TARGET_VALUES | relation_bits(relation) | open;
                Parts { appendix, ..parts(variant, start, value, appendix.len() as u64) }
            }
            Condition::Number { start, end, property, relation, number } => {
                let target = match property {
                    Property::Version => TARGET_VERSION,
                    Property::CreateRevision => TARGET_CREATE_REVISION,
                    Property::ModRevision => TARGET_MOD_REVISION,
                };
                let (open, end) = bounds(end);
                parts(target | relation_bits(relation) | open, start, end, number)
            }
            Condition::Holds { lock, token } => parts(TARGET_LOCK, lock, &[], token),
            Condition::Counter { key, relation, number } => {
                parts(TARGET_COUNTER | relation_bits(relation), key, &[], number.cast_unsigned())
            }
        }
    }

    /// Returns the length of the variable-size fields, without header and padding.
    pub(super) fn bytes(&self) -> usize {
        self.key.len()
            + self.value.len()
            + self.appendix.len()
            + self.trailer.map_or(0, |it| size_of_val(&it))
    }
}

/// Encodes a comparison operator as bits of the variant byte.
fn relation_bits(relation: Relation) -> u8 {
    let bits = match relation {
        Relation::Equal => 0,
        Relation::NotEqual => 1,
        Relation::Less => 2,
        Relation::Greater => 3,
    };
    bits << RELATION_SHIFT
}

/// Encodes the end of a range as a variant flag and its bytes.
fn bounds(end: Option<&[u8]>) -> (u8, &[u8]) {
    end.map_or((OPEN, &[]), |end| (0, end))
}
