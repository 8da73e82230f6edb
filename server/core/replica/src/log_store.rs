//! Converts between the Raft core's types and the storage engine's: writes to appends, and
//! recovered entries to Raft state.

use engine::format::TERM_UNKNOWN;
use engine::{Append, Entry, HardState, Position};
use raft::{
    Batch, Discarded, Kind, LogId, LogIndex, Membership, NodeId, RecoveryId, SnapshotMeta, Stored,
    Term, Write,
};
use thiserror::Error;

/// The stored kind of membership entries. Pass it as [`engine::Options::marked_kind`] so that
/// recovery returns them.
pub const MEMBERSHIP_KIND: u8 = 3;

/// A stored entry has a kind that this release does not know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("stored entry {index} has the unknown kind {kind}; was it written by a newer version?")]
pub struct UnknownKind {
    /// Index of the entry.
    pub index: u64,
    /// The stored kind code.
    pub kind: u8,
}

/// The code under which an entry kind is stored and sent.
pub fn kind_code(kind: Kind) -> u8 {
    match kind {
        Kind::Normal => 1,
        Kind::Noop => 2,
        Kind::Membership => MEMBERSHIP_KIND,
        Kind::Barrier => 4,
    }
}

/// The entry kind for a stored or received code.
pub fn kind_of(code: u8) -> Option<Kind> {
    match code {
        1 => Some(Kind::Normal),
        2 => Some(Kind::Noop),
        MEMBERSHIP_KIND => Some(Kind::Membership),
        4 => Some(Kind::Barrier),
        _ => None,
    }
}

/// Converts a Raft write to an engine append. Truncation is implicit: an entry at or below the last
/// index replaces that entry and all later ones.
pub fn append_of(write: Write) -> Append {
    if let (Some(from), Some(first)) = (write.truncate_from, write.batches.first()) {
        assert_eq!(first.first(), from);
    }
    Append {
        write: write.number.0,
        hard_state: write
            .hard_state
            .map(|state| HardState { term: state.term.0, vote: state.vote.map_or(0, |id| id.0) }),
        reset: write.reset.map(|meta| position_of(meta.last)),
        repairs: entries_of(&write.repairs),
        entries: entries_of(&write.batches),
    }
}

fn entries_of(batches: &[Batch]) -> Vec<Entry> {
    let mut entries = Vec::with_capacity(batches.iter().map(Batch::len).sum());
    for batch in batches {
        let (term, kind) = (batch.term().0, kind_code(batch.kind()));
        for (index, payload) in batch.entries() {
            entries.push(Entry { index: index.0, term, kind, payload });
        }
    }
    entries
}

/// Converts entries read from the log to Raft batches.
pub fn batches_of(entries: Vec<Entry>) -> Result<Vec<Batch>, UnknownKind> {
    entries
        .into_iter()
        .map(|entry| {
            let kind = kind_of(entry.kind);
            let kind = kind.ok_or(UnknownKind { index: entry.index, kind: entry.kind })?;
            Ok(Batch::new(Term(entry.term), LogIndex(entry.index), kind, &[entry.payload]))
        })
        .collect()
}

/// Converts a Raft log ID to an engine position.
pub fn position_of(id: LogId) -> Position {
    Position { index: id.index.0, term: id.term.0 }
}

/// Converts an engine position to a Raft log ID.
pub fn log_id_of(position: Position) -> LogId {
    LogId { term: Term(position.term), index: LogIndex(position.index) }
}

/// The recovered log is not valid Raft state.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum StoredError {
    /// A membership entry cannot be decoded.
    #[error(
        "stored entry {index} contains no valid membership; was it written by a newer version?"
    )]
    Membership {
        /// Index of the entry.
        index: u64,
    },
    /// The terms of corrupt entries cannot be inferred.
    #[error(
        "entries {first} to {last} are corrupt and span a term change, so their terms are unknown"
    )]
    UnknownTerms {
        /// Index of the first corrupt entry.
        first: u64,
        /// Index of the last corrupt entry.
        last: u64,
    },
}

/// Builds the Raft core's initial state from the recovered log.
pub fn stored_of(
    recovered: &engine::Recovered,
    snapshot: SnapshotMeta,
    doubt: Option<RecoveryId>,
    discarded: Option<Discarded>,
) -> Result<Stored, StoredError> {
    let hard_state = raft::HardState {
        term: Term(recovered.hard_state.term),
        vote: Some(recovered.hard_state.vote).filter(|vote| *vote != 0).map(NodeId),
    };
    let membership = |entry: &Entry| {
        let membership = Membership::decode(&entry.payload);
        let membership = membership.ok_or(StoredError::Membership { index: entry.index })?;
        Ok((LogIndex(entry.index), membership))
    };
    let faulty = recovered.faulty.iter().map(|range| (LogIndex(range.first), LogIndex(range.last)));
    Ok(Stored {
        hard_state,
        applied: snapshot.last.index,
        snapshot,
        log_start: log_id_of(recovered.log_start),
        terms: known_terms(recovered)?,
        last_index: LogIndex(recovered.last.index),
        memberships: recovered.marked.iter().map(membership).collect::<Result<_, _>>()?,
        faulty: faulty.collect(),
        doubt,
        discarded,
    })
}

/// Returns each term in the recovered log with its first index.
///
/// The term of a corrupt entry is inferred from its intact neighbours. If both have the same term,
/// the corrupt entry has it too, because terms never decrease along a log.
fn known_terms(recovered: &engine::Recovered) -> Result<Vec<(Term, LogIndex)>, StoredError> {
    let mut known: Vec<(Term, LogIndex)> = Vec::new();
    let mut before = recovered.log_start.term;
    let mut unknown = None;
    for &(term, first) in &recovered.terms {
        if term == TERM_UNKNOWN {
            unknown = Some(first);
            continue;
        }
        let from = unknown.take();
        if let Some(from) = from.filter(|_| term != before) {
            return Err(StoredError::UnknownTerms { first: from, last: first - 1 });
        }
        if term != before || known.is_empty() {
            known.push((Term(term), LogIndex(from.unwrap_or(first))));
        }
        before = term;
    }
    Ok(known)
}
