//! Readiness: whether this node can serve linearizable requests, as a list of named checks.
//!
//! A follower cannot detect its own lag from heartbeats, because their commit index never exceeds
//! the follower's log. So the `state` check also runs a read barrier: this node asks the leader for
//! the commit index, and must apply up to that index before a timeout.

use std::fmt::Write;

use hyper::StatusCode;
use protocol::Role;
use replica::{Check, Report};

use super::page::{Page, TEXT};
use super::{Admin, PROBE_TIMEOUT};

impl Admin {
    /// Runs the readiness checks for the node's current startup phase. Returns the replica's status
    /// report, if available, and the result of each check.
    pub(super) async fn readiness(&self) -> (Option<Box<Report>>, Vec<Check>) {
        let mut checks = self.phase.read().checks();
        if checks.iter().any(|check| check.problem.is_some()) {
            return (None, checks);
        }
        let report = match self.report().await {
            Ok(report) => report,
            Err(problem) => {
                checks.push(Check::new("running", false, || problem));
                return (None, checks);
            }
        };
        checks.extend(report.checks.iter().cloned());
        // A linearizable read is worth testing only if every check other than `history` and `disk`
        // has passed. Current reads need neither, and any other failure already explains why the
        // node is not ready.
        let allows_reads =
            |check: &Check| check.problem.is_none() || matches!(check.name, "history" | "disk");
        let can_read = checks.iter().all(allows_reads);
        if can_read && !self.passes_read_barrier().await {
            let (name, problem) = if report.status.role == Role::Leader {
                ("leader", "this node could not confirm its leadership with a quorum")
            } else {
                (
                    "state",
                    "this node has not caught up with the leader; see LAG in `holdfast status`",
                )
            };
            for check in checks.iter_mut().filter(|check| check.name == name) {
                check.problem = Some(problem.to_owned());
            }
        }
        (Some(report), checks)
    }

    /// Whether this node could answer a linearizable read now: it must learn the leader's commit
    /// index and apply up to that index within the extended `PROBE_TIMEOUT`. No key is read.
    async fn passes_read_barrier(&self) -> bool {
        let Ok(service) = self.phase.read().service() else { return false };
        service.catches_up(PROBE_TIMEOUT).await
    }
}

/// Renders the `/readyz` page, with one line per failed check. The query parameter `verbose` also
/// lists the checks that passed, and `exclude=NAME` ignores the named check.
pub(super) fn page(checks: &[Check], query: &str) -> Page {
    let parameters = || query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let is_verbose = parameters().any(|(name, _)| name == "verbose");
    let mut status = StatusCode::OK;
    let mut text = String::new();
    for Check { name, problem } in checks {
        let result = if parameters().any(|parameter| parameter == ("exclude", *name)) {
            is_verbose.then_some("excluded")
        } else if let Some(problem) = problem {
            status = StatusCode::SERVICE_UNAVAILABLE;
            Some(problem.as_str())
        } else {
            is_verbose.then_some("ok")
        };
        if let Some(result) = result {
            writeln!(text, "{name}: {result}").expect("writing to a string cannot fail");
        }
    }
    if text.is_empty() {
        text.push_str("ok\n");
    }
    Page::new(status, TEXT, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks() -> [Check; 3] {
        let checks = [("log", true), ("leader", false), ("disk", false)];
        checks.map(|(name, holds)| Check::new(name, holds, || format!("no {name}")))
    }

    #[test]
    fn page_lists_failed_checks_and_all_checks_when_verbose() {
        let failed = page(&checks(), "");
        assert_eq!(failed.status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(failed.text, "leader: no leader\ndisk: no disk\n");
        assert_eq!(page(&checks(), "verbose").text, "log: ok\nleader: no leader\ndisk: no disk\n");
        let passed = page(&checks()[..1], "");
        assert_eq!((passed.status, passed.text.as_str()), (StatusCode::OK, "ok\n"));
    }

    #[test]
    fn excluded_check_does_not_fail_the_page() {
        let one = page(&checks(), "exclude=disk&exclude=unknown");
        assert_eq!(one.status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(one.text, "leader: no leader\n");
        let both = page(&checks(), "exclude=disk&verbose=1&exclude=leader");
        assert_eq!(both.status, StatusCode::OK);
        assert_eq!(both.text, "log: ok\nleader: excluded\ndisk: excluded\n");
    }
}
