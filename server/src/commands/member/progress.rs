//! Shows the replication progress of a node that is joining or being promoted.

use std::time::Duration;

use client::{MemberStatus, Members};
use ctl::output::notice;
use indicatif::{ProgressBar, ProgressStyle};
use protocol::PeerState;
use support::text::counted;
use tokio::time::Instant;

use super::CONNECT_GRACE;

/// A progress line on stderr. It is hidden if stderr is not a terminal.
pub(super) struct Progress {
    node: u64,
    bar: ProgressBar,
    /// The time at which to warn that the node is unreachable. `None` once the warning has been
    /// printed, until the node reconnects.
    warn_at: Option<Instant>,
}

impl Progress {
    pub(super) fn new(node: u64) -> Progress {
        let style = ProgressStyle::with_template("{spinner} {msg} [{elapsed}]");
        let bar = ProgressBar::new_spinner();
        bar.set_style(style.expect("the template is valid"));
        bar.enable_steady_tick(Duration::from_millis(100));
        Progress { node, bar, warn_at: Some(Instant::now() + CONNECT_GRACE) }
    }

    pub(super) fn show(&mut self, members: &Members, member: Option<&MemberStatus>) {
        let node = self.node;
        let message = match member {
            None => format!("node {node}: waiting for the previous membership change"),
            Some(member) if !member.peer.connected => format!("node {node}: not connected"),
            Some(member) if member.peer.state == PeerState::Snapshot => {
                format!("node {node}: receiving a snapshot")
            }
            Some(member) if member.peer.lag_entries > 0 => {
                let (has, lacks) = (member.peer.match_index, member.peer.lag_entries);
                format!("node {node}: replicated {has} of {}", counted(has + lacks, "entry"))
            }
            Some(_) if members.changing => format!("node {node}: becoming a voter"),
            Some(_) => format!("node {node}: caught up"),
        };
        self.bar.set_message(message);
        self.warn_if_unreachable(member);
    }

    /// Shows that the node is a member, and does not have the whole history yet.
    pub(super) fn show_history(&mut self, member: &MemberStatus) {
        self.bar.set_message(format!("node {}: fetching the history", self.node));
        self.warn_if_unreachable(Some(member));
    }

    /// Prints a message above the progress line.
    pub(super) fn notice(&self, message: &str) {
        self.bar.suspend(|| notice(message));
    }

    /// Warns once if the node stays disconnected. The warning also appears without a terminal, so
    /// that a script does not wait silently.
    fn warn_if_unreachable(&mut self, member: Option<&MemberStatus>) {
        let (node, now) = (self.node, Instant::now());
        if member.is_none_or(|member| member.peer.connected) {
            self.warn_at = Some(now + CONNECT_GRACE);
        } else if self.warn_at.take_if(|at| *at <= now).is_some() {
            self.notice(&format!(
                "warning: node {node} is unreachable; still waiting for it (`holdfast member remove {node}` cancels the change)"
            ));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
