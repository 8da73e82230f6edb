//! Transfers money between accounts in an optimistic transaction, retrying on conflict.
//!
//! `cargo run -p holdfast-client --example transaction -- 127.0.0.1:7400`

use holdfast_client::{
    Client, ClientOptions, Condition, KeyRange, Operation, OperationResult, Scan,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> holdfast_client::Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;

    // Both puts are applied atomically.
    let accounts = [Operation::put("example/alice", "100"), Operation::put("example/bob", "5")];
    let reply = client.transaction(accounts).await?;
    eprintln!("both accounts opened at revision {}", reply.revision);

    // An optimistic transaction reads from one revision. If another client's write conflicts, the
    // loop retries.
    let mut draft = client.draft();
    loop {
        let alice = number(draft.get("example/alice").await?.as_deref());
        let bob = number(draft.get("example/bob").await?.as_deref());
        if alice < 30 {
            eprintln!("alice has only {alice}");
            break;
        }
        draft.put("example/alice", (alice - 30).to_string());
        draft.put("example/bob", (bob + 30).to_string());
        if draft.commit().await? {
            break;
        }
    }

    // A transaction whose operations are known in advance is one request and needs no retry loop.
    let operations = [
        Operation::Require(Condition::exists("example/bob")),
        Operation::add("example/transfers", 1),
        Operation::Read(Scan::new(KeyRange::prefix("example/"))),
    ];
    for result in client.transaction(operations).await?.results {
        if let OperationResult::Read { items, .. } = result {
            for item in items {
                eprintln!("{:?} = {:?}", item.key, item.item.value);
            }
        }
    }
    Ok(())
}

/// Parses a balance. A missing account has a balance of 0.
fn number(text: Option<&[u8]>) -> u64 {
    text.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()).unwrap_or(0)
}
