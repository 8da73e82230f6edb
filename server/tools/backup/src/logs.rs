//! Logs in backups.
//!
//! A backup holds a log as keys, including its [batches](batches). No client may write those keys,
//! so a restore decodes them with a [`LogDecoder`], and replays them with a [`LogRestorer`].

use std::time::Duration;

use bytes::Bytes;
use client::{Client, KeyRange};
use ctl::connect::escaped;
use ctl::outcome::Failure;
use ctl::output::notice;
use protocol::{ErrorCode, LogAction, LogStatus};
use state::TOPIC_RECORDS;
use tokio::task::JoinSet;

pub(crate) use self::batches::{BatchScan, batch_records, log_id_of, read_batches};
pub(crate) use self::decoder::{LogDecoder, Part};
pub(crate) use self::restorer::LogRestorer;
use self::restorer::explain;
pub(crate) use self::summary::{LogSummary, describe, stored_size};
use crate::forming::retry_while_forming;
use crate::preflight::{PreflightArgs, nothing_restored, require_write};

mod batches;
mod decoder;
mod restorer;
mod split;
mod summary;

/// The number of logs that are deleted or checked concurrently.
const CONCURRENT_LOGS: usize = 64;

const MANAGE_HINT: &str = "restoring a log needs the permissions `read`, `write` and `manage` on \
    its name; an administrator can add them with `holdfast role grant`";

/// Lists the logs whose names are in `names`.
pub(crate) async fn list(client: &Client, names: KeyRange) -> client::Result<Vec<LogStatus>> {
    retry_while_forming(client.timeout(), || client.logs(names.clone())).await
}

/// Counts the cluster's logs.
pub async fn count_logs(client: &Client) -> client::Result<u64> {
    Ok(list(client, KeyRange::all()).await?.len() as u64)
}

/// Deletes all logs.
pub(crate) async fn delete_all(client: &Client) -> Result<(), Failure> {
    // The partitions of a topic cannot be deleted before its record.
    let is_record = |log: &LogStatus| log.name.starts_with(TOPIC_RECORDS.as_bytes());
    let (records, others): (Vec<_>, _) =
        list(client, KeyRange::all()).await?.into_iter().partition(is_record);
    for logs in records.chunks(CONCURRENT_LOGS).chain(others.chunks(CONCURRENT_LOGS)) {
        let mut deletes = JoinSet::new();
        for status in logs {
            let log = client.log(status.name.clone());
            deletes.spawn(async move { log.delete().await });
        }
        deletes.join_all().await.into_iter().collect::<client::Result<()>>()?;
    }
    Ok(())
}

/// Fails unless the user accepts that a restore omits the unfinished log `name`.
pub(crate) fn check_unfinished(name: &[u8], args: PreflightArgs) -> Result<(), Failure> {
    args.check_incomplete(&format!(
        "log `{}` is incomplete, because it was itself being restored when the backup was saved, \
         or because it discarded messages before they were saved",
        escaped(name)
    ))
}

/// Fails unless the user may restore each of the logs `names`. Changes nothing.
pub(crate) async fn require_permission(client: &Client, names: &[Bytes]) -> Result<(), Failure> {
    for names in names.chunks(CONCURRENT_LOGS) {
        let check = |name: &Bytes| {
            let (client, name) = (client.clone(), name.clone());
            async move {
                require_support(&client, &name, client.timeout()).await?;
                require_write(&client, KeyRange::key(name)).await
            }
        };
        let checked = names.iter().map(check).collect::<JoinSet<_>>().join_all().await;
        let checked = checked.into_iter().collect::<Result<(), Failure>>();
        checked.map_err(|failure| failure.hint_if(ErrorCode::PermissionDenied, MANAGE_HINT))?;
    }
    Ok(())
}

/// Fails unless the user can manage the log `name`. Changes nothing. Retries for `wait`,
/// because a new cluster of 0.1.6 enables logs only after all its members have connected.
pub(crate) async fn require_support(
    client: &Client,
    name: &Bytes,
    wait: Duration,
) -> Result<(), Failure> {
    let log = client.log(name.clone());
    match retry_while_forming(wait, || log.write(vec![LogAction::Trim { before: 0 }])).await {
        // A log that an interrupted restore has left unavailable fails the condition.
        Err(error) if error.code() != ErrorCode::ConditionFailed => {
            Err(nothing_restored(explain(name, error)))
        }
        _ => Ok(()),
    }
}

/// Tells the user that a restore leaves out an incomplete log.
pub(crate) fn note_omitted(name: &[u8]) {
    notice(&format!(
        "note: log `{}` is incomplete in the backup, and is not restored",
        escaped(name)
    ));
}
