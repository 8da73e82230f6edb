//! Divides the limit on open files between clients and the rest of the node.
//!
//! A node rejects new data if it cannot open its next log file or checkpoint, so clients must not
//! exhaust the limit. The engine in turn stops adding log files while descriptors remain.

use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use support::text::counted;

/// The minimum number of file descriptors reserved for the log, peers and rejected connections. The
/// reserve is a quarter of the limit on open files, clamped to `RESERVE_MIN..=RESERVE_MAX`.
const RESERVE_MIN: u64 = 256;
const RESERVE_MAX: u64 = 4096;

/// The descriptors that stay reserved beside those of the existing log files.
const BESIDE_LOG: u64 = 48;

/// Returns the client connection limit: `wanted`, reduced with a warning if the limit on open files
/// is too low.
///
/// First raises the soft limit on open files, usually 1,024, to the hard limit.
pub(crate) fn connections_max(wanted: usize, data: &Path) -> usize {
    let Some(limit) = raised_limit() else { return wanted };
    let log_files = std::fs::read_dir(data.join("seg")).map_or(0, Iterator::count);
    let allowed = client_share(limit, log_files as u64).min(wanted);
    if allowed < wanted {
        tracing::warn!(
            "--connections-max {wanted} is too high for the limit of {limit} open files (ulimit \
             -n): at most {} can connect",
            counted(allowed, "client")
        );
    }
    allowed
}

/// Predicts the client connection limit of a node that runs with this process's resource limits.
/// Also returns the hard limit on open files, if there is one. Changes no limit and logs nothing.
pub fn connections_allowed(wanted: usize) -> (usize, Option<u64>) {
    let limit = getrlimit(Resource::Nofile).maximum;
    (limit.map_or(wanted, |limit| client_share(limit, 0).min(wanted)), limit)
}

/// Raises the soft limit on open files and returns the limit in effect. `None` means unlimited.
fn raised_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: maximum, maximum };
    if current == maximum || setrlimit(Resource::Nofile, raised).is_ok() {
        return maximum;
    }
    current
}

fn client_share(limit: u64, log_files: u64) -> usize {
    let reserve = (limit / 4).clamp(RESERVE_MIN, RESERVE_MAX).max(log_files + BESIDE_LOG);
    usize::try_from(limit.saturating_sub(reserve)).unwrap_or(usize::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_at_every_limit() {
        let shares = [0, 256, 300, 1024, 4096, 20_000, 1 << 20].map(|limit| client_share(limit, 0));
        assert_eq!(shares, [1, 1, 44, 768, 3072, 15_904, (1 << 20) - 4096]);
        assert_eq!([200, 896].map(|log_files| client_share(1024, log_files)), [768, 80]);
    }

    #[test]
    fn soft_limit_is_raised_to_the_hard_one() {
        let allowed = connections_max(10, Path::new("none"));
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
        assert!(allowed <= 10);
    }
}
