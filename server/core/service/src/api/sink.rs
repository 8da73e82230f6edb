//! The output side of the service interface, for front ends that encode replies themselves.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{Error, Item, ItemRef, RangeItem, Response};

use crate::api::event_page::EventPage;
use crate::api::op_result::OpResult;

/// Encodes the output of one connection, and buffers it until the client has read it.
///
/// The [`Dispatcher`](crate::Dispatcher) decides what is sent and when. A sink must keep the order
/// of the calls. It may be called with the state locked, so it must not block or call the service.
pub trait ReplySink {
    /// Writes the reply to a request.
    fn reply(&mut self, request_id: u64, reply: &Response);

    /// Writes the result of an operation that the native protocol lacks.
    fn value(&mut self, request_id: u64, value: OpResult);

    /// Writes a [`Response::Get`] whose value is borrowed from the state or the log.
    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>) {
        self.reply(request_id, &Response::Get { revision, item: item.map(to_owned) });
    }

    /// Writes a [`Response::Range`] without values. `list` calls the given callback for each key,
    /// and returns whether more keys follow. If `list` returns `None`, the sink must write nothing.
    fn keys(
        &mut self,
        request_id: u64,
        revision: u64,
        list: impl FnOnce(&mut dyn FnMut(&[u8], ItemRef<'_>)) -> Option<bool>,
    ) {
        let mut items = Vec::new();
        let more = list(&mut |key, item| {
            items.push(RangeItem { key: Bytes::copy_from_slice(key), item: to_owned(item) });
        });
        if let Some(more) = more {
            self.reply(request_id, &Response::Range { revision, items, more });
        }
    }

    /// Writes a page of events of a watch stream or a long poll.
    fn events(&mut self, watch_id: u64, page: &Arc<EventPage>) {
        let (upto, more) = (page.upto(), page.more());
        self.reply(watch_id, &Response::Events { upto, more, events: page.events().to_vec() });
    }

    /// Writes the error that ends a watch stream.
    fn watch_failed(&mut self, watch_id: u64, error: Error) {
        self.reply(watch_id, &Response::Error(error));
    }

    /// Writes the reply to [`Op::CancelWatch`](crate::Op::CancelWatch).
    fn watch_canceled(&mut self, request_id: u64, watch_id: u64);

    /// Writes the reply to [`Op::Progress`](crate::Op::Progress).
    fn progress(&mut self, request_id: u64, revision: u64);

    /// The bytes that the client has not read yet. The dispatcher pauses while there are too many.
    fn unwritten_bytes(&self) -> usize;

    /// The memory that the sink holds, which counts against the node's client memory budget.
    fn held_bytes(&mut self) -> usize;
}

fn to_owned(item: ItemRef<'_>) -> Item {
    let ItemRef { value, create_revision, mod_revision, version, session } = item;
    Item { value: Bytes::copy_from_slice(value), create_revision, mod_revision, version, session }
}
