//! Bulk loading: writes many keys with a pipeline, and reads some back at one revision.
//!
//! `cargo run --release -p holdfast-client --example bulk_load -- 127.0.0.1:7400`

use std::time::Duration;

use holdfast_client::{Client, ClientOptions};

const KEYS: usize = 100_000;
/// A pipeline can have any length, but it holds a copy of its keys and values.
const KEYS_PER_BATCH: usize = 10_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> holdfast_client::Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;

    // In a session, the client retries each put across a failover, and it takes effect only once.
    let session = client.session(Duration::from_secs(30), "bulk load").await?;
    let mut pipeline = session.pipeline();
    for first in (0..KEYS).step_by(KEYS_PER_BATCH) {
        let numbers = first..KEYS.min(first + KEYS_PER_BATCH);
        for number in numbers.clone() {
            pipeline.put(key(number), format!("value {number}"));
        }
        // The puts are independent: each has its own result, in the order of the calls.
        for (number, result) in numbers.zip(pipeline.run().await) {
            if let Err(error) = result {
                eprintln!("cannot write {}; all earlier keys are written", key(number));
                return Err(error);
            }
        }
    }
    session.close().await?;

    let reply = client.get_many((0..KEYS).step_by(100).map(key)).await?;
    let found = reply.items.iter().flatten().count();
    eprintln!(
        "wrote {KEYS} keys; found {found} of {} at revision {}",
        reply.items.len(),
        reply.revision
    );
    Ok(())
}

fn key(number: usize) -> String {
    format!("example/bulk/{number:06}")
}
