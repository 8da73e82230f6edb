//! Produces orders, and turns each into exactly one invoice, however often the program is killed
//! and run again.
//!
//! `cargo run -p holdfast-client --example log -- 127.0.0.1:7400`

use holdfast_client::{Client, ClientOptions, Commit, Operation, ProducerOptions};

const ORDERS: u64 = 10_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> holdfast_client::Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    let orders = client.log("example/orders");

    // The cluster remembers what a named producer has stored, so a second run continues the first.
    let producer = orders.producer(ProducerOptions::new().named("import")).await?;
    for order in producer.resume((0..ORDERS).map(|number| format!("order {number}")))? {
        producer.send(order).await?;
    }
    producer.close().await?;

    // A commit stores the consumer's position atomically with the results. A service would call
    // `next`, which waits for new messages.
    let mut consumer = orders.consumer("billing").await?;
    loop {
        let messages = consumer.try_next().await?;
        let Some(last) = messages.last() else { break };
        let invoices = messages.iter().map(|order| [b"invoice for ", &order.value[..]].concat());
        let commit = Commit::new()
            .append("example/invoices", invoices)
            .with(Operation::put("example/last-order", last.value.clone()));
        consumer.commit(commit).await?;
    }

    let invoices = client.log("example/invoices").status().await?;
    eprintln!("{} invoices", invoices.map_or(0, |status| status.messages));
    Ok(())
}
