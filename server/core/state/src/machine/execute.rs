//! Executes one command: authorization, deduplication, and the effects on keys, history, sessions,
//! locks and change feed consumers.

use std::mem;

use engine::tree::Hint;
use protocol::ImportStep;

use super::purge::{make_room_to_defer, purge_all, purge_for_expiry};
use super::{State, import, tree};
use mutant::Mutant;

use crate::authorizer::Authorizer;
use crate::budget::{ApplyBudget, DEFERRED_DELETE_COST, IncrementalDelete, Progress};
use crate::command::{CommandRef, HistoryPart, LockNames, Origin};
use crate::entry::DecodedCommand;
use crate::history::RevisionMeta;
use crate::import::ImportMarker;
use crate::item::NewValue;
use crate::keys::DeleteSet;
use crate::lease::{Lease, LeaseCommand, LeaseOutcome};
use crate::level::{FIRST_LEVEL, RELEASE_0_2_LEVEL, SCALE_LEVEL};
use crate::lock::{Claim, LockGrant, NotHolder, Release, ReleaseSet, Resolution};
use crate::operation::Operations;
use crate::outcome::{Applied, Outcome, RESOLVED};
use crate::session::{Admission, CachedResponse, Sessions};
use crate::source::EntrySource;
use crate::store::ZnodeHints;
use crate::transaction::{self, Transaction};

/// From `SCALE_LEVEL` on, one command that ends a ZooKeeper session deletes no further znode once
/// it has made this many changes. The number is part of the state format.
const SESSION_END_CHANGES_MAX: u64 = 8_192;

/// Prefetched index positions of a command's keys.
#[derive(Clone, Copy)]
pub(super) struct Hints<'a> {
    pub(super) key: Hint,
    pub(super) znode: &'a ZnodeHints,
}

impl State {
    /// Executes a command. Returns `None` if the work budget for this step of applying the entry
    /// ran out; executing the command again resumes it.
    pub(super) fn execute(
        &mut self,
        decoded: &DecodedCommand<'_>,
        hints: Hints<'_>,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        if decoded.command.is_deduplicated() {
            return self.execute_once(decoded, hints, source, budget);
        }
        let authorizer = self.authorizer();
        let denial = authorizer.sender_denial(decoded).or_else(|| authorizer.denial(decoded));
        if let Some(denial) = denial {
            return Some(Outcome::Forbidden(denial));
        }
        let meta = self.meta(decoded);
        let outcome = match decoded.command {
            CommandRef::Compact { revision, by_leader } => {
                self.compact(None, revision, by_leader, budget)?
            }
            CommandRef::CompactPart { part, revision } => {
                self.compact(Some(part), revision, true, budget)?
            }
            CommandRef::HideHistory { revision } => self.hide_history(revision),
            CommandRef::Expire => self.expire(u64::MAX, meta, budget)?,
            CommandRef::ExpireBatch { keys_max } => self.expire(keys_max, meta, budget)?,
            CommandRef::JumpAhead { number } => self.bump_if_empty(number),
            CommandRef::Import { import, sequence, step, .. } => {
                purge_all(&mut self.store, budget)?;
                self.import(ImportMarker { import, sequence }, step, decoded, source, budget)
            }
            CommandRef::KeepPlace { reader, revision } => {
                self.consumers.commit_offset(reader, revision, self.store.revision)
            }
            CommandRef::SessionOpen { ttl_ms, nonce, label } => {
                self.sessions.open(ttl_ms, nonce, label, decoded.user)
            }
            CommandRef::SessionClose { session } => {
                return self.end_session(session, ReleaseSet::Closed(session), meta, budget);
            }
            CommandRef::SessionExpire { session, generation } => {
                match self.sessions.view(session) {
                    Some(view) if view.generation == generation => {
                        return self.end_session(
                            session,
                            ReleaseSet::Expired(session),
                            meta,
                            budget,
                        );
                    }
                    _ => Outcome::SessionClosed { session, existed: false },
                }
            }
            CommandRef::Lease(command) => {
                Outcome::Lease(self.execute_lease(command, meta, budget)?)
            }
            CommandRef::LockCancel { name, session, sequence } => {
                self.cancel(name, Claim { session, sequence })
            }
            CommandRef::SetMetadata { key, change, .. } => {
                let existed = self.metadata.apply(key, change);
                existed.map_or(Outcome::MetadataFull, |existed| Outcome::MetadataSet { existed })
            }
            CommandRef::LockRevoke { name, token } => self.release(name, None, token),
            CommandRef::Tree { .. } => self.execute_tree(decoded, *hints.znode, source, budget),
            CommandRef::Put { .. }
            | CommandRef::Delete { .. }
            | CommandRef::DeleteRange { .. }
            | CommandRef::CompareAndSet { .. }
            | CommandRef::Transaction { .. }
            | CommandRef::LockAcquire { .. }
            | CommandRef::LockRelease { .. } => {
                unreachable!("deduplicated commands are handled above")
            }
        };
        Some(outcome)
    }

    /// Executes a command at most once, using its session's deduplication window. A partially
    /// executed command has no cached response yet, so the window admits it again when it resumes.
    fn execute_once(
        &mut self,
        decoded: &DecodedCommand<'_>,
        hints: Hints<'_>,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        // Authorize before touching the session's deduplication window, because only the session's
        // owner may read or advance it.
        if let Some(denial) = self.authorizer().sender_denial(decoded) {
            return Some(Outcome::Forbidden(denial));
        }
        let origin = decoded.origin;
        if origin.session == 0 {
            return match self.authorizer().denial(decoded) {
                Some(denial) => Some(Outcome::Forbidden(denial)),
                None => self.perform(decoded, hints.key, source, budget),
            };
        }
        // Decide whether to compare request fingerprints, the hashes that detect reused sequence
        // numbers. The initial format version (`FIRST_LEVEL`) does not store them, so the
        // fingerprint is 0 there.
        let fingerprint = if self.level > FIRST_LEVEL { decoded.fingerprint() } else { 0 };
        let admission = self.sessions.admit(origin, fingerprint, &mut self.withdrawn);
        self.withdraw_evicted(origin.session);
        match admission {
            Admission::Reply(Outcome::SessionUnknown) => {
                let denial = self.authorizer().denial(decoded).map(Outcome::Forbidden);
                Some(denial.unwrap_or(Outcome::SessionUnknown))
            }
            // A retry gets the cached response even if the permission has since been revoked.
            Admission::Reply(outcome) => Some(outcome),
            Admission::Execute => {
                if let Some(denial) = self.authorizer().denial(decoded) {
                    return Some(Outcome::Forbidden(denial));
                }
                let outcome = self.perform(decoded, hints.key, source, budget)?;
                if !matches!(outcome, Outcome::TransactionUndone { why, .. } if why.is_temporary())
                {
                    self.sessions.record(origin, CachedResponse { outcome, fingerprint });
                }
                Some(outcome)
            }
        }
    }

    fn authorizer(&self) -> Authorizer<'_> {
        Authorizer::new(self.level, &self.store, &self.sessions)
    }

    /// Returns the time and user to record for the revision that this command creates.
    fn meta(&self, decoded: &DecodedCommand<'_>) -> RevisionMeta {
        RevisionMeta { ms: self.time_ms, user: decoded.user }
    }

    fn perform(
        &mut self,
        decoded: &DecodedCommand<'_>,
        hint: Hint,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        let (Origin { session, sequence, .. }, meta) = (decoded.origin, self.meta(decoded));
        let new_value = |value| source.new_value(decoded.key_offset, value, decoded.value_checksum);
        let outcome = match decoded.command {
            CommandRef::Put { key, value } => self.put(key, hint, new_value(value), meta),
            CommandRef::Delete { key } => self.delete(key, meta),
            CommandRef::DeleteRange { start, end } => {
                let deleted = self.remove(DeleteSet::Range(start, end), meta, budget)?;
                Outcome::Deleted { revision: self.store.revision, deleted }
            }
            CommandRef::CompareAndSet { key, expect, value } => {
                let swapped = transaction::is_as_expected(&self.store.keys, key, expect, source);
                if swapped {
                    match value {
                        Some(value) => self.put(key, hint, new_value(value), meta),
                        None => self.delete(key, meta),
                    };
                }
                let mod_revision = self.store.keys.mod_revision(key);
                Outcome::CompareAndSet { revision: self.store.revision, swapped, mod_revision }
            }
            CommandRef::Transaction { .. } if decoded.operations().is_log_write() => {
                self.write_logs(decoded.operations(), meta, source, budget)?
            }
            CommandRef::Transaction { .. } => {
                let outcome = self.transact(decoded.operations(), hint, meta, source, budget)?;
                if let Outcome::Appended { position, .. } = outcome {
                    // Positions share the counter of fencing tokens, which every recovery advances.
                    let records = decoded.operations().position_offsets().count() as u64;
                    self.locks.grants = self.locks.grants.max(position + records - 1);
                }
                outcome
            }
            CommandRef::LockAcquire { name: first, others, terms, wait } => {
                let (names, claim) = (LockNames { first, others }, Claim { session, sequence });
                self.locks.acquire(names, claim, terms, wait, self.lock_ms())
            }
            CommandRef::LockRelease { name, token } => self.release(name, Some(session), token),
            CommandRef::Compact { .. }
            | CommandRef::CompactPart { .. }
            | CommandRef::HideHistory { .. }
            | CommandRef::JumpAhead { .. }
            | CommandRef::Import { .. }
            | CommandRef::KeepPlace { .. }
            | CommandRef::Expire
            | CommandRef::ExpireBatch { .. }
            | CommandRef::SessionOpen { .. }
            | CommandRef::SessionClose { .. }
            | CommandRef::SessionExpire { .. }
            | CommandRef::Lease(_)
            | CommandRef::SetMetadata { .. }
            | CommandRef::LockRevoke { .. }
            | CommandRef::Tree { .. }
            | CommandRef::LockCancel { .. } => {
                unreachable!("these commands bypass the deduplication window")
            }
        };
        Some(outcome)
    }

    fn put(&mut self, key: &[u8], hint: Hint, value: NewValue<'_>, meta: RevisionMeta) -> Outcome {
        let mut edit = self.store.edit(meta);
        edit.put(key, hint, value);
        Outcome::Put { revision: edit.finish() }
    }

    fn delete(&mut self, key: &[u8], meta: RevisionMeta) -> Outcome {
        let mut edit = self.store.edit(meta);
        let deleted = u64::from(edit.delete(key));
        Outcome::Deleted { revision: edit.finish(), deleted }
    }

    /// Deletes up to `keys_max` expired keys, and ends all lock delays that are due.
    fn expire(
        &mut self,
        keys_max: u64,
        meta: RevisionMeta,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        self.prepare_release(ReleaseSet::Delayed, budget)?;
        purge_for_expiry(&mut self.store, self.time_ms, keys_max, budget)?;
        let expired = DeleteSet::Expired(self.time_ms);
        let deleted = self.remove_first(expired, keys_max, meta, budget)?;
        self.finish_release(ReleaseSet::Delayed, budget);
        Some(Outcome::Deleted { revision: self.store.revision, deleted })
    }

    /// Deletes a set of keys in one revision and returns their number. Returns `None` if the budget
    /// ran out before the last key.
    fn remove(
        &mut self,
        delete_set: DeleteSet<'_>,
        meta: RevisionMeta,
        budget: &mut ApplyBudget,
    ) -> Option<u64> {
        self.remove_first(delete_set, u64::MAX, meta, budget)
    }

    /// Like [`State::remove`], but deletes only the first `keys_max` keys of the set.
    fn remove_first(
        &mut self,
        delete_set: DeleteSet<'_>,
        keys_max: u64,
        meta: RevisionMeta,
        budget: &mut ApplyBudget,
    ) -> Option<u64> {
        let mut incremental_delete = match self.incremental_delete.take() {
            Some(incremental_delete) => incremental_delete,
            None if budget.covers(self.store.keys.count_delete_set(delete_set).min(keys_max)) => {
                let mut edit = self.store.edit(meta);
                let deleted = edit.delete_first(delete_set, keys_max);
                budget.spend(edit.changes());
                edit.finish();
                return Some(deleted);
            }
            None if keys_max == u64::MAX && self.store.can_defer(delete_set) => {
                make_room_to_defer(&mut self.store, budget)?;
                let mut edit = self.store.edit(meta);
                let deleted = edit.defer_delete(delete_set);
                edit.finish();
                budget.spend(DEFERRED_DELETE_COST);
                return Some(deleted);
            }
            None => Box::new(IncrementalDelete::of(&self.store)),
        };
        incremental_delete.resume(meta, delete_set, keys_max, budget);
        if !incremental_delete.is_done(delete_set, keys_max) {
            if mutant::is(Mutant::DeleteSeenInPart) {
                self.store = incremental_delete.clone().into_store();
            }
            self.incremental_delete = Some(incremental_delete);
            return None;
        }
        let deleted = incremental_delete.deleted();
        let (store, _) = incremental_delete.finish(meta);
        self.replaced_store = Some(Box::new(mem::replace(&mut self.store, store)));
        Some(deleted)
    }

    /// Executes a transaction. Returns `None` if the budget ran out within a large delete.
    fn transact(
        &mut self,
        operations: Operations<'_>,
        hint: Hint,
        meta: RevisionMeta,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        let (locks, sessions, revision) = (&self.locks, &self.sessions, self.store.revision);
        // Search once for the key that the condition and the put of most transactions share.
        let unhinted = if hint == Hint::NONE { operations.first_key() } else { None };
        let hint = unhinted.map_or(hint, |key| self.store.keys.position(key));
        let transaction = Transaction {
            operations,
            level: self.level,
            now_ms: meta.ms,
            locks,
            sessions,
            source,
            hint,
        };
        let paused = self.paused_transaction.take().zip(self.incremental_delete.take());
        let (mut plan, mut copy) = match paused {
            Some(paused) => paused,
            None => match transaction.plan(&self.store, budget) {
                Err(abort) => return Some(abort.outcome(revision)),
                Ok(plan) if plan.fits(budget) => {
                    return Some(transaction.execute(self.store.edit(meta), plan, budget));
                }
                Ok(plan) => {
                    make_room_to_defer(&mut self.store, budget)?;
                    (plan, Box::new(IncrementalDelete::of(&self.store)))
                }
            },
        };
        match copy.edit(meta, |edit| transaction.resume(edit, &mut plan, budget)) {
            Ok(Progress::Part) => {
                (self.paused_transaction, self.incremental_delete) = (Some(plan), Some(copy));
                None
            }
            Ok(Progress::Whole) => {
                let (store, changes) = copy.finish(meta);
                self.replaced_store = Some(Box::new(mem::replace(&mut self.store, store)));
                Some(plan.outcome(self.store.revision, changes > 0))
            }
            Err(abort) => {
                self.replaced_store = Some(Box::new(copy.into_store()));
                Some(abort.outcome(revision))
            }
        }
    }

    /// Executes a transaction that changes logs, unless it repeats one that has been applied.
    #[inline(never)]
    fn write_logs(
        &mut self,
        operations: Operations<'_>,
        meta: RevisionMeta,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        if let Some(position) = transaction::repeated_advance(&self.store, operations) {
            return Some(Outcome::Appended {
                revision: self.store.revision,
                position,
                branches: 0,
            });
        }
        let outcome = self.transact(operations, Hint::NONE, meta, source, budget)?;
        if !matches!(outcome, Outcome::TransactionUndone { .. }) {
            let positions = operations.log_operations().map(|it| it.highest_position());
            self.locks.grants = positions.fold(self.locks.grants, u64::max);
        }
        Some(outcome)
    }

    /// Compacts one `part` of the history, or both. Returns `None` if the budget ran out before the
    /// last ended lease was forgotten.
    fn compact(
        &mut self,
        part: Option<HistoryPart>,
        revision: u64,
        by_leader: bool,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        let newest = self.store.revision;
        if revision > newest + u64::from(by_leader || self.level >= RELEASE_0_2_LEVEL) {
            return Some(Outcome::RevisionAhead { revision: newest });
        }
        let Some(history) = &mut self.store.history else {
            return Some(Outcome::Compacted { revision: newest });
        };
        match part {
            Some(part) => history.compact_part(part, revision, newest),
            None => history.compact(revision, newest),
        }
        let oldest = history.floor();
        let leases_max = budget.left();
        let forgotten =
            self.sessions.leases.forget_ended_before(history.oldest_watchable(), leases_max);
        budget.spend(forgotten);
        (forgotten < leases_max).then_some(Outcome::Compacted { revision: oldest })
    }

    /// Hides the history below `revision` from etcd clients. Fails if `revision` is in the future,
    /// or if an earlier command has hidden at least as much. The leader's own compactions never
    /// cause a failure, because clients cannot know how far those have advanced.
    fn hide_history(&mut self, revision: u64) -> Outcome {
        if let Some(hidden_below) = self.store.hidden_below.filter(|it| revision <= *it) {
            return Outcome::AlreadyHidden { revision: hidden_below };
        }
        if revision > self.store.revision {
            return Outcome::RevisionAhead { revision: self.store.revision };
        }
        self.store.hidden_below = Some(revision);
        Outcome::Compacted { revision: self.store.oldest_visible() }
    }

    fn import(
        &mut self,
        batch: ImportMarker,
        step: ImportStep,
        decoded: &DecodedCommand<'_>,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Outcome {
        if let Some(outcome) = import::refusal(&self.store, self.locks.table.len(), batch, step) {
            return outcome;
        }
        budget.spend(import::apply(&mut self.store, &self.sessions.leases, batch, decoded, source));
        self.forget_ended_leases();
        Outcome::Imported { is_applied: true }
    }

    fn execute_tree(
        &mut self,
        decoded: &DecodedCommand<'_>,
        hints: ZnodeHints,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Outcome {
        let command = decoded.command.to_tree().expect("the entry was validated");
        let (place, meta) = (source.place.plus(decoded.key_offset), self.meta(decoded));
        let State { store, sessions, tree_results: results, .. } = self;
        let tables = tree::Tables { store, sessions, results };
        let outcome = tree::execute(tables, command, place, hints, meta, budget);
        if command.is_import() {
            self.forget_ended_leases();
        }
        outcome
    }

    /// Returns the timestamp to record in locks. It is 0 at the initial format version
    /// (`FIRST_LEVEL`), whose snapshots store no lock times.
    fn lock_ms(&self) -> u64 {
        if self.level > FIRST_LEVEL { self.time_ms } else { 0 }
    }

    /// Releases the grant with this token. With `session: None`, revokes it from whichever session
    /// holds it.
    fn release(&mut self, name: &[u8], session: Option<u64>, token: u64) -> Outcome {
        match self.locks.release(name, session, token, self.lock_ms()) {
            Err(NotHolder) => Outcome::NotHolder,
            Ok((holder, grants)) => {
                self.grant_all(grants);
                session.map_or(Outcome::Revoked { session: holder }, |_| Outcome::Released)
            }
        }
    }

    fn cancel(&mut self, name: &[u8], claim: Claim) -> Outcome {
        let Some(grants) = self.locks.withdraw(name, claim, self.lock_ms()) else {
            return Outcome::Cancelled { existed: false };
        };
        self.sessions.resolve(claim.session, claim.sequence, Outcome::NotAcquired);
        self.push_resolved(claim, Outcome::NotAcquired);
        self.grant_all(grants);
        Outcome::Cancelled { existed: true }
    }

    /// Ends a session: deletes its ephemeral keys in one revision, withdraws its queued acquires
    /// and releases its locks. A ZooKeeper session with many znodes takes several commands.
    fn end_session(
        &mut self,
        session: u64,
        locks: ReleaseSet,
        meta: RevisionMeta,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        let (view, keys) = (self.sessions.view(session), DeleteSet::Session(session));
        let existed = view.is_some();
        if view.is_some_and(|view| view.is_zookeeper()) && self.level >= SCALE_LEVEL {
            let mut edit = self.store.edit(meta);
            edit.delete_until(keys, SESSION_END_CHANGES_MAX);
            budget.spend(edit.changes());
            edit.finish();
            if self.store.keys.count_delete_set(keys) > 0 {
                let generation = self.sessions.begin_closing(session);
                return Some(Outcome::SessionClosing { session, generation });
            }
        }
        if existed {
            self.prepare_release(locks, budget)?;
            self.remove(keys, meta, budget)?;
            self.sessions.end(session);
            let resolved = self.finish_release(locks, budget);
            budget.spend(resolved);
        }
        Some(Outcome::SessionClosed { session, existed })
    }

    /// Releases a set of locks in steps if it exceeds the budget, hidden from readers until
    /// [`State::finish_release`]. Returns `None` if the release needs another step.
    fn prepare_release(&mut self, set: ReleaseSet, budget: &mut ApplyBudget) -> Option<()> {
        let now_ms = self.lock_ms();
        if self.paused_release.is_none() {
            if budget.covers(self.locks.release_cost(set, now_ms, budget.keys_max())) {
                return Some(());
            }
            let copy = self.locks.copy_for_reads();
            let locks = mem::replace(&mut self.locks, copy);
            self.paused_release = Some(Box::new((Release::new(set, now_ms), locks)));
        }
        let State { paused_release, sessions, resolved, .. } = self;
        let (release, locks) = &mut **paused_release.as_mut().expect("the release has begun");
        release.resume(locks, budget, |it| resolve(it, sessions, resolved)).then_some(())
    }

    /// Publishes the release that [`State::prepare_release`] has completed, or runs a small release
    /// at once. Returns the number of waiting acquires that it has resolved in this call.
    fn finish_release(&mut self, set: ReleaseSet, budget: &mut ApplyBudget) -> u64 {
        if let Some(paused) = self.paused_release.take() {
            self.replaced_locks = Some(mem::replace(&mut self.locks, paused.1).table);
            return 0;
        }
        let (now_ms, before) = (self.lock_ms(), self.resolved.len());
        let State { locks, sessions, resolved, .. } = self;
        budget.spend(locks.release_cost(set, now_ms, budget.keys_max()));
        let mut unlimited = ApplyBudget::ALL;
        Release::new(set, now_ms)
            .resume(locks, &mut unlimited, |it| resolve(it, sessions, resolved));
        (resolved.len() - before) as u64
    }

    fn execute_lease(
        &mut self,
        command: LeaseCommand,
        meta: RevisionMeta,
        budget: &mut ApplyBudget,
    ) -> Option<LeaseOutcome> {
        let leases = &mut self.sessions.leases;
        let ending = match command {
            LeaseCommand::Grant { id, ttl_s, remaining_ms } => {
                return Some(self.grant_lease(id, ttl_s, remaining_ms));
            }
            LeaseCommand::Renew { session } => return Some(leases.renew(session, self.time_ms)),
            LeaseCommand::Revoke { id } => leases.session_of(id),
            LeaseCommand::Expire { session, deadline_ms } => {
                let is_due =
                    |lease: Lease| lease.deadline_ms == deadline_ms && deadline_ms <= self.time_ms;
                leases.get(session).is_some_and(is_due).then_some(session)
            }
        };
        let Some(session) = ending else { return Some(LeaseOutcome::NotFound) };
        self.remove(DeleteSet::Session(session), meta, budget)?;
        self.sessions.leases.end(session, self.store.revision);
        self.forget_ended_leases();
        Some(LeaseOutcome::Ended { session, revision: self.store.revision })
    }

    fn grant_lease(&mut self, id: i64, ttl_s: u64, remaining_ms: u64) -> LeaseOutcome {
        let Sessions { leases, opened, .. } = &mut self.sessions;
        if leases.session_of(id).is_some() {
            return LeaseOutcome::Exists;
        }
        *opened += 1;
        let (session, granted_revision) = (*opened, self.store.revision);
        let id = if id == 0 { leases.unused_id(session, self.time_ms) } else { id };
        let lease = Lease { id, ttl_s, deadline_ms: 0, granted_revision, ended_revision: None };
        leases.grant(session, lease, self.time_ms, remaining_ms);
        LeaseOutcome::Granted { id, session }
    }

    /// Forgets the ended leases to which the retained history no longer refers.
    pub(super) fn forget_ended_leases(&mut self) {
        if let Some(history) = &self.store.history {
            self.sessions.leases.forget_ended_before(history.oldest_watchable(), u64::MAX);
        }
    }

    /// Withdraws the waiting lock acquisitions that a client has abandoned. The client abandons
    /// them by advancing its session's deduplication window past their sequence numbers.
    fn withdraw_evicted(&mut self, session: u64) {
        let sequences = mem::take(&mut self.withdrawn);
        if sequences.is_empty() {
            return;
        }
        let claims = || sequences.iter().map(|&sequence| Claim { session, sequence });
        let grants = self.locks.withdraw_all(claims(), self.lock_ms());
        claims().for_each(|claim| self.push_resolved(claim, Outcome::NotAcquired));
        self.grant_all(grants);
    }

    fn grant_all(&mut self, grants: impl IntoIterator<Item = LockGrant>) {
        for grant in grants {
            resolve(Resolution::Granted(grant), &mut self.sessions, &mut self.resolved);
        }
    }

    fn push_resolved(&mut self, claim: Claim, outcome: Outcome) {
        let Claim { session, sequence } = claim;
        self.resolved.push(Applied { session, sequence, position: RESOLVED, outcome });
    }
}

/// Reports the outcome of a waiting acquire, and caches it unless the acquire's session is ending.
fn resolve(resolution: Resolution, sessions: &mut Sessions, resolved: &mut Vec<Applied>) {
    let (Claim { session, sequence }, outcome) = match resolution {
        Resolution::Withdrawn(claim) => (claim, Outcome::SessionEnded),
        Resolution::Granted(LockGrant { claim, token }) => {
            sessions.resolve(claim.session, claim.sequence, Outcome::Granted { token });
            (claim, Outcome::Granted { token })
        }
    };
    resolved.push(Applied { session, sequence, position: RESOLVED, outcome });
}
