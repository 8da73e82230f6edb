//! The async API of one connection.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use protocol::{Error, KeyRange, Request, Response};
use state::Permission;
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;

use crate::access::login::Credentials;
use crate::api::op::{Busy, Op};
use crate::api::output::{Output, OutputQueue};
use crate::api::source::{Api, Source};
use crate::authenticator::Caller;
use crate::clients::{Closing, closed};
use crate::cluster::Administrator;
use crate::dispatcher::Dispatcher;
use crate::limits::budget::Holder;
use crate::queue::ClientQueue;
use crate::service::Service;

mod inspect;

/// The memory of an idle handle, with its queue and the first nodes of its tables.
const HANDLE_BYTES: usize = 6 << 10;

/// One client connection. Dropping it ends its watch streams, but not its sessions.
///
/// Operations make progress only while [`Handle::next`] is being polled. A front end applies
/// backpressure in two ways. It stops reading from its client while [`Handle::has_capacity`] is
/// false. It stops calling `next` while the client is not reading its output.
pub struct Handle {
    dispatcher: Dispatcher<OutputQueue>,
    queue: Arc<ClientQueue>,
    /// Completes when the replica ends; `None` afterwards.
    closed: Option<Pin<Box<dyn Future<Output = Closing> + Send + Sync>>>,
}

/// A session, as an administrator sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SessionInfo {
    /// The session's ID.
    pub session: u64,
    /// The label that the client chose.
    pub label: Bytes,
    /// The TTL in milliseconds.
    pub ttl_ms: u64,
    /// The user who opened the session, if that user still exists.
    pub user: Option<String>,
}

impl Service {
    /// Authenticates a client and opens a connection for it.
    pub async fn connect(self: &Arc<Self>, credentials: Credentials) -> Result<Handle, Error> {
        let source = credentials.source;
        Ok(Handle::new(self, self.authenticate(credentials).await?, source))
    }

    /// Opens a connection for a caller that [`Service::authenticate`] has returned, and charges it to
    /// `holder`.
    pub fn connect_as(
        self: &Arc<Self>,
        caller: Caller,
        source: Source,
        holder: Arc<Holder>,
    ) -> Handle {
        Handle::within(self, caller, source, holder)
    }

    /// Opens a connection with all permissions, for the logs in which a front end keeps its own
    /// records. Before it acts for a client, the front end must [check](Handle::check) that client.
    pub fn connect_front_end(self: &Arc<Self>, api: Api) -> Handle {
        Handle::new(self, Caller::Administrator, Source { api, address: None })
    }
}

impl Handle {
    /// Opens a connection for a caller that [`Service::authenticate`] has returned.
    pub(crate) fn new(service: &Arc<Service>, caller: Caller, source: Source) -> Handle {
        Handle::within(service, caller, source, service.budget.holder(source, false))
    }

    /// Like [`Handle::new`], but charges `holder`, which may have other handles too.
    pub(crate) fn within(
        service: &Arc<Service>,
        caller: Caller,
        source: Source,
        holder: Arc<Holder>,
    ) -> Handle {
        holder.admit(caller.user_name());
        let mut dispatcher = service.open_within(holder, caller, OutputQueue::default());
        dispatcher.set_fixed_bytes(HANDLE_BYTES);
        dispatcher.set_source(source);
        let (queue, mut closing) = (dispatcher.queue(), service.closing());
        let closed = Box::pin(async move { closed(&mut closing).await });
        Handle { dispatcher, queue, closed: Some(closed) }
    }

    /// Whether [`Handle::submit`] would accept an operation.
    pub fn has_capacity(&self) -> bool {
        self.dispatcher.has_capacity()
    }

    /// Submits an operation; see [`Dispatcher::submit`]. Operations that are submitted between two
    /// calls of [`Handle::next`] reach the replica as one batch.
    pub fn submit(&mut self, id: u64, op: impl Into<Op>) -> Result<(), Busy> {
        self.dispatcher.submit(id, op)
    }

    /// Submits an operation without checking the capacity; see [`Dispatcher::submit_accepted`].
    pub fn submit_accepted(&mut self, id: u64, op: Op) {
        self.dispatcher.submit_accepted(id, op);
    }

    /// Announces that the reply to an unanswered operation is no longer needed. A read then fails
    /// before its next step, and frees its partial result. A write still takes effect.
    pub fn abandon(&mut self, id: u64) {
        self.dispatcher.abandon(id);
    }

    /// Makes an unanswered [`TopicOp::Await`](crate::topics::TopicOp::Await) end as if a log had
    /// changed.
    pub fn end_wait(&mut self, id: u64) {
        self.dispatcher.end_wait(id);
    }

    /// Returns whether the client has a permission, according to this node's state. Fails if the
    /// node can serve none of the client's requests.
    pub fn permits(&mut self, permission: &Permission<'_>) -> Result<bool, Error> {
        self.dispatcher.permits(permission)
    }

    /// Iterates over the start and the end of each range of keys on which a grant gives the client
    /// `write`, as of the last call of [`Handle::permits`]. An administrator needs no grants.
    pub fn write_ranges(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.dispatcher.write_ranges()
    }

    /// Like [`Handle::permits`], but a denial is an error, and is audited.
    pub fn check(&mut self, permission: &Permission<'_>) -> Result<(), Error> {
        self.dispatcher.check(permission)
    }

    /// Announces that about `bytes` of writes will be submitted together, so that their commands
    /// can share allocations.
    pub fn expect_batch(&mut self, bytes: usize) {
        self.dispatcher.expect_batch(bytes);
    }

    /// Charges the `bytes` that the front end buffers for this connection to the node's memory
    /// budget, replacing the previous charge.
    pub fn set_buffered_bytes(&mut self, bytes: usize) {
        self.dispatcher.account(bytes);
    }

    /// Waits for the next output. This method is cancel safe.
    pub async fn next(&mut self) -> Output {
        // Yield periodically: a watch stream that is catching up always has output, and must not
        // starve other tasks.
        consume_budget().await;
        loop {
            match poll_fn(|cx| self.poll_next(cx)).await {
                Some(output) => return output,
                None => yield_now().await,
            }
        }
    }

    /// The polling form of [`Handle::next`]. Returns `None` after one step of a long read; the
    /// caller must then yield to other tasks, and poll again.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Output>> {
        loop {
            let output = self.dispatcher.poll();
            if output.is_some() || self.dispatcher.is_unfinished() {
                return Poll::Ready(output);
            }
            if self.queue.poll_ready(cx).is_pending() {
                let Some(closed) = &mut self.closed else { return Poll::Pending };
                self.dispatcher.close(ready!(closed.as_mut().poll(cx)));
                self.closed = None;
            }
        }
    }

    /// Submits one request and waits for its reply.
    ///
    /// # Panics
    ///
    /// Panics if the connection has other operations in flight, watch streams or unread output.
    pub async fn call(&mut self, request: Request) -> Result<Response, Error> {
        self.submit(1, request).expect("the connection is idle");
        match self.next().await {
            Output::Reply { result, .. } => result,
            Output::Events { page, .. } => {
                let (upto, more) = (page.upto(), page.more());
                Ok(Response::Events { upto, more, events: page.events().to_vec() })
            }
            Output::Closed(error) => Err(error),
            output @ (Output::Value { .. }
            | Output::WatchFailed { .. }
            | Output::WatchCanceled { .. }
            | Output::Progress { .. }) => panic!("the connection was not idle: {output:?}"),
        }
    }

    /// Grants access to the administrative operations. Requires administrator permissions.
    pub fn administrator(&mut self) -> Result<Administrator, Error> {
        self.dispatcher.check_admin()?;
        let (user, credential) = self.dispatcher.principal();
        Ok(Administrator::new(Arc::clone(self.dispatcher.service()), user, credential))
    }

    /// Lists up to `limit` sessions with IDs above `after`, from this node's state. Requires
    /// administrator permissions.
    pub fn sessions(&mut self, after: u64, limit: usize) -> Result<Vec<SessionInfo>, Error> {
        self.dispatcher.check_admin()?;
        let state = self.dispatcher.service().replica.read_state();
        let sessions = state.sessions_after(after).take(limit).map(|session| SessionInfo {
            session: session.session,
            label: Bytes::copy_from_slice(session.label),
            ttl_ms: session.ttl_ms,
            user: state.access_control().user_name(session.user).map(str::to_owned),
        });
        Ok(sessions.collect())
    }

    /// Lists the key ranges of the waiting watches on this node, with the number of watches on each
    /// range. Requires administrator permissions.
    pub fn watched_ranges(&mut self) -> Result<Vec<(KeyRange, usize)>, Error> {
        self.dispatcher.check_admin()?;
        Ok(self.dispatcher.service().clients.watches.ranges())
    }
}
