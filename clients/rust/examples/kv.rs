//! Basic key-value operations: put, get, compare-and-set and range reads.
//!
//! `cargo run -p holdfast-client --example kv -- 127.0.0.1:7400`

use holdfast_client::{Client, ClientOptions, Expect, KeyRange, Scan};

#[tokio::main(flavor = "current_thread")]
async fn main() -> holdfast_client::Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;

    let revision = client.put("example/city", "Berlin").await?;
    eprintln!("put at revision {revision}");

    let item = client.get("example/city").await?.item;
    let mod_revision = item.as_ref().map_or(0, |item| item.mod_revision);
    eprintln!("got {:?}", item.map(|item| item.value));

    // Write only if the key has not changed since it was read.
    let expect = Expect::Revision(mod_revision);
    let reply = client.compare_and_set("example/city", expect, Some("Bonn".into())).await?;
    eprintln!("swapped: {}", reply.swapped);

    // All pages are read at one revision.
    let mut pages = client.pages(Scan::new(KeyRange::prefix("example/")));
    while let Some(page) = pages.next().await? {
        for item in &page.items {
            eprintln!("{:?} = {:?}", item.key, item.item.value);
        }
    }
    Ok(())
}
