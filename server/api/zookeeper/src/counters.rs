//! The counters of the ZooKeeper port, for metrics and four-letter words.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use znode::codes::op;

/// The name of each operation in metrics, with its codes. Unknown codes count as the last one.
const OPERATIONS: [(&str, &[i32]); 13] = [
    ("get_data", &[op::GET_DATA]),
    ("set_data", &[op::SET_DATA]),
    ("create", &[op::CREATE, op::CREATE2, op::CREATE_CONTAINER, op::CREATE_TTL]),
    ("delete", &[op::DELETE]),
    ("exists", &[op::EXISTS]),
    ("get_children", &[op::GET_CHILDREN, op::GET_CHILDREN2]),
    ("multi", &[op::MULTI, op::MULTI_READ]),
    ("ping", &[op::PING]),
    ("sync", &[op::SYNC]),
    ("acl", &[op::GET_ACL, op::SET_ACL]),
    (
        "watch",
        &[op::ADD_WATCH, op::SET_WATCHES, op::SET_WATCHES2, op::CHECK_WATCHES, op::REMOVE_WATCHES],
    ),
    ("auth", &[op::AUTH, op::SASL]),
    ("other", &[]),
];

/// The counters of all connections to the ZooKeeper port of one process.
#[derive(Debug, Default)]
pub struct Counters {
    requests: [AtomicU64; OPERATIONS.len()],
    /// The open connections, by a serial number.
    clients: Mutex<BTreeMap<u64, Arc<Mutex<Client>>>>,
    accepted: AtomicU64,
    replies: AtomicU64,
    events: AtomicU64,
    latency_ms_sum: AtomicU64,
    latency_ms_max: AtomicU64,
}

/// The totals of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    pub(crate) address: SocketAddr,
    /// The session ID and its timeout in milliseconds, once the handshake has succeeded.
    pub(crate) session: Option<(u64, u64)>,
    pub(crate) outstanding: u64,
    pub(crate) received: u64,
    pub(crate) sent: u64,
}

/// The entry of one connection in the [`Counters`]. Dropping it removes the entry.
#[derive(Debug)]
pub(crate) struct Registration {
    counters: Arc<Counters>,
    number: u64,
    client: Arc<Mutex<Client>>,
}

/// What one connection has counted since it last added to the [`Counters`].
#[derive(Debug, Default)]
pub(crate) struct Tally {
    requests: [u64; OPERATIONS.len()],
    replies: u64,
    events: u64,
    latency_ms_sum: u64,
    latency_ms_max: u64,
}

impl Counters {
    /// Returns the number of received requests for each operation.
    pub fn requests(&self) -> impl Iterator<Item = (&'static str, u64)> {
        OPERATIONS.iter().zip(&self.requests).map(|((name, _), count)| (*name, load(count)))
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> u64 {
        self.clients.lock().len() as u64
    }

    /// Returns the number of watch events that were sent.
    pub fn events(&self) -> u64 {
        load(&self.events)
    }

    pub(crate) fn received(&self) -> u64 {
        self.requests.iter().map(load).sum()
    }

    pub(crate) fn sent(&self) -> u64 {
        load(&self.replies) + self.events()
    }

    /// Returns the number of requests without a reply.
    pub(crate) fn outstanding(&self) -> u64 {
        self.clients().iter().map(|client| client.outstanding).sum()
    }

    /// Returns the mean latency in microseconds, and the maximum in milliseconds.
    pub(crate) fn latency(&self) -> (u64, u64) {
        let mean_us = load(&self.latency_ms_sum).saturating_mul(1_000) / load(&self.replies).max(1);
        (mean_us, load(&self.latency_ms_max))
    }

    pub(crate) fn clients(&self) -> Vec<Client> {
        self.clients.lock().values().map(|client| *client.lock()).collect()
    }
}

impl Registration {
    pub(crate) fn new(counters: Arc<Counters>, address: SocketAddr) -> Registration {
        let client = Client { address, session: None, outstanding: 0, received: 0, sent: 0 };
        let client = Arc::new(Mutex::new(client));
        let number = counters.accepted.fetch_add(1, Ordering::Relaxed);
        counters.clients.lock().insert(number, Arc::clone(&client));
        Registration { counters, number, client }
    }

    /// Records a successful handshake, which counts as a request and a reply of the connection.
    pub(crate) fn connected(&self, session: u64, timeout_ms: u64) {
        let mut client = self.client.lock();
        (client.session, client.received, client.sent) = (Some((session, timeout_ms)), 1, 1);
    }

    /// Adds the connection's latest counts. It has `outstanding` requests without a reply.
    pub(crate) fn publish(&self, tally: &Tally, outstanding: u64) {
        let counters = &*self.counters;
        let sums = [
            (&counters.replies, tally.replies),
            (&counters.events, tally.events),
            (&counters.latency_ms_sum, tally.latency_ms_sum),
        ];
        for (sum, count) in counters.requests.iter().zip(tally.requests).chain(sums) {
            if count > 0 {
                sum.fetch_add(count, Ordering::Relaxed);
            }
        }
        if tally.latency_ms_max > load(&counters.latency_ms_max) {
            counters.latency_ms_max.fetch_max(tally.latency_ms_max, Ordering::Relaxed);
        }
        let mut client = self.client.lock();
        client.received += tally.requests.iter().sum::<u64>();
        client.sent += tally.replies + tally.events;
        client.outstanding = outstanding;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.counters.clients.lock().remove(&self.number);
    }
}

impl Tally {
    pub(crate) fn request(&mut self, opcode: i32) {
        let known = OPERATIONS.iter().position(|(_, codes)| codes.contains(&opcode));
        self.requests[known.unwrap_or(OPERATIONS.len() - 1)] += 1;
    }

    pub(crate) fn reply(&mut self, latency_ms: u64) {
        self.replies += 1;
        self.latency_ms_sum += latency_ms;
        self.latency_ms_max = self.latency_ms_max.max(latency_ms);
    }

    pub(crate) fn event(&mut self) {
        self.events += 1;
    }
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}
