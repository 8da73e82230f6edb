//! Distributes partitions over a changing group of members, with at most one owner per partition.
//!
//! `cargo run -p holdfast-client --example partitions -- 127.0.0.1:7400`, in several terminals

use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::time::Duration;

use bytes::Bytes;
use holdfast_client::{
    Client, ClientOptions, Condition, KeyRange, LockGuard, Operation, Result, Session, Wait,
};
use tokio::task::{AbortHandle, JoinSet};

/// Processes this member's share of a group's partitions, numbered from 0, until its session is
/// lost.
///
/// Pass a dedicated session: it ends when this function returns, and the other members then take
/// over. `work` receives its partition's lock and is cancelled when the partition is reassigned. It
/// must write in a different session, because this one waits for locks. If `work` fails, this
/// function returns the error.
pub async fn share<Work>(
    session: Session,
    group: &str,
    partitions: usize,
    work: impl Fn(usize, LockGuard) -> Work + Clone + Send + 'static,
) -> Result<()>
where
    Work: Future<Output = Result<()>> + Send,
{
    let members = format!("{group}/members/");
    let me = Bytes::from(format!("{members}{}", session.id()));
    session.put_ephemeral(me.clone(), "").await?;
    let mut changes = session.client().mirror(KeyRange::prefix(members));
    let mut present = BTreeSet::new();
    let (mut tasks, mut mine) = (JoinSet::new(), BTreeMap::<usize, AbortHandle>::new());
    loop {
        let events = tokio::select! {
            biased;
            _ = session.lost() => return Ok(()),
            Some(ended) = tasks.join_next() => {
                match ended {
                    Ok(ended) => ended?,
                    // The task was aborted because its partition was reassigned.
                    Err(error) if error.is_cancelled() => {}
                    Err(error) => resume_unwind(error.into_panic()),
                }
                continue;
            }
            events = changes.next() => events?,
        };
        for event in events {
            match event.item {
                Some(_) => present.insert(event.key),
                None => present.remove(&event.key),
            };
        }
        // All members see the same membership, so they compute the same assignment.
        let place = present.iter().position(|member| *member == me);
        let is_mine = |partition| place.is_some_and(|place| partition % present.len() == place);
        mine.extract_if(.., |partition, _| !is_mine(*partition)).for_each(|(_, task)| task.abort());
        for partition in (0..partitions).filter(|partition| is_mine(*partition)) {
            mine.entry(partition).or_insert_with(|| {
                let (session, work) = (session.clone(), work.clone());
                let name = format!("{group}/{partition}");
                tasks.spawn(async move {
                    // Wait for the partition's lock, because the previous owner may not have
                    // released it yet.
                    match session.lock(name, Wait::Forever).await? {
                        Some(lock) => work(partition, lock).await,
                        None => unreachable!("`Wait::Forever` does not time out"),
                    }
                })
            });
        }
    }
}

/// Placeholder work: increments a counter once per second.
async fn count(session: Session, partition: usize, lock: LockGuard) -> Result<()> {
    loop {
        // The transaction fails if this member lost the partition, for example while paused.
        let step = [
            Operation::Require(Condition::holds(lock.name().clone(), lock.token())),
            Operation::add(format!("example/counted/{partition}"), 1),
        ];
        let reply = session.transaction(step).await?;
        eprintln!("partition {partition}: {:?}", reply.results);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    let member = client.session(Duration::from_secs(10), "example").await?;
    let worker = client.session(Duration::from_secs(10), "example").await?;
    let work = move |partition, lock| count(worker.clone(), partition, lock);
    share(member, "example/group", 6, work).await
}
