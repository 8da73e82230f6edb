//! A FIFO job queue. Each job is completed once, and is reassigned if its worker fails.
//!
//! `cargo run -p holdfast-client --example queue -- 127.0.0.1:7400`

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use holdfast_client::{
    Client, ClientOptions, Condition, ErrorCode, KeyRange, Lifetime, Operation, Result, Session,
    Watcher,
};

/// Enqueues a job of at most 64 bytes. The operations in `needs` store any larger payload in the
/// same transaction.
pub async fn push(session: &Session, queue: &str, job: &str, needs: Vec<Operation>) -> Result<()> {
    // The server appends an increasing sequence number to the job's key, so key order is queue
    // order.
    let job = Operation::put_sequential(Lifetime::Endless, format!("{queue}/"), job.to_owned());
    session.transaction(needs.into_iter().chain([job])).await.map(drop)
}

/// A consumer of jobs.
pub struct Worker {
    session: Session,
    jobs: KeyRange,
    changes: Watcher,
    /// A local copy of the queue's keys, in order. When a worker claims a job, it adds a marker
    /// key: the job's key followed by `/taken`.
    queue: BTreeMap<Bytes, Bytes>,
}

/// A job that this worker has claimed. The claim lasts until the job completes or the worker's
/// session ends.
pub struct Job {
    /// The job string that the producer passed to `push`.
    pub name: Bytes,
    session: Session,
    key: Bytes,
    taken_at: u64,
}

impl Worker {
    /// Creates a worker for a queue.
    pub fn new(session: &Session, queue: &str) -> Worker {
        let jobs = KeyRange::prefix(format!("{queue}/"));
        let changes = session.client().mirror(jobs.clone());
        Worker { session: session.clone(), jobs, changes, queue: BTreeMap::new() }
    }

    /// Waits for the oldest unclaimed job and claims it. If this call fails or is cancelled, close
    /// the session: otherwise a job may stay claimed without being processed.
    pub async fn take(&mut self) -> Result<Job> {
        loop {
            let mut jobs = self.queue.iter().filter(|(key, _)| !key.ends_with(TAKEN));
            if let Some((key, name)) = jobs.find(|(key, _)| !self.queue.contains_key(&mark(key))) {
                let (key, name, session) = (key.clone(), name.clone(), self.session.clone());
                let take = [
                    Operation::Require(Condition::exists(key.clone())),
                    Operation::Require(Condition::absent(mark(&key))),
                    Operation::put_for(Lifetime::Session(session.id()), mark(&key), ""),
                ];
                match session.transaction(take).await {
                    Ok(reply) => {
                        self.queue.insert(mark(&key), Bytes::new());
                        return Ok(Job { name, session, key, taken_at: reply.revision });
                    }
                    // Another worker claimed the job first. The watch will report that worker's
                    // marker key.
                    Err(error) if error.code() == ErrorCode::ConditionFailed => {}
                    Err(error) => return Err(error),
                }
            }
            let events = match self.changes.next().await {
                // Queue changes were compacted while the worker was busy with the previous job.
                // Reload the whole queue.
                Err(error) if error.code() == ErrorCode::Compacted => {
                    self.changes = self.session.client().mirror(self.jobs.clone());
                    self.queue.clear();
                    continue;
                }
                events => events?,
            };
            for event in events {
                match event.item {
                    Some(item) => self.queue.insert(event.key, item.value),
                    None => self.queue.remove(&event.key),
                };
            }
        }
    }
}

impl Job {
    /// Atomically removes the job and stores its results. Fails if this worker has lost its claim.
    /// If this call fails or is cancelled, close the session: otherwise the job may stay claimed.
    pub async fn done(self, results: Vec<Operation>) -> Result<()> {
        let done = [
            Operation::Require(Condition::unchanged(mark(&self.key), self.taken_at)),
            Operation::delete(mark(&self.key)),
            Operation::delete(self.key),
        ];
        self.session.transaction(done.into_iter().chain(results)).await.map(drop)
    }
}

const TAKEN: &[u8] = b"/taken";

/// Returns the key that marks a job as claimed.
fn mark(job: &Bytes) -> Bytes {
    [job, TAKEN].concat().into()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    let session = client.session(Duration::from_secs(10), "example").await?;
    for picture in ["cat", "dog"] {
        let needs = vec![Operation::put(format!("example/pictures/{picture}"), "(o.o)")];
        push(&session, "example/queue", picture, needs).await?;
    }

    // In a real deployment, workers are separate processes.
    let mut worker = Worker::new(&session, "example/queue");
    for _ in 0..2 {
        let job = worker.take().await?;
        eprintln!("painting {:?}", job.name);
        job.done(vec![Operation::add("example/painted", 1)]).await?;
    }
    session.close().await
}
