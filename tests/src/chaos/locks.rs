//! The lock workload: clients that acquire and release a few locks, and their history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use checker::history::{Op, Outcome, Record, Reply};
use client::{Client, Error, Session, Wait};
use protocol::{Certainty, LockMode};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::workload::History;

const LOCKS: u64 = 2;
/// Session TTL. When a session expires, its lock passes to the next waiter.
const TTL: Duration = Duration::from_secs(1);
const WAIT: Wait = Wait::Millis(1_000);
/// How long a client holds a lock before releasing it.
const HOLD: Duration = Duration::from_millis(5);
/// Backoff after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// The history of the lock clients over a whole run.
pub struct Locks {
    start: Instant,
    holders: AtomicU64,
    history: History,
}

/// Lock clients that run until they are stopped.
pub struct LockLoad {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Locks {
    /// Creates an empty lock history.
    pub fn new() -> Arc<Locks> {
        let (holders, history) = (AtomicU64::new(0), History::default());
        Arc::new(Locks { start: Instant::now(), holders, history })
    }

    /// A shared handle to the live history.
    pub fn history(&self) -> History {
        Arc::clone(&self.history)
    }

    /// Starts one task for each client.
    pub fn load(self: &Arc<Locks>, clients: Vec<Client>) -> LockLoad {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for client in clients {
            tasks.spawn(run_client(Arc::clone(self), client, Arc::clone(&stop)));
        }
        LockLoad { stop, tasks }
    }
}

impl LockLoad {
    /// Stops the clients and waits for them to finish.
    pub async fn finish(mut self) {
        self.stop.store(true, Ordering::SeqCst);
        while let Some(done) = self.tasks.join_next().await {
            done.expect("a lock client does not panic");
        }
    }
}

/// Opens one session after another, and acquires and releases locks in each session until `stop` is
/// set.
async fn run_client(locks: Arc<Locks>, client: Client, stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::SeqCst) {
        match client.session(TTL, "chaos").await {
            Ok(session) => Holder::new(&locks).run(&session, &stop).await,
            Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
        }
    }
}

/// The lock client of one session. Locks are held by sessions, so each session is a separate client
/// in the history.
struct Holder<'a> {
    locks: &'a Locks,
    id: u64,
    seq: u64,
}

impl Holder<'_> {
    fn new(locks: &Locks) -> Holder<'_> {
        Holder { locks, id: locks.holders.fetch_add(1, Ordering::SeqCst), seq: 0 }
    }

    /// Takes and releases locks until the session is lost or the run is over.
    async fn run(mut self, session: &Session, stop: &AtomicBool) {
        while !session.is_lost() && !stop.load(Ordering::SeqCst) {
            let name = format!("lock-{}", self.seq % LOCKS);
            let call = self.now_ns();
            let answer = session.lock(name.clone(), WAIT).await;
            let outcome = match &answer {
                Ok(Some(guard)) => Ok(Reply::Lock { token: guard.token() }),
                Ok(None) => Err(Certainty::NotDone),
                Err(error) => Err(error.certainty()),
            };
            self.record(&name, Op::Lock(LockMode::Exclusive), call, outcome);
            let Ok(Some(guard)) = answer else {
                tokio::time::sleep(RETRY_BACKOFF).await;
                continue;
            };
            tokio::time::sleep(HOLD).await;
            let token = guard.token();
            let call = self.now_ns();
            let released = guard.release().await;
            let outcome = released.map(|()| Reply::Unlock { token });
            let op = Op::Unlock { token: Some(token) };
            self.record(&name, op, call, outcome.map_err(|error: Error| error.certainty()));
        }
    }

    fn record(&mut self, key: &str, op: Op, call_ns: u64, answer: Result<Reply, Certainty>) {
        let return_ns = self.now_ns();
        let outcome = match answer {
            Ok(reply) => Outcome::Ok { return_ns, reply },
            Err(Certainty::NotDone) => Outcome::Fail { return_ns: Some(return_ns) },
            Err(_) => Outcome::Unknown,
        };
        let called = Record::called(self.id, self.seq, key.to_owned(), op, call_ns);
        self.locks.history.lock().push(Record { outcome, ..called });
        self.seq += 1;
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.locks.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}
