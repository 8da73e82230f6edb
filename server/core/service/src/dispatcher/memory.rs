//! Charges the memory of a dispatcher to its connection in the node's budget.

use protocol::{Error, ErrorCode};
use replica::{Answer, Input, Proposal, ReplyTo};

use super::Dispatcher;
use super::inflight::Confirmed;
use crate::api::sink::ReplySink;
use crate::limits::budget::{Held, Pool};
use crate::queue::Messages;

/// The memory of a watch or a blocking acquire in the tables of the connection, the front end and
/// the hub, in addition to twice the size of its request.
const WAITING_BYTES: usize = 512;
/// The size of the request tables that the fixed cost of a connection covers.
const IDLE_TABLE_BYTES: usize = 8 << 10;
/// A connection without requests frees its tables if they exceed this size.
const KEPT_TABLE_BYTES_MAX: usize = 128 << 10;

impl<S: ReplySink> Dispatcher<S> {
    /// Reports the connection's memory use and load to the node's budget. `input_bytes` is the size
    /// of the client input that the front end has buffered but not submitted yet.
    pub fn account(&mut self, input_bytes: usize) {
        self.input_bytes = input_bytes;
        let is_idle = self.inflight.requests == 0 && self.confirmed.is_empty();
        if is_idle && !self.may_keep_tables() {
            self.shrink_tables();
        }
        // The tables of a connection that stays idle must not take the memory of requests.
        let tables = self.table_bytes();
        let is_large = tables > KEPT_TABLE_BYTES_MAX && !is_idle;
        let (busy_tables, kept_tables) = if is_large { (tables, 0) } else { (0, tables) };
        let to_usize = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        // Partial results count against the node's budget, but not against the connection's limits,
        // so that a large read delays no other call.
        let results = self.inflight.result_bytes + self.confirmed.result_bytes;
        // Writes cost as much as in the replica's queue, so that the budget slows a connection
        // before that queue rejects its writes.
        let writes = (self.inflight.requests - self.inflight.reads) * Proposal::OVERHEAD_BYTES;
        let held = Held {
            in_flight: to_usize(self.inflight.bytes)
                + writes
                + self.inflight.fetch_bytes
                + busy_tables,
            buffers: to_usize(self.confirmed.bytes) + results + self.out.held_bytes() + input_bytes,
            watches: self.watch_bytes() + kept_tables,
        };
        self.share.memory.set(held);
        let znode_watches = self.znodes.as_ref().map_or(0, |link| link.watches.count);
        self.share.memory.count_watches(self.inflight.waiting_watches + znode_watches);
        let traffic = std::mem::take(&mut self.traffic);
        self.holder().count(traffic);
        let requests = self.inflight.requests + self.confirmed.len() + self.inflight.local;
        self.share.count(requests, self.inflight.reads);
        self.watch_output.observe(self.out.unwritten_bytes());
    }

    /// Fails with `code` unless the connection has memory for another watch or blocking acquire,
    /// whose request has `bytes`.
    pub(super) fn check_watch_memory(&self, bytes: u64, code: ErrorCode) -> Result<(), Error> {
        // The charge may lag by the requests of the current batch.
        let (memory, new) = (&self.share.memory, waiting_bytes(1, bytes));
        let lag = self.watch_bytes().saturating_sub(memory.held().watches);
        if memory.has_room(Pool::Watches, lag + new) {
            return Ok(());
        }
        let budget = &self.service.budget;
        let message = format!(
            "this node has reached its limit of {} bytes for watches and pending lock acquisitions \
             ({}); cancel some, or raise the limit",
            budget.pool_bytes_max(Pool::Watches),
            budget.pool_origin(Pool::Watches),
        );
        Err(Error::not_done(code, message))
    }

    /// Keeps the commands charged until the replica drops them, even if the connection closes.
    pub(super) fn mark_last_command(&mut self) {
        let last = self.inputs.iter_mut().rfind(|input| matches!(input, Input::Propose(_)));
        if let Some(Input::Propose(proposal)) = last {
            self.share.queued.mark(&mut proposal.command);
        }
    }

    /// The memory that counts against [`Pool::Watches`].
    fn watch_bytes(&self) -> usize {
        let znodes = self.znodes.as_ref().map_or(0, |link| link.watches.bytes);
        self.fixed_bytes
            + waiting_bytes(self.inflight.waiting, self.inflight.waiting_bytes)
            + znodes
    }

    /// The memory of the tables of requests, which keep the size of the largest burst.
    fn table_bytes(&self) -> usize {
        // The queue swaps its buffer with this one.
        let answers = 2 * self.messages.answers.capacity() * size_of::<(ReplyTo, Answer)>();
        let inputs = self.inputs.capacity() * size_of::<Input>();
        let bytes = self.inflight.table_bytes() + self.confirmed.table_bytes() + answers + inputs;
        bytes.saturating_sub(IDLE_TABLE_BYTES)
    }

    /// Whether an idle connection may keep its tables, which take memory from the watches.
    fn may_keep_tables(&self) -> bool {
        let bytes = self.table_bytes();
        bytes == 0
            || bytes <= KEPT_TABLE_BYTES_MAX
                && self.service.budget.is_free(Pool::Watches, bytes as u64)
    }

    /// Frees the tables. Requires: no request is queued.
    #[cold]
    fn shrink_tables(&mut self) {
        self.inflight.shrink();
        self.inputs.shrink_to_fit();
        (self.confirmed, self.messages) = (Confirmed::default(), Messages::default());
        self.registration.queue.shrink();
    }
}

/// Returns the memory of `count` watches or blocking acquires whose requests total `request_bytes`.
fn waiting_bytes(count: usize, request_bytes: u64) -> usize {
    count * WAITING_BYTES + 2 * usize::try_from(request_bytes).expect("the requests are in memory")
}
