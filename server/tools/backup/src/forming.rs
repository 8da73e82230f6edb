//! Waits for a new cluster, which may enable its features only after all members have connected.

use std::time::Duration;

use ctl::timing::POLL_INTERVAL;
use protocol::ErrorCode;
use tokio::time::{Instant, sleep};

/// Repeats `request` while the cluster answers `upgrade_pending`, for at most `wait`.
pub(crate) async fn retry_while_forming<T, F: Future<Output = client::Result<T>>>(
    wait: Duration,
    request: impl Fn() -> F,
) -> client::Result<T> {
    let begun = Instant::now();
    loop {
        match request().await {
            Err(error) if error.code() == ErrorCode::UpgradePending && begun.elapsed() < wait => {}
            result => return result,
        }
        sleep(POLL_INTERVAL).await;
    }
}
