//! The history of keys whose values lie far apart in the Raft log, as they do beside a fast log.

use replica::{Answer, HistoryLimits};
use state::{Command, Expect, State};

use super::{compact_window, replay};
use crate::cluster::Cluster;

const ROUNDS: u8 = 250;

/// Overwrites one key [`ROUNDS`] times. A rejected write of 120 kB follows each value of 100 bytes.
fn overwrite_between_rejected_writes(history: HistoryLimits) -> Cluster {
    let mut cluster = Cluster::stopped([1]);
    (cluster.settings.history, cluster.settings.checkpoint_interval_bytes) = (history, 2 << 20);
    cluster.start_all();
    cluster.leader();
    cluster.await_state(1, |state| state.level() >= state::FEED_LEVEL);
    let value = Some(vec![0; 120_000].into());
    let rejected = Command::CompareAndSet { key: "key".into(), expect: Expect::Absent, value };
    for round in 0..ROUNDS {
        cluster.execute(1, &Command::Put { key: "key".into(), value: vec![round; 100].into() });
        let answer = cluster.execute(1, &rejected);
        assert!(!matches!(answer, Answer::Error(_)), "{answer:?}");
        cluster.advance(40);
    }
    cluster
}

/// Regression: each old value kept its whole log file, so the window took any amount of disk space,
/// and the size limit ended the feed after a few values.
#[test]
fn old_values_keep_no_sparse_log_files() {
    for changes in [u64::MAX, 10] {
        let history = HistoryLimits { changes, feed_bytes: 4 << 20, ..HistoryLimits::UNLIMITED };
        let mut cluster = overwrite_between_rejected_writes(history);
        let files = cluster.node(1).engine().segment_salts().flatten().count();
        assert!(files <= 10, "{files} log files are in use after 29 MiB of writes");
        cluster.restart(1);
        cluster.leader();
        cluster.await_state(1, |state| state.revision() > ROUNDS.into());
        assert_eq!(cluster.read(1, State::missing_history), None);
        let old = cluster.read(1, |state| {
            let revision = state.oldest_revision().max(2);
            (revision, state.get_at(b"key", revision).unwrap().value_request(b"key").unwrap())
        });
        let value = cluster.fetch(1, vec![old.1]).remove(0).unwrap();
        assert_eq!(u64::from(value[0]), old.0 - 2);
        compact_window(&mut cluster, 1);
        assert_eq!(cluster.run_until(|it| replay(it, 1)), (0..ROUNDS).collect::<Vec<_>>());
    }
}
