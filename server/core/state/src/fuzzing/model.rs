//! A reference model of the state machine, as simple as possible: vectors and linear searches,
//! without window arithmetic, hashes or views.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protocol::{Condition, Expiry, Property};

use super::harness::resolved;
use crate::{
    AbortReason, Applied, Command, ConditionRef, Expect, ImportMarker, LeaseCommand, LeaseOutcome,
    LocatedOperation, Operation, Operations, Origin, Outcome, SESSION_TTL_MS_MAX,
    SESSION_TTL_MS_MIN, SESSION_WINDOW,
};

use self::locks::{Grants, ModelLocks};

mod append;
mod import;
pub mod locks;
mod metadata;

/// A revision and all keys at that revision.
pub type Step = (u64, BTreeMap<Bytes, ModelItem>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ModelItem {
    pub value: Bytes,
    pub create_revision: u64,
    pub mod_revision: u64,
    pub version: u64,
    pub end: Expiry,
}

#[derive(Clone)]
struct ModelSession {
    id: u64,
    generation: u64,
    ttl_ms: u64,
    nonce: u128,
    lowest: u64,
    answers: Vec<Answer>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ModelLease {
    pub id: i64,
    pub ttl_s: u64,
    pub deadline_ms: u64,
}

#[derive(Clone)]
struct Answer {
    sequence: u64,
    outcome: Outcome,
    /// The original command, for detecting a reused sequence number. `None` if history was not yet
    /// enabled when the command ran.
    command: Option<Command>,
}

#[derive(Clone)]
pub struct Model {
    pub revision: u64,
    /// The leader's time in the most recently applied entry, in milliseconds.
    pub time_ms: u64,
    pub keys: BTreeMap<Bytes, ModelItem>,
    pub locks: ModelLocks,
    /// The oldest readable revision; `None` until history is enabled.
    pub floor: Option<u64>,
    /// The revision below which the history is hidden from etcd clients.
    pub hidden_below: Option<u64>,
    /// The first revision whose changes are retained.
    kept_from: u64,
    /// A copy of all keys at each revision since history began, including compacted revisions.
    pub past: BTreeMap<u64, BTreeMap<Bytes, ModelItem>>,
    /// Every delete as (revision, key), including keys that the same revision created.
    removed: BTreeSet<(u64, Bytes)>,
    /// The model's state (revision and keys) at each step of the latest entry: before the entry,
    /// and after each command.
    pub steps: Vec<Step>,
    sessions: Vec<ModelSession>,
    opened: u64,
    /// The session number of each live lease, by lease ID.
    pub leases: BTreeMap<i64, u64>,
    /// Every lease that was ever granted, by session number.
    pub granted: BTreeMap<u64, ModelLease>,
    /// The offset of each consumer.
    pub consumers: BTreeMap<Bytes, u64>,
    pub metadata: BTreeMap<crate::MetadataKey, Bytes>,
    resolved: Vec<Applied>,
}

impl Model {
    pub(super) fn new() -> Model {
        Model {
            revision: 1,
            time_ms: 0,
            keys: BTreeMap::new(),
            locks: ModelLocks::default(),
            floor: None,
            hidden_below: None,
            kept_from: 0,
            past: BTreeMap::new(),
            removed: BTreeSet::new(),
            steps: Vec::new(),
            sessions: Vec::new(),
            opened: 0,
            leases: BTreeMap::new(),
            granted: BTreeMap::new(),
            consumers: BTreeMap::new(),
            metadata: BTreeMap::new(),
            resolved: Vec::new(),
        }
    }

    pub fn apply(&mut self, commands: &[(Origin, Command)]) -> Vec<Applied> {
        let mut out = Vec::new();
        self.steps = vec![(self.revision, self.keys.clone())];
        for (position, (origin, command)) in (0..).zip(commands) {
            let outcome = self.execute(*origin, command);
            self.steps.push((self.revision, self.keys.clone()));
            let Origin { session, sequence, .. } = *origin;
            out.push(Applied { session, sequence, position, outcome });
            out.append(&mut self.resolved);
            if self.floor.is_some() {
                self.past.insert(self.revision, self.keys.clone());
            }
        }
        out
    }

    /// Enables history, as raising the cluster's feature level does.
    pub fn begin_history(&mut self) {
        if self.floor.is_none() {
            self.floor = Some(self.revision);
            self.kept_from = if self.revision == 1 { 1 } else { self.revision + 1 };
            self.past.insert(self.revision, self.keys.clone());
        }
    }

    /// Returns the item of a key at a past or current revision.
    pub fn get_at(&self, key: &Bytes, revision: u64) -> Option<&ModelItem> {
        self.past.get(&revision)?.get(key)
    }

    /// Returns the readable versions of a key, newest first, with `None` for a delete.
    pub fn versions(&self, key: &Bytes) -> Vec<(u64, Option<&ModelItem>)> {
        let mut versions = Vec::new();
        let floor = self.floor.unwrap_or(self.revision);
        for revision in (floor..=self.revision).rev() {
            match self.get_at(key, revision) {
                Some(item) if item.mod_revision == revision || revision == floor => {
                    versions.push((item.mod_revision, Some(item)));
                }
                None if self.removed.contains(&(revision, key.clone()))
                    && revision >= self.kept_from =>
                {
                    versions.push((revision, None));
                }
                _ => {}
            }
        }
        versions
    }

    pub fn sessions(&self) -> Vec<(u64, u64, u64)> {
        self.sessions.iter().map(|s| (s.id, s.generation, s.ttl_ms)).collect()
    }

    fn hide_history(&mut self, revision: u64) -> Outcome {
        match self.hidden_below {
            Some(hidden) if hidden >= revision => Outcome::AlreadyHidden { revision: hidden },
            _ if revision > self.revision => Outcome::RevisionAhead { revision: self.revision },
            _ => {
                self.hidden_below = Some(revision);
                Outcome::Compacted { revision: self.floor.unwrap_or(0).max(revision) }
            }
        }
    }

    fn execute(&mut self, origin: Origin, command: &Command) -> Outcome {
        match command {
            Command::Compact { revision, by_leader }
                if *revision > self.revision + u64::from(*by_leader) =>
            {
                return Outcome::RevisionAhead { revision: self.revision };
            }
            Command::Compact { revision, .. } => {
                self.floor = self.floor.map(|floor| floor.max(*revision.min(&self.revision)));
                self.kept_from = self.kept_from.max(*revision);
                return Outcome::Compacted { revision: self.floor.unwrap_or(self.revision) };
            }
            Command::HideHistory { revision } => return self.hide_history(*revision),
            Command::Expire => return self.expire(u64::MAX),
            Command::ExpireBatch { keys_max } => return self.expire(*keys_max),
            Command::Import { import, sequence, step, changes } => {
                return self.import(
                    ImportMarker { import: *import, sequence: *sequence },
                    *step,
                    changes,
                );
            }
            Command::JumpAhead { number } => {
                if let Some(refusal) = self.not_empty() {
                    return refusal;
                }
                for counter in [&mut self.revision, &mut self.locks.grants, &mut self.opened] {
                    *counter = *number.max(counter);
                }
                self.floor = self.floor.map(|_| self.revision);
                self.kept_from = self.revision + 1;
                return Outcome::JumpedAhead { revision: self.revision };
            }
            Command::KeepPlace { revision, .. } if *revision > self.revision => {
                return Outcome::RevisionAhead { revision: self.revision };
            }
            Command::KeepPlace { reader, revision } => {
                self.consumers.insert(reader.clone(), *revision);
                self.consumers.retain(|_, revision| *revision > 0);
                return Outcome::PlaceKept;
            }
            Command::SetMetadata { key, change, .. } => {
                return metadata::apply(&mut self.metadata, *key, change);
            }
            Command::SessionOpen { ttl_ms, nonce, .. } => return self.open(*ttl_ms, *nonce),
            Command::Lease(command) => return Outcome::Lease(self.execute_lease(*command)),
            Command::SessionClose { session } => return self.end(*session, None),
            Command::SessionExpire { session, generation } => {
                let alive = self.sessions().iter().any(|s| (s.0, s.1) == (*session, *generation));
                let died_ms = Some(self.time_ms);
                return if alive { self.end(*session, died_ms) } else { closed(*session, false) };
            }
            Command::LockCancel { name, session, sequence } => {
                let claim = (*session, *sequence);
                let existed = self.locks.waits(name, claim);
                if existed {
                    let grants = self.locks.withdraw(&[claim]);
                    self.resolve(claim, Outcome::NotAcquired);
                    self.grant(grants);
                }
                return Outcome::Cancelled { existed };
            }
            Command::LockRevoke { name, token } => return self.release(name, None, *token),
            _ => {}
        }
        if origin.session == 0 {
            return self.perform(origin, command);
        }
        if let Some(answer) = self.look_up(origin, command) {
            return answer;
        }
        let outcome = self.perform(origin, command);
        let command = self.floor.is_some().then(|| command.clone());
        let answer = Answer { sequence: origin.sequence, outcome, command };
        self.session_mut(origin.session).unwrap().answers.push(answer);
        outcome
    }

    fn session_mut(&mut self, id: u64) -> Option<&mut ModelSession> {
        self.sessions.iter_mut().find(|session| session.id == id)
    }

    fn look_up(&mut self, origin: Origin, command: &Command) -> Option<Outcome> {
        let Some(session) = self.session_mut(origin.session) else {
            return Some(Outcome::SessionUnknown);
        };
        let lowest = session.lowest.max(origin.lowest_unanswered);
        session.lowest = lowest;
        let mut gone = session.answers.clone();
        gone.retain(|answer| answer.sequence < lowest && answer.outcome == Outcome::Queued);
        gone.sort_by_key(|answer| answer.sequence);
        session.answers.retain(|answer| answer.sequence >= lowest);
        let answers = session.answers.clone();
        let gone: Vec<_> = gone.iter().map(|answer| (origin.session, answer.sequence)).collect();
        let grants = self.locks.withdraw(&gone);
        self.resolved
            .extend(gone.into_iter().map(|claim| resolved(claim.0, claim.1, Outcome::NotAcquired)));
        self.grant(grants);
        if origin.sequence < lowest {
            return Some(Outcome::SequenceStale);
        }
        if origin.sequence - lowest >= SESSION_WINDOW {
            return Some(Outcome::SequenceTooFar);
        }
        let answer = answers.iter().find(|answer| answer.sequence == origin.sequence)?;
        let is_other = answer.command.as_ref().is_some_and(|first| !is_retry(first, command));
        let is_other = is_other && self.floor.is_some();
        Some(if is_other { Outcome::SequenceReused } else { answer.outcome })
    }

    fn perform(&mut self, origin: Origin, command: &Command) -> Outcome {
        match command {
            Command::Put { key, value } => {
                self.put(key, value);
                Outcome::Put { revision: self.revision }
            }
            Command::Delete { key } => self.delete(|other| other == key),
            Command::DeleteRange { start, end } => {
                self.delete(|key| key >= start && end.as_ref().is_none_or(|end| key < end))
            }
            Command::CompareAndSet { key, expect, value } => {
                let item = self.keys.get(key);
                let swapped = match expect {
                    Expect::Absent | Expect::Revision(0) => item.is_none(),
                    Expect::Value(value) => item.is_some_and(|item| item.value == *value),
                    Expect::Revision(at) => item.is_some_and(|item| item.mod_revision == *at),
                };
                match value {
                    Some(value) if swapped => self.put(key, value),
                    None if swapped => drop(self.delete(|other| other == key)),
                    _ => {}
                }
                let mod_revision = self.keys.get(key).map_or(0, |item| item.mod_revision);
                Outcome::CompareAndSet { revision: self.revision, swapped, mod_revision }
            }
            Command::Transaction { operations } => self.transact(Operations::new(operations, 0)),
            Command::LockAcquire { name, others, terms, wait } => {
                let names = names_of(name, others);
                self.locks.acquire((origin.session, origin.sequence), names, *terms, *wait)
            }
            Command::LockRelease { name, token } => {
                self.release(name, Some(origin.session), *token)
            }
            _ => unreachable!(),
        }
    }

    fn put(&mut self, key: &Bytes, value: &Bytes) {
        self.set(key, value);
        self.revision += 1;
    }

    /// Sets a key in the next revision and clears its expiry.
    fn set(&mut self, key: &Bytes, value: &Bytes) {
        self.change(key, value).end = Expiry::Never;
    }

    /// Sets a key in the next revision and keeps its expiry.
    fn change(&mut self, key: &Bytes, value: &Bytes) -> &mut ModelItem {
        let revision = self.revision + 1;
        let fresh = ModelItem {
            value: Bytes::new(),
            create_revision: revision,
            mod_revision: 0,
            version: 0,
            end: Expiry::Never,
        };
        let item = self.keys.entry(key.clone()).or_insert(fresh);
        item.value = value.clone();
        item.mod_revision = revision;
        item.version += 1;
        item
    }

    fn transact(&mut self, operations: Operations<'_>) -> Outcome {
        let before = (self.keys.clone(), self.removed.clone());
        let mut chosen = Vec::new();
        self.choose(operations, &mut chosen);
        let branches =
            (0..64).zip(&chosen).map(|(at, held)| u64::from(*held == Some(true)) << at).sum();
        let mut chosen = chosen.into_iter();
        let mut changed = false;
        match self.execute_operations(operations, &mut chosen, &mut changed) {
            Ok(()) => {
                self.revision += u64::from(changed);
                let outcome = Outcome::Transaction { revision: self.revision, changed, branches };
                self.commit_records(operations).unwrap_or(outcome)
            }
            Err((operation, why)) => {
                (self.keys, self.removed) = before;
                Outcome::TransactionUndone { revision: self.revision, operation, why }
            }
        }
    }

    /// Evaluates the conditions of every `if` in pre-order. See [`Self::holds`] for `None`.
    fn choose(&self, operations: Operations<'_>, chosen: &mut Vec<Option<bool>>) {
        for placed in operations.iter() {
            if let Operation::If { conditions, then, otherwise } = placed.operation {
                let holds = |placed: LocatedOperation<'_>| match placed.operation {
                    Operation::Condition(condition) => self.holds(&condition),
                    Operation::LeaseCondition { start, end, relation, lease } => {
                        let within = |key: &[u8]| key >= start && end.is_none_or(|end| key < end);
                        let items = self.keys.iter().filter(|(key, _)| within(key));
                        let leases: Vec<_> = items.map(|(_, item)| self.lease_of(item)).collect();
                        let leases = if leases.is_empty() { vec![0] } else { leases };
                        Some(leases.iter().all(|stored| relation.holds(stored, &lease)))
                    }
                    other => panic!("{other:?}"),
                };
                let unmet = conditions.iter().map(holds).find(|it| *it != Some(true));
                chosen.push(unmet.unwrap_or(Some(true)));
                self.choose(then, chosen);
                self.choose(otherwise, chosen);
            }
        }
    }

    /// Returns `None` if the condition compares a non-integer as a counter.
    fn holds(&self, condition: &ConditionRef<'_>) -> Option<bool> {
        Some(match *condition {
            Condition::Counter { key, relation, number } => {
                let stored = self.keys.get(key).map_or(&b"0"[..], |item| &item.value);
                relation.holds(&str::from_utf8(stored).ok()?.parse().ok()?, &number)
            }
            Condition::Value { key, relation, value } => {
                self.keys.get(key).is_some_and(|item| relation.holds(&item.value[..], value))
            }
            Condition::Values { start, end, relation, value } => {
                let within = |key: &[u8]| key >= start && end.is_none_or(|end| key < end);
                let items: Vec<_> = self.keys.iter().filter(|(key, _)| within(key)).collect();
                !items.is_empty()
                    && items.iter().all(|(_, item)| relation.holds(&item.value[..], value))
            }
            Condition::Number { start, end, property, relation, number } => {
                let within = |key: &[u8]| key >= start && end.is_none_or(|end| key < end);
                let items = self.keys.iter().filter(|(key, _)| within(key));
                let numbers: Vec<_> = items
                    .map(|(_, item)| match property {
                        Property::Version => item.version,
                        Property::CreateRevision => item.create_revision,
                        Property::ModRevision => item.mod_revision,
                    })
                    .collect();
                let numbers = if numbers.is_empty() { vec![0] } else { numbers };
                numbers.iter().all(|stored| relation.holds(stored, &number))
            }
            Condition::Holds { lock, token } => {
                let is_it = |(_, held): &((u64, u64), u64)| *held == token;
                self.locks.seen().iter().any(|seen| seen.0 == lock && seen.1.iter().any(is_it))
            }
        })
    }

    fn execute_operations(
        &mut self,
        operations: Operations<'_>,
        chosen: &mut impl Iterator<Item = Option<bool>>,
        changed: &mut bool,
    ) -> Result<(), (u32, AbortReason)> {
        for placed in operations.iter() {
            match placed.operation {
                Operation::If { then, otherwise, .. } => {
                    let held = chosen.next().unwrap().ok_or((0, AbortReason::BranchOnNonNumber))?;
                    // Skip the decisions of the `if` operations in the branch that is not taken.
                    let nested = |list: Operations<'_>| {
                        list.walk().filter(|p| matches!(p.operation, Operation::If { .. })).count()
                    };
                    if held {
                        self.execute_operations(then, chosen, changed)?;
                        chosen.by_ref().take(nested(otherwise)).for_each(drop);
                    } else {
                        chosen.by_ref().take(nested(then)).for_each(drop);
                        self.execute_operations(otherwise, chosen, changed)?;
                    }
                }
                Operation::Condition(_) | Operation::LeaseCondition { .. } => {
                    panic!("a condition occurs outside an `if`")
                }
                Operation::Require { condition, number } => {
                    let is_lock = matches!(condition, Condition::Holds { .. });
                    let why =
                        if is_lock { AbortReason::NotHolder } else { AbortReason::ConditionFailed };
                    if !self.holds(&condition).ok_or((number, AbortReason::NotANumber))? {
                        return Err((number, why));
                    }
                }
                Operation::Put { key, value, life, number } => {
                    let end = life.end(self.time_ms);
                    if let Expiry::Session(session) = end
                        && self.session_mut(session).is_none()
                    {
                        return Err((number, AbortReason::SessionUnknown));
                    }
                    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                    self.change(&key, &value).end = end;
                    *changed = true;
                }
                Operation::PutWithLease { key, value, lease, number } => {
                    self.put_with_lease(key, value, lease).map_err(|why| (number, why))?;
                    *changed = true;
                }
                Operation::CheckRead { revision, number, .. } => {
                    self.check_read(revision).map_err(|why| (number, why))?;
                }
                Operation::Delete { start, end } | Operation::DeleteUnlimited { start, end } => {
                    let within =
                        |key: &Bytes| **key >= *start && end.is_none_or(|end| **key < *end);
                    *changed |= self.remove(within) > 0;
                }
                Operation::Add { key, amount, number } => {
                    let stored = self.keys.get(key).map(|item| item.value.to_vec());
                    let stored = String::from_utf8(stored.unwrap_or(b"0".to_vec())).unwrap();
                    let stored: i64 =
                        stored.parse().map_err(|_| (number, AbortReason::NotANumber))?;
                    let sum = stored.checked_add(amount).ok_or((number, AbortReason::Overflow))?;
                    self.change(&Bytes::copy_from_slice(key), &sum.to_string().into());
                    *changed = true;
                }
                Operation::PutSequential { prefix, value, life, number } => {
                    let end = life.end(self.time_ms);
                    let name = format!("{}{:020}", prefix.escape_ascii(), self.revision + 1);
                    let name = Bytes::from(name);
                    if self.keys.contains_key(&name) {
                        return Err((number, AbortReason::KeyExists));
                    }
                    if let Expiry::Session(session) = end
                        && self.session_mut(session).is_none()
                    {
                        return Err((number, AbortReason::SessionUnknown));
                    }
                    self.change(&name, &Bytes::copy_from_slice(value)).end = end;
                    *changed = true;
                }
                Operation::Log(_) => unreachable!("logs have a model of their own"),
                Operation::Append { key, value, life, number } => {
                    self.append(key, value, life).map_err(|why| (number, why))?;
                    *changed = true;
                }
                Operation::Advance { key, token, number } => {
                    let seen = self.keys.get(key).map(|item| item.value.to_vec());
                    let seen = String::from_utf8(seen.unwrap_or(b"0".to_vec())).unwrap();
                    let seen: i64 = seen.parse().map_err(|_| (number, AbortReason::NotANumber))?;
                    if token.cast_signed() < seen {
                        return Err((number, AbortReason::TokenPassed));
                    }
                    self.change(&Bytes::copy_from_slice(key), &token.to_string().into());
                    *changed = true;
                }
            }
        }
        Ok(())
    }

    fn execute_lease(&mut self, command: LeaseCommand) -> LeaseOutcome {
        let live = |session: u64| {
            self.granted.get(&session).filter(|lease| self.leases.get(&lease.id) == Some(&session))
        };
        match command {
            LeaseCommand::Grant { id, .. } if self.leases.contains_key(&id) => LeaseOutcome::Exists,
            LeaseCommand::Grant { id, ttl_s, remaining_ms } => {
                self.opened += 1;
                let deadline_ms = self.time_ms + remaining_ms.min(ttl_s * 1_000);
                let deadline_ms = if ttl_s > 60 { deadline_ms } else { 0 };
                self.leases.insert(id, self.opened);
                self.granted.insert(self.opened, ModelLease { id, ttl_s, deadline_ms });
                LeaseOutcome::Granted { id, session: self.opened }
            }
            LeaseCommand::Renew { session } if live(session).is_some_and(|it| it.ttl_s > 60) => {
                let lease = self.granted.get_mut(&session).unwrap();
                lease.deadline_ms = self.time_ms + lease.ttl_s * 1_000;
                LeaseOutcome::Renewed { session }
            }
            LeaseCommand::Renew { .. } => LeaseOutcome::NotFound,
            LeaseCommand::Revoke { id } => self.end_lease(id),
            LeaseCommand::Expire { session, deadline_ms } => match live(session) {
                Some(lease) if lease.deadline_ms == deadline_ms && deadline_ms <= self.time_ms => {
                    self.end_lease(lease.id)
                }
                _ => LeaseOutcome::NotFound,
            },
        }
    }

    fn end_lease(&mut self, id: i64) -> LeaseOutcome {
        let Some(session) = self.leases.remove(&id) else { return LeaseOutcome::NotFound };
        let keys = self.keys.clone();
        self.delete(|key| keys[key].end == Expiry::Session(session));
        LeaseOutcome::Ended { session, revision: self.revision }
    }

    fn lease_of(&self, item: &ModelItem) -> i64 {
        let lease = self.leases.iter().find(|(_, session)| item.end == Expiry::Session(**session));
        lease.map_or(0, |(id, _)| *id)
    }

    fn put_with_lease(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        lease: Option<i64>,
    ) -> Result<(), AbortReason> {
        let current = self.keys.get(key).ok_or(AbortReason::KeyNotFound);
        let end = match lease {
            None => current?.end,
            Some(0) => Expiry::Never,
            Some(id) => Expiry::Session(*self.leases.get(&id).ok_or(AbortReason::LeaseNotFound)?),
        };
        let value = match value {
            None => current?.value.clone(),
            Some(value) => Bytes::copy_from_slice(value),
        };
        self.change(&Bytes::copy_from_slice(key), &value).end = end;
        Ok(())
    }

    fn check_read(&self, revision: u64) -> Result<(), AbortReason> {
        match revision {
            0 => Ok(()),
            _ if revision > self.revision => Err(AbortReason::FutureRevision),
            _ if Some(revision) < self.floor.max(self.hidden_below) => Err(AbortReason::Compacted),
            _ => Ok(()),
        }
    }

    fn delete(&mut self, matches: impl Fn(&Bytes) -> bool) -> Outcome {
        let deleted = self.remove(matches);
        self.revision += u64::from(deleted > 0);
        Outcome::Deleted { revision: self.revision, deleted }
    }

    /// Deletes the matching keys in the next revision.
    fn remove(&mut self, matches: impl Fn(&Bytes) -> bool) -> u64 {
        let removed: Vec<_> = self.keys.keys().filter(|key| matches(key)).cloned().collect();
        for key in &removed {
            self.keys.remove(key);
            self.removed.insert((self.revision + 1, key.clone()));
        }
        removed.len() as u64
    }

    /// Deletes the `keys_max` expired keys with the earliest expiry, and ends due lock delays.
    fn expire(&mut self, keys_max: u64) -> Outcome {
        let due = self.keys.iter().filter_map(|(key, item)| match item.end {
            Expiry::Time(ms) if ms <= self.time_ms => Some((ms, key.clone())),
            _ => None,
        });
        let due = due.collect::<BTreeSet<_>>().into_iter().map(|(_, key)| key);
        let due: BTreeSet<_> = due.take(usize::try_from(keys_max).unwrap()).collect();
        let deleted = self.delete(|key| due.contains(key));
        let grants = self.locks.open(self.time_ms);
        self.grant(grants);
        deleted
    }

    fn open(&mut self, ttl_ms: u64, nonce: u128) -> Outcome {
        let known = self.sessions.iter_mut().find(|session| nonce != 0 && session.nonce == nonce);
        if let Some(session) = known {
            session.generation += 1;
            let ModelSession { id, generation, ttl_ms, .. } = *session;
            return Outcome::SessionOpened { session: id, generation, ttl_ms };
        }
        self.opened += 1;
        let ttl_ms = ttl_ms.clamp(SESSION_TTL_MS_MIN, SESSION_TTL_MS_MAX);
        self.sessions.push(ModelSession {
            id: self.opened,
            generation: 1,
            ttl_ms,
            nonce,
            lowest: 1,
            answers: Vec::new(),
        });
        Outcome::SessionOpened { session: self.opened, generation: 1, ttl_ms }
    }

    fn end(&mut self, id: u64, died_ms: Option<u64>) -> Outcome {
        let before = self.sessions.len();
        self.sessions.retain(|session| session.id != id);
        if self.sessions.len() == before {
            return closed(id, false);
        }
        let owned = |item: &ModelItem| item.end == Expiry::Session(id);
        let owned: Vec<_> = self.keys.iter().filter(|(_, item)| owned(item)).collect();
        let owned: Vec<_> = owned.into_iter().map(|(key, _)| key.clone()).collect();
        self.delete(|key| owned.contains(key));
        let (withdrawn, grants) = self.locks.end_session(id, died_ms);
        for claim in withdrawn {
            self.resolved.push(resolved(claim.0, claim.1, Outcome::SessionEnded));
        }
        self.grant(grants);
        closed(id, true)
    }

    fn release(&mut self, name: &Bytes, session: Option<u64>, token: u64) -> Outcome {
        let Some((holder, grants)) = self.locks.release(name, session, token) else {
            return Outcome::NotHolder;
        };
        self.grant(grants);
        if session.is_some() { Outcome::Released } else { Outcome::Revoked { session: holder } }
    }

    fn grant(&mut self, grants: Grants) {
        for (claim, token) in grants {
            self.resolve(claim, Outcome::Granted { token });
        }
    }

    fn resolve(&mut self, claim: (u64, u64), outcome: Outcome) {
        self.resolved.push(resolved(claim.0, claim.1, outcome));
        let session = self.session_mut(claim.0).unwrap();
        let answer = session.answers.iter_mut().find(|answer| answer.sequence == claim.1);
        answer.unwrap().outcome = outcome;
    }
}

/// Returns whether `again` is a retry of `first`. A retried acquire may have a different wait mode,
/// and a retried append different positions.
fn is_retry(first: &Command, again: &Command) -> bool {
    match (first, again) {
        (Command::LockAcquire { wait, .. }, Command::LockAcquire { name, others, terms, .. }) => {
            let (name, others) = (name.clone(), others.clone());
            *first == Command::LockAcquire { name, others, terms: *terms, wait: *wait }
        }
        (Command::Transaction { operations }, Command::Transaction { operations: again }) => {
            append::without_positions(operations) == append::without_positions(again)
        }
        _ => first == again,
    }
}

/// Decodes all lock names of an acquire.
fn names_of(name: &Bytes, others: &Bytes) -> Vec<Bytes> {
    let mut names = vec![name.clone()];
    let mut rest = others.clone();
    while !rest.is_empty() {
        let length = rest.split_to(2);
        names.push(rest.split_to(usize::from(length[0]) + 256 * usize::from(length[1])));
    }
    names
}

fn closed(session: u64, existed: bool) -> Outcome {
    Outcome::SessionClosed { session, existed }
}
