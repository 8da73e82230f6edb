//! Waits until a new member has stored the history, which it fetches after its snapshot.

use client::{Client, MemberStatus};
use ctl::connect::{needs_upgrade, unexpected};
use ctl::outcome::Failure;
use ctl::timing::{POLL_INTERVAL, PROGRESS_INTERVAL};
use protocol::{PeerState, Request, Response};
use tokio::time::{Instant, sleep};

use super::member;
use super::progress::Progress;

/// Waits until `node` has stored the whole history, so that another member may lose its data.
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
        return Ok(stored.value == 1);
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
