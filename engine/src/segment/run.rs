//! Consecutive entries that an appending thread has copied and checksummed, so that the thread that
//! builds their frame only numbers and places them.
//!
//! Invariant: a run is written in one frame, so a crash keeps all of its entries or none.

use crate::codec::crc;
use crate::format::RECORD_ENTRY;
use crate::segment::row::{Row, record_bytes};
use crate::types::Position;

/// The length and the checksum that precede each payload in memory.
const PREFIX_BYTES: usize = 8;

/// At least one entry of one term. The entries have the kind 0, and their locations are not
/// tracked.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    first: Position,
    count: usize,
    /// The size of the records in a frame.
    body_bytes: usize,
    entries: Vec<u8>,
}

impl Run {
    /// Copies `payloads`. The entries get their positions from [`Run::place_at`].
    ///
    /// Requires: there is a payload, and one frame can hold all of them.
    pub(crate) fn new(payloads: &[impl AsRef<[u8]>]) -> Run {
        assert!(!payloads.is_empty());
        let bytes = payloads.iter().map(|it| PREFIX_BYTES + it.as_ref().len()).sum();
        let (mut entries, mut body_bytes) = (Vec::with_capacity(bytes), 0);
        for payload in payloads.iter().map(AsRef::as_ref) {
            let length = u32::try_from(payload.len()).expect("the payload fits a frame");
            entries.extend_from_slice(&length.to_le_bytes());
            entries.extend_from_slice(&crc(payload).to_le_bytes());
            entries.extend_from_slice(payload);
            body_bytes += record_bytes(payload.len());
        }
        Run { first: Position::default(), count: payloads.len(), body_bytes, entries }
    }

    pub(crate) fn place_at(&mut self, first: Position) {
        self.first = first;
    }

    pub(crate) fn first(&self) -> Position {
        self.first
    }

    pub(crate) fn last(&self) -> Position {
        Position { index: self.first.index + self.count as u64 - 1, ..self.first }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn body_bytes(&self) -> usize {
        self.body_bytes
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.entries.len() - self.count * PREFIX_BYTES
    }

    /// Removes the entries after `last`.
    ///
    /// Requires: the first entry remains.
    pub(crate) fn truncate_after(&mut self, last: u64) {
        assert!(self.first.index <= last);
        let (mut count, mut body_bytes, mut end) = (0, 0, 0);
        for Row { payload, .. } in self.rows().take_while(|row| row.at.index <= last) {
            count += 1;
            body_bytes += record_bytes(payload.len());
            end += PREFIX_BYTES + payload.len();
        }
        self.entries.truncate(end);
        (self.count, self.body_bytes) = (count, body_bytes);
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        let (mut rest, term) = (self.entries.as_slice(), self.first.term);
        (self.first.index..).map_while(move |index| {
            let (length, after) = rest.split_first_chunk()?;
            let (checksum, after) = after.split_first_chunk()?;
            let payload;
            (payload, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
            let (at, checksum) = (Position { index, term }, Some(u32::from_le_bytes(*checksum)));
            Some(Row { kind: RECORD_ENTRY, entry_kind: 0, at, payload, checksum })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::frame::Staged;
    use crate::types::Entry;

    fn encoded(records: &[Staged]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for record in records {
            record.for_each_row(|row| {
                let mut stored = vec![0xff; record_bytes(row.payload.len())];
                let (head, payload) = stored.split_first_chunk_mut().unwrap();
                row.encode_into(head, payload);
                bytes.extend(stored);
            });
        }
        assert_eq!(bytes.len(), records.iter().map(Staged::body_bytes).sum());
        bytes
    }

    #[test]
    fn run_is_encoded_like_its_entries_after_every_truncation() {
        let payloads = [0, 1, 16, 0, 4_097].map(|bytes| vec![7_u8; bytes]);
        let entry = |(index, payload): (u64, &Vec<u8>)| {
            Staged::Entry(Entry { index, term: 3, kind: 0, payload: payload.clone().into() })
        };
        let entries: Vec<Staged> = (1..).zip(&payloads).map(entry).collect();
        let mut run = Run::new(&payloads);
        run.place_at(Position { index: 1, term: 3 });
        for count in (1..=payloads.len()).rev() {
            assert_eq!((run.count(), run.last().index), (count, count as u64));
            assert_eq!(run.payload_bytes(), payloads[..count].iter().map(Vec::len).sum());
            assert_eq!(encoded(&[Staged::Run(run.clone())]), encoded(&entries[..count]));
            run.truncate_after((count as u64 - 1).max(1));
        }
    }
}
