//! Decides which commands a leader admits while a member's memory is full or disk space is low.
//!
//! Such a *shortage* is a full quota on all keys. Sessions, leases and locks still get a *headroom*
//! beyond what the state used when this leader detected the shortage.
//!
//! | The command | Result |
//! | --- | --- |
//! | Does not grow the state | Admitted |
//! | Opens a session, grants a lease or acquires a lock | Admitted within the headroom |
//! | Adds only [lock keys](state::Growth) | Admitted within half of the headroom |
//! | Overwrites with no more bytes, but takes more memory | Admitted within a quarter of it |
//! | Fits only if unapplied writes fail | Retryable error |
//! | Any other | `ResourceExhausted` |
//!
//! A client gets only a [share](super::shares) of the headroom.
//!
//! No command is decoded while there is no shortage.

use engine::disk::Disk;
use protocol::{Error, ErrorCode};
use raft::{LogIndex, RoleKind, Term};
use state::mutant::{self, Mutant};
use state::{Amount, CommandRef, Growth, KeyClass, KeyGrowth, QuotaCharge, State, open_command};
use support::condition::Description;
use support::readiness_probe;

use super::ledger::{Fit, Ledger, UNPROPOSED, Usage};
use super::shares::{Claimant, Shares};
use crate::context::Context;
use crate::input::Outbox;
use crate::memory::{MemoryBudget, size};
use crate::peer_message::SpaceNeed;
use crate::shortage::{disk_condition, resource_name};
use crate::space::refuses_growth;
use crate::timing::RETRY_AFTER_MS;

/// The headroom on a full disk is this fraction (1/N) of a log file, which is small against the
/// log files that a node reserves.
const DISK_HEADROOM_DIVISOR: u64 = 16;

/// The usage of a quota that admits no growth.
const FULL: Usage = Usage { used: Amount::ZERO, limit: Amount::ZERO, freed: Amount::ZERO };

/// Admission control on a leader that has a shortage.
#[derive(Default)]
pub(crate) struct CapacityGuard {
    /// The shortages that this node has detected as the leader of `term`.
    shortages: Vec<Shortage>,
    term: Term,
    /// The unapplied writes that the shortages have admitted.
    keys: Ledger,
    /// What the unapplied commands take of the headroom, in bytes.
    claims: Ledger,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Resource {
    Memory,
    Disk,
}

struct Shortage {
    resource: Resource,
    /// Where the headroom begins: the usage once the writes before the shortage are applied.
    base_bytes: u64,
    headroom_bytes: u64,
    /// An entry at or after the writes that preceded the shortage; `None` once it is applied.
    unchecked_upto: Option<LogIndex>,
    shares: Shares,
}

/// What a command takes of the headroom.
#[derive(Clone, Copy)]
struct Claim {
    bytes: u64,
    /// The command may fill this fraction (1/N) of the headroom.
    divisor: u64,
    takes_disk: bool,
}

enum Refusal {
    Undecided,
    /// The command adds plain keys.
    Grows,
    /// The command does not fit in this part of the headroom of a resource.
    NoHeadroom(Resource, u64),
    /// The client has used its share of this part of the headroom of a resource.
    NoShare(Resource, u64),
}

impl CapacityGuard {
    /// Returns the error for an encoded command, or admits it. `is_disk_full` is cluster-wide. A
    /// command without a `claimant` is limited only by the whole headroom.
    ///
    /// Requires: this node leads.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        (memory, is_disk_full): (&MemoryBudget, bool),
        command: &[u8],
        (need, claimant): (SpaceNeed, Option<Claimant>),
    ) -> Option<Error> {
        if !is_disk_full && !memory.is_any_member_full() || need == SpaceNeed::Frees {
            return None;
        }
        self.check(cx, memory, is_disk_full, command, claimant)
    }

    /// Releases the reservations of applied writes, and forgets the shortages that have ended. Must
    /// run in each turn, after its commands have been proposed.
    pub(crate) fn step(&mut self, cx: &Context<'_, impl Disk, impl Outbox>, memory: &MemoryBudget) {
        if self.shortages.is_empty() {
            return;
        }
        self.forget_ended(cx, memory, refuses_growth(cx.raft, cx.engine));
        let state = cx.state.read();
        let (last_index, applied) = (cx.raft.last_index(), LogIndex(state.applied_index()));
        self.keys.settle(last_index, applied);
        self.claims.settle(last_index, applied);
        for shortage in &mut self.shortages {
            if let Some(upto) = shortage.unchecked_upto {
                shortage.base_bytes = shortage.resource.used_bytes(&state);
                shortage.unchecked_upto = Some(upto.min(last_index)).filter(|it| *it > applied);
            }
        }
    }

    #[inline(never)]
    fn check(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        memory: &MemoryBudget,
        is_disk_full: bool,
        command: &[u8],
        claimant: Option<Claimant>,
    ) -> Option<Error> {
        self.forget_ended(cx, memory, is_disk_full);
        let state = cx.state.read();
        for (resource, headroom_bytes) in [
            (Resource::Disk, cx.engine.meta().slot_bytes / DISK_HEADROOM_DIVISOR),
            (Resource::Memory, memory.headroom_bytes()),
        ] {
            let is_known = self.shortages.iter().any(|it| it.resource == resource);
            if resource.is_short(memory, is_disk_full) && !is_known {
                let (base_bytes, unchecked_upto) = (resource.used_bytes(&state), Some(UNPROPOSED));
                self.shortages.push(Shortage {
                    resource,
                    base_bytes,
                    headroom_bytes,
                    unchecked_upto,
                    shares: Shares::default(),
                });
            }
        }
        let first = self.shortages.first()?.resource;
        let weighed = match state.estimate_growth(command) {
            Growth::None => Ok(()),
            Growth::Sessions(bytes) if !is_readiness_probe(command) => {
                self.claim(&state, Claim { bytes, divisor: 1, takes_disk: true }, claimant)
            }
            Growth::Keys(growth) => self.weigh_keys(&state, &growth, claimant),
            Growth::Sessions(_) | Growth::Unknown => Err(Refusal::Grows),
        };
        let describe = |resource| match resource {
            Resource::Memory => memory.describe_shortage(),
            Resource::Disk => describe_disk_shortage(cx),
        };
        let message = match weighed.err()? {
            Refusal::Undecided => return Some(undecided(first)),
            Refusal::Grows => describe(first),
            Refusal::NoHeadroom(resource, bytes) => format!(
                "{}; the headroom of {} for this kind of write is used up too",
                describe(resource),
                size(bytes)
            ),
            Refusal::NoShare(resource, bytes) => format!(
                "{}; this client has used its share of the headroom of {} for this kind of write",
                describe(resource),
                size(bytes)
            ),
        };
        Some(Error::not_done(ErrorCode::ResourceExhausted, message))
    }

    fn forget_ended(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        memory: &MemoryBudget,
        is_disk_full: bool,
    ) {
        let leads = cx.raft.role() == RoleKind::Leader && cx.raft.term() == self.term;
        self.shortages.retain(|it| leads && it.resource.is_short(memory, is_disk_full));
        if self.shortages.is_empty() {
            *self = CapacityGuard { term: cx.raft.term(), ..CapacityGuard::default() };
        }
    }

    /// Admits a write of keys, and reserves its growth.
    fn weigh_keys(
        &mut self,
        state: &State,
        growth: &KeyGrowth<'_>,
        claimant: Option<Claimant>,
    ) -> Result<(), Refusal> {
        let fit = |class| self.keys.fit(FULL, &growth.charge(class), || growth.net(class));
        let mut class = KeyClass::All;
        let (mut verdict, mut claim) =
            (fit(class), Claim { bytes: growth.enlarged_bytes(), divisor: 4, takes_disk: false });
        if !matches!(verdict, Fit::Fits { .. })
            && let Some(bytes) = growth.lock_key_bytes()
        {
            class = KeyClass::Plain;
            verdict = fit(class);
            claim = Claim { bytes: claim.bytes + bytes, divisor: 2, takes_disk: true };
        }
        let is_swap = match verdict {
            Fit::Fits { is_swap } => is_swap,
            Fit::Undecided => return Err(Refusal::Undecided),
            Fit::Exceeds(_) => return Err(Refusal::Grows),
        };
        self.claim(state, claim, claimant)?;
        self.keys.reserve(&growth.charge(class), Amount::ZERO, is_swap);
        Ok(())
    }

    /// Reserves a part of the headroom of every shortage.
    fn claim(
        &mut self,
        state: &State,
        claim: Claim,
        claimant: Option<Claimant>,
    ) -> Result<(), Refusal> {
        if claim.bytes == 0 {
            return Ok(());
        }
        let amount = |bytes: u64| Amount { keys: 0, bytes: bytes.cast_signed() };
        let growth = amount(claim.bytes);
        let charge = QuotaCharge { quota: 0, growth, size: growth };
        let is_claimed = |it: &&mut Shortage| it.resource != Resource::Disk || claim.takes_disk;
        for shortage in self.shortages.iter_mut().filter(is_claimed) {
            let Shortage { resource, base_bytes, headroom_bytes, .. } = *shortage;
            let part_bytes = headroom_bytes / claim.divisor;
            let (used, limit) = (resource.used_bytes(state), base_bytes + part_bytes);
            let usage = Usage { used: amount(used), limit: amount(limit), freed: Amount::ZERO };
            match self.claims.fit(usage, &charge, || growth) {
                Fit::Fits { .. } => {}
                Fit::Undecided => return Err(Refusal::Undecided),
                Fit::Exceeds(_) => return Err(Refusal::NoHeadroom(resource, part_bytes)),
            }
            let unapplied = self.claims.reserved().bytes;
            let used = used.saturating_add_signed(unapplied);
            shortage.shares.observe(used.saturating_sub(base_bytes));
            let free = limit.saturating_sub(used + claim.bytes);
            if claimant.is_some_and(|it| !shortage.shares.allows(it, claim.bytes, free)) {
                return Err(Refusal::NoShare(resource, part_bytes));
            }
        }
        if let Some(claimant) = claimant {
            let claimed = self.shortages.iter_mut().filter(is_claimed);
            claimed.for_each(|shortage| shortage.shares.charge(claimant, claim.bytes));
        }
        self.claims.reserve(&charge, Amount::ZERO, false);
        Ok(())
    }
}

impl Resource {
    fn is_short(self, memory: &MemoryBudget, is_disk_full: bool) -> bool {
        match self {
            Resource::Memory => {
                memory.is_any_member_full() && !mutant::is(Mutant::MemoryLimitIgnored)
            }
            Resource::Disk => is_disk_full,
        }
    }

    /// Returns about how much of the resource the state uses, without its history.
    fn used_bytes(self, state: &State) -> u64 {
        let memory = state.memory_bytes();
        match self {
            Resource::Memory => memory.keys + memory.other,
            Resource::Disk => state.current_bytes() + memory.other,
        }
    }
}

/// Whether the command is the test write of `holdfast status --ready`, which must be rejected
/// whenever new data is.
fn is_readiness_probe(command: &[u8]) -> bool {
    let probe = readiness_probe::SESSION_LABEL.as_bytes();
    open_command(command).is_ok_and(
        |it| matches!(it.command, CommandRef::SessionOpen { label, .. } if label == probe),
    )
}

fn describe_disk_shortage(cx: &Context<'_, impl Disk, impl Outbox>) -> String {
    if cx.engine.has_space_to_grow() {
        return format!(
            "no disk space for new data on a majority of the nodes, with {} of keys and values; \
             `holdfast status` names the full nodes; free space, trim logs or delete keys",
            size(cx.state.read().current_bytes())
        );
    }
    let status = cx.engine.status();
    let checkpoints: u64 = cx.engine.checkpoints().iter().map(|info| info.body_bytes).sum();
    let bytes =
        status.slots as u64 * cx.engine.meta().slot_bytes + checkpoints + status.spare_bytes;
    let Description { cause, remedy, .. } = disk_condition(cx.engine.health()).describe();
    let resource = resource_name(cx.engine.health());
    format!(
        "no {resource} for new data on the leader: {cause}, and its {} log files and its \
         checkpoints use {}; {remedy}",
        status.slots,
        size(bytes)
    )
}

fn undecided(resource: Resource) -> Error {
    let resource = match resource {
        Resource::Memory => "memory",
        Resource::Disk => "disk",
    };
    let message = format!(
        "the {resource} is full, and the write fits only if earlier ones fail; retry later"
    );
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(RETRY_AFTER_MS)
}
