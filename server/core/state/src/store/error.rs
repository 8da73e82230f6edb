//! The errors of a read at a revision.

use crate::history::History;

/// The reason why a revision cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RevisionError {
    /// The revision is in the future.
    #[error("revision {revision} is in the future; the current revision is {newest}")]
    Future {
        /// The requested revision.
        revision: u64,
        /// The store's current revision.
        newest: u64,
    },
    /// The revision has been compacted.
    #[error("revision {revision} has been compacted; the oldest available revision is {oldest}")]
    Compacted {
        /// The requested revision.
        revision: u64,
        /// The oldest available revision.
        oldest: u64,
    },
    /// The revision has been compacted, and the feed reaches further back than the window.
    #[error(
        "revision {revision} has been compacted; the oldest available revision is {oldest} for \
         reads and previous values, and {watch_from} for other watches"
    )]
    BeforeWindow {
        /// The requested revision.
        revision: u64,
        /// The oldest revision in the window.
        oldest: u64,
        /// The oldest revision in the feed.
        watch_from: u64,
    },
    /// The revision is retained, but this node has not received its history yet.
    #[error(
        "this node is still receiving the history of revision {revision}; retry, or use another node"
    )]
    Missing {
        /// The requested revision.
        revision: u64,
    },
    /// The cluster's feature level is too low to keep MVCC history.
    #[error("this node has no history yet, because it is catching up or the cluster is starting")]
    NoHistory,
}

/// Returns the error for a `revision` below `oldest`, the first one in the window.
pub(crate) fn compacted(history: &History, revision: u64, oldest: u64) -> RevisionError {
    match history.feed_from() {
        watch_from if watch_from < history.kept_from() => {
            RevisionError::BeforeWindow { revision, oldest, watch_from }
        }
        _ => RevisionError::Compacted { revision, oldest },
    }
}
