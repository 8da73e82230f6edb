//! The interface of the front end that serves ZooKeeper's clients.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use protocol::Error;
use znode::{Event, Overflow};

use super::ZnodeLink;
use crate::api::op::OP_BYTES;
use crate::api::op_result::OpResult;
use crate::api::output::{Output, OutputQueue};
use crate::api::source::Source;
use crate::api::znodes::{ZnodeClient, ZnodeOp, ZnodeResult};
use crate::authenticator::Caller;
use crate::clients::Closing;
use crate::dispatcher::Dispatcher;
use crate::dispatcher::inflight::{PendingRequest, Route};
use crate::limits::budget::{Holder, Pool};
use crate::queue::ClientQueue;
use crate::service::Service;
use crate::service::znodes::Znodes;
use crate::watch::Subscription;

/// The connection of one ZooKeeper client. It performs no I/O and reads no clock.
///
/// The front end [submits](Self::submit) operations and calls [`process`](Self::process), also when
/// the [queue](Self::queue) is ready. It then takes all results, and after them the events.
pub struct ZnodeConnection {
    dispatcher: Dispatcher<OutputQueue>,
}

impl ZnodeConnection {
    /// Opens a connection without a session.
    pub fn open(service: &Arc<Service>, caller: Caller, source: Source) -> ZnodeConnection {
        let holder = service.holder(source);
        if let Some(user) = caller.user_name() {
            holder.admit(Some(user));
        }
        let mut dispatcher = service.open_within(holder, caller, OutputQueue::default());
        dispatcher.wake_on_eviction();
        dispatcher.set_source(source);
        dispatcher.znodes = Some(Box::new(ZnodeLink::new(Arc::clone(&service.clients))));
        ZnodeConnection { dispatcher }
    }

    /// The service that the connection belongs to.
    pub fn service(&self) -> &Arc<Service> {
        self.dispatcher.service()
    }

    /// The connection in the memory budget. Its eviction signals the [queue](Self::queue).
    pub fn holder(&self) -> &Arc<Holder> {
        self.dispatcher.holder()
    }

    /// The client's API and address.
    pub fn source(&self) -> Source {
        self.dispatcher.source()
    }

    /// The queue that signals when there may be a result or an event.
    pub fn queue(&self) -> Arc<ClientQueue> {
        self.dispatcher.queue()
    }

    /// Replaces the user of the cluster that the client has logged in as.
    pub fn set_caller(&mut self, caller: Caller) {
        self.dispatcher.set_caller(caller);
    }

    /// Replaces the identities that ACLs are matched against.
    pub fn set_client(&mut self, client: ZnodeClient) {
        let link = self.dispatcher.link();
        link.client = client;
        if let Some(subscription) = link.subscription.clone() {
            link.subscribe(subscription);
        }
    }

    /// Returns whether the client may use the znodes. If not, it must log in as a user.
    pub fn is_admitted(&mut self) -> bool {
        self.dispatcher.is_admitted_to_znodes()
    }

    /// Lets [`ZnodeOp::KeepAlive`] renew a session until the client has logged in and resumes it.
    /// The leader rejects such renewals once a session timeout has passed since the last regular
    /// one.
    ///
    /// Returns the session's timeout, or `None` if this node has no session with that password.
    pub fn renew_provisionally(&mut self, session: u64, password: u128) -> Option<u64> {
        let state = self.service().replica.read_state();
        let is_known = state.has_session_password(session, password);
        let timeout_ms = state.session(session).filter(|_| is_known)?.ttl_ms;
        drop(state);
        let link = self.dispatcher.link();
        (link.renewed, link.is_provisional) = (session, true);
        Some(timeout_ms)
    }

    /// Lets the connection set watches without a session, for as long as this node is leaderless.
    /// Returns `false` unless the node [may serve](Znodes::may_serve_read_only) such a connection.
    pub fn begin_read_only(&mut self) -> bool {
        let may_serve = Znodes::of(self.service()).may_serve_read_only();
        if may_serve {
            let subscription = Subscription::new(self.queue(), None);
            self.dispatcher.link().subscribe(subscription);
        }
        may_serve
    }

    /// Returns whether [`ZnodeConnection::begin_read_only`] has succeeded.
    pub fn is_read_only(&self) -> bool {
        self.subscription().is_some_and(|it| it.session.is_none())
    }

    /// Returns whether the connection must close once its pending operations are answered, because
    /// its session has ended or moved, or because this node's availability has changed.
    pub fn is_ended(&self) -> bool {
        self.subscription().is_some_and(|it| it.is_ended())
    }

    /// Announces that writes of about `bytes` follow, so that their commands can share allocations.
    pub fn expect_batch(&mut self, bytes: usize) {
        self.dispatcher.expect_batch(bytes);
    }

    /// Starts an operation. The front end limits the operations in flight.
    pub fn submit(&mut self, id: u64, op: ZnodeOp) {
        let bytes = OP_BYTES + op.payload_bytes() as u64;
        self.dispatcher.start_znodes(PendingRequest::new(id, bytes, op.kind(), Route::Reply), op);
    }

    /// Handles the replica's answers, and sends it the submitted operations.
    pub fn process(&mut self) {
        self.dispatcher.receive();
        self.dispatcher.process();
    }

    /// Returns the ID and the result of the next completed operation. Fails once the connection has
    /// ended. When no result is left, reports the connection's memory to the node's budget.
    pub fn take_result(&mut self) -> Result<Option<(u64, ZnodeResult)>, Error> {
        match self.dispatcher.take_output() {
            Some(Output::Value { id, value: OpResult::Znode(reply), .. }) => {
                Ok(Some((id, Ok(reply))))
            }
            Some(Output::Reply { id, result: Err(error), .. }) => Ok(Some((id, Err(error)))),
            Some(Output::Closed(error)) => Err(error),
            Some(other) => unreachable!("an operation on znodes has no output {other:?}"),
            None => {
                self.dispatcher.account(0);
                Ok(None)
            }
        }
    }

    /// Appends the connection's watch events to `out`, up to at least the revision of every result
    /// so far. After an error, the front end must close the connection without any further reply.
    pub fn take_events(&mut self, out: &mut VecDeque<Event>) -> Result<(), Overflow> {
        let Dispatcher { znodes, service, share, .. } = &mut self.dispatcher;
        let Some(link) = znodes.as_deref_mut().filter(|it| it.has_watches) else { return Ok(()) };
        let Some(subscription) = &link.subscription else { return Ok(()) };
        let (hub, state, taken) =
            (&service.clients.watches.znodes, &service.replica.state, out.len());
        let watches = hub.take_events(subscription, state, out).inspect_err(|overflow| {
            if *overflow == Overflow::Watches {
                // The refusal makes the node log the limit and its largest holder.
                share.memory.has_room(Pool::Watches, usize::MAX);
            }
        })?;
        if out.len() > taken && state.read().is_restoring() {
            out.truncate(taken);
            subscription.end();
        }
        link.has_watches = watches.count > 0;
        if std::mem::replace(&mut link.watches, watches) != watches {
            self.dispatcher.account(0);
        }
        Ok(())
    }

    /// Handles a stop or failure of the replica.
    pub fn close(&mut self, closing: Closing) {
        self.dispatcher.close(closing);
    }

    /// Writes an audit line that says that the client was refused `what`.
    pub fn audit_rejection(&self, what: impl Display) {
        self.dispatcher.authorizer.audit(what);
    }

    /// Writes an audit line that says why the client is not [admitted](Self::is_admitted).
    pub fn audit_missing_login(&self) {
        self.audit_rejection(self.dispatcher.authorizer.login_error().message);
    }

    fn subscription(&self) -> Option<&Arc<Subscription>> {
        self.dispatcher.znodes.as_ref()?.subscription.as_ref()
    }
}

/// Sends the last operations, such as a final keep-alive, whose results are not needed.
impl Drop for ZnodeConnection {
    fn drop(&mut self) {
        self.dispatcher.flush();
    }
}
