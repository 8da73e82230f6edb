//! Collects the offsets of Kafka's consumer groups, for the metrics and the console.

use std::sync::Arc;

use protocol::{Consistency, Error, GroupPage, GroupScan, KeyRange, LogRequest, LogResponse};
use service::{Api, Handle, Op, OpResult, Output, Service};
use tokio::time::timeout;
use tracing::debug;

use super::PROBE_TIMEOUT;

/// Limits a list to about 100,000 groups and offsets.
const PAGES_MAX: usize = 100;

/// Lists the offsets in this node's state. A scrape must also work without a quorum or with a hung
/// disk, so the result may end early.
pub(super) async fn survey(service: &Arc<Service>) -> GroupPage {
    if !service.has_groups() {
        return GroupPage::default();
    }
    let (mut handle, mut all) = (service.connect_front_end(Api::Admin), GroupPage::before_first());
    let logs = KeyRange::all();
    let listed = timeout(PROBE_TIMEOUT, list(&mut handle, &logs, Consistency::Stale, &mut all));
    match listed.await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "the metrics omit Kafka groups"),
        Err(error) => debug!(%error, "the metrics omit Kafka groups"),
    }
    all
}

/// Appends the pages that follow `all`, up to [`PAGES_MAX`].
///
/// Requires: the connection is idle.
pub(super) async fn list(
    handle: &mut Handle,
    logs: &KeyRange,
    consistency: Consistency,
    all: &mut GroupPage,
) -> Result<(), Error> {
    for _ in 0..PAGES_MAX {
        let Some(from) = all.next.clone() else { break };
        let scan = GroupScan { consistency, logs: logs.clone(), from };
        handle.submit_accepted(1, Op::Log(LogRequest::Groups(scan)));
        let output = handle.next().await;
        if let Output::Reply { result: Err(error), .. } | Output::Closed(error) = output {
            return Err(error);
        }
        let Output::Value { value: OpResult::Log(LogResponse::Groups(page)), .. } = output else {
            unreachable!("{output:?} answers a list of groups")
        };
        all.append(page);
    }
    Ok(())
}
