//! The audit log. Every line names the API, the client's address and the user that it claimed.
//! A name that a client sent with a password is logged only if it is a user, because it may itself be
//! a misplaced password.
//!
//! Refusals are rate-limited so that a retrying client cannot fill the disk. Each line reports how
//! many lines were suppressed before it.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::LazyLock;

use parking_lot::Mutex;
use state::{NAME_BYTES_MAX, State};
use support::clock::Clock;
use tracing::field::display;

use crate::api::source::Source;

/// The user in the audit line about a token or a name that belongs to no user.
pub(crate) const UNKNOWN_USER: &str = "unknown";

/// The limit on refusals that are logged per second, across all clients.
const LINES_PER_SECOND: u32 = 50;

static QUOTA: LazyLock<(Clock, Mutex<Quota>)> =
    LazyLock::new(|| (Clock::start(), Mutex::default()));

/// The lines of the current second. A burst within the limit is logged completely.
#[derive(Default)]
struct Quota {
    second: u64,
    logged: u32,
    suppressed: u64,
}

/// Returns the name to log for a client that has sent `name` with a password.
pub(crate) fn known_name<'a>(state: &State, name: &'a str) -> &'a str {
    if state.access_control().user_id(name).is_some() { name } else { UNKNOWN_USER }
}

/// Logs that a client that claimed to be `user` was refused `what`, subject to the rate limit.
pub(crate) fn rejected(source: Source, user: &str, what: impl Display) {
    log_refusal(source.api.name(), source.address, user, what);
}

/// Logs a refused TLS handshake. `port` may also be a port without an API, such as the peer port.
pub(crate) fn rejected_handshake(port: &str, from: SocketAddr, reason: impl Display) {
    log_refusal(port, Some(from), "nobody", format_args!("connection from {from}: {reason}"));
}

fn log_refusal(api: &str, address: Option<SocketAddr>, user: &str, what: impl Display) {
    let (clock, quota) = &*QUOTA;
    let Some(left_out) = quota.lock().take(clock.now().0 / 1_000_000) else { return };
    let client = address.map(display);
    // The client chooses the name, so it can have any length.
    let end = (0..=user.len().min(NAME_BYTES_MAX)).rfind(|end| user.is_char_boundary(*end));
    let user = &user[..end.unwrap_or(0)];
    tracing::warn!(target: "audit", api, client, user, left_out, "refused: {what}");
}

/// Logs a change to users, roles or quotas.
pub(crate) fn changed(source: Source, user: &str, revision: u64, what: impl Display) {
    let (api, client) = (source.api.name(), source.address.map(display));
    tracing::info!(target: "audit", api, client, user, revision, "{what}");
}

/// Logs a credential that the operator should replace.
pub(crate) fn warn(source: Source, user: &str, what: impl Display) {
    let (api, client) = (source.api.name(), source.address.map(display));
    tracing::warn!(target: "audit", api, client, user, "{what}");
}

impl Quota {
    /// Returns the number of lines suppressed since the last one, if another line is allowed.
    fn take(&mut self, second: u64) -> Option<u64> {
        if second > self.second {
            (self.second, self.logged) = (second, 0);
        }
        if self.logged == LINES_PER_SECOND {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_logged_up_to_the_limit_and_the_rest_is_counted() {
        let mut quota = Quota::default();
        assert_eq!((0..80).filter_map(|_| quota.take(7)).count(), 50);
        assert_eq!([quota.take(8), quota.take(8)], [Some(30), Some(0)]);
    }
}
