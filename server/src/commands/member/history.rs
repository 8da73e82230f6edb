//! Waits until a new member has stored the history, which it fetches after its snapshot.

use client::{Client, MemberStatus};
use ctl::connect::{needs_upgrade, unexpected};
use ctl::outcome::Failure;
use ctl::timing::{POLL_INTERVAL, PROGRESS_INTERVAL};
use protocol::{PeerState, Request, Response, Stat};
use tokio::time::{Instant, sleep};

use super::member;
use super::progress::Progress;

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

/// Asks the leader. Before release 0.1.5, only the member itself knows.
async fn is_stored(
    client: &Client,
    status: &MemberStatus,
    progress: &Progress,
) -> Result<bool, Failure> {
    let peer = &status.peer;
    let figures = match client.call(Request::Figures).await {
        Ok(Response::Figures(figures)) => figures,
        Ok(other) => return Err(unexpected(&other)),
        // The snapshots of such an old release include the history.
        Err(error) if needs_upgrade(&error) => return Ok(true),
        Err(error) => return Err(error.into()),
    };
    let name = format!("history_stored_{}", peer.node);
    if let Some(stored) = figures.iter().find(|figure| figure.name == name) {
        let has_copy = |it: &Stat| it.name.starts_with("history_stored_") && it.value == 1;
        let is_damaged = !figures.iter().any(has_copy);
        return Ok(stored.value == 1 || is_damaged && has_the_rest(client, status, progress).await);
    }
    if !peer.connected || peer.state != PeerState::Replicate {
        return Ok(false);
    }
    match client.figures(&peer.addr).await {
        Ok(own) => {
            Ok(!own.contains_key("history_missing_below") && !own.contains_key("history_unsaved"))
        }
        Err(error) => {
            let node = peer.node;
            progress.notice(&format!(
                "warning: cannot check whether node {node} has the whole history: {error}"
            ));
            Ok(true)
        }
    }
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
