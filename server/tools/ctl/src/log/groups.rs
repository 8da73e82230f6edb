//! Finds the Kafka groups that read logs.

use client::Client;
use protocol::{ErrorCode, GroupPage, KeyRange, LogStatus};
use state::group_as_consumer;

/// Returns the offsets that groups have committed on the logs with these names.
pub(super) async fn group_offsets(client: &Client, names: KeyRange) -> client::Result<GroupPage> {
    match client.group_offsets(names).await {
        // A cluster with a node of 0.1.6 has no groups.
        Err(error) if error.code() == ErrorCode::UnsupportedVersion => Ok(GroupPage::default()),
        groups => groups,
    }
}

/// Returns the status of a log if it exists, with its groups among its consumers.
pub(super) async fn status_with_groups(
    client: &Client,
    name: &str,
) -> client::Result<Option<LogStatus>> {
    let Some(mut log) = client.log(name).status().await? else { return Ok(None) };
    let groups = group_offsets(client, KeyRange::key(log.name.clone())).await?;
    log.consumers.extend(groups.offsets.iter().map(group_as_consumer));
    Ok(Some(log))
}
