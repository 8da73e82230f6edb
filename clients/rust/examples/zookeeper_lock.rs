//! The `ZooKeeper` lock recipe, step by step, for ported applications. New applications should use
//! the built-in lock shown in the `lock` example.
//!
//! `cargo run -p holdfast-client --example zookeeper_lock -- 127.0.0.1:7400`

use std::time::Duration;

use bytes::Bytes;
use holdfast_client::{
    Client, ClientOptions, Error, ErrorCode, EventKind, Expect, KeyRange, Lifetime, Operation,
    OperationResult, Order, Result, Scan, Session, Watch, protocol,
};

/// A held lock.
pub struct Lock {
    /// The key that the lock's holder created. It ends in a sequence number, which is greater than
    /// that of every earlier holder.
    pub key: Bytes,
    session: Session,
    revision: u64,
}

/// Acquires a lock. If this call fails or is cancelled, close the session: otherwise its key may
/// stay in the queue.
pub async fn acquire(session: &Session, name: &str) -> Result<Lock> {
    let directory = format!("{name}/");
    // In ZooKeeper: create(directory, "", EPHEMERAL | SEQUENTIAL).
    let life = Lifetime::Session(session.id());
    let create = Operation::put_sequential(life, directory.clone(), "");
    let reply = session.transaction([create]).await?;
    let [OperationResult::Created(key)] = &reply.results[..] else {
        return Err(Error::UnexpectedReply { problem: format!("{:?}", reply.results) });
    };
    loop {
        // In ZooKeeper: getChildren(directory). Only this client's key and its predecessor matter.
        let range = KeyRange { start: directory.clone().into(), ..KeyRange::key(key.clone()) };
        let last_two = Scan { order: Order::Descending, limit: 2, ..Scan::new(range) };
        let children = session.client().scan(last_two).await?;
        let mut keys = children.items.into_iter().map(|child| child.key);
        if keys.next().as_ref() != Some(key) {
            let gone = "the waiter's key is gone: its session ended, or a client deleted it";
            return Err(protocol::Error::not_done(ErrorCode::NotHolder, gone).into());
        }
        let Some(before) = keys.next() else {
            let (key, session, revision) = (key.clone(), session.clone(), reply.revision);
            return Ok(Lock { key, session, revision });
        };
        // In ZooKeeper: exists(before, watch). A release wakes only the next waiter.
        let gone = Watch::after(KeyRange::key(before), children.revision);
        let gone = Watch { kind: EventKind::Deleted, ..gone };
        session.client().watch(gone).await?.next().await?;
    }
}

impl Lock {
    /// Releases the lock. If this call fails or is cancelled, close the session: otherwise the lock
    /// may stay held.
    pub async fn release(self) -> Result<()> {
        // In ZooKeeper: delete(key, version).
        let version = Expect::Revision(self.revision);
        self.session.compare_and_set(self.key, version, None).await.map(drop)
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    let session = client.session(Duration::from_secs(10), "example").await?;
    let lock = acquire(&session, "example/lock").await?;
    eprintln!("held by {:?}", lock.key);
    lock.release().await?;
    session.close().await
}
