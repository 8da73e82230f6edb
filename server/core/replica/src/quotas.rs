//! Enforces quotas on the leader, before a command enters the log.
//!
//! The state knows the usage as of the applied index. The leader adds what it has admitted since:
//! the growth of each unapplied write and, if space has been freed meanwhile, as much of that space
//! as those writes could take again. Their sum is the *bound*, which the usage cannot exceed
//! whichever of the writes take effect.
//!
//! | The write | Result |
//! | --- | --- |
//! | Does not grow the usage | Admitted |
//! | Fits on top of the bound | Admitted |
//! | Does not fit on top of the applied usage | Rejected with the quota error |
//! | Fits only if unapplied writes fail, or once deleted keys are purged | Retryable error |
//! | Grows a usage that is still being counted | Retryable error |
//! | Follows entries that this leader did not check against the quota | Retryable error |
//!
//! A write that is not admitted may still fail, or take a smaller branch, when it is applied. The
//! leader then checks only what it would execute on the applied state. If that fits, and no
//! unapplied command can change that course, the write is admitted unchanged and gets its ordinary
//! result. If an unapplied command can, the write gets the retryable error.
//!
//! Full memory and a low disk act as a quota on all keys; see [`capacity`].

use std::collections::BTreeMap;

use engine::disk::Disk;
use protocol::{Error, ErrorCode, Quota, QuotaScope, QuotaStatus};
use raft::{LogIndex, Micros, RoleKind, Term};
use state::mutant::{self, Mutant};
use state::{
    Amount, Command, QuotaCharge, QuotaCharges, QuotaEstimate, QuotaUse, State, UnappliedWrites,
};

pub(crate) use self::capacity::CapacityGuard;
use self::ledger::{Fit, Ledger, UNPROPOSED, Usage, fits};
pub(crate) use self::shares::Claimant;
use crate::context::Context;
use crate::input::Outbox;
use crate::timing::RETRY_AFTER_MS;

mod capacity;
mod ledger;
mod shares;

/// How long the leader keeps recording the keys of all commands after a write has needed them.
const TRACKING_US: u64 = 10_000_000;

/// How long a rejection counts as a condition of the cluster.
const EXCEEDED_FOR_US: u64 = 60_000_000;

/// Counts the usage of quotas on every node, and checks writes against them on the leader.
#[derive(Default)]
pub(crate) struct QuotaGuard {
    /// The quotas as of the last step, by ID.
    known: BTreeMap<u64, Known>,
    /// The unapplied writes under each quota that has any, by ID.
    ledgers: BTreeMap<u64, Ledger>,
    /// The term in which this node has admitted the writes in `ledgers`.
    term: Option<Term>,
    is_counting: bool,
    /// What the unapplied commands may change, while writes at a full quota depend on that.
    tracker: Option<Tracker>,
    /// Whether a command has been admitted since the last step.
    has_admitted: bool,
    /// When this node last rejected a write with the quota error.
    exceeded_at: Option<Micros>,
}

struct Tracker {
    writes: UnappliedWrites,
    /// An entry at or after the commands of the older generation of `writes`.
    older_upto: LogIndex,
    needed_at: Micros,
}

/// A write that fits, with its charges and the quotas under which it is a swap.
struct Admission {
    charges: QuotaCharges,
    swaps: Vec<usize>,
}

struct Known {
    quota: Quota,
    /// The last entry that may hold a write that this leader has not checked against the quota.
    unchecked_upto: LogIndex,
    /// The number of writes that this node has rejected with the quota error.
    rejections: u64,
}

/// Why a write is not admitted, with the position of the quota.
#[derive(Clone, Copy)]
enum Refusal {
    Undecided(usize),
    /// The write would add this amount, which does not fit.
    Exceeds(usize, Amount),
}

impl QuotaGuard {
    /// Whether the next step has keys to count.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_counting
    }

    /// Returns the error for an encoded command, or admits it and reserves its growth.
    ///
    /// Requires: this node leads, and proposes an admitted command before the next step.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        command: &[u8],
    ) -> Option<Error> {
        if self.known.is_empty() {
            return None;
        }
        self.observe_term(cx);
        let error = self.check(&cx.state.read(), command, cx.raft.last_index(), cx.now).err()?;
        if error.is_quota_exceeded() {
            self.exceeded_at = Some(cx.now);
        }
        Some(error)
    }

    /// Whether this node has recently rejected a write with the quota error.
    pub(crate) fn is_exceeded(&self, now: Micros) -> bool {
        self.exceeded_at.is_some_and(|at| now.since(at) < EXCEEDED_FOR_US)
    }

    /// Records a command that the leader itself proposes before the next step.
    pub(crate) fn observe_own(&mut self, command: &Command) {
        self.has_admitted = true;
        if let Some(tracker) = &mut self.tracker {
            tracker.writes.record(&command.to_ref());
        }
    }

    /// Counts up to `keys_max` keys, and releases the reservations of applied writes. Must run in
    /// each turn, after its commands have been proposed and before its replies are sent.
    pub(crate) fn step(&mut self, cx: &Context<'_, impl Disk, impl Outbox>, keys_max: u64) {
        let (has_work, applied) = {
            let state = cx.state.read();
            (state.has_uncounted_quotas() && !state.is_quarantined(), state.applied_index())
        };
        self.is_counting =
            has_work && self.count(&mut cx.state.write(), keys_max, cx.raft.last_index());
        self.has_admitted = false;
        if self.known.is_empty() {
            self.tracker = None;
            if !self.ledgers.is_empty() {
                self.ledgers.clear();
            }
            return;
        }
        self.observe_term(cx);
        self.tracker.take_if(|tracker| cx.now > tracker.needed_at.plus(TRACKING_US));
        if let Some(tracker) = &mut self.tracker {
            tracker.settle(cx.raft.last_index(), LogIndex(applied));
        }
        self.ledgers.retain(|_, ledger| ledger.settle(cx.raft.last_index(), LogIndex(applied)));
    }

    /// Returns each quota with its usage, and the number of writes that this node has rejected.
    pub(crate) fn report(&self, state: &State) -> Vec<(QuotaStatus, u64)> {
        let rejections = |id| self.known.get(&id).map_or(0, |known| known.rejections);
        state.quotas().map(|quota| (quota.to_status(), rejections(quota.id))).collect()
    }

    /// Returns whether keys remain to be counted.
    fn count(&mut self, state: &mut State, keys_max: u64, last_index: LogIndex) -> bool {
        if state.count_quotas(keys_max) {
            let mut former = std::mem::take(&mut self.known);
            for QuotaUse { quota, id, .. } in state.quotas() {
                let former = former.remove(&id);
                let rejections = former.as_ref().map_or(0, |known| known.rejections);
                let changed =
                    || Known { quota: quota.clone(), unchecked_upto: last_index, rejections };
                self.known
                    .insert(id, former.filter(|it| it.quota == *quota).unwrap_or_else(changed));
            }
        }
        state.has_uncounted_quotas()
    }

    /// Starts again when this node gains or loses leadership. A new leader has no reservations for
    /// the entries that it inherits.
    fn observe_term(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) {
        let term = (cx.raft.role() == RoleKind::Leader).then(|| cx.raft.term());
        if std::mem::replace(&mut self.term, term) != term {
            self.ledgers.clear();
            self.tracker = None;
            self.known.values_mut().for_each(|known| known.unchecked_upto = cx.raft.last_index());
        }
    }

    fn check(
        &mut self,
        state: &State,
        command: &[u8],
        last_index: LogIndex,
        now: Micros,
    ) -> Result<(), Error> {
        let Some(largest) = state.estimate_quotas(command, None) else { return Ok(()) };
        let refusal = match self.decide_all(state, &largest) {
            Ok(admission) => {
                self.accept(state, command, &admission);
                return Ok(());
            }
            Err(refusal) => refusal,
        };
        let none = UnappliedWrites::default();
        let Some(likely) = state.estimate_quotas(command, Some(&none)) else { return Ok(()) };
        if let Err(refusal) = self.decide_all(state, &likely) {
            return Err(self.refuse(state, &likely, refusal));
        }
        let is_idle = !self.has_admitted && last_index.0 <= state.applied_index();
        let tracker = self.tracker.get_or_insert_with(|| Tracker::new(is_idle));
        tracker.needed_at = now;
        let writes = self.tracker.as_ref().map(|tracker| &tracker.writes);
        let writes =
            if mutant::is(Mutant::ForecastIgnoresUnapplied) { Some(&none) } else { writes };
        let certain = state.estimate_quotas(command, writes);
        let admitted =
            certain.and_then(|it| Some((self.decide_all(state, &it).ok()?, it.may_write())));
        let Some((admission, may_write)) = admitted else {
            let (Refusal::Undecided(quota) | Refusal::Exceeds(quota, _)) = refusal;
            return Err(undecided(&state.quota(quota)));
        };
        // Rivals for one key must not make each other wait, so a failing write leaves no trace.
        if may_write {
            self.accept(state, command, &admission);
        }
        Ok(())
    }

    /// Checks a write against all its quotas.
    fn decide_all(
        &self,
        state: &State,
        estimate: &QuotaEstimate<'_>,
    ) -> Result<Admission, Refusal> {
        let mut admission = Admission { charges: estimate.charges(), swaps: Vec::new() };
        // A restore must not fail on data that exceeded its quota in the source cluster.
        if !admission.charges.is_empty() && state.is_restoring() {
            admission.charges.clear();
        }
        let (mut net_charges, mut undecided) = (None::<QuotaCharges>, None);
        for charge in &admission.charges {
            let net_growth = || {
                let net = net_charges.get_or_insert_with(|| estimate.net_charges());
                let position = net.binary_search_by_key(&charge.quota, |it| it.quota);
                position.map_or(charge.growth, |position| net[position].growth)
            };
            match self.decide(state, &state.quota(charge.quota), charge, net_growth) {
                Ok(is_swap) => admission.swaps.extend(is_swap.then_some(charge.quota)),
                Err(refusal @ Refusal::Undecided(_)) => undecided = Some(refusal),
                Err(refusal @ Refusal::Exceeds(..)) => return Err(refusal),
            }
        }
        undecided.map_or(Ok(admission), Err)
    }

    /// Reserves the growth of an admitted command.
    fn accept(&mut self, state: &State, command: &[u8], Admission { charges, swaps }: &Admission) {
        self.has_admitted = true;
        if let Some(tracker) = &mut self.tracker {
            tracker.writes.record_encoded(command);
        }
        for charge in charges.iter().filter(|_| !mutant::is(Mutant::QuotaIgnoresUnapplied)) {
            let (quota, is_swap) = (state.quota(charge.quota), swaps.contains(&charge.quota));
            self.ledgers.entry(quota.id).or_default().reserve(charge, quota.freed, is_swap);
        }
    }

    /// Counts a refusal, and returns its error.
    fn refuse(&mut self, state: &State, estimate: &QuotaEstimate<'_>, refusal: Refusal) -> Error {
        let (quota, growth) = match refusal {
            Refusal::Undecided(quota) => return undecided(&state.quota(quota)),
            Refusal::Exceeds(quota, growth) => (state.quota(quota), growth),
        };
        self.known.entry(quota.id).and_modify(|known| known.rejections += 1);
        let operation = estimate.first_excess(|charge| {
            let quota = state.quota(charge.quota);
            !fits(charge.growth, quota.used, quota.limit())
        });
        operation.into_iter().fold(exceeded(&quota, growth), Error::with_exceeding_operation)
    }

    /// Checks a write against one quota. Returns whether it is admitted as a swap.
    fn decide(
        &self,
        state: &State,
        quota: &QuotaUse<'_>,
        charge: &QuotaCharge,
        net_growth: impl FnOnce() -> Amount,
    ) -> Result<bool, Refusal> {
        let undecided = Refusal::Undecided(charge.quota);
        let is_checked = |known: &Known| known.unchecked_upto.0 <= state.applied_index();
        if !self.known.get(&quota.id).is_some_and(is_checked) {
            return Err(undecided);
        }
        let empty = Ledger::default();
        let (ledger, limit) = (self.ledgers.get(&quota.id).unwrap_or(&empty), quota.limit());
        if quota.is_counting {
            let growth = ledger.growth_of(charge);
            // Only the absence of growth is certain to fit.
            let is_free = |growth: i64, limit: i64| growth == 0 || limit == i64::MAX;
            let is_free = is_free(growth.keys, limit.keys) && is_free(growth.bytes, limit.bytes);
            return if is_free { Ok(false) } else { Err(undecided) };
        }
        match ledger.fit(Usage { used: quota.used, limit, freed: quota.freed }, charge, net_growth)
        {
            Fit::Fits { is_swap } => Ok(is_swap),
            Fit::Exceeds(net) if !state.has_unpurged_usage(quota) => {
                Err(Refusal::Exceeds(charge.quota, net))
            }
            Fit::Exceeds(_) | Fit::Undecided => Err(undecided),
        }
    }
}

impl Tracker {
    /// Starts to record commands. Unless the leader `is_idle`, it has unapplied ones already.
    fn new(is_idle: bool) -> Tracker {
        let writes = if is_idle { UnappliedWrites::default() } else { UnappliedWrites::unknown() };
        Tracker { writes, older_upto: UNPROPOSED, needed_at: Micros(0) }
    }

    /// Forgets the generations that are applied. All commands are proposed, up to `last_index`.
    fn settle(&mut self, last_index: LogIndex, applied: LogIndex) {
        self.older_upto = self.older_upto.min(last_index);
        for _ in 0..2 {
            if self.older_upto <= applied {
                self.writes.rotate();
                self.older_upto = last_index;
            }
        }
    }
}

fn undecided(quota: &QuotaUse<'_>) -> Error {
    let scope = &quota.quota.scope;
    let message = format!("the usage of the quota on {scope} is not known yet; retry later");
    Error::not_done(ErrorCode::TooManyRequests, message).with_retry_after_ms(RETRY_AFTER_MS)
}

fn exceeded(quota: &QuotaUse<'_>, growth: Amount) -> Error {
    let (scope, used, limit) = (&quota.quota.scope, quota.used, quota.limit());
    let (unit, used, limit, growth) = if fits(Amount { bytes: 0, ..growth }, used, limit) {
        ("bytes", used.bytes, limit.bytes, growth.bytes)
    } else {
        let unit = if let QuotaScope::Znode(_) = scope { "znodes" } else { "keys" };
        (unit, used.keys, limit.keys, growth.keys)
    };
    Error::quota_exceeded(format_args!(
        "{scope} uses {used} of {limit} {unit}, and the write would add {growth}"
    ))
}
