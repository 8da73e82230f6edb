//! Waits until a new member has stored the history, which it fetches after its snapshot.

use client::{Client, MemberStatus};
use ctl::outcome::Failure;
use ctl::timing::{POLL_INTERVAL, PROGRESS_INTERVAL};
use tokio::time::{Instant, sleep};

use super::progress::Progress;
use super::{leader_stats, member};

/// Waits until `node` has stored the whole history, so that another member may lose its data. If
/// no member has the whole history, waits until `node` has stored all that is readable.
pub(super) async fn wait_until_stored(client: &Client, node: u64) -> Result<(), Failure> {
    let mut progress = Progress::new(node);
    let mut notice_at = Some(Instant::now() + PROGRESS_INTERVAL);
    loop {
        // The member list comes first, because it makes the client find the leader.
        let members = client.members().await?;
        let status = member(&members, node).ok_or_else(|| {
            Failure::failed(format!("node {node} was removed before it had the history"))
        })?;
        if is_stored(client, status, &progress).await? {
            return Ok(());
        }
        progress.show_history(status);
        if notice_at.take_if(|at| *at <= Instant::now()).is_some() {
            progress.notice(&format!(
                "waiting until node {node} has the whole history (see `holdfast status`); keep \
                 the data of the other members until then"
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Asks the leader. A node that has just lost the leadership does not know.
async fn is_stored(
    client: &Client,
    status: &MemberStatus,
    progress: &Progress,
) -> Result<bool, Failure> {
    let figures = leader_stats(client).await?;
    let Some(stored) = figures.get(&format!("history_stored_{}", status.peer.node)) else {
        return Ok(false);
    };
    let has_copy = figures.iter().any(|(name, it)| name.starts_with("history_stored_") && *it == 1);
    Ok(*stored == 1 || !has_copy && has_the_rest(client, status, progress).await)
}

/// Whether a member has stored all of the history that the others can supply. Warns if so.
async fn has_the_rest(client: &Client, status: &MemberStatus, progress: &Progress) -> bool {
    let Ok(own) = client.figures(&status.peer.addr).await else { return false };
    let has_window =
        !own.contains_key("history_missing_below") && !own.contains_key("history_unsaved");
    let missing = own.get("feed_missing_below");
    let Some(revision) = missing.filter(|_| has_window && own.contains_key("feed_exhausted"))
    else {
        return false;
    };
    progress.notice(&format!(
        "warning: no member can supply a part of the history below revision {revision}; node {} \
         has the rest (see `holdfast status`)",
        status.peer.node
    ));
    true
}
