//! Evaluates queries against the state and builds their replies.
//!
//! Each step of a query runs under one state lock. If all values are in memory, the step produces
//! the reply. Otherwise it produces a [`Fetch`], which completes the reply once the values have
//! been read from disk, without consulting the state again. A query that must skip many keys runs
//! in several steps at a fixed revision, so that it never blocks the apply loop for long.

use bytes::Bytes;
use engine::Reader;
use engine::bytes_reader::length_u32;
use engine::tree::Hint;
use protocol::{
    Certainty, ChangePosition, ConsumerOffset, Error, ErrorCode, HistoryReply, Item, ItemRef,
    KeyChange, KeyRange, LockHolder, RangeItem, RangeReply, Response, Scan, Watch,
};
use state::mutant::{self, Mutant};
use state::{
    CompactKey, ItemRef as StoredItem, LockView, Order, RevisionError, ScannedKey, State, ValueRef,
};

use crate::lease::LeaseQuery;
use crate::op_result::OpResult;
use crate::sink::ReplySink;

mod count;
mod events;
mod kv;
mod lease_page;
mod locks;
mod page;
mod transaction;
mod znodes;

pub(crate) use events::{PageEnd, last_revision_within};
pub use kv::KvQuery;
pub(crate) use kv::KvStep;
pub use page::Fetch;
pub(crate) use page::MissingValues;
use page::Page;
pub use transaction::TxnRecord;
pub(crate) use znodes::{TreeFetch, TreeReads, TreeStep, write_results};

/// Limit on the work that a query does while it holds the state lock, counted in visited versions,
/// changes and skipped keys. It amounts to a few milliseconds.
const STEP_COST_MAX: usize = 8_192;

const QUARANTINED: &str = "this node's in-memory state failed verification and is being reloaded";

/// A read of the state. Revision 0 means the current revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query {
    /// Reads one key.
    Get {
        /// The key to read.
        key: Bytes,
        /// The revision to read at.
        revision: u64,
        /// The key's probable position in the index.
        hint: Hint,
    },
    /// Reads one page of a key range.
    Scan(Scan),
    /// Counts the keys in a range.
    Count(Count),
    /// Reads one page of a key's versions.
    History {
        /// The key whose versions are read.
        key: Bytes,
        /// Exclusive upper bound on the revisions; 0 means no bound.
        before: u64,
        /// Maximum number of versions; 0 means as many as fit in a page.
        limit: u32,
    },
    /// Reads the changes to a key range.
    Watch(Watch),
    /// Builds the results of an applied transaction.
    Transaction(TxnRecord),
    /// Builds the result of a key-value operation. Unlike the other queries, it accumulates its
    /// result over several steps, so it is not run by [`View::answer`].
    Kv(Box<KvQuery>),
    /// Lists the stored offsets of the change feed consumers.
    Readers,
    /// Reads leases.
    Lease(LeaseQuery),
    /// Reads one page of leases, in the order of their sessions.
    LeasePage {
        /// The lowest session to list.
        first_session: u64,
        /// Maximum number of leases; 0 means a full page.
        limit: u32,
    },
    /// Reads one page of locks, with their holders and waiters.
    Locks {
        /// The range of lock names.
        range: KeyRange,
        /// Maximum number of locks; 0 means as many as fit in a page.
        limit: u32,
    },
    /// Reads the state of one lock.
    Lock {
        /// The lock's name.
        name: Bytes,
    },
}

/// The progress of a count, which may take several steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Count {
    /// The range that remains to be counted.
    pub range: KeyRange,
    /// The revision to count at.
    pub revision: u64,
    /// Keys counted in earlier steps.
    pub counted: u64,
}

/// The result of one step of a query.
#[derive(Debug)]
pub enum QueryStep {
    /// The reply was written directly to the connection's output (its `ReplySink`).
    Answered,
    /// The complete reply, which the caller must send.
    Found(Response),
    /// The reply needs values from disk.
    Lacks(Fetch),
    /// The query reached the limit on work under one state lock. The caller must run the contained
    /// query to continue.
    Unfinished(Query),
    /// The watch has no events yet, and must wait for changes.
    Waits(Watch),
}

impl Query {
    /// Creates a query for one key at `revision`.
    pub fn get(key: Bytes, revision: u64) -> Query {
        Query::Get { key, revision, hint: Hint::NONE }
    }

    /// Returns the key if the query reads the current version of one key.
    pub(crate) fn current_key(&self) -> Option<&[u8]> {
        if let Query::Kv(query) = self {
            return query.current_key();
        }
        let Query::Get { key, revision: 0, .. } = self else { return None };
        Some(key)
    }
}

/// The data that queries read: the state, the values cached in memory, and the cluster time.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The state, locked by the caller.
    pub state: &'a State,
    /// The reader of the node's log, which supplies cached values.
    pub reader: &'a Reader,
    /// The cluster time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

impl View<'_> {
    /// Runs one step of `query` without disk I/O. Replies that can borrow from the state are
    /// written directly to `sink`, to avoid a copy.
    pub fn answer(&self, request_id: u64, query: &Query, sink: &mut impl ReplySink) -> QueryStep {
        if self.state.is_quarantined() {
            return QueryStep::Found(Response::Error(if let Query::Transaction(record) = query {
                results_unavailable(record.revision, QUARANTINED)
            } else {
                Error::not_done(ErrorCode::Unavailable, QUARANTINED)
            }));
        }
        let step = match query {
            Query::Get { key, revision, hint } => {
                self.answer_get(request_id, (key, *hint), *revision, sink)
            }
            Query::Scan(scan) if scan.keys_only => self.answer_keys(request_id, scan, sink),
            Query::Scan(scan) => self.answer_scan(scan),
            Query::Count(count) => self.answer_count(count),
            Query::History { key, before, limit } => Ok(self.answer_history(key, *before, *limit)),
            Query::Watch(watch) => self.answer_watch(watch, PageEnd::FULL, false),
            Query::Transaction(record) => Ok(self.answer_transaction(record)),
            Query::Lease(query) => {
                sink.value(request_id, OpResult::Lease(query.answer(self.state, self.now_ms)));
                Ok(QueryStep::Answered)
            }
            Query::Kv(_) => unreachable!("a key-value query runs its own steps"),
            Query::LeasePage { first_session, limit } => {
                sink.value(
                    request_id,
                    OpResult::Bulk(lease_page::page(self, *first_session, *limit)),
                );
                Ok(QueryStep::Answered)
            }
            Query::Readers => Ok(QueryStep::Found(self.answer_readers())),
            Query::Lock { name } => Ok(QueryStep::Found(self.answer_lock(name))),
            Query::Locks { range, limit } => Ok(QueryStep::Found(locks::page(self, range, *limit))),
        };
        step.unwrap_or_else(|error| QueryStep::Found(Response::Error(revision_error(&error))))
    }

    /// Reads the next page of a watch, which ends at `end` at the latest. `is_local` selects the
    /// event format of an [etcd-style watch](crate::local_watch).
    pub(crate) fn read_events(&self, watch: &Watch, end: PageEnd, is_local: bool) -> QueryStep {
        let step = if self.state.is_quarantined() {
            Err(Error::not_done(ErrorCode::Unavailable, QUARANTINED))
        } else {
            self.answer_watch(watch, end, is_local).map_err(|error| revision_error(&error))
        };
        step.unwrap_or_else(|error| QueryStep::Found(Response::Error(error)))
    }

    /// Passes the value of `item` to `take` if the value is in memory. Returns `None` if it must be
    /// read from disk.
    fn value<R>(
        &self,
        key: &[u8],
        item: &StoredItem<'_>,
        take: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        match item.value {
            ValueRef::Inline(value) => Some(take(value)),
            ValueRef::At(location) => {
                let value = (item.value_bytes, item.checksum);
                self.reader.with_recent(location, key, value, take)
            }
        }
    }

    /// Adds an item to `page`. If its value is not in memory, records that the value must be
    /// fetched.
    fn add_item(&self, key: &[u8], item: &StoredItem<'_>, page: &mut Page) -> Item {
        let value = self.value(key, item, Bytes::copy_from_slice);
        page.record_item(if value.is_none() { item.value_request(key) } else { None });
        to_item(item, value.unwrap_or_default())
    }

    /// Adds an item to `page` without its value.
    fn add_item_without_value(item: &StoredItem<'_>, page: &mut Page) -> Item {
        page.record_item(None);
        to_item(item, Bytes::new())
    }

    fn answer_get(
        &self,
        request_id: u64,
        (key, hint): (&[u8], Hint),
        revision: u64,
        sink: &mut impl ReplySink,
    ) -> Result<QueryStep, RevisionError> {
        let revision = self.state.readable(revision)?;
        let item = self.state.get_hinted(key, hint, revision);
        let revision = revision + u64::from(mutant::is(Mutant::ReadPostdated));
        let Some(item) = item else {
            sink.got(request_id, revision, None);
            return Ok(QueryStep::Answered);
        };
        let answer = |value: &[u8]| sink.got(request_id, revision, Some(item_ref(&item, value)));
        if self.value(key, &item, answer).is_some() {
            return Ok(QueryStep::Answered);
        }
        let mut page = Page::new(1);
        page.try_add(RangeReply::item_bytes(key, item.value_bytes as usize));
        let item = Some(self.add_item(key, &item, &mut page));
        Ok(page.finish(Response::Get { revision, item }, self.reader))
    }

    fn answer_keys(
        &self,
        request_id: u64,
        scan: &Scan,
        sink: &mut impl ReplySink,
    ) -> Result<QueryStep, RevisionError> {
        let revision = self.state.readable(scan.revision)?;
        let (mut page, mut step) = (Page::new(scan.limit), QueryStep::Answered);
        sink.keys(request_id, revision, |emit| {
            let scan_end = scan_step(self.state, (scan, revision.into()), &mut 0, |key, item| {
                if !page.try_add(RangeReply::item_bytes(key, 0)) {
                    return false;
                }
                emit(key, item_ref(&item, &[]));
                true
            });
            if let ScanEnd::CostLimit(key) = &scan_end
                && page.is_empty()
            {
                step = QueryStep::Unfinished(Query::Scan(scan.after_page(revision, key)));
                return None;
            }
            Some(!matches!(scan_end, ScanEnd::Exhausted))
        });
        Ok(step)
    }

    fn answer_scan(&self, scan: &Scan) -> Result<QueryStep, RevisionError> {
        let revision = self.state.readable(scan.revision)?;
        let (mut page, mut items) = (Page::new(scan.limit), Vec::new());
        let scan_end = scan_step(self.state, (scan, revision.into()), &mut 0, |key, item| {
            if !page.try_add(RangeReply::item_bytes(key, item.value_bytes as usize)) {
                return false;
            }
            let item = self.add_item(key, &item, &mut page);
            items.push(RangeItem { key: Bytes::copy_from_slice(key), item });
            true
        });
        if let ScanEnd::CostLimit(key) = &scan_end
            && items.is_empty()
        {
            return Ok(QueryStep::Unfinished(Query::Scan(scan.after_page(revision, key))));
        }
        let more = !matches!(scan_end, ScanEnd::Exhausted);
        Ok(page.finish(Response::Range { revision, items, more }, self.reader))
    }

    fn answer_count(&self, count: &Count) -> Result<QueryStep, RevisionError> {
        let Count { range, revision, mut counted } = count.clone();
        let revision = self.state.readable(revision)?;
        let (start, end) = (&range.start[..], range.end.as_deref());
        if revision == self.state.revision() {
            counted += self.state.count(start, end);
        } else {
            let mut cost = 0;
            for scanned in self.state.scan_at((start, end), Order::Ascending, revision.into()) {
                if cost > STEP_COST_MAX {
                    let range = KeyRange { start: scanned.key.to_vec().into(), ..range };
                    return Ok(QueryStep::Unfinished(Query::Count(Count {
                        range,
                        revision,
                        counted,
                    })));
                }
                cost += scanned.cost;
                counted += u64::from(scanned.item.is_some());
            }
        }
        Ok(QueryStep::Found(Response::Counted { revision, count: counted }))
    }

    fn answer_history(&self, key: &[u8], before: u64, limit: u32) -> QueryStep {
        let (mut page, mut changes, mut more) = (Page::new(limit), Vec::new(), false);
        for (revision, item) in self.state.versions(key, before) {
            let value_bytes = item.map(|item| item.value_bytes as usize);
            if !page.try_add(HistoryReply::change_bytes(value_bytes)) {
                more = true;
                break;
            }
            let item = item.map(|item| self.add_item(key, &item, &mut page));
            changes.push(KeyChange { revision, item });
        }
        let (revision, compacted) = (self.state.revision(), self.state.oldest_revision());
        page.finish(Response::History { revision, compacted, changes, more }, self.reader)
    }

    fn answer_readers(&self) -> Response {
        let offset =
            |(name, revision)| ConsumerOffset { name: Bytes::copy_from_slice(name), revision };
        let readers = self.state.consumers().map(offset).collect();
        Response::Readers { revision: self.state.revision(), readers }
    }

    fn answer_lock(&self, name: &[u8]) -> Response {
        let lock = self.state.lock(name);
        let holder = |lock: LockView| LockHolder { session: lock.session, token: lock.token };
        Response::LockState {
            revision: self.state.revision(),
            holder: lock.map(holder),
            waiters: length_u32(self.state.lock_waiters(name)),
        }
    }
}

/// Why a scan step stopped.
enum ScanEnd {
    /// The scan reached the end of the range.
    Exhausted,
    /// The callback declined a key because the page is full.
    Full,
    /// The scan stopped after this key, because it had done the maximum work allowed while holding
    /// the state lock.
    CostLimit(Vec<u8>),
}

/// Passes each key that matches `scan` to `take`, until the range ends, `take` returns false or the
/// limit on work under one state lock is reached. `cost` counts that work, and accumulates across
/// the scans that share the limit.
fn scan_step(
    state: &State,
    (scan, at): (&Scan, ChangePosition),
    cost: &mut usize,
    mut take: impl FnMut(&[u8], StoredItem<'_>) -> bool,
) -> ScanEnd {
    let order = match scan.order {
        protocol::Order::Ascending => Order::Ascending,
        protocol::Order::Descending => Order::Descending,
    };
    let range = (&scan.range.start[..], scan.range.end.as_deref());
    let mut last = None;
    for ScannedKey { key, item, cost: key_cost } in state.scan_at(range, order, at) {
        if *cost > STEP_COST_MAX
            && let Some(last) = last
        {
            return ScanEnd::CostLimit(CompactKey::to_vec(last));
        }
        let matches_filter =
            |item: &StoredItem<'_>| scan.filter.contains(item.create_revision, item.mod_revision);
        match item.filter(matches_filter) {
            Some(item) if !take(&key.bytes(), item) => return ScanEnd::Full,
            Some(_) => *cost += key_cost,
            None => *cost += key_cost.max(1),
        }
        last = Some(key);
    }
    ScanEnd::Exhausted
}

/// Returns whether the reply to `query` would hold more than `bytes_max` bytes of keys and values.
/// Always false for counts, transactions, key-value queries, and queries of locks or consumers.
pub fn answer_exceeds(state: &State, query: &Query, bytes_max: usize) -> bool {
    let mut left = Some(bytes_max);
    let mut take = |bytes: usize| {
        left = left.and_then(|left| left.checked_sub(bytes));
        left.is_some()
    };
    match query {
        Query::Get { key, revision, .. } => {
            let item = state.readable(*revision).ok().and_then(|at| state.get_at(key, at));
            take(item.map_or(0, |item| item.value_bytes as usize));
        }
        Query::Scan(scan) => {
            let mut limit = if scan.limit == 0 { u32::MAX } else { scan.limit };
            if let Ok(revision) = state.readable(scan.revision) {
                scan_step(state, (scan, revision.into()), &mut 0, |key, item| {
                    limit -= 1;
                    let value_bytes = if scan.keys_only { 0 } else { item.value_bytes as usize };
                    take(RangeReply::item_bytes(key, value_bytes)) && limit > 0
                });
            }
        }
        Query::History { key, before, limit } => {
            let limit = if *limit == 0 { usize::MAX } else { *limit as usize };
            let versions = state.versions(key, *before).take(limit);
            let bytes = versions.map(|(_, item)| item.map(|item| item.value_bytes as usize));
            bytes.map(HistoryReply::change_bytes).all(&mut take);
        }
        Query::Watch(watch) => {
            events::event_sizes(state, watch).all(&mut take);
        }
        Query::Lease(query) => return query.exceeds(state, bytes_max),
        // Never report these replies as too large: their size is bounded, and an applied
        // transaction must always get its reply. A key-value query is checked after each step.
        Query::Count(_)
        | Query::Kv(_)
        | Query::LeasePage { .. }
        | Query::Readers
        | Query::Lock { .. }
        | Query::Locks { .. }
        | Query::Transaction(_) => {}
    }
    left.is_none()
}

/// Returns the error for a transaction that was applied, but whose results are unavailable.
fn results_unavailable(revision: u64, reason: &str) -> Error {
    let message =
        format!("the transaction was applied at or before revision {revision}, but {reason}");
    Error::new(ErrorCode::Compacted, Certainty::Done, message)
}

pub(crate) fn revision_error(error: &RevisionError) -> Error {
    let code = match error {
        RevisionError::Future { .. } => ErrorCode::FutureRevision,
        RevisionError::Compacted { .. } => ErrorCode::Compacted,
        RevisionError::NoHistory => ErrorCode::UpgradePending,
    };
    Error::not_done(code, error.to_string())
}

fn to_item(item: &StoredItem<'_>, value: Bytes) -> Item {
    let StoredItem { create_revision, mod_revision, version, end, .. } = *item;
    Item { value, create_revision, mod_revision, version, session: end.to_word() }
}

fn item_ref<'a>(item: &StoredItem<'_>, value: &'a [u8]) -> ItemRef<'a> {
    let StoredItem { create_revision, mod_revision, version, end, .. } = *item;
    ItemRef { value, create_revision, mod_revision, version, session: end.to_word() }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use engine::disk::simulated::{SimDisk, SimFaults};
    use protocol::{Operation, OperationResult};
    use state::{Command, EntryBuilder, LoadedValues, Origin, encode_command};

    use super::*;
    use crate::output::OutputQueue;

    /// Runs `query` on numbered keys whose values have the given lengths, and returns the resulting
    /// fetch. Values too long to be inline are not in memory.
    fn fetch_for(values: impl IntoIterator<Item = usize>, query: &Query) -> Fetch {
        let identity = engine::Identity { node: 1, incarnation: 1, log_id: 1 };
        let options = engine::Options { slot_bytes: 1 << 20, ..engine::Options::default() };
        let dir = std::path::Path::new("simulated");
        let disk = SimDisk::new(1, SimFaults::none());
        let opened = engine::open(disk.handle(), dir, options, identity).unwrap();
        let reader = opened.engine.reader();
        let mut state = State::new();
        let mut entry = EntryBuilder::new();
        entry.begin(1);
        for (number, value_bytes) in values.into_iter().enumerate() {
            let (key, value) = (format!("{number:04}").into(), vec![7; value_bytes].into());
            let mut command = BytesMut::new();
            let origin = Origin { session: 0, sequence: 0, lowest_unanswered: 0 };
            encode_command(origin, &Command::Put { key, value }, &mut command);
            entry.push(&command);
        }
        let location = engine::Location::new(0, 1 << 16);
        let payload = entry.finish();
        state.apply(1, &payload, location, &LoadedValues::new(), &mut Vec::new()).unwrap();
        let view = View { state: &state, reader: &reader, now_ms: 0 };
        let step = view.answer(9, query, &mut OutputQueue::default());
        let QueryStep::Lacks(fetch) = step else { panic!("values are not in memory: {step:?}") };
        fetch
    }

    /// Regression test: a page of a million short values read all of them from disk, one block
    /// each.
    #[test]
    fn page_limits_the_number_of_disk_reads() {
        let mut fetch = fetch_for([65; 1_500], &Query::Scan(Scan::new(KeyRange::all())));
        // The memory estimate includes the disk blocks around the values, which limits how many
        // such reads run concurrently.
        assert_eq!(fetch.bytes(), 1_024 * (RangeReply::item_bytes(b"0000", 65) + (8 << 10)));
        assert_eq!(fetch.take_requests().0.len(), 1_024);
        let reply = fetch.finish(vec![Ok(Bytes::new()); 1_024]);
        assert!(
            matches!(&reply, Response::Range { items, more: true, .. } if items.len() == 1_024)
        );
    }

    #[test]
    fn fetched_values_fill_the_right_items() {
        let read = |keys_only| Operation::Read(Scan { keys_only, ..Scan::new(KeyRange::all()) });
        let operations = [read(true), read(false), read(false)].into();
        let record = TxnRecord { operations, revision: 5, changed: false, branches: 0 };
        let mut fetch = fetch_for([1, 100, 0, 200], &Query::Transaction(record));
        let (requests, _) = fetch.take_requests();
        let lengths: Vec<u32> = requests.iter().map(|request| request.value_bytes).collect();
        assert_eq!(lengths, [100, 200, 100, 200]);
        let values = lengths.iter().map(|length| Ok(vec![8; *length as usize].into()));
        let reply = fetch.finish(values.collect());
        let Response::Transaction { results, .. } = reply else { panic!("{reply:?}") };
        let lengths = results.iter().map(|result| {
            let OperationResult::Read { items, .. } = result else { panic!("{result:?}") };
            items.iter().map(|it| it.item.value.len()).collect()
        });
        let expected = [vec![0; 4], vec![1, 100, 0, 200], vec![1, 100, 0, 200]];
        assert_eq!(lengths.collect::<Vec<Vec<usize>>>(), expected);
    }
}
