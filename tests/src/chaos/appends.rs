//! The append workload: clients that append to one prefix in sessions, and so retry through faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use client::{Client, KeyRange, Lifetime, Operation, OperationResult, Scan, Session};
use parking_lot::Mutex;
use protocol::{Certainty, key_number};
use tokio::task::JoinSet;

use crate::sim::append_checker::AppendChecker;

const PREFIX: &str = "records/";
/// Session TTL. Most sessions outlive a fault, so that their appends are retried.
const TTL: Duration = Duration::from_secs(10);
/// The pause after each request, which keeps the log small.
const PAUSE: Duration = Duration::from_millis(10);
/// The timeout of the final read.
const READ_TIMEOUT: Duration = Duration::from_mins(1);

/// The appends of a whole run.
#[derive(Default)]
pub struct Appends {
    checker: Mutex<AppendChecker>,
    /// A logical clock, which orders calls and returns.
    clock: AtomicU64,
}

/// Append clients that run until they are stopped.
pub struct AppendLoad {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl Appends {
    /// Starts one task for each client.
    pub fn load(self: &Arc<Appends>, clients: Vec<Client>) -> AppendLoad {
        let (stop, mut tasks) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
        for client in clients {
            let (appends, stop) = (Arc::clone(self), Arc::clone(&stop));
            tasks.spawn(async move { appends.run_client(&client, &stop).await });
        }
        AppendLoad { stop, tasks }
    }

    /// Reads all records, and returns the number of acknowledged appends. Panics if the appends
    /// are not linearizable.
    pub async fn check(&self, client: &Client) -> usize {
        let mut pages =
            client.with_timeout(READ_TIMEOUT).pages(Scan::new(KeyRange::prefix(PREFIX)));
        let mut records = BTreeMap::new();
        while let Some(page) = pages.next().await.expect("the cluster has healed") {
            for found in page.items {
                let value = String::from_utf8_lossy(&found.item.value).into_owned();
                records.insert(position_of(&found.key), (found.item.mod_revision, value));
            }
        }
        self.checker.lock().check(&records).unwrap_or_else(|why| panic!("illegal history: {why}"))
    }

    async fn run_client(&self, client: &Client, stop: &AtomicBool) {
        let mut session: Option<Session> = None;
        while !stop.load(Ordering::SeqCst) {
            match session.as_ref().filter(|session| !session.is_lost()) {
                Some(session) => self.append(session).await,
                None => session = client.session(TTL, "chaos appends").await.ok(),
            }
            tokio::time::sleep(PAUSE).await;
        }
        if let Some(session) = session {
            session.close().await.ok();
        }
    }

    async fn append(&self, session: &Session) {
        let call = self.clock.fetch_add(1, Ordering::SeqCst);
        let values = self.checker.lock().begin(call);
        let records = values.map(|it| Operation::put_numbered(Lifetime::Endless, PREFIX, it));
        match session.transaction(records).await {
            Ok(reply) => {
                let when = (call, self.clock.fetch_add(1, Ordering::SeqCst));
                let positions = reply.results.iter().filter_map(|result| {
                    let OperationResult::Created(key) = result else { return None };
                    Some(position_of(key))
                });
                self.checker.lock().acknowledge(when, reply.revision, positions.collect());
            }
            Err(error) if error.certainty() == Certainty::NotDone => {
                self.checker.lock().reject(call);
            }
            Err(_) => {}
        }
    }
}

impl AppendLoad {
    /// Stops the clients and waits for them to finish.
    pub async fn finish(mut self) {
        self.stop.store(true, Ordering::SeqCst);
        while let Some(done) = self.tasks.join_next().await {
            done.expect("an append client does not panic");
        }
    }
}

fn position_of(key: &[u8]) -> u64 {
    key_number(PREFIX.as_bytes(), key).expect("the prefix has only records")
}
