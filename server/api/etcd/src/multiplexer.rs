//! Shares one [`Handle`] among the concurrent handlers of a connection.
//!
//! A task owns the handle. It submits all operations that have arrived before it polls the handle
//! again, so that they reach the replica as one batch. The task ends when the handle is closed, or
//! when the last [`Multiplexer`] is dropped and no operation is in flight.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::FutureExt;
use protocol::{Error, ErrorCode};
use service::lease::LeaseOp;
use service::{Handle, Op, OpResult, Output};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::memory::{Charge, Memory, Usage};

/// The result of an operation.
#[derive(Debug)]
pub(crate) struct Reply {
    /// A revision that this node has applied, and that includes everything that the reply shows.
    pub(crate) revision: u64,
    pub(crate) response: OpResult,
}

/// The kind of operations that a multiplexer carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lane {
    /// Lease keep-alives. They never wait for the client to read other replies, because that could
    /// let its leases expire.
    KeepAlive,
    /// All other operations. They pause while the connection has too many unsent replies.
    General,
}

/// The channel that delivers an operation's result to the caller, together with the charge for the
/// result's memory.
type ReplySender = oneshot::Sender<Result<(Reply, Charge), Error>>;

/// Submits operations to a service handle that several concurrent calls share.
#[derive(Clone, Debug)]
pub(crate) struct Multiplexer {
    /// The channel to the task that owns the handle. The limit on calls per connection bounds the
    /// channel's length.
    operations: mpsc::UnboundedSender<(Op, ReplySender)>,
    /// Notified when a caller no longer waits for its reply.
    canceled: Arc<Notify>,
}

/// A caller's end of a reply channel. Dropping it early tells the task to abandon the operation.
struct Awaited<'a> {
    receiver: oneshot::Receiver<Result<(Reply, Charge), Error>>,
    canceled: &'a Notify,
}

/// The task that owns the handle.
struct Driver {
    handle: Handle,
    lane: Lane,
    memory: Arc<Memory>,
    /// The operations that wait for capacity in the handle.
    backlog: VecDeque<(Op, ReplySender)>,
    /// The reply channels of the operations in flight, indexed by operation ID.
    inflight: Vec<Option<ReplySender>>,
    free_ids: Vec<usize>,
}

impl Reply {
    /// Splits the output of a handle without streams into an operation's ID and result. Fails if
    /// the handle is closed.
    pub(crate) fn from_output(output: Output) -> Result<(u64, Result<Reply, Error>), Error> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "streams use handles of their own")]
        let (id, revision, result) = match output {
            Output::Reply { id, revision, result } => {
                (id, revision, result.map(OpResult::Response))
            }
            Output::Value { id, revision, value } => (id, revision, Ok(value)),
            Output::Closed(error) => return Err(error),
            other => unreachable!("the handle has no streams, but produced {other:?}"),
        };
        Ok((id, result.map(|response| Reply { revision, response })))
    }
}

impl Lane {
    pub(crate) fn of(op: &Op) -> Lane {
        if matches!(op, Op::Lease(LeaseOp::KeepAlive { .. })) {
            Lane::KeepAlive
        } else {
            Lane::General
        }
    }
}

impl Multiplexer {
    /// Starts the task that drives `handle`.
    pub(crate) fn spawn(handle: Handle, lane: Lane, memory: Arc<Memory>) -> Multiplexer {
        let (operations, receiver) = mpsc::unbounded_channel();
        let (backlog, inflight, free_ids) = Default::default();
        let (driver, canceled) =
            (Driver { handle, lane, memory, backlog, inflight, free_ids }, Arc::new(Notify::new()));
        tokio::spawn(driver.run(receiver, Arc::clone(&canceled)));
        Multiplexer { operations, canceled }
    }

    /// Whether the handle has been closed, so that it accepts no more operations.
    pub(crate) fn is_closed(&self) -> bool {
        self.operations.is_closed()
    }

    /// Executes an operation that has exactly one reply. If the returned future is dropped, the
    /// operation may still take effect.
    pub(crate) async fn execute(&self, op: Op) -> Result<Reply, Error> {
        let (sender, receiver) = oneshot::channel();
        if self.operations.send((op, sender)).is_err() {
            return Err(Error::not_done(ErrorCode::Unavailable, "the connection was closed"));
        }
        let stopped = |_| Error::unknown(ErrorCode::ShuttingDown, "this node is shutting down");
        let mut awaited = Awaited { receiver, canceled: &self.canceled };
        (&mut awaited.receiver).await.map_err(stopped)?.map(|(reply, _charge)| reply)
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        if !self.receiver.is_terminated() {
            self.receiver.close();
            self.canceled.notify_one();
        }
    }
}

impl Driver {
    async fn run(
        mut self,
        mut operations: mpsc::UnboundedReceiver<(Op, ReplySender)>,
        canceled: Arc<Notify>,
    ) {
        let mut is_open = true;
        let error = loop {
            self.backlog.extend(std::iter::from_fn(|| operations.try_recv().ok()));
            self.submit_backlog();
            if !is_open && self.inflight.len() == self.free_ids.len() {
                return;
            }
            tokio::select! {
                biased;
                () = canceled.notified() => self.abandon_canceled(),
                output = self.next_output() => {
                    if let Err(error) = self.deliver_batch(output) {
                        break error;
                    }
                }
                operation = operations.recv(), if is_open => {
                    is_open = operation.is_some();
                    self.backlog.extend(operation);
                }
            }
        };
        operations.close();
        while let Some(operation) = operations.recv().await {
            self.backlog.push_back(operation);
        }
        self.fail_all(&error);
    }

    fn submit_backlog(&mut self) {
        while self.handle.has_capacity()
            && let Some((op, sender)) = self.backlog.pop_front()
        {
            if sender.is_closed() {
                continue;
            }
            let id = self.free_ids.pop().unwrap_or_else(|| {
                self.inflight.push(None);
                self.inflight.len() - 1
            });
            self.inflight[id] = Some(sender);
            self.handle.submit_accepted(id as u64, op);
        }
        // Drop the operations of canceled calls from the backlog. Otherwise a client that cancels
        // calls and starts new calls could grow the backlog without limit while the handle is full.
        self.backlog.retain(|(_, sender)| !sender.is_closed());
    }

    fn abandon_canceled(&mut self) {
        for (id, sender) in (0..).zip(&self.inflight) {
            if sender.as_ref().is_some_and(oneshot::Sender::is_closed) {
                self.handle.abandon(id);
            }
        }
    }

    async fn next_output(&mut self) -> Output {
        if self.lane == Lane::General {
            self.memory.room_for_reply().await;
        }
        self.handle.next().await
    }

    /// Delivers `first` and all other outputs that are ready. Fails if the handle is closed.
    fn deliver_batch(&mut self, first: Output) -> Result<(), Error> {
        self.deliver(first)?;
        while let Some(output) = self.next_output().now_or_never() {
            self.deliver(output)?;
        }
        Ok(())
    }

    fn deliver(&mut self, output: Output) -> Result<(), Error> {
        let (id, result) = Reply::from_output(output)?;
        let id = usize::try_from(id).expect("the ID is an index");
        let sender = self.inflight[id].take().expect("an operation has one reply");
        self.free_ids.push(id);
        let result = result.map(|reply| {
            let charge = self.memory.charge(Usage::Reply, reply.response.estimated_bytes());
            (reply, charge)
        });
        // Ignore a failed send, which means that the client has canceled the call.
        sender.send(result).ok();
        Ok(())
    }

    fn fail_all(self, error: &Error) {
        let unsubmitted = Error::not_done(error.code, error.message.clone());
        for (_, sender) in self.backlog {
            sender.send(Err(unsubmitted.clone())).ok();
        }
        for sender in self.inflight.into_iter().flatten() {
            sender.send(Err(error.clone())).ok();
        }
    }
}
