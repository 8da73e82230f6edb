//! What a reader reads: one log, or all logs under a prefix. Hides the differences between their
//! requests and pages.

use bytes::Bytes;
use protocol::{
    LogPage, LogRead, LogRequest, LogResponse, LogStart, PrefixPage, PrefixRead, StoredBatch,
};

use super::call::unexpected;
use crate::Result;

/// The logs of a reader, with the state by which the cluster detects missed messages.
#[derive(Clone, Debug)]
pub(super) enum Source {
    Log {
        name: Bytes,
        /// The log's ID in the last page, or 0.
        id: u64,
    },
    Prefix {
        prefix: Bytes,
        /// The token of the page that ends at the reader's next start.
        token: Bytes,
        /// Whether the next page ignores missed messages.
        skip: bool,
    },
}

/// A page of either kind of source.
pub(super) struct Page {
    pub(super) start: u64,
    pub(super) next: u64,
    pub(super) more: bool,
    pub(super) batches: Vec<StoredBatch>,
    /// The log of each batch; empty for a single log.
    pub(super) logs: Vec<Bytes>,
    /// Whether the log has another ID than in the previous page.
    pub(super) is_new_log: bool,
}

impl Source {
    pub(super) fn log(name: Bytes) -> Source {
        Source::Log { name, id: 0 }
    }

    pub(super) fn prefix(prefix: Bytes) -> Source {
        Source::Prefix { prefix, token: Bytes::new(), skip: false }
    }

    pub(super) fn request(
        &self,
        start: LogStart,
        wait: bool,
        consumer: Option<(Bytes, u64)>,
    ) -> LogRequest {
        match self.clone() {
            Source::Log { name, id } => {
                LogRequest::Read(LogRead { log: name, id, start, wait, consumer })
            }
            Source::Prefix { prefix, token, skip } => {
                LogRequest::ReadPrefix(PrefixRead { prefix, start, wait, skip, token, consumer })
            }
        }
    }

    /// Takes the page in `response`, for a reader at `position`.
    pub(super) fn accept(&mut self, response: LogResponse, position: u64) -> Result<Page> {
        match (self, response) {
            (Source::Log { id: known, .. }, LogResponse::Page(page)) => {
                let LogPage { id, start, next, more, batches } = page;
                let is_new_log = std::mem::replace(known, id) != id;
                Ok(Page { start, next, more, batches, logs: Vec::new(), is_new_log })
            }
            (Source::Prefix { token: known, skip, .. }, LogResponse::PrefixPage(page)) => {
                let PrefixPage { start, next, more, token, batches } = page;
                // A later read may have overtaken a long poll, whose empty page then moves nothing.
                if next >= position || !batches.is_empty() {
                    *known = token;
                }
                *skip = false;
                let (logs, batches) = batches.into_iter().unzip();
                Ok(Page { start, next, more, batches, logs, is_new_log: false })
            }
            (_, response) => Err(unexpected(&response)),
        }
    }

    /// Makes the next request ignore missed messages. Returns whether it must start at the beginning.
    pub(super) fn skip_missed(&mut self) -> bool {
        match self {
            Source::Log { id, .. } => *id = 0,
            Source::Prefix { skip, .. } => *skip = true,
        }
        matches!(self, Source::Log { .. })
    }
}
