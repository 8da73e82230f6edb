//! Reads all logs under a prefix in commit order, which is the order of their positions.
//!
//! A [`Merge`] finds the logs that have the next messages. The first page visits every log under the
//! prefix. Later pages visit only the logs that they deliver, and those in the index of recent
//! appends, from which the backup agent's feed reads too.
//!
//! The reader's [`Token`] carries what a node needs to continue at the end of the logs. Before the
//! end, a node that does not have the reader's merge in its cache builds a new one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use protocol::{
    Error, ErrorCode, KeyRange, LogStart, PrefixRead, RANGE_PAGE_BYTES_MAX, StoredBatch,
    prefix_log_name,
};
use state::{AbortReason, PrefixReader, RELEASE_0_2_LEVEL, State, log_key_range};

use self::merge::{LOG_COST, Merge};
use self::page::{PrefixValue, UnfinishedPrefixPage};
use self::token::Token;
use super::errors::abort_error;
use super::fetch::{Fetch, Partial};
use super::log::{LogWait, future_position};
use super::page::Page;
use super::{Query, Reply, STEP_COST_MAX, Step, Usage, View};

mod cache;
mod merge;
pub(super) mod page;
mod token;

pub(crate) use cache::MergeCache;

/// A page loads about this much at most. A packed extent is loaded whole, although a page has only
/// a part of it if other logs have messages in between.
const LOADED_BYTES_MAX: usize = 8 << 20;
/// The limit for the values that may all hold a page's first position, which it must load together.
const OVERLAPPING_BYTES_MAX: usize = 128 << 20;

/// A read of one page, which may take several steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PrefixQuery {
    read: PrefixRead,
    cache: MergeCache,
    /// `None` before the first step.
    merge: Option<Merge>,
}

impl PrefixQuery {
    pub(crate) fn new(mut read: PrefixRead, cache: &MergeCache) -> Result<PrefixQuery, Error> {
        // Copy the fields: a slice would keep the whole receive buffer alive while the read waits.
        read.token = Token::decode(&read.token)?.map_or_else(Bytes::new, Token::encode);
        read.prefix = Bytes::copy_from_slice(&read.prefix);
        read.consumer = read.consumer.map(|(name, epoch)| (Bytes::copy_from_slice(&name), epoch));
        Ok(PrefixQuery { read, cache: cache.clone(), merge: None })
    }

    /// Returns the range of the logs' names.
    pub(crate) fn names(&self) -> KeyRange {
        KeyRange::prefix(self.read.prefix.clone())
    }

    /// Returns the estimated memory of the earlier steps' results.
    pub(super) fn bytes(&self) -> usize {
        self.merge.as_ref().map_or(0, Merge::bytes)
    }

    /// Returns whether a log under the prefix may have got a message after `revision`.
    pub(super) fn may_have_appends(&self, state: &State, revision: u64) -> bool {
        let mut logs = state.logs_appended_after(revision).enumerate();
        logs.any(|(index, log)| index >= STEP_COST_MAX || log.name().starts_with(&self.read.prefix))
    }

    /// Returns the merge with which the read begins.
    fn start(&self, state: &State) -> Result<Merge, Error> {
        let PrefixRead { prefix, start, skip, token, consumer, .. } = &self.read;
        if state.level() < RELEASE_0_2_LEVEL {
            let message = "reading a prefix of logs needs feature level 13; finish the upgrade";
            return Err(Error::not_done(ErrorCode::UpgradePending, message));
        }
        let (position, mut accepted_revision) = match *start {
            LogStart::Position(position @ 1..) => (position, 0),
            LogStart::End => (state.grants() + 1, state.revision()),
            LogStart::Beginning | LogStart::Position(0) => (1, state.revision()),
            LogStart::Time(_) | LogStart::Last(_) => unreachable!("the request is valid"),
        };
        future_position(state, position).map_or(Ok(()), Err)?;
        if let Some((name, epoch)) = consumer {
            let log = state.log(&prefix_log_name(prefix));
            let log = log.filter(|log| log.has_consumer_epoch(name, *epoch));
            let log = log.ok_or_else(|| abort_error(0, AbortReason::Fenced))?;
            accepted_revision = accepted_revision.max(log.consumer_revision(name));
        }
        if *skip {
            accepted_revision = state.revision();
        }
        let token = Token::decode(token)?.filter(|it| it.revision <= state.revision());
        let reader = PrefixReader {
            position,
            accepted_revision: accepted_revision.max(token.map_or(0, |it| it.accepted_revision)),
            seen_revision: token.filter(|it| it.next <= position).map_or(0, |it| it.revision),
        };
        let continued = token.filter(|it| it.next == position && !skip).and_then(|token| {
            let at_end = || Merge::new(prefix.clone(), reader);
            token.is_at_end.then(at_end).or_else(|| self.cache.take(prefix, token))
        });
        Ok(match continued {
            Some(merge) => merge.continued(reader),
            None => Merge::new(prefix.clone(), reader),
        })
    }
}

impl View<'_> {
    /// Runs one step of reading a page of the logs under a prefix.
    pub(super) fn read_prefix(
        &self,
        mut query: Box<PrefixQuery>,
        usage: &mut Usage,
    ) -> Result<Step<Reply>, Error> {
        let mut merge = query.merge.take().map_or_else(|| query.start(self.state), Ok)?;
        let mut cost = 0;
        let is_current = merge.catch_up(self.state, &mut cost)?;
        usage.spend(cost);
        if !is_current {
            query.merge = Some(merge);
            return Ok(Step::Unfinished(Query::Prefix(query)));
        }
        let mut size = Page::new(0);
        let (values, end) = self.next_values(&merge, &mut size)?;
        usage.spend(size.cost);
        if values.is_empty() && end.is_none() && query.read.wait {
            let position = merge.reader.position;
            let token = Token::after(&merge, position, false).encode();
            let (start, read) = (LogStart::Position(position), query.read);
            query.read = PrefixRead { start, token, wait: false, skip: false, ..read };
            let (keys, revision) = (log_key_range(&query.names()), self.state.revision());
            let read = Query::Prefix(query);
            return Ok(Step::Done(Reply::Waits(Box::new(LogWait { keys, revision, read }))));
        }
        size.reserve(merge.bytes());
        let page = UnfinishedPrefixPage { merge, cache: query.cache, values, end };
        Ok(match size.into_missing(self.reader) {
            None => Step::Done(Reply::Result(page.finish()?)),
            Some(missing) => Step::NeedsValues(Fetch::new(Partial::Prefix(page), missing)),
        })
    }

    /// Loads the values that hold the next messages, in the order of their first positions. Also
    /// returns the position below which no other value has a message, unless none has any.
    fn next_values(
        &self,
        merge: &Merge,
        size: &mut Page,
    ) -> Result<(Vec<PrefixValue>, Option<u64>), Error> {
        let (mut values, mut unopened) = (Vec::new(), merge.logs().peekable());
        // The logs of the page, and the position of each one's next value.
        let (mut opened, mut next_values) = (Vec::new(), BinaryHeap::new());
        // The last position and the size of each loaded value that the page has not passed yet.
        let mut unpassed = BinaryHeap::new();
        let (mut loaded_bytes, mut passed_bytes, mut first) = (0, 0, None);
        loop {
            let lowest = next_values.peek().map_or(u64::MAX, |Reverse((position, _))| *position);
            if let Some(entry) = unopened.next_if(|entry| entry.position < lowest) {
                next_values.push(Reverse((entry.position, opened.len())));
                opened.push((entry.name, merge.open(self.state, entry)?));
            }
            let Some(Reverse((position, index))) = next_values.pop() else {
                return Ok((values, merge.limit()));
            };
            if merge.limit().is_some_and(|limit| position >= limit) {
                return Ok((values, merge.limit()));
            }
            let (name, log) = &opened[index];
            let Some(value) = log.values_from(position).next() else { continue };
            let (content, batches) = (value.content, value.content.batches as usize);
            let bytes = value.item.value_bytes as usize
                + batches * (StoredBatch::OVERHEAD_BYTES + size_of::<u32>() + name.len());
            while let Some(&Reverse((last, bytes))) = unpassed.peek()
                && last < position
            {
                passed_bytes += bytes;
                unpassed.pop();
            }
            let is_full = passed_bytes + bytes > RANGE_PAGE_BYTES_MAX
                || loaded_bytes + bytes > LOADED_BYTES_MAX
                || size.cost >= STEP_COST_MAX
                || !size.may_read_more();
            if is_full && position > *first.get_or_insert(position) {
                return Ok((values, Some(position)));
            }
            if loaded_bytes > OVERLAPPING_BYTES_MAX {
                return Err(too_many_overlap(position));
            }
            first.get_or_insert(position);
            (loaded_bytes, size.cost) = (loaded_bytes + bytes, size.cost + LOG_COST / 2);
            size.reserve(bytes);
            unpassed.push(Reverse((content.last.position, bytes)));
            values.push(PrefixValue {
                log: (*name).clone(),
                beginning: log.beginning(),
                content,
                bytes: self.load(value.key(), &value.item, false, size),
            });
            let next = log.first_from(content.last.position + 1);
            next_values.extend(next.map(|position| Reverse((position, index))));
        }
    }
}

fn too_many_overlap(position: u64) -> Error {
    let message = format!(
        "more than {OVERLAPPING_BYTES_MAX} bytes of merged or restored batches may hold position \
         {position}; read these logs with longer prefixes"
    );
    Error::not_done(ErrorCode::TooLarge, message)
}
