//! Decodes and validates locks from untrusted records.
#![deny(clippy::indexing_slicing)]

use engine::tree::Key;
use protocol::LockMode;
use smallvec::SmallVec;

use super::COUNTER_MAX;
use super::items::LENGTH_MISMATCH;
use crate::command::{KEY_BYTES_MAX, LockTerms};
use crate::lock::{Claim, Holder, Lock, Locks, Queue, Waiter};
use crate::session::Sessions;
use crate::snapshot::records::{CLAIM_BYTES, Framing, Problem, V2_WAITER_BYTES};
use engine::bytes_reader::Cursor;

/// The part of a lock record that precedes its holders and waiters.
struct Header<'a> {
    holder: Option<Holder>,
    queue: Queue,
    name: &'a [u8],
    holders: usize,
    waiters: usize,
}

pub(super) fn decode_lock(framing: Framing, record: &[u8]) -> Result<(Key, Lock), Problem> {
    let mut reader = Cursor::new(record);
    let header = match framing {
        Framing::Unprefixed => read_v2_header(&mut reader),
        Framing::Prefixed | Framing::Packed => read_header(&mut reader),
    };
    let Header { holder, mut queue, name, holders, waiters } = header.ok_or(LENGTH_MISMATCH)?;
    if name.is_empty() || name.len() > KEY_BYTES_MAX {
        return Err("its name is empty or too long");
    }
    if queue.next_ticket > COUNTER_MAX || queue.closed_until_ms > COUNTER_MAX {
        return Err("its queue counter or the end of its lock delay is out of range");
    }
    let waiter_bytes = if framing == Framing::Unprefixed { V2_WAITER_BYTES } else { CLAIM_BYTES };
    let claims = holders.checked_mul(CLAIM_BYTES).zip(waiters.checked_mul(waiter_bytes));
    if claims.and_then(|(holders, waiters)| holders.checked_add(waiters))
        != Some(reader.remaining())
    {
        return Err(LENGTH_MISMATCH);
    }
    let mut held = SmallVec::from_iter(holder);
    for _ in 0..holders {
        let (claim, token, terms, since_ms) =
            read_claim(&mut reader, framing).ok_or(LENGTH_MISMATCH)?;
        held.push(Holder { claim, token, terms, since_ms });
    }
    let mut ticket_min = 0;
    for _ in 0..waiters {
        let (claim, ticket, terms, since_ms) =
            read_claim(&mut reader, framing).ok_or(LENGTH_MISMATCH)?;
        if ticket < ticket_min || ticket >= queue.next_ticket {
            return Err("its queue is out of order");
        }
        ticket_min = ticket + 1;
        queue.waiters.push_back(Waiter { claim, ticket, terms, since_ms });
    }
    Ok((Key::new(name), Lock::new(held, queue)))
}

fn read_header<'a>(reader: &mut Cursor<'a>) -> Option<Header<'a>> {
    let name_bytes = reader.u32()? as usize;
    let (holders, waiters) = (reader.u32()? as usize, reader.u32()? as usize);
    let (next_ticket, closed_until_ms) = (reader.u64()?, reader.u64()?);
    let queue = Queue { closed_until_ms, next_ticket, ..Queue::default() };
    Some(Header { holder: None, queue, name: reader.take(name_bytes)?, holders, waiters })
}

/// Reads a version 2 lock header, which includes the lock's only holder.
fn read_v2_header<'a>(reader: &mut Cursor<'a>) -> Option<Header<'a>> {
    let (name_bytes, waiters) = (reader.u32()? as usize, reader.u32()? as usize);
    let claim = Claim { session: reader.u64()?, sequence: reader.u64()? };
    let holder = Holder { claim, token: reader.u64()?, terms: LockTerms::PLAIN, since_ms: 0 };
    let queue = Queue { next_ticket: reader.u64()?, ..Queue::default() };
    Some(Header {
        holder: Some(holder),
        queue,
        name: reader.take(name_bytes)?,
        holders: 0,
        waiters,
    })
}

/// Reads one lock holder or waiter. Returns, in order: the request's ID, the fencing token or the
/// number that orders the waiter in the queue, the lock mode and delay, and the time of the grant
/// or of queueing.
fn read_claim(reader: &mut Cursor<'_>, framing: Framing) -> Option<(Claim, u64, LockTerms, u64)> {
    let claim = Claim { session: reader.u64()?, sequence: reader.u64()? };
    let number = reader.u64()?;
    if framing == Framing::Unprefixed {
        return Some((claim, number, LockTerms::PLAIN, 0));
    }
    Some((claim, number, LockTerms::from_word(reader.u64()?), reader.u64()?))
}

/// Validates a restored lock. Every holder must have a live session and a token that was granted.
/// Every waiter must be recorded as `Queued` in its session. The lock must be in use, its modes
/// must be compatible, and no acquire may appear twice. A multi-lock acquire must have the same
/// status in all of its locks.
pub(super) fn check_claims(lock: &Lock, locks: &Locks, sessions: &Sessions) -> Result<(), Problem> {
    if lock.is_idle() {
        return Err("it has no holder and no waiter");
    }
    let mut claims = Vec::new();
    for Holder { claim, token, terms, .. } in &lock.holders {
        if *token == 0 || *token > locks.grants {
            return Err("its token was never granted");
        }
        if sessions.view(claim.session).is_none() {
            return Err("its holder's session does not exist");
        }
        claims.push((*claim, *token, *terms));
    }
    for Waiter { claim, terms, .. } in &lock.queue().waiters {
        if !sessions.is_queued(claim.session, claim.sequence) {
            return Err("a waiter is not recorded in its session");
        }
        claims.push((*claim, 0, *terms));
    }
    let in_order = lock.holders.is_sorted_by(|holder, next| holder.token < next.token);
    let modes = || lock.holders.iter().map(|holder| holder.terms.mode);
    let may_hold = |mode| match mode {
        LockMode::Exclusive => lock.holders.len() == 1,
        LockMode::Shared => modes().all(|other| other == mode),
        LockMode::Limited(most) => lock.holders.len() <= most as usize,
    };
    if !in_order || !modes().all(may_hold) {
        return Err("its holders are out of order or have conflicting modes");
    }
    let first = claims.first().map(|(.., terms)| terms.mode);
    let agree = |terms: &LockTerms| {
        terms.is_valid() && first.is_none_or(|first| first.agrees_with(terms.mode))
    };
    if !claims.iter().all(|(.., terms)| agree(terms)) {
        return Err("its holders and waiters have invalid or conflicting modes");
    }
    // A multi-lock request may also appear in a lock that was restored earlier. It must have the
    // same token in both.
    let elsewhere = |(claim, token, _): &(Claim, u64, LockTerms)| {
        locks.token_of(*claim).is_none_or(|known| known == *token)
    };
    if !claims.iter().all(elsewhere) {
        return Err("a multi-lock request has a different token or state on another lock");
    }
    claims.sort_unstable_by_key(|(claim, ..)| *claim);
    if claims.windows(2).any(|pair| matches!(pair, [(a, ..), (b, ..)] if a == b)) {
        return Err("it lists the same acquire request twice");
    }
    Ok(())
}
