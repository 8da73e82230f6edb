//! Logs in backups.
//!
//! A backup holds a log as the keys in which the cluster stores it. No client may write those keys,
//! so a restore decodes them with a [`LogDecoder`], and replays them with a [`LogRestorer`].

use bytes::Bytes;
use client::{Client, KeyRange};
use ctl::connect::needs_upgrade;
use ctl::outcome::Failure;
use ctl::timing::POLL_INTERVAL;
use protocol::{ErrorCode, LogAction, LogStatus};
use state::{LOG_KEYS, RESERVED_KEYS};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub(crate) use self::decoder::{Head, LogDecoder, Part};
use self::restorer::explain;
pub(crate) use self::restorer::{LogRestorer, oversized_batch, warn_of_incomplete_log};

mod decoder;
mod restorer;

/// The number of logs that are deleted concurrently.
const DELETES_MAX: usize = 64;

/// Lists the logs whose names are in `names`. A release without logs has none.
pub(crate) async fn list(client: &Client, names: KeyRange) -> client::Result<Vec<LogStatus>> {
    match client.logs(names).await {
        Err(error) if needs_upgrade(&error) => Ok(Vec::new()),
        logs => logs,
    }
}

/// Returns whether the cluster has a key in the range that stores logs.
pub(crate) async fn has_log_keys(client: &Client) -> client::Result<bool> {
    Ok(client.count(0, KeyRange::between(LOG_KEYS, RESERVED_KEYS)).await?.count > 0)
}

/// Counts the cluster's logs.
pub async fn count_logs(client: &Client) -> client::Result<u64> {
    Ok(list(client, KeyRange::all()).await?.len() as u64)
}

/// Deletes all logs.
pub(crate) async fn delete_all(client: &Client) -> Result<(), Failure> {
    for logs in list(client, KeyRange::all()).await?.chunks(DELETES_MAX) {
        let mut deletes = JoinSet::new();
        for status in logs {
            let log = client.log(status.name.clone());
            deletes.spawn(async move { log.delete().await });
        }
        deletes.join_all().await.into_iter().collect::<client::Result<()>>()?;
    }
    Ok(())
}

/// Fails unless the cluster can store the log `name`. Changes nothing. Waits for the client's
/// timeout, because a new cluster enables logs only after all its members have connected.
pub(crate) async fn require_support(client: &Client, name: &Bytes) -> Result<(), Failure> {
    let (log, begun) = (client.log(name.clone()), Instant::now());
    loop {
        let Err(error) = log.write(vec![LogAction::Trim { before: 0 }]).await else {
            return Ok(());
        };
        // An interrupted restore has left this log unavailable.
        if error.code() == ErrorCode::ConditionFailed {
            return Ok(());
        }
        if error.code() != ErrorCode::UpgradePending || begun.elapsed() >= client.timeout() {
            let failure = explain(name, error);
            let message = format!("{}; nothing was restored", failure.message);
            return Err(Failure { message, ..failure });
        }
        sleep(POLL_INTERVAL).await;
    }
}
