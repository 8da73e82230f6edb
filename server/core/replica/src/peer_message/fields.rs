//! Encodes and decodes the fields that several peer messages share.

use engine::bytes_reader::{Malformed, Reader};
use raft::{LogId, LogIndex, Term};

pub(super) fn log_id(reader: &mut Reader<'_>, what: &'static str) -> Result<LogId, Malformed> {
    Ok(LogId { term: Term(reader.u64(what)?), index: LogIndex(reader.u64(what)?) })
}

pub(super) fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

pub(super) fn put_log_id(out: &mut Vec<u8>, id: LogId) {
    put_u64(out, id.term.0);
    put_u64(out, id.index.0);
}

pub(super) fn put_string(out: &mut Vec<u8>, text: &str) {
    // Truncate at a character boundary, since the length must fit in a u16.
    let mut end = text.len().min(usize::from(u16::MAX));
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    out.extend_from_slice(&u16::try_from(end).unwrap_or(u16::MAX).to_le_bytes());
    out.extend_from_slice(&text.as_bytes()[..end]);
}
