//! A read-write lock: many concurrent readers or one writer.
//!
//! `cargo run -p holdfast-client --example read_write_lock -- 127.0.0.1:7400`

use std::time::Duration;

use holdfast_client::{
    Client, ClientOptions, Condition, LockGuard, LockOptions, Operation, Result, Session, Wait,
};

/// Acquires the lock for reading. A waiting writer takes priority over readers that arrive later.
pub async fn read(session: &Session, name: &str) -> Result<LockGuard> {
    let guard = session.lock_with([name.to_owned()], LockOptions::shared(), Wait::Forever).await?;
    Ok(guard.expect("`Wait::Forever` does not time out"))
}

/// Acquires the lock for writing, once it has no readers and no writer.
pub async fn write(session: &Session, name: &str) -> Result<LockGuard> {
    let guard = session.lock(name.to_owned(), Wait::Forever).await?;
    Ok(guard.expect("`Wait::Forever` does not time out"))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    let session = client.session(Duration::from_secs(10), "example").await?;

    let guard = write(&session, "example/report").await?;
    // The transaction fails if the lock was lost, because another client may now be reading or
    // writing.
    let held = Operation::Require(Condition::holds("example/report", guard.token()));
    session.transaction([held, Operation::put("example/report/text", "all is well")]).await?;
    guard.release().await?;

    let guard = read(&session, "example/report").await?;
    let text = client.get("example/report/text").await?.item.map(|item| item.value);
    eprintln!("{}", String::from_utf8_lossy(&text.unwrap_or_default()));
    guard.release().await?;
    session.close().await
}
