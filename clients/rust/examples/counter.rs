//! Allocates unique IDs from an atomic counter.
//!
//! `cargo run -p holdfast-client --example counter -- 127.0.0.1:7400`

use std::ops::Range;
use std::time::Duration;

use holdfast_client::{Client, ClientOptions, Result, Session};

/// Allocates the next `count` numbers of a counter. The session applies the increment exactly once,
/// even if it is retried, so there are no duplicates, and no gaps unless this call fails.
pub async fn take(session: &Session, counter: &str, count: i64) -> Result<Range<i64>> {
    let end = session.add(counter.to_owned(), count).await?;
    Ok(end - count..end)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    let session = client.session(Duration::from_secs(10), "example").await?;
    // One request allocates a whole batch of IDs.
    for number in take(&session, "example/orders", 5).await? {
        eprintln!("order {number}");
    }
    session.close().await
}
