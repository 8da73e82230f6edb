//! The receiving end of a watch. The driver (the client's background task) keeps the watch open.
//!
//! Events arrive encoded and are decoded here, in the consumer's task. The driver's cost is
//! therefore per batch and not per event, and buffered events take no more memory than on the wire.

use std::task::{Context, Poll, ready};

use protocol::{ChangePosition, Event, EventBatch, RANGE_PAGE_BYTES_MAX, Watch};
use tokio::sync::mpsc;

use crate::client::Client;
use crate::clock::micros_of;
use crate::core::{WatchId, WatchOutput, WatchSpec};
use crate::shared::closed;
use crate::{Error, Result};

/// How many bytes of events the consumer reads before it reports the freed buffer space to the
/// client's background task. This must be at most half of the watch's buffer. Otherwise a watch
/// that was paused by a full buffer might never resume.
const REPORT_BYTES: usize = WatchSpec::BUFFER_BYTES_DEFAULT / 4;

/// An open watch. Dropping it closes the watch.
pub(super) struct Subscription {
    client: Client,
    id: WatchId,
    outputs: mpsc::UnboundedReceiver<WatchOutput>,
    /// An output that was read ahead from `outputs` but did not fit into the previous batch of
    /// events. The next read returns it first.
    held: Option<WatchOutput>,
    /// The size of the consumed events that have not been reported to the client's background task
    /// yet, in bytes.
    unreported_bytes: usize,
    /// Whether the consumer has requested the watch's progress and is still waiting for the result.
    awaits_progress: bool,
    /// Whether the consumer has had to wait since it last received events or progress. If
    /// so, a failure of the watch is returned as an error. Otherwise it is returned as
    /// `Delivery::Interrupted`.
    is_awaited: bool,
}

/// A result of [`Subscription::poll_next`].
pub(super) enum Delivery {
    /// The next events, possibly none. The watch has delivered everything up to `upto`.
    Events { upto: ChangePosition, events: Vec<Event> },
    /// The answer to a progress request: the watch has caught up, at position `upto`.
    Progress { upto: ChangePosition },
    /// The watch failed while the consumer was busy. The cause may be gone by now, so the consumer
    /// should subscribe again instead of reporting an old error.
    Interrupted,
}

impl Subscription {
    /// Opens a background watch that starts after `watch.after`.
    ///
    /// Requires: `watch.after` is set.
    pub(super) fn open(client: &Client, watch: &Watch) -> Result<Subscription> {
        let after = watch.after.expect("the first response has set the position");
        let mut spec = WatchSpec::new(watch.clone(), after, micros_of(client.timeout()));
        spec.adapts_timeout = client.call_timeout().adapts;
        let (id, outputs) = client.reader().open_watch(spec)?;
        Ok(Subscription {
            client: client.clone(),
            id,
            outputs,
            held: None,
            unreported_bytes: 0,
            awaits_progress: false,
            is_awaited: true,
        })
    }

    /// Asks the watch to deliver a [`Delivery::Progress`] once it has caught up. Returns `false`
    /// and does nothing if an earlier progress request is still pending.
    pub(super) fn request_progress(&mut self) -> bool {
        let is_new = !std::mem::replace(&mut self.awaits_progress, true);
        if is_new {
            self.client.reader().with_core(|core, now| core.request_progress(now, self.id));
        }
        is_new
    }

    /// Returns the next events or progress result. An error ends the subscription.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Delivery>> {
        let output = if let Some(output) = self.try_recv() {
            output
        } else {
            self.is_awaited = true;
            ready!(self.outputs.poll_recv(cx)).ok_or_else(closed)?
        };
        Poll::Ready(match output {
            WatchOutput::Events { batch, buffer_bytes } => self.merge_batches(batch, buffer_bytes),
            WatchOutput::Progress { upto } => {
                (self.awaits_progress, self.is_awaited) = (false, false);
                Ok(Delivery::Progress { upto })
            }
            WatchOutput::Failed(error) if self.is_awaited => Err(error),
            WatchOutput::Failed(_) => Ok(Delivery::Interrupted),
        })
    }

    fn try_recv(&mut self) -> Option<WatchOutput> {
        self.held.take().or_else(|| self.outputs.try_recv().ok())
    }

    /// Decodes `batch` and merges it with further buffered batches, up to `RANGE_PAGE_BYTES_MAX` in
    /// total. A slow consumer thus gets one large delivery instead of many small ones.
    fn merge_batches(&mut self, mut batch: EventBatch, mut bytes: usize) -> Result<Delivery> {
        let mut events = Vec::new();
        loop {
            let upto = batch.upto;
            let decoded = batch.decode_events_copied(&mut events);
            decoded.map_err(|error| Error::UnexpectedReply { problem: error.to_string() })?;
            match self.try_recv() {
                Some(WatchOutput::Events { batch: next, buffer_bytes })
                    if bytes + buffer_bytes <= RANGE_PAGE_BYTES_MAX =>
                {
                    batch = next;
                    bytes += buffer_bytes;
                }
                other => {
                    self.held = other;
                    self.is_awaited &= events.is_empty();
                    self.report_consumed(bytes);
                    return Ok(Delivery::Events { upto, events });
                }
            }
        }
    }

    fn report_consumed(&mut self, bytes: usize) {
        self.unreported_bytes += bytes;
        if self.unreported_bytes >= REPORT_BYTES {
            let bytes = std::mem::take(&mut self.unreported_bytes);
            self.client.reader().with_core(|core, now| core.watch_consumed(now, self.id, bytes));
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.client.reader().close_watch(self.id);
    }
}
