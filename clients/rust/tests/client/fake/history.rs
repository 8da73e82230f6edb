//! The key history of a fake node.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::{
    Error, ErrorCode, Event, Item, KeyChange, Order, RangeItem, Request, Response, Watch,
};

/// The changes to all keys, and the compaction revision.
#[derive(Default)]
pub(crate) struct History {
    changes: Vec<(Bytes, KeyChange)>,
    compacted: u64,
}

impl History {
    pub(crate) fn record(&mut self, key: Bytes, revision: u64, item: Option<Item>) {
        self.changes.push((key, KeyChange { revision, item }));
    }

    /// Executes a request that refers to a revision. `newest` is the store's current revision.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the caller passes only revision requests")]
    pub(crate) fn answer(&mut self, request: Request, newest: u64) -> Result<Response, Error> {
        match request {
            Request::GetAt { revision, key, .. } => {
                let revision = self.readable(revision, newest)?;
                let item = self.state_at(revision).remove(&key);
                Ok(Response::Get { revision, item })
            }
            Request::Count { revision, range, .. } => {
                let revision = self.readable(revision, newest)?;
                let state = self.state_at(revision);
                let count = state.keys().filter(|key| range.contains(key)).count() as u64;
                Ok(Response::Counted { revision, count })
            }
            Request::Scan(scan) => {
                let revision = self.readable(scan.revision, newest)?;
                let state = self.state_at(revision).into_iter();
                let mut items: Vec<RangeItem> = state
                    .filter(|(key, _)| scan.range.contains(key))
                    .filter(|(_, item)| {
                        scan.filter.contains(item.create_revision, item.mod_revision)
                    })
                    .map(|(key, item)| RangeItem { key, item })
                    .collect();
                if scan.order == Order::Descending {
                    items.reverse();
                }
                let more = truncate(&mut items, scan.limit);
                Ok(Response::Range { revision, items, more })
            }
            Request::History { key, before, limit, .. } => {
                let of_key = self.changes.iter().rev().filter(|(changed, _)| *changed == key);
                let mut changes: Vec<KeyChange> = of_key
                    .map(|(_, change)| change.clone())
                    .filter(|change| before == 0 || change.revision < before)
                    .collect();
                let more = truncate(&mut changes, limit);
                Ok(Response::History { revision: newest, compacted: self.compacted, changes, more })
            }
            Request::Compact { revision } => {
                self.compacted = self.compacted.max(self.readable(revision, newest)?);
                Ok(Response::Compacted { revision: self.compacted })
            }
            other => unreachable!("{other:?} is not about a revision"),
        }
    }

    /// Returns the next page of a watch's events. A page has at most 8 revisions.
    pub(crate) fn events(&self, watch: &Watch, newest: u64) -> Result<Response, Error> {
        let after = self.readable(watch.after.map_or(newest, |after| after.revision), newest)?;
        let later = self.changes.iter().filter(|(_, change)| change.revision > after);
        let matching: Vec<_> = later.filter(|(key, _)| watch.range.contains(key)).collect();
        let upto = matching.first().map_or(newest, |(_, first)| newest.min(first.revision + 7));
        let page = matching.into_iter().filter(|(_, change)| change.revision <= upto);
        let events = page.map(|(key, change)| Event {
            revision: change.revision,
            time_ms: 0,
            user: String::new(),
            key: key.clone(),
            item: change.item.clone(),
            previous: None,
        });
        Ok(Response::Events { upto: upto.into(), events: events.collect(), more: upto < newest })
    }

    fn readable(&self, revision: u64, newest: u64) -> Result<u64, Error> {
        match revision {
            0 => Ok(newest),
            _ if revision > newest => Err(Error::not_done(ErrorCode::FutureRevision, "too new")),
            _ if revision < self.compacted => Err(Error::not_done(ErrorCode::Compacted, "too old")),
            _ => Ok(revision),
        }
    }

    fn state_at(&self, revision: u64) -> BTreeMap<Bytes, Item> {
        let mut state = BTreeMap::new();
        for (key, change) in self.changes.iter().filter(|(_, change)| change.revision <= revision) {
            match change.item.clone() {
                Some(item) => state.insert(key.clone(), item),
                None => state.remove(key),
            };
        }
        state
    }
}

/// Truncates `items` to `limit` (0 for no limit), and returns whether any were removed.
fn truncate<T>(items: &mut Vec<T>, limit: u32) -> bool {
    let more = limit > 0 && items.len() > limit as usize;
    if more {
        items.truncate(limit as usize);
    }
    more
}
