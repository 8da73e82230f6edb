//! Encodes the operations of a transaction.

use bytes::{BufMut, Bytes, BytesMut};
use protocol::{KeyRange, SEQUENTIAL_DIGITS};

use super::{Header, IF, OPERATION_HEADER_BYTES, Operation, Parts, joined};
use crate::log_format::LogKeys;
use engine::bytes_reader::length_u32;

/// Encodes the operations of a native request for a transaction command. Every numbered key ends in
/// zeros, which the leader replaces.
///
/// Requires: the operations are within the protocol's limits.
pub fn encode_operations(operations: &[protocol::Operation]) -> Bytes {
    let mut writer = OperationWriter::default();
    writer.write_request(operations);
    writer.finish()
}

/// Builds the operations of a [transaction command](crate::Command::Transaction), in order.
#[derive(Debug, Default)]
pub struct OperationWriter {
    out: BytesMut,
    /// The position of the next operation in the client's request.
    number: u32,
    /// The size of the reply without the items of its reads, if the reads get page checks.
    reserved_bytes: Option<u32>,
}

impl OperationWriter {
    /// Creates a writer that gives each native read a [`PageCheck`](super::PageCheck), instead of
    /// omitting the read. `reserved_bytes` is the size of the reply without the items of its reads.
    pub fn with_page_checks(reserved_bytes: usize) -> OperationWriter {
        OperationWriter { reserved_bytes: Some(length_u32(reserved_bytes)), ..Self::default() }
    }

    /// Appends the operations that `write` writes to `out`.
    pub(crate) fn append(out: &mut BytesMut, write: impl FnOnce(&mut OperationWriter)) {
        let mut writer = OperationWriter { out: std::mem::take(out), ..Self::default() };
        write(&mut writer);
        *out = writer.out;
    }

    /// Returns the position of the next operation in the client's request, and advances it.
    pub fn next_number(&mut self) -> u32 {
        self.number += 1;
        self.number - 1
    }

    /// Appends an operation.
    ///
    /// Requires: the operation is within the limits, and is not an `if`.
    pub fn write(&mut self, operation: &Operation<'_>) {
        let (header, start) = (Header::of(operation), self.out.len());
        let Parts { key, value, appendix, trailer, .. } = Parts::of(operation);
        self.out.reserve(header.bytes as usize);
        header.write(&mut self.out);
        self.out.put_slice(key);
        self.out.put_slice(value);
        self.out.put_slice(appendix);
        if let Some(trailer) = trailer {
            self.out.put_u64_le(trailer);
        }
        self.out.put_bytes(0, start + header.bytes as usize - self.out.len());
    }

    /// Appends an `if`. The three closures write its conditions, its `then` branch and its `else`
    /// branch.
    pub fn write_if(
        &mut self,
        conditions: impl FnOnce(&mut Self),
        then: impl FnOnce(&mut Self),
        otherwise: impl FnOnce(&mut Self),
    ) {
        let start = self.out.len();
        self.out.put_bytes(0, OPERATION_HEADER_BYTES);
        let arguments =
            [self.write_list(conditions) | self.write_list(then) << 32, self.write_list(otherwise)];
        let header = Header {
            bytes: length_u32(self.out.len() - start),
            kind: IF,
            variant: 0,
            key_bytes: 0,
            value_bytes: 0,
            value_checksum: engine::crc(&[]),
            arguments,
        };
        let (_, mut own) = self.out.split_at_mut(start);
        header.write(&mut own);
    }

    /// Returns the encoded operations.
    pub fn finish(self) -> Bytes {
        self.out.freeze()
    }

    /// Calls `write`, and returns the number of bytes that it appended.
    fn write_list(&mut self, write: impl FnOnce(&mut Self)) -> u64 {
        let start = self.out.len();
        write(self);
        length_u32(self.out.len() - start).into()
    }

    /// Appends the operations of a native request; see [`encode_operations`].
    pub fn write_request(&mut self, operations: &[protocol::Operation]) {
        for operation in operations {
            let number = self.next_number();
            match operation {
                protocol::Operation::If { conditions, then, otherwise } => self.write_if(
                    |writer| {
                        for condition in conditions {
                            writer.write(&Operation::Condition(condition.as_ref()));
                        }
                    },
                    |writer| writer.write_request(then),
                    |writer| writer.write_request(otherwise),
                ),
                protocol::Operation::Require(condition) => {
                    self.write(&Operation::Require { condition: condition.as_ref(), number });
                }
                protocol::Operation::Put { key, value, life } => {
                    self.write(&Operation::Put { key, value, life: *life, number });
                }
                protocol::Operation::Delete(KeyRange { start, end }) => {
                    self.write(&Operation::Delete { start, end: end.as_deref() });
                }
                protocol::Operation::Add { key, amount } => {
                    self.write(&Operation::Add { key, amount: *amount, number });
                }
                protocol::Operation::PutSequential { prefix, value, life } => {
                    self.write(&Operation::PutSequential { prefix, value, life: *life, number });
                }
                protocol::Operation::PutNumbered { prefix, value, life } => {
                    let key = &joined(prefix, &[b'0'; SEQUENTIAL_DIGITS]);
                    self.write(&Operation::Append { key, value, life: *life, number });
                }
                protocol::Operation::Advance { key, token } => {
                    self.write(&Operation::Advance { key, token: *token, number });
                }
                protocol::Operation::LogAppend { log, batch, last } => {
                    self.write_log_append(LogKeys(log), batch, *last, number);
                }
                protocol::Operation::Read(scan) => {
                    if let Some(reserved_bytes) = self.reserved_bytes {
                        self.write_page_check(scan, reserved_bytes, number);
                    }
                }
                _ => unreachable!("the server handles every operation of the protocol"),
            }
        }
    }
}
