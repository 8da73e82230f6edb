//! The long polls and watch streams of a fake node.

use bytes::BytesMut;
use protocol::{Response, StreamRequest, StreamResponse, Watch};
use tokio::sync::mpsc::UnboundedSender;

use super::history::History;

/// The watches that are waiting for changes on a fake node, across all connections.
#[derive(Default)]
pub(crate) struct Watches {
    waiting: Vec<Waiting>,
    /// The number of watch streams that were ever opened.
    pub(crate) streams_opened: usize,
}

struct Waiting {
    id: u64,
    watch: Watch,
    is_stream: bool,
    to: UnboundedSender<BytesMut>,
}

impl Watches {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Registers a long poll. [`Watches::notify`] responds to it once there are events. A poll that
    /// does not wait gets its response on the next call to `notify`.
    pub(super) fn poll(&mut self, id: u64, watch: Watch, to: &UnboundedSender<BytesMut>) {
        self.waiting.push(Waiting { id, watch, is_stream: false, to: to.clone() });
    }

    /// Executes a request that opens a watch stream, cancels it or asks for its progress. Requires:
    /// all streams have sent their events up to `revision`.
    pub(super) fn execute(
        &mut self,
        id: u64,
        request: StreamRequest,
        revision: u64,
        to: &UnboundedSender<BytesMut>,
    ) {
        let response = match request {
            StreamRequest::Open(watch) => {
                self.streams_opened += 1;
                return self.waiting.push(Waiting { id, watch, is_stream: true, to: to.clone() });
            }
            StreamRequest::Cancel { stream } => {
                self.waiting.retain(|waiting| waiting.id != stream || !waiting.to.same_channel(to));
                StreamResponse::Canceled
            }
            StreamRequest::Progress => StreamResponse::Progress { revision },
            other => unreachable!("{other:?} is not implemented"),
        };
        let mut out = BytesMut::new();
        response.encode_into(id, &mut out);
        to.send(out).ok();
    }

    pub(super) fn fail_all(&mut self, error: &Response) {
        for Waiting { id, to, .. } in self.waiting.drain(..) {
            let mut out = BytesMut::new();
            error.encode_into(id, &mut out);
            to.send(out).ok();
        }
    }

    /// Sends the available events to every watch, and forgets the watches that have ended.
    pub(super) fn notify(&mut self, history: &History, newest: u64) {
        self.waiting.retain_mut(|waiting| waiting.notify(history, newest));
    }
}

impl Waiting {
    /// Sends the available events, and returns whether the watch still waits.
    fn notify(&mut self, history: &History, newest: u64) -> bool {
        loop {
            let response = history.events(&self.watch, newest).unwrap_or_else(Response::Error);
            let mut continues = false;
            if let Response::Events { upto, events, .. } = &response {
                if events.is_empty() && self.watch.wait && self.watch.after.is_some() {
                    return !self.to.is_closed();
                }
                (self.watch.after, self.watch.wait) = (Some(*upto), true);
                continues = self.is_stream;
            }
            let mut out = BytesMut::new();
            response.encode_into(self.id, &mut out);
            if self.to.send(out).is_err() || !continues {
                return false;
            }
        }
    }
}
