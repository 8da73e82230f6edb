//! Leader election: campaigns, then works while it is the leader. Start several instances to see
//! them take turns.
//!
//! `cargo run -p holdfast-client --example election -- 127.0.0.1:7400`

use std::time::Duration;

use holdfast_client::{Client, ClientOptions, Condition, Operation, Result, Session, Wait};

const ELECTION: &str = "example/scheduler";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    // Any client can observe the leader without campaigning.
    match client.observe(ELECTION).next().await? {
        Some(leader) => eprintln!("the leader is {}", String::from_utf8_lossy(&leader.value)),
        None => eprintln!("there is no leader"),
    }

    let session = client.session(Duration::from_secs(10), "example").await?;
    let candidate = format!("process {}", std::process::id());
    let leadership = session.campaign(ELECTION, candidate, Wait::Forever).await?;
    let leadership = leadership.expect("`Wait::Forever` does not time out");
    let token = leadership.token();
    eprintln!("elected leader with fencing token {token}");
    tokio::select! {
        reason = leadership.lost() => eprintln!("stopped, leadership lost: {reason}"),
        worked = work(&session, token) => {
            worked?;
            leadership.resign().await?;
        }
    }
    session.close().await
}

/// Does leader-only work. Every write checks the fencing token, because a leader can be replaced
/// before it notices.
async fn work(session: &Session, token: u64) -> Result<()> {
    for _ in 0..5 {
        let leads = Operation::Require(Condition::holds(ELECTION, token));
        session.transaction([leads, Operation::add("example/scheduler/rounds", 1)]).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
