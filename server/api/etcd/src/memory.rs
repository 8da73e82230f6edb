//! Charges the buffers of one connection to the node's client memory budget.
//!
//! The service accounts for an operation from its submission until the front end takes its reply.
//! This module covers the time before and after: open calls, requests that are being received or
//! decoded, and responses that the client has not read.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use service::budget::{Held, Holder, Pool, Reservation};
use tokio::sync::Notify;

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

/// The purpose for which memory is charged to a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Usage {
    /// An open call or its request.
    Request,
    /// The response of a unary call that waits for the connection. Too many of them pause the
    /// connection's other unary calls.
    Reply,
    /// Messages of a response stream, and any response that waits for its own flow control window.
    /// These pause no other call, because a proxy's other clients may share the connection.
    Stream,
    /// A call that may stay open indefinitely. It counts against the share for watches.
    OpenStream,
}

/// The memory account of one connection.
#[derive(Debug)]
pub(crate) struct Memory {
    holder: Arc<Holder>,
    account: Mutex<Account>,
    /// Notified when the unsent replies have shrunk.
    replies_sent: Notify,
}

#[derive(Debug)]
struct Account {
    reservation: Reservation,
    /// The charged bytes, indexed by [`Usage`].
    bytes: [usize; 4],
    /// The part of the unsent replies that counts toward their limit.
    counted_reply_bytes: usize,
}

/// Memory that stays charged to a connection until this value is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    memory: Arc<Memory>,
    usage: Usage,
    bytes: usize,
}

impl Memory {
    pub(crate) fn new(holder: Arc<Holder>) -> Arc<Memory> {
        let reservation = Reservation::of(Arc::clone(&holder));
        let account = Mutex::new(Account { reservation, bytes: [0; 4], counted_reply_bytes: 0 });
        Arc::new(Memory { holder, account, replies_sent: Notify::new() })
    }

    /// The connection in the node's budget, to which its service handles are charged too.
    pub(crate) fn holder(&self) -> &Arc<Holder> {
        &self.holder
    }

    /// Whether this connection has room only for small requests and replies.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.account.lock().reservation.is_nearly_full()
    }

    /// Charges the memory for a request before the memory is allocated. Fails if the budget has no
    /// room.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Charge, Status> {
        self.reserve_for(Usage::Request, bytes)
    }

    /// Like [`Memory::reserve`], for any purpose.
    pub(crate) fn reserve_for(
        self: &Arc<Self>,
        usage: Usage,
        bytes: usize,
    ) -> Result<Charge, Status> {
        let pool = if usage == Usage::OpenStream { Pool::Watches } else { Pool::Requests };
        let mut account = self.account.lock();
        if !account.reservation.has_room(pool, bytes) {
            return Err(errors::TOO_MANY_REQUESTS);
        }
        account.add(usage, bytes);
        Ok(Charge { memory: Arc::clone(self), usage, bytes })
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

    /// Completes when the connection must be closed, to free its memory.
    pub(crate) async fn eviction(&self) -> io::Error {
        io::Error::other(poll_fn(|cx| self.holder.poll_eviction(cx)).await)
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
        let watches = self.bytes[Usage::OpenStream as usize];
        let buffers = self.bytes.iter().sum::<usize>() - watches;
        self.reservation.set(Held { in_flight: 0, buffers, watches });
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the charge to `bytes`, which are already allocated.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.replace(self.usage, bytes);
    }

    /// Like [`Charge::resize`], but also changes the purpose.
    pub(crate) fn replace(&mut self, usage: Usage, bytes: usize) {
        if (usage, bytes) == (self.usage, self.bytes) {
            return;
        }
        let mut account = self.memory.account.lock();
        let counted_before = account.counted_reply_bytes;
        account.counted_reply_bytes -= self.usage.counted_reply_bytes(self.bytes);
        account.bytes[self.usage as usize] -= self.bytes;
        (self.usage, self.bytes) = (usage, bytes);
        account.add(usage, bytes);
        let has_shrunk = account.counted_reply_bytes < counted_before;
        drop(account);
        if has_shrunk && counted_before >= UNSENT_REPLY_BYTES_MIN {
            self.memory.replies_sent.notify_waiters();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}
