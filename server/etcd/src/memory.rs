//! Charges the buffers of one connection to the node's client memory budget.
//!
//! The service accounts for an operation from its submission until the front end takes its reply.
//! This module covers the time before and after: open calls, requests that are being received or
//! decoded, and responses that the client has not read.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use service::budget::Reservation;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::errors;
use crate::status::Status;

/// The limit on a connection's unsent replies, in bytes. At the limit, the connection takes no more
/// replies from the service.
const UNSENT_REPLY_BYTES_MAX: usize = 4 << 20;
/// The limit on unsent replies while the node's budget is nearly full.
const UNSENT_REPLY_BYTES_MIN: usize = 64 << 10;
/// One reply counts at most this many bytes toward the limit on unsent replies, so that one large
/// list does not pause the other calls of its connection.
const COUNTED_REPLY_BYTES_MAX: usize = 1 << 20;
/// While the node is short of memory, a client that reads nothing for this long is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The purpose for which memory is charged to a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Usage {
    /// An open call or its request.
    Request,
    /// The response of a unary call. Too many unsent responses pause the connection's other unary
    /// calls.
    Reply,
    /// Messages of a response stream. Each stream pauses on its own, so that a stream that the
    /// client does not read blocks no other call.
    Stream,
}

/// The memory account of one connection.
#[derive(Debug)]
pub(crate) struct Memory {
    account: Mutex<Account>,
    /// Notified when the unsent replies have shrunk.
    replies_sent: Notify,
}

#[derive(Debug)]
struct Account {
    reservation: Reservation,
    /// The charged bytes, indexed by [`Usage`].
    bytes: [usize; 3],
    /// The part of the unsent replies that counts toward their limit.
    counted_reply_bytes: usize,
    /// Whether any output was written since the last call of [`Memory::is_stalled`].
    has_progressed: bool,
}

/// Memory that stays charged to a connection until this value is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    memory: Arc<Memory>,
    usage: Usage,
    bytes: usize,
}

impl Memory {
    pub(crate) fn new(reservation: Reservation) -> Arc<Memory> {
        let account =
            Account { reservation, bytes: [0; 3], counted_reply_bytes: 0, has_progressed: false };
        Arc::new(Memory { account: Mutex::new(account), replies_sent: Notify::new() })
    }

    /// Whether the node's budget has room only for small requests and replies.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.account.lock().reservation.is_nearly_full()
    }

    /// Charges the memory for a request before the memory is allocated. Fails if the budget has no
    /// room.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Charge, Status> {
        let mut account = self.account.lock();
        if !account.reservation.has_room(bytes) {
            return Err(errors::TOO_MANY_REQUESTS);
        }
        account.add(Usage::Request, bytes);
        Ok(Charge { memory: Arc::clone(self), usage: Usage::Request, bytes })
    }

    /// Charges memory that is already allocated.
    pub(crate) fn charge(self: &Arc<Self>, usage: Usage, bytes: usize) -> Charge {
        self.account.lock().add(usage, bytes);
        Charge { memory: Arc::clone(self), usage, bytes }
    }

    /// Waits until the connection may take another reply from the service. Cancel safe.
    pub(crate) async fn room_for_reply(&self) {
        while !self.has_room_for_reply() {
            let sent = self.replies_sent.notified();
            if !self.has_room_for_reply() {
                sent.await;
            }
        }
    }

    /// Completes when the connection must be closed: the node is short of memory, and the client
    /// does not read the output that the connection holds.
    pub(crate) async fn stall(&self) -> io::Error {
        while !self.is_stalled() {
            sleep(STALL_TIMEOUT).await;
        }
        io::Error::other("the node is short of memory, and the client does not read its responses")
    }

    /// Whether the node is short of memory, and the client has read none of its pending output
    /// since the previous call of this method.
    fn is_stalled(&self) -> bool {
        let mut account = self.account.lock();
        let unsent = account.bytes[Usage::Reply as usize] + account.bytes[Usage::Stream as usize];
        let has_progressed = std::mem::replace(&mut account.has_progressed, unsent == 0);
        unsent > 0 && !has_progressed && account.reservation.is_nearly_full()
    }

    /// Whether the connection may take another reply from the service.
    pub(crate) fn has_room_for_reply(&self) -> bool {
        let account = self.account.lock();
        let unsent = account.counted_reply_bytes;
        unsent < UNSENT_REPLY_BYTES_MIN
            || (unsent < UNSENT_REPLY_BYTES_MAX && !account.reservation.is_nearly_full())
    }
}

impl Usage {
    /// Returns the part of a charge that counts toward the limit on unsent replies.
    fn counted_reply_bytes(self, bytes: usize) -> usize {
        if self == Usage::Reply { bytes.min(COUNTED_REPLY_BYTES_MAX) } else { 0 }
    }
}

impl Account {
    fn add(&mut self, usage: Usage, bytes: usize) {
        self.counted_reply_bytes += usage.counted_reply_bytes(bytes);
        self.bytes[usage as usize] += bytes;
        self.reservation.hold(self.bytes.iter().sum());
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records that a part of the charged output was written, so the client is not stalled.
    pub(crate) fn record_progress(&self) {
        self.memory.account.lock().has_progressed = true;
    }

    /// Changes the charge to `bytes`, which are already allocated.
    pub(crate) fn resize(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        let mut account = self.memory.account.lock();
        let counted_before = account.counted_reply_bytes;
        account.counted_reply_bytes -= self.usage.counted_reply_bytes(self.bytes);
        account.bytes[self.usage as usize] -= std::mem::replace(&mut self.bytes, bytes);
        account.add(self.usage, bytes);
        let has_shrunk = account.counted_reply_bytes < counted_before;
        drop(account);
        if has_shrunk && counted_before >= UNSENT_REPLY_BYTES_MIN {
            self.memory.replies_sent.notify_waiters();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.usage != Usage::Request {
            self.record_progress();
        }
        self.resize(0);
    }
}
