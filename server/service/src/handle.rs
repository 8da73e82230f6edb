//! One question of somebody who speaks no protocol of ours: asked, and answered, as a client's is.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{Error, Header, IfNotLeader, Item, ItemRef, RangeItem, Request, Response};
use replica::ClientId;
use tokio::task::yield_now;

use crate::authenticator::Caller;
use crate::native::{Authorizer, Budget, Dispatcher, Shared};
use crate::sink::ReplySink;

/// Replies as they are, with the numbers of their requests.
#[derive(Debug, Default)]
pub(crate) struct Recorded(pub(super) Vec<(u64, Response)>);

impl ReplySink for Recorded {
    fn reply(&mut self, request_id: u64, reply: &Response) {
        self.0.push((request_id, reply.clone()));
    }

    fn got(&mut self, request_id: u64, revision: u64, item: Option<ItemRef<'_>>) {
        self.0.push((request_id, Response::Get { revision, item: item.map(owned) }));
    }

    fn keys(
        &mut self,
        request_id: u64,
        revision: u64,
        list: impl FnOnce(&mut dyn FnMut(&[u8], ItemRef<'_>)) -> Option<bool>,
    ) {
        let mut items = Vec::new();
        let more = list(&mut |key, item| {
            items.push(RangeItem { key: Bytes::copy_from_slice(key), item: owned(item) });
        });
        self.0.extend(more.map(|more| (request_id, Response::Range { revision, items, more })));
    }

    fn unwritten_bytes(&self) -> usize {
        0
    }

    fn held_bytes(&mut self) -> usize {
        0
    }
}

fn owned(item: ItemRef<'_>) -> Item {
    let ItemRef { value, create_revision, mod_revision, version, session } = item;
    let value = Bytes::copy_from_slice(value);
    Item { value, create_revision, mod_revision, version, session }
}

/// What a node answers to one request of this caller. `id` is no connection's.
pub async fn ask(
    shared: &Arc<Shared>,
    budget: &Arc<Budget>,
    (id, caller): (ClientId, Caller),
    request: Request,
) -> Result<Response, Error> {
    let dispatcher = Dispatcher::begin(shared, id, Recorded::default(), Arc::clone(budget));
    let mut dispatcher = dispatcher.with_caller(caller);
    let queue = Arc::clone(&dispatcher.registration.queue);
    let (if_not_leader, request_id, body_bytes) = (IfNotLeader::Refuse, 1, 0);
    let header = Header { kind: request.kind(), if_not_leader, request_id, body_bytes };
    dispatcher.ask(header, request);
    dispatcher.flush();
    loop {
        dispatcher.answer_reads();
        if let Some((_, reply)) = dispatcher.sink.0.pop() {
            return if let Response::Error(error) = reply { Err(error) } else { Ok(reply) };
        }
        if dispatcher.is_unfinished {
            yield_now().await;
        } else {
            queue.ready().await;
            dispatcher.take_answers();
        }
    }
}

/// Whether a caller may do and see what only administrators may.
pub fn check_admin(shared: &Shared, caller: Caller) -> Result<(), Error> {
    let mut authorizer = Authorizer::new(caller);
    authorizer.refresh(shared);
    authorizer.check_admin()
}
