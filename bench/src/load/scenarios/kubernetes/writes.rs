//! The writes of a Kubernetes cluster, in an open loop. Each write is a transaction that compares
//! the object's mod revision.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use etcd_api::client::method;
use etcd_api::{LeaseGrantRequest, LeaseGrantResponse, PutRequest};
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::API_SERVERS;
use super::report::Measurements;
use super::resource::{Resource, Revisions, set_due_ns};
use crate::targets::etcd::grpc::{Connection, Event};
use crate::targets::etcd::messages::{Written, delete_if, put_if};
use crate::targets::etcd::storage::Storage;

/// The number of objects that one transaction creates before the run.
const CREATE_BATCH: usize = 100;
const CREATES_IN_FLIGHT: usize = 8;
/// The interval at which a stream starts the writes that are due.
const TICK: Duration = Duration::from_millis(1);
/// The run ends early if the writes of this many seconds are in flight, because an overloaded store
/// never catches up with an open loop.
const BACKLOG_S_MAX: u64 = 5;
const UPDATES_PER_POD: usize = 4;
/// The number of Events that share a lease, and the TTL of that lease.
const EVENTS_PER_LEASE: usize = 1_000;
const EVENT_TTL_S: i64 = 3_600;

/// The objects of one resource.
pub(super) struct Objects {
    resource: Resource,
    revisions: Revisions,
}

/// The writes to one resource. One task makes all of them, without a future per write.
pub(super) struct Stream {
    objects: Objects,
    pattern: Pattern,
    /// The number of simulated nodes.
    nodes: usize,
    /// The time between two writes.
    interval_ns: u64,
    /// One connection to every endpoint for each API server. The writes use them in turn.
    connections: Vec<Connection<Purpose>>,
    /// A reused buffer for the value of a write.
    value: Vec<u8>,
    /// The number of the next write.
    sequence: usize,
    /// The time at which the next write is due.
    due_ns: u64,
    in_flight: usize,
    /// The lease of the next write, or 0 for none. `None` while a grant is in flight.
    lease: Option<i64>,
    /// The number of the write that needs a new lease.
    next_grant: usize,
}

/// Why a stream has made a call.
enum Purpose {
    Write(Write),
    Grant,
}

#[derive(Clone, Copy)]
struct Write {
    object: usize,
    is_delete: bool,
    due_ns: u64,
    lease: i64,
}

/// The order in which a stream writes its objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pattern {
    /// Updates the objects in turn.
    Renew,
    /// Creates a pod, updates four others and deletes the oldest one.
    Replace,
    /// Creates objects under shared leases.
    Append,
}

impl Objects {
    /// Creates `count` objects.
    pub(super) async fn create(
        resource: Resource,
        count: u64,
        storage: &Storage,
    ) -> io::Result<Objects> {
        if storage.count(&resource.prefix).await? > 0 {
            let prefix = &resource.prefix;
            return Err(io::Error::other(format!("delete the keys under {prefix} first")));
        }
        let (count, mut creates, mut batches) = (to_usize(count), JoinSet::new(), Vec::new());
        let value = Bytes::from(resource.value());
        for first in (0..count).step_by(CREATE_BATCH) {
            if creates.len() == CREATES_IN_FLIGHT {
                batches.push(creates.join_next().await.expect("the set is not empty")??);
            }
            let (numbers, storage) = (first..count.min(first + CREATE_BATCH), storage.clone());
            let put = |number| PutRequest::new(resource.key(number).to_vec(), value.clone());
            let puts = numbers.clone().map(put).collect();
            creates.spawn(async move { storage.put_all(puts).await.map(|at| (numbers, at)) });
        }
        let mut revisions = Revisions::default();
        for batch in batches.into_iter().map(Ok).chain(creates.join_all().await) {
            let (numbers, revision) = batch?;
            numbers.for_each(|number| revisions.set(number, revision));
        }
        Ok(Objects { resource, revisions })
    }
}

impl Stream {
    /// Connects the streams. A node renews its lease every 10 s and updates its status every 5
    /// minutes. One pod per node is replaced every 200 s, which also creates four Events.
    pub(super) async fn all(
        [leases, nodes, pods, events]: [Objects; 4],
        node_count: u64,
        endpoints: &[String],
    ) -> io::Result<Vec<Stream>> {
        let (pods_per_hour, mut streams) = (3_600 / 200, Vec::new());
        for (objects, pattern, per_node_and_hour) in [
            (leases, Pattern::Renew, 3_600 / 10),
            (nodes, Pattern::Renew, 3_600 / 300),
            (pods, Pattern::Replace, pods_per_hour * (UPDATES_PER_POD as u64 + 2)),
            (events, Pattern::Append, pods_per_hour * 4),
        ] {
            let mut connections = Vec::new();
            for endpoint in endpoints.iter().cycle().take(endpoints.len() * API_SERVERS as usize) {
                connections.push(Connection::open(endpoint).await?);
            }
            streams.push(Stream {
                value: objects.resource.value(),
                objects,
                pattern,
                nodes: to_usize(node_count),
                interval_ns: 3_600_000_000_000 / (per_node_and_hour * node_count),
                connections,
                sequence: 0,
                due_ns: 0,
                in_flight: 0,
                lease: Some(0),
                next_grant: if pattern == Pattern::Append { 0 } else { usize::MAX },
            });
        }
        Ok(streams)
    }

    /// Starts each write when it is due, until the run ends. Then waits for the writes in flight.
    pub(super) async fn run(mut self, measurements: Arc<Measurements>) {
        let backlog_max = to_usize(1 + BACKLOG_S_MAX * 1_000_000_000 / self.interval_ns);
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        self.due_ns = measurements.now_ns();
        let result = poll_fn(|cx| {
            while ticks.poll_tick(cx).is_ready() {
                if self.in_flight > backlog_max {
                    measurements.abort("the store fell 5 s behind the writes");
                    return Poll::Ready(Ok(()));
                }
                if !measurements.has_ended() {
                    self.start_writes(measurements.now_ns());
                } else if self.in_flight == 0 {
                    return Poll::Ready(Ok(()));
                }
            }
            self.exchange(cx, &measurements)?;
            Poll::Pending
        });
        if let Err::<(), io::Error>(error) = result.await {
            measurements.abort(&format!("a connection for writes failed: {error}"));
        }
    }

    /// Queues the writes that are due, up to one that waits for a new lease.
    fn start_writes(&mut self, now_ns: u64) {
        while self.due_ns <= now_ns
            && let Some(lease) = self.lease
        {
            if self.sequence == self.next_grant {
                (self.lease, self.next_grant) = (None, self.sequence + EVENTS_PER_LEASE);
                let grant = LeaseGrantRequest { ttl: EVENT_TTL_S, id: 0 };
                self.in_flight += 1;
                return self.connections[0].call(method::LEASE_GRANT, &grant, Purpose::Grant);
            }
            let (object, is_delete) = self.pattern.target(self.sequence, self.nodes);
            let write = Write { object, is_delete, due_ns: self.due_ns, lease };
            let expected = self.objects.revisions.get(object);
            self.send(self.sequence % self.connections.len(), write, expected);
            self.sequence += 1;
            self.due_ns += self.interval_ns;
        }
    }

    /// Queues a write that expects its object to have the mod revision `expected`.
    fn send(&mut self, connection: usize, write: Write, expected: i64) {
        let (connection, purpose) = (&mut self.connections[connection], Purpose::Write(write));
        let key = self.objects.resource.key(write.object);
        self.in_flight += 1;
        if write.is_delete {
            connection.call(method::TXN, &delete_if(&key, expected), purpose);
        } else {
            set_due_ns(&mut self.value, write.due_ns);
            connection.call(
                method::TXN,
                &put_if(&key, expected, &self.value, write.lease),
                purpose,
            );
        }
    }

    /// Sends the queued calls and handles the responses, until every connection would block.
    fn exchange(&mut self, cx: &mut Context<'_>, measurements: &Measurements) -> io::Result<()> {
        for index in 0..self.connections.len() {
            while self.connections[index].poll_exchange(cx)?.is_ready() {
                while let Some(Event::Ended(purpose, result)) = self.connections[index].next_event()
                {
                    self.in_flight -= 1;
                    let response = result.map_err(io::Error::from);
                    match purpose {
                        Purpose::Write(write) => {
                            let written = response.and_then(|message| Written::decode(&message));
                            self.finish_write(index, write, written, measurements);
                        }
                        Purpose::Grant => self.finish_grant(response, measurements),
                    }
                }
            }
        }
        Ok(())
    }

    /// Records a write, or repeats it after a conflict as an API server does.
    fn finish_write(
        &mut self,
        connection: usize,
        write: Write,
        written: io::Result<Written>,
        measurements: &Measurements,
    ) {
        match written {
            Ok(Written { succeeded: true, mod_revision }) => {
                self.objects.revisions.set(write.object, mod_revision);
                measurements.record_write(write.due_ns);
            }
            Ok(Written { mod_revision, .. }) => self.send(connection, write, mod_revision),
            Err(error) => measurements.record_failure("a write", &error),
        }
    }

    /// Lets the writes continue, without a lease if the grant has failed.
    fn finish_grant(&mut self, response: io::Result<Bytes>, measurements: &Measurements) {
        let granted = response.and_then(|message| Ok(LeaseGrantResponse::decode(message)?.id));
        let granted =
            granted.inspect_err(|error| measurements.record_failure("a lease grant", error));
        self.lease = Some(granted.unwrap_or(0));
    }
}

impl Pattern {
    /// Returns the object of write number `sequence`, and whether the write deletes it. `count` is
    /// the number of objects before the run.
    fn target(self, sequence: usize, count: usize) -> (usize, bool) {
        match self {
            Pattern::Renew => (sequence % count, false),
            Pattern::Append => (sequence, false),
            Pattern::Replace => {
                let steps = UPDATES_PER_POD + 2;
                let (oldest, step) = (sequence / steps, sequence % steps);
                // Step 0 deletes the oldest pod, the last step creates a new one, and the steps in
                // between update pods at equal distances.
                (oldest + count * step / (steps - 1), step == 0)
            }
        }
    }
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).expect("the number of nodes is limited")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_is_created_updated_four_times_and_deleted() {
        let writes = (0..1_000).map(|sequence| Pattern::Replace.target(sequence, 50));
        let deletes: Vec<bool> = writes.filter(|(pod, _)| *pod == 60).map(|it| it.1).collect();
        assert_eq!(deletes, [false, false, false, false, false, true]);
    }
}
