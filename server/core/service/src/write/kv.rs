//! Validates a [key-value operation](crate::api::kv), and translates it into a query or a command.
//!
//! A write uses the simplest command that expresses it, so that a plain put costs no more than a
//! native one.

use bytes::{Bytes, BytesMut};
use protocol::{Consistency, Error, ErrorCode, KeyRange, Lifetime, Limits};
use replica::SpaceNeed;
use smallvec::SmallVec;
use state::{
    COMMAND_ALIGN_BYTES, CommandRef, ConditionRef, KEY_BYTES_MAX, OPERATION_HEADER_BYTES,
    Operation, OperationWriter, Origin, RESERVED_KEYS, TRANSACTION_DEPTH_MAX, encode_command_ref,
    encode_transaction,
};

use super::reserved_keys::hide_reserved_keys;
use crate::access::authorizer::Authorizer;
use crate::api::kv::{Condition, Delete, Keys, KvOp, Operand, Put, Range, Transaction};
use crate::read::{KvQuery, Query};

/// The maximum number of less-than and greater-than comparisons of single values in one
/// transaction. Every member loads the compared values while later entries wait.
const ORDERED_COMPARISONS_MAX: usize = 128;

/// How a connection executes a key-value operation.
#[derive(Debug)]
pub(crate) enum KvPlan {
    /// Evaluate the operation on this node, once the state satisfies the consistency level.
    Read(Query, Consistency),
    /// Propose the encoded command.
    Write {
        room: SpaceNeed,
        /// The minimum feature level of the command.
        level: u16,
        /// The query that builds the result. `None` for a put or a delete whose outcome is its
        /// result.
        query: Option<Box<KvQuery>>,
    },
}

/// Decides how to execute `op`. For a write, checks permissions and encodes the command into `out`.
pub(crate) fn plan_kv(
    mut op: KvOp,
    limits: &Limits,
    authorizer: &Authorizer,
    out: &mut BytesMut,
) -> Result<KvPlan, Error> {
    Validator { limits, boundaries: authorizer.range_boundaries(), ordered: 0 }
        .validate(&mut op, 0)?;
    if let Some(consistency) = op.read_consistency() {
        return Ok(KvPlan::Read(Query::kv(op), consistency));
    }
    let encoder = Encoder { authorizes_reads: !authorizer.is_open() };
    let simple_command = encoder.simple_command(&op);
    let level = if let Some(command) = &simple_command {
        check_command(command, authorizer)?;
        encode_command_ref(Origin::NONE, command, out);
        command.level()
    } else {
        encoder.encode(&op, limits, authorizer, out)?
    };
    let room = if op.stores() { SpaceNeed::Needs } else { SpaceNeed::Frees };
    let needs_query = match &op {
        KvOp::Put(put) => put.returns_previous,
        KvOp::Delete(delete) => delete.returns_previous || simple_command.is_none(),
        KvOp::Range(_) | KvOp::Transaction(_) => true,
    };
    Ok(KvPlan::Write { room, level, query: needs_query.then(|| Box::new(KvQuery::new(op))) })
}

/// Checks the client's permissions for `command`, and the state machine's limits.
fn check_command(command: &CommandRef<'_>, authorizer: &Authorizer) -> Result<(), Error> {
    authorizer.check_command(command)?;
    let checked = command.check(Origin::NONE);
    checked.map_err(|error| Error::not_done(ErrorCode::TooLarge, error.to_string()))
}

/// Like [`check_command`], for the operations of a transaction. Returns their feature level.
fn check_transaction(
    operations: &[u8],
    limits: &Limits,
    authorizer: &Authorizer,
) -> Result<u16, Error> {
    // Limit the transaction to the size of the largest value plus the longest key, for which a log
    // entry always has room.
    let bytes_max = limits.value_bytes_max as usize + KEY_BYTES_MAX;
    check_length("transaction", operations.len(), bytes_max)?;
    let command = CommandRef::Transaction { operations };
    check_command(&command, authorizer).map(|()| command.level())
}

/// Checks an operation against the limits, and confines it to the application's keys.
struct Validator<'a> {
    limits: &'a Limits,
    /// The keys that a range must not cross.
    boundaries: &'static [&'static [u8]],
    /// The number of less-than and greater-than comparisons of single values so far.
    ordered: usize,
}

impl Validator<'_> {
    /// Validates `op`, which is nested in `depth` transactions.
    fn validate(&mut self, op: &mut KvOp, depth: u32) -> Result<(), Error> {
        match op {
            KvOp::Range(Range { keys, .. }) | KvOp::Delete(Delete { keys, .. }) => {
                self.confine(keys);
            }
            KvOp::Put(put) => self.validate_put(put)?,
            KvOp::Transaction(_) if depth == TRANSACTION_DEPTH_MAX => {
                let message = format!("transactions are nested more than {depth} deep");
                return Err(Error::not_done(ErrorCode::TooLarge, message));
            }
            KvOp::Transaction(transaction) => {
                let Transaction { conditions, then, otherwise, .. } = &mut **transaction;
                conditions
                    .iter_mut()
                    .try_for_each(|condition| self.validate_condition(condition))?;
                then.iter_mut().chain(otherwise).try_for_each(|op| self.validate(op, depth + 1))?;
            }
        }
        Ok(())
    }

    fn confine(&self, keys: &mut Keys) {
        confine(keys);
        if let Keys::Range(range) = keys {
            hide_reserved_keys(range, self.boundaries);
        }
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
        self.confine(&mut condition.keys);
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
    /// Appends `op` to `out` as a transaction if it passes the checks. Returns its feature level.
    fn encode(
        self,
        op: &KvOp,
        limits: &Limits,
        authorizer: &Authorizer,
        out: &mut BytesMut,
    ) -> Result<u16, Error> {
        let start = out.len();
        let operations =
            encode_transaction(out, self.bytes_max(op), |writer| self.write(op, writer));
        check_transaction(operations, limits, authorizer).inspect_err(|_| {
            // Copy what precedes the rejected command, so that its memory is freed.
            *out = BytesMut::from(&out[..start]);
        })
    }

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

    /// Returns an upper bound on the number of bytes that [`Encoder::write`] appends.
    fn bytes_max(self, op: &KvOp) -> usize {
        const OVERHEAD_BYTES: usize = OPERATION_HEADER_BYTES + COMMAND_ALIGN_BYTES;
        // A single key is encoded as the range from that key to its successor.
        let range = |keys: &Keys| {
            OVERHEAD_BYTES + keys.bytes() * if matches!(keys, Keys::One(_)) { 2 } else { 1 }
        };
        let read = |is_checked: bool, bytes| if is_checked { bytes } else { 0 };
        match op {
            KvOp::Range(it) => read(self.authorizes_reads || it.revision != 0, range(&it.keys)),
            KvOp::Put(it) => {
                let previous = read(it.returns_previous, OVERHEAD_BYTES + 2 * it.key.len());
                previous + OVERHEAD_BYTES + op.payload_bytes()
            }
            KvOp::Delete(it) => read(it.returns_previous, range(&it.keys)) + range(&it.keys),
            KvOp::Transaction(it) => {
                let conditions = it.conditions.iter().map(|it| range(&it.keys) + it.value_bytes());
                let nested = op.nested().map(|op| self.bytes_max(op));
                OPERATION_HEADER_BYTES + conditions.chain(nested).sum::<usize>()
            }
        }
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
                with_bounds(keys, |start, end| {
                    writer.write(&match keys {
                        Keys::One(_) => Operation::Delete { start, end },
                        Keys::Range(_) => Operation::DeleteUnlimited { start, end },
                    });
                });
            }
            KvOp::Transaction(transaction) => {
                let Transaction { conditions, then, otherwise, .. } = &**transaction;
                writer.write_if(
                    |writer| conditions.iter().for_each(|it| write_condition(it, writer)),
                    |writer| then.iter().for_each(|op| self.write(op, writer)),
                    |writer| otherwise.iter().for_each(|op| self.write(op, writer)),
                );
            }
        }
    }

    /// Writes an [`Operation::CheckRead`] for a read that could fail, because the read needs a
    /// permission or names a revision.
    fn write_read(self, keys: &Keys, revision: u64, number: u32, writer: &mut OperationWriter) {
        if self.authorizes_reads || revision != 0 {
            with_bounds(keys, |start, end| {
                writer.write(&Operation::CheckRead { start, end, revision, page: None, number });
            });
        }
    }
}

fn write_condition(condition: &Condition, writer: &mut OperationWriter) {
    let Condition { keys, relation, operand } = condition;
    let relation = *relation;
    with_bounds(keys, |start, end| {
        writer.write(&match (operand, keys) {
            (Operand::Value(value), Keys::One(key)) => {
                Operation::Condition(ConditionRef::Value { key, relation, value })
            }
            (Operand::Value(value), Keys::Range(_)) => {
                Operation::Condition(ConditionRef::Values { start, end, relation, value })
            }
            (&Operand::Number(property, number), _) => Operation::Condition(ConditionRef::Number {
                start,
                end,
                property,
                relation,
                number,
            }),
            (&Operand::Lease(lease), _) => {
                Operation::LeaseCondition { start, end, relation, lease }
            }
        });
    });
}

/// Passes the bounds of [`Keys::to_range`] to `take`. A key of the usual length needs no allocation.
fn with_bounds(keys: &Keys, take: impl FnOnce(&[u8], Option<&[u8]>)) {
    match keys {
        Keys::One(key) => {
            let mut successor = SmallVec::<u8, 256>::from(&key[..]);
            successor.push(0);
            take(key, Some(&successor));
        }
        Keys::Range(KeyRange { start, end }) => take(start, end.as_deref()),
    }
}
