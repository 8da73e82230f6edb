//! Encodes the packets that a client receives.

use std::slice::Iter;

use bytes::{BufMut, BytesMut};
use znode::codes::{Code, op};
use znode::jute::{put_acl, put_buffer, put_length, put_packet, put_stat, put_string};
use znode::{EventKind, Failure, Found, Names, Results, Scheme, Write, Written, sequence_suffix};

use crate::request::Writes;

/// The xid of a watch event.
const EVENT_XID: i32 = -1;
/// The connection state in a watch event.
const SYNC_CONNECTED: i32 = 3;

/// The zxid of an event whose change is not known: -1.
pub(crate) const NO_ZXID: u64 = u64::MAX;

/// The reply to the first packet. A session of 0 tells the client that its session has expired.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectResponse {
    pub(crate) timeout_ms: u64,
    pub(crate) session: u64,
    pub(crate) password: u128,
    /// `None` if the client's request lacked the corresponding field.
    pub(crate) is_read_only: Option<bool>,
}

/// The request that a reply answers, and the zxid that it reports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) xid: i32,
    pub(crate) opcode: i32,
    pub(crate) zxid: u64,
}

impl ConnectResponse {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_packet(out, |out| {
            out.put_i32(0);
            out.put_i32(self.timeout_ms.try_into().unwrap_or(i32::MAX));
            out.put_u64(self.session);
            put_length(out, size_of::<u128>());
            out.put_u128(self.password);
            out.extend(self.is_read_only.map(u8::from));
        });
    }
}

impl Header {
    /// Appends a reply without a body.
    pub(crate) fn put_code(self, code: Code, out: &mut BytesMut) {
        self.put(code, out, |_| {});
    }

    /// Appends a reply whose body is one buffer.
    pub(crate) fn put_bytes(self, code: Code, bytes: Option<&[u8]>, out: &mut BytesMut) {
        self.put(code, out, |out| put_buffer(out, bytes));
    }

    pub(crate) fn put_user_names(self, names: &[(Scheme, String)], out: &mut BytesMut) {
        self.put(Code::Ok, out, |out| {
            put_length(out, names.len());
            for (scheme, name) in names {
                put_string(out, scheme.name().as_bytes());
                put_string(out, name.as_bytes());
            }
        });
    }

    pub(crate) fn put_found(self, found: &Found, out: &mut BytesMut) {
        self.put(Code::Ok, out, |out| put_found(self.opcode, found, out));
    }

    pub(crate) fn put_written(
        self,
        writes: &Writes,
        results: &Result<Results, Failure>,
        out: &mut BytesMut,
    ) {
        match results {
            _ if self.opcode == op::MULTI => {
                self.put(Code::Ok, out, |out| put_multi(writes, results, out));
            }
            Ok(results) => self.put(Code::Ok, out, |out| {
                put_written(self.opcode, &writes.operations[0], &mut results.iter(), out);
            }),
            Err(failure) => self.put_code(failure.error.into(), out),
        }
    }

    /// Appends the reply to a write that a quota has rejected. Without `operation`, a `multi` fails
    /// at its first operation that stores data.
    pub(crate) fn put_quota_exceeded(
        self,
        writes: &Writes,
        operation: Option<u32>,
        out: &mut BytesMut,
    ) {
        if self.opcode != op::MULTI {
            return self.put_code(Code::QuotaExceeded, out);
        }
        let storing = || (0..).zip(&*writes.operations).find(|(_, it)| it.stores());
        let operation = operation.or_else(|| storing().map(|(position, _)| position));
        self.put(Code::Ok, out, |out| {
            put_failed_operations(writes, operation.unwrap_or(0), Code::QuotaExceeded, out);
            put_multi_end(out);
        });
    }

    fn put(self, code: Code, out: &mut BytesMut, body: impl FnOnce(&mut BytesMut)) {
        put_packet(out, |out| {
            out.put_i32(self.xid);
            out.put_u64(self.zxid);
            out.put_i32(code as i32);
            body(out);
        });
    }
}

pub(crate) fn put_event(zxid: u64, kind: EventKind, path: &[u8], out: &mut BytesMut) {
    Header { xid: EVENT_XID, opcode: 0, zxid }.put(Code::Ok, out, |out| {
        out.put_i32(kind as i32);
        out.put_i32(SYNC_CONNECTED);
        put_string(out, path);
    });
}

fn put_found(opcode: i32, found: &Found, out: &mut BytesMut) {
    match found {
        Found::Done if opcode == op::ADD_WATCH => out.put_i32(Code::Ok as i32),
        Found::Done | Found::Missed(_) => {}
        Found::Stat(stat) => put_stat(out, stat),
        Found::Data(data, stat) => {
            put_buffer(out, data.as_deref());
            put_stat(out, stat);
        }
        Found::Children(names, stat) => {
            put_names(names, out);
            if opcode == op::GET_CHILDREN2 {
                put_stat(out, stat);
            }
        }
        Found::Acl(acl, stat) => {
            put_acl(out, acl);
            put_stat(out, stat);
        }
        Found::Count(count) => out.put_i32((*count).try_into().unwrap_or(i32::MAX)),
        Found::Paths(paths) => put_names(paths, out),
        Found::Multi(results) => {
            // Growth by doubling would touch up to four times the memory of a large reply.
            out.reserve(results.iter().map(estimated_bytes).sum());
            for result in results {
                match result {
                    Ok(found) => {
                        let is_data = matches!(found, Found::Data(..));
                        let opcode = if is_data { op::GET_DATA } else { op::GET_CHILDREN };
                        put_operation_header(opcode, Code::Ok, out);
                        put_found(opcode, found, out);
                    }
                    Err(error) => put_operation_error((*error).into(), out),
                }
            }
            put_multi_end(out);
        }
    }
}

fn put_names(names: &Names, out: &mut BytesMut) {
    put_length(out, names.count());
    names.iter().for_each(|name| put_string(out, name));
}

/// Appends the result of one write. Takes its metadata from `results`, if the write has any.
fn put_written(opcode: i32, write: &Write, results: &mut Iter<'_, Written>, out: &mut BytesMut) {
    if !write.has_result() {
        return;
    }
    let Written { stat, sequence } = results.next().expect("a successful write has its result");
    if let Write::Create { path, .. } = write {
        let suffix = sequence.map(sequence_suffix);
        let suffix = suffix.as_slice().as_flattened();
        put_length(out, path.len() + suffix.len());
        out.put_slice(path);
        out.put_slice(suffix);
    }
    if opcode != op::CREATE {
        put_stat(out, stat);
    }
}

fn put_multi(writes: &Writes, results: &Result<Results, Failure>, out: &mut BytesMut) {
    match results {
        Ok(results) => {
            let mut results = results.iter();
            for (opcode, write) in writes.result_types.iter().zip(&*writes.operations) {
                put_operation_header(*opcode, Code::Ok, out);
                put_written(*opcode, write, &mut results, out);
            }
        }
        Err(Failure { operation, error }) => {
            let is_rejected = *error == znode::Error::Rejected;
            let failed = if is_rejected { writes.rejection } else { (*error).into() };
            put_failed_operations(writes, *operation, failed, out);
        }
    }
    put_multi_end(out);
}

/// Appends the results of a `multi` whose `operation` has `failed`.
fn put_failed_operations(writes: &Writes, operation: u32, failed: Code, out: &mut BytesMut) {
    for position in (0..).take(writes.result_types.len()) {
        let code = match operation.cmp(&position) {
            std::cmp::Ordering::Greater => Code::Ok,
            std::cmp::Ordering::Equal => failed,
            std::cmp::Ordering::Less => Code::RuntimeInconsistency,
        };
        put_operation_error(code, out);
    }
}

/// Returns the size of one result of a multi-read, without any names of children.
fn estimated_bytes(result: &Result<Found, znode::Error>) -> usize {
    /// Covers the header, the length, the stat and the end of the reply.
    const FIXED_BYTES: usize = 96;
    FIXED_BYTES + if let Ok(Found::Data(Some(data), _)) = result { data.len() } else { 0 }
}

fn put_operation_header(opcode: i32, code: Code, out: &mut BytesMut) {
    out.put_i32(opcode);
    out.put_u8(0);
    out.put_i32(code as i32);
}

fn put_operation_error(code: Code, out: &mut BytesMut) {
    put_operation_header(op::ERROR, code, out);
    out.put_i32(code as i32);
}

fn put_multi_end(out: &mut BytesMut) {
    out.put_i32(-1);
    out.put_u8(1);
    out.put_i32(-1);
}
