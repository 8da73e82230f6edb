//! A log beside the keys. Its messages are their own numbers, and each is a batch, so the cuts also
//! interrupt packing, retention and releases.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use client::{Client, LogRetention, LogStart, ProducerOptions};

const LOG: &str = "power";
const RETENTION: LogRetention = LogRetention { age_ms: 0, bytes: 128 << 10 };
/// Retention keeps at least this many messages.
const RETAINED_MIN: u64 = 400;

/// The number of acknowledged messages.
#[derive(Clone, Default)]
pub(super) struct Messages(Arc<AtomicU64>);

impl Messages {
    pub(super) fn acknowledged(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Continues the log until a call fails, which a cut causes.
    pub(super) async fn write(self, client: Client) {
        let log = client.log(LOG);
        let Ok(()) = log.retain(RETENTION).await else { return };
        let Ok(producer) = log.producer(ProducerOptions::new().named(LOG)).await else { return };
        for number in producer.resumed_count().. {
            let Ok(receipt) = producer.send(message(number)).await else { return };
            let Ok(_) = receipt.await else { return };
            self.0.fetch_max(number + 1, Ordering::Relaxed);
        }
    }

    /// Checks that the log has consecutive messages, and ends with all that were acknowledged.
    pub(super) async fn check(&self, client: &Client) -> Result<(), String> {
        let (mut reader, mut found) = (client.log(LOG).reader(LogStart::Beginning), Vec::new());
        while let page = reader.try_next().await.map_err(|error| error.to_string())?
            && !page.is_empty()
        {
            found.extend(page.into_iter().map(|it| it.value));
        }
        let number = found.first().and_then(|it| str::from_utf8(it).ok()?.parse().ok());
        let (first, count): (u64, u64) = (number.unwrap_or(0), found.len() as u64);
        let is_whole =
            first + count >= self.acknowledged() && (first == 0 || count >= RETAINED_MIN);
        if is_whole && (first..).zip(&found).all(|(number, it)| *it == message(number)) {
            return Ok(());
        }
        Err(format!(
            "the log has lost or changed messages: it has {count} from number {first} on, and {} \
             were acknowledged",
            self.acknowledged()
        ))
    }
}

fn message(number: u64) -> String {
    format!("{number:0200}")
}
