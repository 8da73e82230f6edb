//! Enforces the connection limit of a node, which all its client ports share.
//!
//! The table chooses the connection that yields at the limit. A connection without a
//! slot is a *guest*: it may complete its handshake and log in, and then gets a slot or an error.
//! An administrator takes a reserved place instead, and so evicts no client.
//! A node that is short of memory has a lower limit, which applies only to new connections.

use std::collections::VecDeque;
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{Error, ErrorCode};
use raft::Micros;
use replica::ClientId;
use support::rate_limiter::RateLimiter;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use self::activity::Activity;
pub use self::activity::InUse;
pub use self::table::EvictionClass;
use self::table::{Entry, Table};
use crate::limits::budget::Budget;
use crate::limits::counters::{ClientCounters, Rejection};
use crate::limits::transport::HANDSHAKE_TIMEOUT;

mod activity;
mod table;

/// Maximum number of connections beyond the limit: guests and administrators.
const OVERFLOW_MAX: usize = 64;
/// How many of the connections beyond the limit may be administrators.
const RESERVED_MAX: usize = 16;
/// How many evicted connections may still be open while the node accepts more.
const EVICTED_MAX: usize = 16;
/// How long a connection that must log in may stay idle without a login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Enforces a node's connection limit: each admitted connection holds one slot.
#[derive(Debug)]
pub struct ConnectionSlots {
    max: usize,
    budget: Arc<Budget>,
    counters: Arc<ClientCounters>,
    table: Mutex<Table<Task>>,
    /// The latest aborted tasks. Each keeps its socket until the runtime has dropped it.
    evicted: Mutex<VecDeque<JoinHandle<()>>>,
    created: Instant,
    warnings: RateLimiter,
}

/// The task that serves a connection.
#[derive(Debug)]
struct Task {
    handle: JoinHandle<()>,
    activity: Arc<Activity>,
}

/// A connection's place within the node's connection limit, released on drop.
#[derive(Debug)]
pub struct ConnectionSlot(SlotHandle);

/// Reports a connection's logins and use to its slot. It has no effect once the slot is released.
#[derive(Clone, Debug)]
pub struct SlotHandle {
    slots: Arc<ConnectionSlots>,
    id: ClientId,
    activity: Arc<Activity>,
}

impl ConnectionSlots {
    /// Creates `max` free slots.
    pub fn new(max: usize, budget: Arc<Budget>, counters: Arc<ClientCounters>) -> ConnectionSlots {
        let (table, (evicted, warnings)) = (Mutex::new(Table::new()), Default::default());
        ConnectionSlots { max, budget, counters, table, evicted, created: Instant::now(), warnings }
    }

    /// Waits until few evicted connections are still open. A listener calls this before it accepts
    /// a connection, so that a storm cannot take the file descriptors of the log.
    pub async fn wait_for_evicted(&self) {
        let excess = || {
            let mut evicted = self.evicted.lock();
            if evicted.len() > EVICTED_MAX { evicted.pop_front() } else { None }
        };
        while let Some(task) = excess() {
            task.await.ok();
        }
    }

    /// Runs `serve` in a new task for a new connection from `address`, with a slot or as a guest.
    /// The task is aborted if the connection is evicted.
    pub fn serve<Served>(
        self: &Arc<ConnectionSlots>,
        id: ClientId,
        address: IpAddr,
        serve: impl FnOnce(ConnectionSlot) -> Served + Send + 'static,
    ) where
        Served: Future<Output = ()> + Send + 'static,
    {
        // This channel passes the connection slot to the task after the table is unlocked, to avoid
        // a deadlock. During shutdown the runtime drops the task immediately, and dropping a slot
        // locks the table.
        let (sender, receiver) = oneshot::channel();
        let handle = tokio::spawn(async move {
            if let Ok(slot) = receiver.await {
                serve(slot).await;
            }
        });
        let activity = Arc::new(Activity::new(Instant::now()));
        let mut table = self.table.lock();
        let class = if self.make_room(&mut table, EvictionClass::Unknown, address) {
            EvictionClass::Unknown
        } else {
            let guests_max = OVERFLOW_MAX - table.count(EvictionClass::Reserved);
            self.make_room_in(&mut table, EvictionClass::Guest, guests_max);
            EvictionClass::Guest
        };
        let value = Task { handle, activity: Arc::clone(&activity) };
        table.insert(id, Entry { class, address, value });
        drop(table);
        drop(sender.send(ConnectionSlot(SlotHandle { slots: Arc::clone(self), id, activity })));
    }

    /// Returns the current number of slots, and what has set it.
    fn limit(&self) -> (usize, &'static str) {
        match self.budget.connections_max().filter(|max| *max < self.max) {
            Some(max) => (max, "below --connections-max because the node is short of memory"),
            None => (self.max, "--connections-max"),
        }
    }

    /// Returns whether a slot is available for a connection of `class`, after an eviction if
    /// necessary.
    fn make_room(&self, table: &mut Table<Task>, class: EvictionClass, address: IpAddr) -> bool {
        if table.slots() < self.limit().0 {
            return true;
        }
        let now = Instant::now();
        let victim = table.victim_for(class, address, |task| task.activity.loss(now));
        victim.inspect(|id| self.evict(table, *id)).is_some()
    }

    /// Evicts a connection of `class` if there are `max` of them.
    fn make_room_in(&self, table: &mut Table<Task>, class: EvictionClass, max: usize) {
        let now = Instant::now();
        if table.count(class) >= max
            && let Some(id) = table.victim_in(class, |task| task.activity.loss(now))
        {
            self.evict(table, id);
        }
    }

    fn evict(&self, table: &mut Table<Task>, id: ClientId) {
        let Entry { address, value, .. } = table.remove(id).expect("the victim is in the table");
        value.handle.abort();
        self.evicted.lock().push_back(value.handle);
        self.report(table, address, "closing a connection for a new client");
    }

    /// Counts and logs a connection from `address` that the limit has ended.
    fn report(&self, table: &Table<Task>, address: IpAddr, action: &str) {
        self.counters.connections.reject(Rejection::Full);
        let now = Micros(u64::try_from(self.created.elapsed().as_micros()).unwrap_or(u64::MAX));
        let Some(left_out) = self.warnings.try_acquire(now) else { return };
        let (max, origin) = self.limit();
        tracing::warn!(
            %address,
            held = table.slots_of(address),
            left_out,
            "this node has reached its limit of {max} connections ({origin}): {action}"
        );
    }

    fn reject(&self, table: &Table<Task>, address: IpAddr) -> Error {
        self.report(table, address, "rejecting a new client");
        let (max, origin) = self.limit();
        let message =
            format!("this node has reached its limit of {max} connections ({origin}); retry later");
        Error::not_done(ErrorCode::TooManyRequests, message)
    }
}

impl ConnectionSlot {
    /// The handle through which a front end reports later logins, and the connection's use.
    pub fn handle(&self) -> &SlotHandle {
        &self.0
    }

    /// Records that the handshake has arrived. The connection counts as authenticated until the
    /// login is decided, because verifying a password takes time.
    pub fn handshake_received(&mut self) {
        let mut table = self.0.slots.table.lock();
        if table.get(self.0.id).is_some_and(|entry| entry.class == EvictionClass::Unknown) {
            table.reclassify(self.0.id, EvictionClass::Known);
        }
    }

    /// Sets the connection's class after the handshake. Fails if the connection is a guest and
    /// cannot get a slot.
    pub fn admit(&mut self, class: EvictionClass) -> Result<(), Error> {
        self.0.admit(class, false)
    }

    /// Like [`ConnectionSlot::admit`], for a client that can only log in after the handshake. A
    /// guest without a slot stays a guest, and the caller must await [`SlotHandle::login_overdue`].
    pub fn admit_before_login(&mut self, class: EvictionClass) {
        self.0.try_admit(&mut self.0.slots.table.lock(), class, false).ok();
    }

    /// Counts the connection as accepted in the node's metrics.
    pub fn count_accepted(&self) {
        self.0.slots.counters.connections.accept();
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.slots.table.lock().remove(self.0.id);
    }
}

impl SlotHandle {
    /// Sets the connection's class after its handshake or a login. Fails if the connection is a
    /// guest and cannot get a slot, which never happens to an administrator.
    pub fn admit(&self, class: EvictionClass, is_administrator: bool) -> Result<(), Error> {
        let mut table = self.slots.table.lock();
        let admitted = self.try_admit(&mut table, class, is_administrator);
        admitted.map_err(|address| self.slots.reject(&table, address))
    }

    /// Marks the connection as in use, for a request or a stream.
    pub fn begin_use(&self) -> InUse {
        self.activity.begin_use()
    }

    /// Records whether a session depends on the connection.
    pub fn set_has_session(&self, has_session: bool) {
        self.activity.set_has_session(has_session);
    }

    /// Completes when the connection must close for lack of a login: it has been a guest for 10 s,
    /// or it is anonymous and has been idle for 30 s while `is_required` returns true. A health
    /// probe therefore stays connected, and an idle client only has to reconnect.
    pub async fn login_overdue(&self, is_required: impl Fn() -> bool) {
        let mut due = self.activity.accepted() + HANDSHAKE_TIMEOUT;
        loop {
            sleep_until(due).await;
            let entry = self.slots.table.lock().get(self.id).map(|it| (it.class, it.address));
            match entry {
                Some((EvictionClass::Guest, address)) => {
                    let action = "closing a connection that has not logged in";
                    return self.slots.report(&self.slots.table.lock(), address, action);
                }
                Some((EvictionClass::Nobody, _)) => {}
                _ => return pending().await,
            }
            let now = Instant::now();
            due = self.activity.used_at(now) + LOGIN_TIMEOUT;
            if due <= now {
                if is_required() {
                    return;
                }
                due = now + LOGIN_TIMEOUT;
            }
        }
    }

    /// Like [`SlotHandle::admit`], but a failure only returns the client's address.
    fn try_admit(
        &self,
        table: &mut Table<Task>,
        mut class: EvictionClass,
        is_administrator: bool,
    ) -> Result<(), IpAddr> {
        // If the entry is missing, the connection was evicted and its task is being aborted.
        let Some(&Entry { class: current, address, .. }) = table.get(self.id) else {
            return Ok(());
        };
        let slots = &*self.slots;
        if current == EvictionClass::Reserved {
            return Ok(());
        }
        if current == EvictionClass::Guest && table.slots() >= slots.limit().0 {
            let is_reserved =
                is_administrator && table.count(EvictionClass::Reserved) < RESERVED_MAX;
            if is_reserved || !slots.make_room(table, class, address) {
                if !is_administrator {
                    return Err(address);
                }
                class = EvictionClass::Reserved;
                slots.make_room_in(table, class, RESERVED_MAX);
            }
        }
        table.reclassify(self.id, class);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
