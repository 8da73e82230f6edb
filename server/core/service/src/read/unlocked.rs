//! The work of a read that grows with the size of its result, and so must not hold the state lock.

use engine::{Pin, Reader};
use protocol::{Error, LogPage, RANGE_PAGE_BYTES_MAX, Response};

use super::fetch::{Fetch, Partial};
use super::groups::GroupsQuery;
use super::kv::KvQuery;
use super::log_page::convert_records;
use super::log_prefix::PrefixQuery;
use super::page::Page;
use super::{Query, Step};
use crate::api::kv::KvResult;
use crate::api::op_result::OpResult;

/// What a step leaves to be done once the state is unlocked.
#[derive(Debug)]
pub(crate) enum Unlocked {
    /// Copy the values of the listed keys. The pin keeps their log files from being reused.
    Copy(Box<KvQuery>, Pin),
    /// Pass a large result to the sink, which may sort or measure it.
    Reply(KvResult),
    /// Convert the record batches in a page of a log.
    Page(LogPage),
    /// Add the values of a round to a window, which decompresses compacted batches.
    Round(Box<PrefixQuery>),
    /// Take a page from a window that has record batches.
    Prefix(Box<PrefixQuery>),
    /// Decode the next messages of a group or a topic.
    Groups(Box<GroupsQuery>),
}

impl Unlocked {
    /// The estimated memory of the result so far.
    pub(crate) fn result_bytes(&self) -> usize {
        match self {
            Unlocked::Copy(query, _) => query.bytes(),
            Unlocked::Reply(result) => result.estimated_bytes(),
            // The batches may grow to a full page.
            Unlocked::Page(_) => RANGE_PAGE_BYTES_MAX,
            Unlocked::Round(query) => query.bytes() + RANGE_PAGE_BYTES_MAX,
            Unlocked::Prefix(query) => query.bytes(),
            Unlocked::Groups(query) => query.bytes(),
        }
    }

    /// Does the work, and returns how the read continues.
    pub(crate) fn run(self, reader: &Reader) -> Step<OpResult> {
        let (mut query, pin) = match self {
            Unlocked::Copy(query, pin) => (query, pin),
            Unlocked::Reply(result) => return Step::Done(OpResult::Kv(result)),
            Unlocked::Page(page) => return done(convert_records(page)),
            Unlocked::Round(query) => return query.end_round().unwrap_or_else(|it| done(Err(it))),
            Unlocked::Prefix(query) => return done(query.convert_page()),
            Unlocked::Groups(query) => return query.end_round().unwrap_or_else(|it| done(Err(it))),
        };
        let mut page = Page::new(0);
        query.copy_listing(reader, &mut page);
        match page.into_missing_with(|| pin) {
            None => Step::Unfinished(Query::Kv(query)),
            Some(missing) => Step::NeedsValues(Fetch::new(Partial::Kv(query), missing)),
        }
    }
}

fn done(result: Result<OpResult, Error>) -> Step<OpResult> {
    Step::Done(result.unwrap_or_else(|error| Response::Error(error).into()))
}
