//! Validates a [key-value operation](crate::api::kv), and translates it into a query or a command.
//!
//! A write uses the simplest command that expresses it, so that a plain put costs no more than a
//! native one.

use bytes::{Bytes, BytesMut};
use protocol::{Consistency, Error, ErrorCode, KeyRange, Lifetime, Limits};
use replica::SpaceNeed;
use state::{
    CommandRef, ConditionRef, KEY_BYTES_MAX, OPERATION_HEADER_BYTES, Operation, OperationWriter,
    Origin, RESERVED_KEYS, TRANSACTION_DEPTH_MAX, encode_command_ref,
};

use crate::access::authorizer::Authorizer;
use crate::api::kv::{Condition, Delete, Keys, KvOp, Operand, Put, Range, Transaction};
use crate::limits::budget::Work;

/// The maximum number of less-than and greater-than comparisons of single values in one
/// transaction. Every member loads these values before it applies the transaction.
const ORDERED_COMPARISONS_MAX: usize = 128;

/// How a connection executes a key-value operation.
#[derive(Debug)]
pub(crate) enum KvPlan {
    /// Evaluate the operation on this node, once the state satisfies the consistency level.
    Read(KvOp, Consistency),
    /// Propose the encoded command.
    Write {
        room: SpaceNeed,
        /// The minimum feature level of the command.
        level: u16,
        /// The operation, kept for building the result. `None` if the command's outcome alone
        /// determines the result.
        op: Option<Box<KvOp>>,
    },
}

/// Returns the kind of work that `op` needs, or `None` if it is exempt from admission control; see
/// [`sheddable_work`](super::sheddable_work).
pub(crate) fn sheddable_kv_work(op: &KvOp) -> Option<Work> {
    match op.read_consistency() {
        Some(consistency) => (consistency == Consistency::Linearizable).then_some(Work::Read),
        None => op.stores().then_some(Work::Write),
    }
}

/// Decides how to execute `op`. For a write, checks permissions and encodes the command into `out`.
pub(crate) fn plan_kv(
    mut op: KvOp,
    limits: &Limits,
    authorizer: &Authorizer,
    out: &mut BytesMut,
) -> Result<KvPlan, Error> {
    Validator { limits, ordered: 0 }.validate(&mut op, 0)?;
    if let Some(consistency) = op.read_consistency() {
        return Ok(KvPlan::Read(op, consistency));
    }
    let encoder = Encoder { authorizes_reads: !authorizer.is_open() };
    let operations;
    let command = if let Some(command) = encoder.simple_command(&op) {
        command
    } else {
        operations = encoder.encode(&op);
        // Limit the transaction to the size of the largest value plus the longest key, for which a
        // log entry always has room.
        let bytes_max = limits.value_bytes_max as usize + KEY_BYTES_MAX;
        check_length("transaction", operations.len(), bytes_max)?;
        CommandRef::Transaction { operations: &operations }
    };
    authorizer.check_command(&command)?;
    let checked = command.check(Origin::NONE);
    checked.map_err(|error| Error::not_done(ErrorCode::TooLarge, error.to_string()))?;
    encode_command_ref(Origin::NONE, &command, out);
    let room = if op.stores() { SpaceNeed::Needs } else { SpaceNeed::Frees };
    let needs_query = match &op {
        KvOp::Put(put) => put.returns_previous,
        KvOp::Delete(delete) => {
            delete.returns_previous || matches!(command, CommandRef::Transaction { .. })
        }
        KvOp::Range(_) | KvOp::Transaction(_) => true,
    };
    let level = command.level();
    Ok(KvPlan::Write { room, level, op: needs_query.then(|| Box::new(op)) })
}

/// Checks an operation against the limits, and confines it to the application's keys.
struct Validator<'a> {
    limits: &'a Limits,
    /// The number of less-than and greater-than comparisons of single values so far.
    ordered: usize,
}

impl Validator<'_> {
    /// Validates `op`, which is nested in `depth` transactions.
    fn validate(&mut self, op: &mut KvOp, depth: u32) -> Result<(), Error> {
        match op {
            KvOp::Range(Range { keys, .. }) | KvOp::Delete(Delete { keys, .. }) => confine(keys),
            KvOp::Put(put) => self.validate_put(put)?,
            KvOp::Transaction(_) if depth == TRANSACTION_DEPTH_MAX => {
                let message = format!("transactions are nested more than {depth} deep");
                return Err(Error::not_done(ErrorCode::TooLarge, message));
            }
            KvOp::Transaction(Transaction { conditions, then, otherwise, .. }) => {
                conditions
                    .iter_mut()
                    .try_for_each(|condition| self.validate_condition(condition))?;
                then.iter_mut().chain(otherwise).try_for_each(|op| self.validate(op, depth + 1))?;
            }
        }
        Ok(())
    }

    fn validate_put(&self, Put { key, value, .. }: &Put) -> Result<(), Error> {
        if key.is_empty() {
            return Err(Error::not_done(ErrorCode::BadRequest, "the key is empty"));
        }
        if **key >= *RESERVED_KEYS {
            let message =
                format!("keys that start with {} bytes of 0xff are reserved", RESERVED_KEYS.len());
            return Err(Error::not_done(ErrorCode::BadRequest, message));
        }
        check_length("key", key.len(), KEY_BYTES_MAX)?;
        check_length(
            "value",
            value.as_ref().map_or(0, Bytes::len),
            self.limits.value_bytes_max as usize,
        )
    }

    fn validate_condition(&mut self, condition: &mut Condition) -> Result<(), Error> {
        confine(&mut condition.keys);
        // A compared value needs no limit of its own. A transaction that writes has a size limit.
        let Operand::Value(_) = &condition.operand else { return Ok(()) };
        self.ordered += usize::from(condition.relation.is_order());
        if self.ordered > ORDERED_COMPARISONS_MAX {
            let message = format!(
                "the transaction has more than {ORDERED_COMPARISONS_MAX} less-than and \
                 greater-than comparisons of values"
            );
            return Err(Error::not_done(ErrorCode::TooLarge, message));
        }
        Ok(())
    }
}

fn check_length(what: &str, bytes: usize, bytes_max: usize) -> Result<(), Error> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let message = format!("the {what} has {bytes} bytes, more than the limit of {bytes_max}");
    Err(Error::not_done(ErrorCode::TooLarge, message))
}

/// Rewrites `keys` so that it selects the same application keys and none of the reserved keys that
/// store users and roles, and so that its bounds are within the state machine's limits.
fn confine(keys: &mut Keys) {
    match keys {
        Keys::One(key) if (1..=KEY_BYTES_MAX).contains(&key.len()) && **key < *RESERVED_KEYS => {}
        Keys::One(key) => {
            let bound = confined_bound(key);
            *keys = Keys::Range(KeyRange::between(bound.clone(), bound));
        }
        Keys::Range(KeyRange { start, end }) => {
            *start = confined_bound(start);
            *end = Some(end.as_ref().map_or(Bytes::from_static(RESERVED_KEYS), confined_bound));
        }
    }
    // An empty range needs the permission for its start. Move it before the reserved keys, where a
    // permission for all keys covers it.
    if matches!(keys, Keys::Range(range) if range.start == RESERVED_KEYS) {
        *keys = Keys::Range(KeyRange::between(&RESERVED_KEYS[1..], &RESERVED_KEYS[1..]));
    }
}

fn confined_bound(bound: &Bytes) -> Bytes {
    if **bound >= *RESERVED_KEYS {
        Bytes::from_static(RESERVED_KEYS)
    } else if bound.len() > KEY_BYTES_MAX {
        // Replace an overlong bound with the successor of its longest valid prefix. No key is
        // longer than that prefix, so both bounds select the same keys.
        KeyRange::all().after(&bound[..KEY_BYTES_MAX]).start
    } else {
        bound.clone()
    }
}

/// Translates a validated operation into a command.
#[derive(Clone, Copy)]
struct Encoder {
    /// Whether the command lists the keys of every read, so that each replica checks the read
    /// permissions before the writes take effect.
    authorizes_reads: bool,
}

impl Encoder {
    /// Returns the command for an operation that needs no transaction.
    fn simple_command(self, op: &KvOp) -> Option<CommandRef<'_>> {
        match op {
            KvOp::Put(Put { returns_previous: true, .. })
            | KvOp::Delete(Delete { returns_previous: true, .. })
                if self.authorizes_reads =>
            {
                None
            }
            KvOp::Put(Put { key, value: Some(value), lease: Some(0), .. }) => {
                Some(CommandRef::Put { key, value })
            }
            KvOp::Delete(Delete { keys: Keys::One(key), .. }) => Some(CommandRef::Delete { key }),
            KvOp::Delete(Delete { keys: Keys::Range(KeyRange { start, end }), .. }) => {
                let command = CommandRef::DeleteRange { start, end: end.as_deref() };
                command.check(Origin::NONE).is_ok().then_some(command)
            }
            KvOp::Range(_) | KvOp::Put(_) | KvOp::Transaction(_) => None,
        }
    }

    fn encode(self, op: &KvOp) -> Bytes {
        let mut writer =
            OperationWriter::with_capacity(op.payload_bytes() + 2 * OPERATION_HEADER_BYTES);
        self.write(op, &mut writer);
        writer.finish()
    }

    fn write(self, op: &KvOp, writer: &mut OperationWriter) {
        let number = writer.next_number();
        match op {
            KvOp::Range(Range { keys, revision, .. }) => {
                self.write_read(keys, *revision, number, writer);
            }
            KvOp::Put(Put { key, value, lease, returns_previous }) => {
                if *returns_previous {
                    self.write_read(&Keys::One(key.clone()), 0, number, writer);
                }
                writer.write(&match (value.as_deref(), *lease) {
                    (Some(value), Some(0)) => {
                        Operation::Put { key, value, life: Lifetime::Endless, number }
                    }
                    (value, lease) => Operation::PutWithLease { key, value, lease, number },
                });
            }
            KvOp::Delete(Delete { keys, returns_previous }) => {
                if *returns_previous {
                    self.write_read(keys, 0, number, writer);
                }
                let range = keys.to_range();
                let (start, end) = (&range.start[..], range.end.as_deref());
                writer.write(&match keys {
                    Keys::One(_) => Operation::Delete { start, end },
                    Keys::Range(_) => Operation::DeleteUnlimited { start, end },
                });
            }
            KvOp::Transaction(Transaction { conditions, then, otherwise, .. }) => writer.write_if(
                |writer| conditions.iter().for_each(|condition| write_condition(condition, writer)),
                |writer| then.iter().for_each(|op| self.write(op, writer)),
                |writer| otherwise.iter().for_each(|op| self.write(op, writer)),
            ),
        }
    }

    /// Writes an [`Operation::CheckRead`] for a read that could fail, because the read needs a
    /// permission or names a revision.
    fn write_read(self, keys: &Keys, revision: u64, number: u32, writer: &mut OperationWriter) {
        if self.authorizes_reads || revision != 0 {
            let KeyRange { start, end } = &keys.to_range();
            writer.write(&Operation::CheckRead { start, end: end.as_deref(), revision, number });
        }
    }
}

fn write_condition(condition: &Condition, writer: &mut OperationWriter) {
    let (range, relation) = (condition.keys.to_range(), condition.relation);
    let (start, end) = (&range.start[..], range.end.as_deref());
    writer.write(&match (&condition.operand, &condition.keys) {
        (Operand::Value(value), Keys::One(key)) => {
            Operation::Condition(ConditionRef::Value { key, relation, value })
        }
        (Operand::Value(value), Keys::Range(_)) => {
            Operation::Condition(ConditionRef::Values { start, end, relation, value })
        }
        (&Operand::Number(property, number), _) => {
            Operation::Condition(ConditionRef::Number { start, end, property, relation, number })
        }
        (&Operand::Lease(lease), _) => Operation::LeaseCondition { start, end, relation, lease },
    });
}
