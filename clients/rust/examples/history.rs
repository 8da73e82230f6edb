//! Reads past data: a key at a revision, a key's history, and a paginated scan.
//!
//! `cargo run -p holdfast-client --example history -- 127.0.0.1:7400`

use holdfast_client::{Client, ClientOptions, KeyRange, Order, Scan};

#[tokio::main(flavor = "current_thread")]
async fn main() -> holdfast_client::Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;

    let before = client.put("example/city", "Bonn").await?;
    client.put("example/city", "Berlin").await?;
    let item = client.get_at(before, "example/city").await?.item;
    eprintln!("at revision {before}: {:?}", item.map(|item| item.value));

    for change in client.history("example/city", 0, 10).await?.changes {
        eprintln!("{}: {:?}", change.revision, change.item.map(|item| item.value));
    }

    // All pages are read at the revision of the first page, regardless of concurrent writes.
    let last_first = Scan { order: Order::Descending, ..Scan::new(KeyRange::prefix("example/")) };
    let mut pages = client.pages(last_first);
    while let Some(page) = pages.next().await? {
        for item in &page.items {
            eprintln!("{:?} = {:?}", item.key, item.item.value);
        }
    }
    Ok(())
}
