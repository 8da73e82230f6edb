//! Divides the limit on open files, once, at the start of a node.
//!
//! | Part | Gets |
//! | --- | --- |
//! | Reserve: checkpoints, peers, probes, admins and logins | an eighth, within [`RESERVE`] |
//! | Clients | `--connections-max`, but they leave half of the limit, within [`BESIDE_CLIENTS`] |
//! | Log files | the rest |
//!
//! A large existing log reduces the clients' share, so that it can still grow. If that is not
//! enough, its files also use a part of the reserve, because the node must open them all.

use std::ops::RangeInclusive;
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use support::text::counted;

/// The node's own files take about 40 descriptors. Beyond their limit, the client ports take up to
/// 80 more, and the peer, admin and metrics ports up to 64 each.
const RESERVE: RangeInclusive<u64> = 160..=384;
/// The part of the reserve that clients leave even beside an oversized log.
const RESERVE_KEPT: u64 = 48;
const BESIDE_CLIENTS: RangeInclusive<u64> = 256..=4096;

/// The division of the limit on open files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Shares {
    /// The limit on client connections.
    pub(crate) clients: usize,
    /// The descriptors that log files must not take: the clients' and the reserve.
    pub(crate) beside_log: u64,
}

/// Counts the log files in the data directory. The tombstones beside them take no descriptor.
fn count_log_files(data: &Path) -> u64 {
    let files = std::fs::read_dir(data.join("seg")).into_iter().flatten().flatten();
    files.filter(|file| file.path().extension().is_some_and(|it| it == "seg")).count() as u64
}

/// Divides the limit for a node that wants up to `wanted` clients, and warns if it allows fewer.
///
/// First raises the soft limit on open files, usually 1,024, to the hard limit.
pub(crate) fn divide(wanted: usize, data: &Path) -> Shares {
    let limit = raised_limit().unwrap_or(u64::MAX);
    let shares = shares(limit, wanted, count_log_files(data));
    if shares.clients < wanted {
        tracing::warn!(
            "--connections-max {wanted} is too high for the limit of {limit} open files (ulimit \
             -n): at most {} can connect",
            counted(shares.clients, "client")
        );
    }
    shares
}

/// Predicts the client connection limit of a node that runs with this process's resource limits.
/// Also returns the hard limit on open files, if there is one. Changes no limit and logs nothing.
pub fn connections_allowed(wanted: usize) -> (usize, Option<u64>) {
    let limit = getrlimit(Resource::Nofile).maximum;
    (limit.map_or(wanted, |limit| shares(limit, wanted, 0).clients), limit)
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

fn shares(limit: u64, wanted: usize, log_files: u64) -> Shares {
    let within = |count: u64, range: RangeInclusive<u64>| count.clamp(*range.start(), *range.end());
    let reserve = within(limit / 8, RESERVE).min(limit / 2);
    let beside_growth = (limit - reserve).saturating_sub(log_files + log_files / 4);
    let clients = (wanted as u64)
        .min(limit.saturating_sub(within(limit / 2, BESIDE_CLIENTS)))
        .min(beside_growth.max(limit / 16))
        .min(limit.saturating_sub(log_files + RESERVE_KEPT));
    Shares {
        clients: usize::try_from(clients).expect("it is at most `wanted`").max(1),
        beside_log: clients + reserve,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_do_not_count_as_log_files() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("seg")).unwrap();
        for path in [engine::format::slot_path(0), engine::format::tombstone_path(1)] {
            std::fs::write(data.path().join(path), []).unwrap();
        }
        assert_eq!(count_log_files(data.path()), 1);
    }

    /// Returns the shares of the clients and of the log.
    fn split(limit: u64, wanted: usize, log_files: u64) -> (usize, u64) {
        let Shares { clients, beside_log } = shares(limit, wanted, log_files);
        (clients, limit - beside_log)
    }

    #[test]
    fn clients_and_log_leave_the_reserve_at_every_limit() {
        assert_eq!(
            [80, 256, 384, 1024, 4096, 65_536].map(|limit| split(limit, 10_000, 0)),
            [(1, 40), (1, 128), (128, 96), (512, 352), (2048, 1664), (10_000, 55_152)]
        );
        assert_eq!(split(1024, 100, 0), (100, 764));
    }

    #[test]
    fn large_log_takes_from_the_clients_and_leaves_them_some() {
        assert_eq!(
            [200, 400, 700, 896, 970].map(|log_files| split(1024, 10_000, log_files)),
            [(512, 352), (364, 500), (64, 800), (64, 800), (6, 858)]
        );
    }

    #[test]
    fn soft_limit_is_raised_to_the_hard_one() {
        let shares = divide(10, Path::new("none"));
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
        assert!(shares.clients <= 10);
    }
}
