//! Holds a lock while it works, and stops working when the lock is lost.
//!
//! `cargo run -p holdfast-client --example lock -- 127.0.0.1:7400`

use std::time::Duration;

use holdfast_client::{Client, ClientOptions, Wait};

#[tokio::main(flavor = "current_thread")]
async fn main() -> holdfast_client::Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    let session = client.session(Duration::from_secs(10), "example").await?;

    let Some(guard) = session.lock("example", Wait::Millis(30_000)).await? else {
        eprintln!("timed out after 30 s waiting for the lock");
        return session.close().await;
    };
    // The protected resource should reject tokens lower than the highest it has seen.
    eprintln!("acquired the lock with fencing token {}", guard.token());
    tokio::select! {
        reason = guard.lost() => eprintln!("stopped, lock lost: {reason}"),
        () = work() => guard.release().await?,
    }
    session.close().await
}

async fn work() {
    tokio::time::sleep(Duration::from_secs(1)).await;
    eprintln!("done");
}
