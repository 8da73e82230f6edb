//! Restores a key prefix into a running cluster.
//!
//! Each key is written in a revision of its own, as Kubernetes and other watchers expect.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use client::{
    Client, Condition, Expect, Expiry, Item, KeyRange, Operation, Pages, RangeItem, Scan, Session,
};
use ctl::connect::ConnectArgs;
use ctl::outcome::Failure;
use ctl::output::notice;
use protocol::ErrorCode;
use state::LOG_KEYS;
use tokio::task::JoinSet;

use super::difference::{Applied, Backup, Kind, Recorder, Step, Steps};
use super::logs::Collector;
use crate::cluster_clock::ClusterClock;
use crate::format::changes::Change;
use crate::format::{Excluded, KeyRecord, Record};
use crate::positions::CopiedPositions;
use crate::preflight::Preflight;
use crate::{RETRY_TIMEOUT, reserved};

/// The limits on the writes in flight. They leave most of the cluster's capacity to its clients.
const REQUESTS_MAX: usize = 64;
const REQUESTS_BYTES_MAX: usize = 4 << 20;

const LEASE_NOTE: &str = "keys that had an etcd lease are restored with a TTL of the lease's \
    remaining time, which renewing the lease does not extend";

/// The keys that the restore may change.
pub(super) struct Scope<'a> {
    pub(super) prefix: Bytes,
    pub(super) only_missing: bool,
    pub(super) excluded: &'a Excluded,
}

/// A scan of the cluster's keys at one revision.
struct Current {
    pages: Pages,
    items: VecDeque<RangeItem>,
}

/// The outcome of one write.
struct Written {
    key: Bytes,
    bytes: usize,
    /// Whether the key was still unchanged, and has been written.
    result: Result<bool, client::Error>,
}

impl Scope<'_> {
    fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && key < LOG_KEYS && !self.excluded.contains(key)
    }
}

/// Records the difference between the backup and the cluster, and returns the positions of the
/// backup's records in `scope`. Passes the keys that store logs to `logs`.
pub(super) async fn compare(
    connect: &ConnectArgs,
    scope: &Scope<'_>,
    backup: &mut Backup<'_>,
    logs: &mut Collector<'_>,
    recorder: &mut Recorder,
    preflight: &mut Preflight,
) -> Result<CopiedPositions, Failure> {
    let mut in_scope = |record| match record {
        Record::Key(record) if scope.contains(&record.key) => Some(Ok(record)),
        Record::Key(record) if record.key.starts_with(LOG_KEYS) => {
            logs.push(&record).err().map(Err)
        }
        Record::Key(_) | Record::Lease(_) | Record::Acl(_) | Record::Znode(_) => None,
    };
    let mut next = backup.find(&mut in_scope)?.transpose()?;
    let client = connect.cluster()?.client;
    let clock = ClusterClock::read(&client).await?;
    let pages = client.pages(Scan::new(KeyRange::prefix(scope.prefix.clone())));
    let mut current = Current { pages, items: VecDeque::new() };
    let (mut deadlines, mut has_leased_key) = (None, false);
    let mut positions = CopiedPositions::default();
    loop {
        let item = current.next_up_to(scope, next.as_ref().map(|record| &record.key)).await?;
        let mut saved = next.take_if(|saved| item.as_ref().is_none_or(|it| it.key == saved.key));
        let mut is_leased = false;
        if let Some(saved) = &mut saved {
            next = backup.find(&mut in_scope)?.transpose()?;
            positions.add(&saved.key);
            is_leased = saved.lease != 0;
            if is_leased && deadlines.is_none() {
                deadlines = Some(lease_deadlines(connect, &client, clock).await?);
            }
            if let Some(deadlines) = deadlines.as_ref().filter(|_| is_leased) {
                // The native protocol cannot attach a key to a lease. An ended lease has expired.
                saved.expires_ms = deadlines.get(&saved.lease).copied().unwrap_or(1);
                saved.lease = 0;
            }
        }
        let Some(name) = saved.as_ref().map(|it| &it.key).or(item.as_ref().map(|it| &it.key))
        else {
            break;
        };
        let (name, item) = (name.clone(), item.map(|it| it.item));
        let kind = classify(saved.as_ref(), is_leased, item.as_ref(), clock.now_ms());
        if let Some(kind) = kind.filter(|_| item.is_none() || !scope.only_missing) {
            has_leased_key |= is_leased && matches!(kind, Kind::Create | Kind::Overwrite);
            if matches!(kind, Kind::Create | Kind::Overwrite | Kind::Delete) {
                preflight.add_key(&name, saved.as_ref(), item.as_ref().map(|it| it.value.len()));
            }
            let change = saved.map_or_else(|| Change::Delete(name.clone()), Change::Put);
            let seen = item.map_or(0, |item| item.mod_revision);
            recorder.push(&Step { kind, name, seen, changes: vec![change] })?;
        }
    }
    if has_leased_key {
        notice(&format!("note: {LEASE_NOTE}"));
    }
    Ok(positions)
}

/// Decides what to do with a key. Returns `None` if there is no difference.
fn classify(
    saved: Option<&KeyRecord>,
    is_leased: bool,
    current: Option<&Item>,
    now_ms: u64,
) -> Option<Kind> {
    let is_owned = current.is_some_and(|item| matches!(item.end(), Expiry::Session(_)));
    // Deadlines are not compared, because clients refresh them.
    let ends_alike = |saved: &KeyRecord, item: &Item| match item.end() {
        Expiry::Never => saved.expires_ms == 0,
        Expiry::Time(_) => saved.expires_ms != 0,
        Expiry::Session(_) => is_leased,
    };
    match (saved, current) {
        (None, None) => None,
        (Some(saved), Some(item)) if saved.value == item.value && ends_alike(saved, item) => None,
        _ if is_owned => Some(Kind::Owned),
        (Some(saved), _) if (1..=now_ms).contains(&saved.expires_ms) => Some(Kind::Expired),
        (Some(_), None) => Some(Kind::Create),
        (Some(_), Some(_)) => Some(Kind::Overwrite),
        (None, Some(_)) => Some(Kind::Delete),
    }
}

/// Returns the time at which each live lease expires unless it is renewed.
async fn lease_deadlines(
    connect: &ConnectArgs,
    client: &Client,
    clock: ClusterClock,
) -> Result<BTreeMap<i64, u64>, Failure> {
    let leases = connect.target()?.bulk_client(client.timeout()).leases().await?;
    let now_ms = clock.now_ms();
    Ok(leases.iter().filter_map(|it| Some((it.id, now_ms + it.remaining_ms?))).collect())
}

impl Current {
    /// Takes the next key in `scope`, unless it follows `last`.
    async fn next_up_to(
        &mut self,
        scope: &Scope<'_>,
        last: Option<&Bytes>,
    ) -> Result<Option<RangeItem>, Failure> {
        while self.items.is_empty() {
            let Some(page) = self.pages.next().await? else { return Ok(None) };
            self.items.extend(page.items.into_iter().filter(|item| scope.contains(&item.key)));
        }
        let is_due = self.items.front().zip(last).is_none_or(|(item, last)| item.key <= *last);
        Ok(if is_due { self.items.pop_front() } else { None })
    }
}

pub(super) async fn apply(
    client: &Client,
    steps: &mut Steps<'_>,
    applied: &mut Applied,
) -> Result<(), Failure> {
    // The session makes each write exactly-once, so that a retry is not mistaken for a conflict.
    let session = client.session(RETRY_TIMEOUT, "backup restore").await?;
    let clock = ClusterClock::read(client).await?;
    let (mut in_flight, mut bytes) = (JoinSet::new(), 0);
    let (mut result, mut has_more) = (Ok(()), true);
    // After a failure, wait for the writes in flight, so that the reported count is exact.
    loop {
        if has_more
            && result.is_ok()
            && in_flight.len() < REQUESTS_MAX
            && bytes < REQUESTS_BYTES_MAX
        {
            match steps.next().await {
                Ok(Some(step)) => bytes += spawn(&mut in_flight, &session, step, clock.now_ms()),
                Ok(None) => has_more = false,
                Err(failure) => result = Err(failure),
            }
            continue;
        }
        let Some(written) = in_flight.join_next().await else { break };
        let written = written.map_err(|error| Failure::failed(error.to_string()))?;
        bytes -= written.bytes;
        match written.result {
            Ok(true) => applied.done += 1,
            Ok(false) => applied.conflict(written.key),
            Err(error) if error.code() == ErrorCode::TooLarge => {
                applied.too_large.push(written.key);
            }
            Err(error) => result = result.and(Err(error.into())),
        }
    }
    if result.is_ok() {
        // If the close fails, the session expires.
        session.close().await.ok();
    }
    result
}

/// Starts the write of a step at the cluster time `now_ms`, and returns its size.
fn spawn(in_flight: &mut JoinSet<Written>, session: &Session, step: Step, now_ms: u64) -> usize {
    let Step { name: key, seen, mut changes, .. } = step;
    let record = if let Some(Change::Put(record)) = changes.pop() { Some(record) } else { None };
    let (session, bytes) = (session.clone(), record.as_ref().map_or(key.len(), KeyRecord::bytes));
    in_flight.spawn(async move {
        let result = if let Some(record) = record.as_ref().filter(|it| it.expires_ms != 0) {
            let unchanged = Operation::Require(Condition::unchanged(key.clone(), seen));
            match session.transaction([unchanged, reserved::put(record, now_ms)]).await {
                Err(error) if error.code() == ErrorCode::ConditionFailed => Ok(false),
                written => written.map(|_| true),
            }
        } else {
            // Unlike a transaction, this request has room for a value of the maximum size.
            let expect = if seen == 0 { Expect::Absent } else { Expect::Revision(seen) };
            let value = record.map(|record| record.value);
            session.compare_and_set(key.clone(), expect, value).await.map(|it| it.swapped)
        };
        Written { key, bytes, result }
    });
    bytes
}
