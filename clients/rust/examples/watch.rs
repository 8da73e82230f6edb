//! Keeps a local cache of a key range up to date, across failovers.
//!
//! `cargo run -p holdfast-client --example watch -- 127.0.0.1:7400`

use std::collections::BTreeMap;

use holdfast_client::{Client, ClientOptions, KeyRange};

#[tokio::main(flavor = "current_thread")]
async fn main() -> holdfast_client::Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    client.put("example/city", "Bonn").await?;

    // `changes` is a mirror: a watch that yields the existing keys first, then every change in
    // order. No events are lost if a call fails.
    let (mut copy, mut changes) = (BTreeMap::new(), client.mirror(KeyRange::prefix("example/")));
    loop {
        for event in changes.next().await? {
            match event.item {
                Some(item) => copy.insert(event.key, item.value),
                None => copy.remove(&event.key),
            };
        }
        eprintln!("{copy:?}");
        let count = copy.get(&b"example/count"[..]).map_or(0, bytes::Bytes::len);
        if count == 3 {
            return Ok(());
        }
        client.put("example/count", "|".repeat(count + 1)).await?;
    }
}
