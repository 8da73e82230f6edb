//! Lists locks with their holders and waiters.

use bytes::Bytes;
use engine::bytes_reader::length_u32;
use protocol::{
    KeyRange, LOCK_CLAIMS_SHOWN_MAX, LockClaimant, LockHolder, LockStatus, RANGE_PAGE_BYTES_MAX,
    Response,
};
use state::{Claim, Holder, Lock, LockTerms, LockView, State, Waiter};

use super::{Page, View};

/// Page size limit, which only a page's first lock may exceed. A page is small enough to send when
/// memory is short, and takes under a millisecond to build.
const PAGE_BYTES_MAX: usize = 64 << 10;
/// Encoded size of a lock, excluding its name. `CLAIM_BYTES` is the size of one holder or waiter,
/// excluding its label.
const LOCK_BYTES: usize = 24;
const CLAIM_BYTES: usize = 40;

pub(super) fn one(state: &State, name: &[u8]) -> Response {
    let holder = |lock: LockView| LockHolder { session: lock.session, token: lock.token };
    Response::LockState {
        revision: state.revision(),
        holder: state.lock(name).map(holder),
        waiters: length_u32(state.lock_waiters(name)),
    }
}

pub(super) fn page(view: &View<'_>, range: &KeyRange, limit: u32) -> Response {
    let (mut page, mut locks, mut more) = (Page::new(limit), Vec::new(), false);
    page.reserve(RANGE_PAGE_BYTES_MAX - PAGE_BYTES_MAX);
    for (name, lock) in view.state.locks(&range.start) {
        if range.end.as_ref().is_some_and(|end| name >= &end[..]) {
            break;
        }
        let status = status_of(view.state, name, lock);
        let claim_bytes = status.claims.iter().map(|claim| CLAIM_BYTES + claim.label.len());
        if !page.try_add(LOCK_BYTES + name.len() + claim_bytes.sum::<usize>()) {
            more = true;
            break;
        }
        locks.push(status);
    }
    Response::Locks { now_ms: view.now_ms, locks, more }
}

fn status_of(state: &State, name: &[u8], lock: &Lock) -> LockStatus {
    let claimant = |claim: Claim, token, terms: LockTerms, since_ms| {
        let Claim { session, sequence } = claim;
        let label = state.session(session).map_or(&[][..], |session| session.label);
        let label = Bytes::copy_from_slice(label);
        LockClaimant { session, sequence, label, token, mode: terms.mode, since_ms }
    };
    let holders = lock.holders.iter().take(LOCK_CLAIMS_SHOWN_MAX);
    let holders = holders.map(|holder| {
        let Holder { claim, token, terms, since_ms } = *holder;
        claimant(claim, token, terms, since_ms)
    });
    let waiters = lock.queue().waiters.iter().take(LOCK_CLAIMS_SHOWN_MAX);
    let waiters = waiters.map(|waiter| {
        let Waiter { claim, terms, since_ms, .. } = *waiter;
        claimant(claim, 0, terms, since_ms)
    });
    LockStatus {
        name: Bytes::copy_from_slice(name),
        closed_until_ms: lock.queue().closed_until_ms,
        holders: length_u32(lock.holders.len()),
        waiters: length_u32(lock.queue().waiters.len()),
        claims: holders.chain(waiters).collect(),
    }
}
