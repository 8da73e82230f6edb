//! The rules for the cluster that receives an import, whatever its source is.

use backup::ImportTarget;
use ctl::outcome::{Exit, Failure};
use support::text::counted;

/// Fails unless the cluster has no keys, logs and leases, or holds an unfinished import and
/// `may_restart` is set. Returns whether the cluster holds an unfinished import. `deleted` names
/// the data that a restart deletes.
pub(super) async fn check_target(
    target: &mut ImportTarget,
    may_restart: bool,
    deleted: &str,
) -> Result<bool, Failure> {
    if target.unfinished().await?.is_some() {
        if may_restart {
            return Ok(true);
        }
        let message = "the cluster holds an import that is running or was interrupted";
        return Err(Failure::new(Exit::ConditionFalse, message)
            .hint(format!("--restart deletes all {deleted} of the cluster, and imports again")));
    }
    if let logs @ 1.. = target.count_logs().await? {
        let logs = counted(logs, "log");
        let message =
            format!("the cluster holds {logs}; data can be imported only into an empty cluster");
        return Err(Failure::new(Exit::ConditionFalse, message));
    }
    let (keys, leases) = (target.count_keys().await?, target.live_leases().await?.len());
    if keys > 0 || leases > 0 {
        let message = format!(
            "the cluster holds {} and {}; data can be imported only into an empty cluster",
            counted(keys, "key"),
            counted(leases, "lease")
        );
        return Err(Failure::new(Exit::ConditionFalse, message));
    }
    Ok(false)
}
