//! The writes of a Kubernetes cluster, in an open loop. Each write is a transaction that compares
//! the object's mod revision.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::{PutRequest, RangeRequest};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::interval;

use super::API_SERVERS;
use super::report::Measurements;
use super::resource::{Resource, Revisions};
use crate::targets::etcd::kubernetes::{Storage, all_of};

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

/// The objects of one resource, and the connections of all API servers for that resource.
pub(super) struct Objects {
    resource: Resource,
    connections: Vec<Storage>,
    revisions: Mutex<Revisions>,
}

/// The writes to one resource.
pub(super) struct Stream {
    objects: Arc<Objects>,
    pattern: Pattern,
    /// The stream makes this many writes per simulated node and hour.
    per_hour: u64,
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
    /// Connects to every endpoint once per API server, and creates `count` objects.
    pub(super) async fn create(
        resource: Resource,
        count: u64,
        endpoints: &[String],
    ) -> io::Result<Arc<Objects>> {
        let mut connections = Vec::new();
        for endpoint in endpoints.iter().cycle().take(endpoints.len() * API_SERVERS as usize) {
            connections.push(Storage::connect(endpoint).await?);
        }
        let existing = RangeRequest { count_only: true, ..all_of(&resource.prefix) };
        if connections[0].range(&existing).await?.count > 0 {
            let prefix = &resource.prefix;
            return Err(io::Error::other(format!("delete the keys under {prefix} first")));
        }
        let objects = Arc::new(Objects { resource, connections, revisions: Mutex::default() });
        let (count, mut creates) = (to_usize(count), JoinSet::new());
        for first in (0..count).step_by(CREATE_BATCH) {
            if creates.len() == CREATES_IN_FLIGHT {
                creates.join_next().await.expect("the set is not empty")??;
            }
            let objects = Arc::clone(&objects);
            creates.spawn(async move {
                let numbers = first..count.min(first + CREATE_BATCH);
                let puts = numbers.clone().map(|number| objects.put(number, 0, 0)).collect();
                let revision = objects.connections[0].put_all(puts).await?;
                numbers.for_each(|number| objects.revisions.lock().set(number, revision));
                io::Result::Ok(())
            });
        }
        creates.join_all().await.into_iter().collect::<io::Result<()>>()?;
        Ok(objects)
    }

    fn put(&self, number: usize, due_ns: u64, lease: i64) -> PutRequest {
        let (key, value) = (self.resource.key(number), self.resource.value(due_ns));
        PutRequest { key, value, lease, ..PutRequest::default() }
    }

    /// Makes write number `sequence` of a stream, and repeats it after a conflict as an API server
    /// does.
    async fn write(
        &self,
        sequence: usize,
        (number, is_delete): (usize, bool),
        put: PutRequest,
    ) -> io::Result<()> {
        let connection = &self.connections[sequence % self.connections.len()];
        let mut expected = self.revisions.lock().get(number);
        loop {
            let written = connection.write_if(expected, put.clone(), is_delete).await?;
            if written.succeeded {
                self.revisions.lock().set(number, written.mod_revision);
                return Ok(());
            }
            expected = written.mod_revision;
        }
    }
}

impl Stream {
    /// A node renews its lease every 10 s and updates its status every 5 minutes. One pod per node
    /// is replaced every 200 s, which also creates four Events.
    pub(super) fn all(
        leases: Arc<Objects>,
        nodes: Arc<Objects>,
        pods: Arc<Objects>,
        events: Arc<Objects>,
    ) -> [Stream; 4] {
        let pods_per_hour = 3_600 / 200;
        [
            (leases, Pattern::Renew, 3_600 / 10),
            (nodes, Pattern::Renew, 3_600 / 300),
            (pods, Pattern::Replace, pods_per_hour * (UPDATES_PER_POD as u64 + 2)),
            (events, Pattern::Append, pods_per_hour * 4),
        ]
        .map(|(objects, pattern, per_hour)| Stream { objects, pattern, per_hour })
    }

    /// Starts each write when it is due, until the run ends. Then waits for the writes in flight.
    pub(super) async fn run(self, nodes: u64, measurements: Arc<Measurements>) {
        let interval_ns = 3_600_000_000_000 / (self.per_hour * nodes);
        let backlog_max = to_usize(1 + BACKLOG_S_MAX * 1_000_000_000 / interval_ns);
        let (mut ticks, mut writes) = (interval(TICK), JoinSet::new());
        let (mut sequence, mut due_ns, mut lease) = (0, measurements.now_ns(), 0);
        while measurements.unless_ended(ticks.tick()).await.is_some() {
            while writes.try_join_next().is_some() {}
            if writes.len() > backlog_max {
                return measurements.abort("the store fell 5 s behind the writes");
            }
            while due_ns <= measurements.now_ns() {
                if self.pattern == Pattern::Append && sequence % EVENTS_PER_LEASE == 0 {
                    match self.objects.connections[0].grant(EVENT_TTL_S).await {
                        Ok(granted) => lease = granted,
                        Err(error) => measurements.record_failure("a lease grant", &error),
                    }
                }
                let target = self.pattern.target(sequence, to_usize(nodes));
                let (objects, measurements) =
                    (Arc::clone(&self.objects), Arc::clone(&measurements));
                writes.spawn(async move {
                    let put = objects.put(target.0, due_ns, lease);
                    match objects.write(sequence, target, put).await {
                        Ok(()) => measurements.record_write(due_ns),
                        Err(error) => measurements.record_failure("a write", &error),
                    }
                });
                (sequence, due_ns) = (sequence + 1, due_ns + interval_ns);
            }
        }
        writes.join_all().await;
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
