//! Checks the commit order given by revisions against real time, across all keys, in O(n log n).
//!
//! Every write request has its own revision. A read-only operation is ordered right after the write
//! whose revision it observed. Strict serializability requires this order to be consistent with
//! real time across keys.

use super::wgl::Action;
use crate::history::Record;

/// An operation's position in the order given by response revisions. An operation that only reads
/// sorts after the write whose revision it observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) revision: u64,
    is_observer: bool,
}

impl Position {
    /// The position of an operation that performed `action` at `revision`.
    pub(super) fn new(revision: u64, action: Action) -> Position {
        Position { revision, is_observer: matches!(action, Action::Read(_) | Action::ReadOther(_)) }
    }
}

/// A successful operation with its position in the revision order.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim<'a> {
    pub(super) record: &'a Record,
    pub(super) position: Position,
    pub(super) call: u64,
    pub(super) ret: u64,
}

/// Two operations that contradict the revision order, and the reason.
#[derive(Debug)]
pub(super) struct Contradiction<'a> {
    pub(super) reason: &'static str,
    pub(super) first: &'a Record,
    pub(super) second: &'a Record,
}

/// Finds two operations that contradict the revision order, if any.
pub(super) fn check<'a>(claims: &[Claim<'a>]) -> Option<Contradiction<'a>> {
    two_writes_at_one_revision(claims).or_else(|| order_against_real_time(claims))
}

fn two_writes_at_one_revision<'a>(claims: &[Claim<'a>]) -> Option<Contradiction<'a>> {
    let mut writes: Vec<&Claim<'a>> =
        claims.iter().filter(|claim| !claim.position.is_observer).collect();
    writes.sort_by_key(|claim| (claim.position, claim.call, &claim.record.key));
    let pair =
        writes.array_windows().find(|[a, b]| a.position == b.position && !is_one_request(a, b));
    pair.map(|[a, b]| Contradiction {
        reason: "two writes have the same revision",
        first: a.record,
        second: b.record,
    })
}

/// Whether two writes belong to one multi-key request. Such writes have the same call time. If they
/// write the same key, they must also come from the same client.
fn is_one_request(a: &Claim<'_>, b: &Claim<'_>) -> bool {
    a.call == b.call && (a.record.key != b.record.key || a.record.client == b.record.client)
}

/// Checks the revision order against real time: if A returned before B was called, B must not be
/// ordered before A. Scans calls in time order and tracks the highest position returned so far.
fn order_against_real_time<'a>(claims: &[Claim<'a>]) -> Option<Contradiction<'a>> {
    let mut by_call: Vec<&Claim<'a>> = claims.iter().collect();
    let mut by_return = by_call.clone();
    by_call.sort_by_key(|claim| claim.call);
    by_return.sort_by_key(|claim| claim.ret);
    let mut returned = by_return.into_iter().peekable();
    let mut highest: Option<&Claim<'a>> = None;
    for claim in by_call {
        while let Some(earlier) = returned.next_if(|earlier| earlier.ret < claim.call) {
            if highest.is_none_or(|highest| highest.position < earlier.position) {
                highest = Some(earlier);
            }
        }
        if let Some(earlier) = highest.filter(|earlier| earlier.position > claim.position) {
            return Some(Contradiction {
                reason: "the second write started after the first returned, but has the lower revision",
                first: earlier.record,
                second: claim.record,
            });
        }
    }
    None
}
