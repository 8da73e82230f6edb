//! The output side of the service interface, as owned values.

use std::collections::VecDeque;
use std::sync::Arc;

use protocol::{Error, Response};

use crate::api::event_page::EventPage;
use crate::api::op_result::{OVERHEAD_BYTES, OpResult, reply_bytes};
use crate::api::sink::ReplySink;

/// An empty queue keeps its memory up to this many outputs.
const KEPT_OUTPUTS_MAX: usize = 256;

/// One element of a connection's ordered output.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Output {
    /// The reply to an operation, or the error with which it failed.
    Reply {
        /// The ID of the operation.
        id: u64,
        /// A revision that this node has applied. The reply reflects no change newer than this
        /// revision. Within a connection, the value never decreases.
        revision: u64,
        /// The operation's response, or its error.
        result: Result<Response, Error>,
    },
    /// The result of an operation that the native protocol lacks. If such an operation fails, it
    /// gets a [`Output::Reply`] with the error instead.
    Value {
        /// The ID of the operation.
        id: u64,
        /// A revision that this node has applied, as in [`Output::Reply`].
        revision: u64,
        /// The operation's result.
        value: OpResult,
    },
    /// Events of a watch stream, or the reply to a long poll. An empty page reports progress.
    Events {
        /// The ID of the stream or the long poll.
        id: u64,
        /// The page of events. Watches with the same parameters and position share one page.
        page: Arc<EventPage>,
    },
    /// A watch stream has ended with an error. It can be reopened from its last position.
    WatchFailed {
        /// The ID of the stream.
        id: u64,
        /// The error that ended the watch stream.
        error: Error,
    },
    /// The reply to [`Op::CancelWatch`](crate::Op::CancelWatch). No output of the stream follows.
    WatchCanceled {
        /// The ID of the operation.
        id: u64,
        /// The ID of the stream.
        stream: u64,
    },
    /// The reply to [`Op::Progress`](crate::Op::Progress).
    Progress {
        /// The ID of the operation.
        id: u64,
        /// All watch events up to this revision were delivered earlier in this connection's output.
        revision: u64,
    },
    /// The connection has ended, and no other output follows. The error's `certainty` states
    /// whether the operations without a reply may have taken effect.
    Closed(Error),
}

/// A [`ReplySink`] that queues [`Output`] values.
#[derive(Debug, Default)]
pub struct OutputQueue {
    /// Each output with its estimated size. A reply is queued with revision 0, and `pop` fills in
    /// the revision later.
    outputs: VecDeque<(Output, usize)>,
    bytes: usize,
}

impl OutputQueue {
    /// Removes the oldest output. `revision` supplies the revision of a reply that has none yet.
    pub(crate) fn pop(&mut self, revision: impl FnOnce() -> u64) -> Option<Output> {
        if let (Output::Reply { revision: 0, .. } | Output::Value { revision: 0, .. }, _) =
            self.outputs.front()?
        {
            // Read the current revision once, and assign it to all queued replies.
            let newest = revision();
            for (output, _) in &mut self.outputs {
                if let Output::Reply { revision, .. } | Output::Value { revision, .. } = output {
                    *revision = newest;
                }
            }
        }
        let (output, bytes) = self.outputs.pop_front()?;
        self.bytes -= bytes;
        Some(output)
    }

    fn push(&mut self, output: Output, bytes: usize) {
        self.bytes += bytes;
        self.outputs.push_back((output, bytes));
    }
}

impl ReplySink for OutputQueue {
    fn reply(&mut self, id: u64, reply: &Response) {
        let result =
            if let Response::Error(error) = reply { Err(error.clone()) } else { Ok(reply.clone()) };
        self.push(Output::Reply { id, revision: 0, result }, reply_bytes(reply));
    }

    fn value(&mut self, id: u64, value: OpResult) {
        let bytes = value.estimated_bytes();
        self.push(Output::Value { id, revision: 0, value }, bytes);
    }

    fn events(&mut self, id: u64, page: &Arc<EventPage>) {
        self.push(Output::Events { id, page: Arc::clone(page) }, OVERHEAD_BYTES + page.bytes());
    }

    fn watch_failed(&mut self, id: u64, error: Error) {
        self.push(Output::WatchFailed { id, error }, OVERHEAD_BYTES);
    }

    fn watch_canceled(&mut self, id: u64, stream: u64) {
        self.push(Output::WatchCanceled { id, stream }, OVERHEAD_BYTES);
    }

    fn progress(&mut self, id: u64, revision: u64) {
        self.push(Output::Progress { id, revision }, OVERHEAD_BYTES);
    }

    fn unwritten_bytes(&self) -> usize {
        self.bytes
    }

    fn held_bytes(&mut self) -> usize {
        if self.outputs.is_empty() && self.outputs.capacity() > KEPT_OUTPUTS_MAX {
            self.outputs = VecDeque::new();
        }
        self.bytes
    }
}
