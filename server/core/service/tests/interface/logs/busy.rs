//! A busy log beside other clients. Each test also shows its fault at the feature level that stores
//! batches as keys.

use protocol::{ErrorCode, LogAction, LogRetention};
use replica::HistoryLimits;
use service::Output;
use service::simulated::{Cluster, Settings};
use state::{LEVEL_MIN, SUPPORTED_LEVEL};

use super::{appending, write};
use crate::client::{Client, execute, put};

const MIB: u64 = 1 << 20;

fn start(level_max: u16, history: HistoryLimits) -> Cluster {
    let mut settings = Settings { history, ..Settings::default() };
    settings.tuning.level_max = level_max;
    Cluster::with_settings(1, settings)
}

/// Passes 40 MiB through a log that retains 1 MiB, and returns the peak disk use.
fn flood(cluster: &mut Cluster) -> u64 {
    let (mut client, message) = (Client::of(cluster, 1), "x".repeat(64 << 10));
    let retain = write("busy", LogAction::Retain(LogRetention { age_ms: 0, bytes: MIB }));
    let appends = std::iter::repeat_n(appending("busy", &[&message]), 640);
    let used = std::iter::once(retain).chain(appends).map(|op| {
        client.submit(op);
        super::result_of(client.next(cluster)).unwrap();
        (0..50).for_each(|_| cluster.step());
        cluster.disk(1).used_bytes()
    });
    used.max().unwrap()
}

/// Returns the number of events with which a watch of `key` resumes after `revision`.
fn resume(cluster: &mut Cluster, revision: u64) -> Result<usize, ErrorCode> {
    let mut client = Client::of(cluster, 1);
    client.watch("key", revision);
    let output = client.next(cluster);
    if let Output::WatchFailed { error, .. } = output {
        return Err(error.code);
    }
    let Output::Events { page, .. } = output else { panic!("{output:?}") };
    Ok(page.events().len())
}

/// Regression: the messages that a log discarded pushed the changes of all keys out of the history,
/// so even a watcher that had missed nothing could not resume after a restart.
#[test]
fn busy_log_leaves_the_history_of_keys_intact() {
    let history = HistoryLimits { value_bytes: 8 * MIB, feed_bytes: 8 * MIB, ..Default::default() };
    for (level, expected) in [(LEVEL_MIN, Err(ErrorCode::Compacted)), (SUPPORTED_LEVEL, Ok(1))] {
        let cluster = &mut start(level, history);
        let seen = execute(cluster, [put("key", 100)]);
        execute(cluster, [put("key", 200)]);
        flood(cluster);
        assert_eq!(resume(cluster, seen), expected, "at level {level}");
        cluster.restart(1);
        cluster.reconnect();
        (0..2_000).for_each(|_| cluster.step());
        assert_eq!(resume(cluster, seen), expected, "after a restart at level {level}");
    }
}

/// Regression: with an etcd port, the history kept the discarded messages up to the size of the
/// machine's memory.
#[test]
fn discarded_messages_free_their_disk_space_even_with_an_unlimited_history() {
    for (level, is_bounded) in [(LEVEL_MIN, false), (SUPPORTED_LEVEL, true)] {
        let peak_bytes = flood(&mut start(level, HistoryLimits::UNLIMITED));
        assert_eq!(peak_bytes < 20 * MIB, is_bounded, "{peak_bytes} bytes at level {level}");
    }
}

/// Regression: the trimmed messages that the leader held for backups counted as live data, so it
/// refused appends on a disk that was nearly empty.
#[test]
fn appends_wait_for_the_space_of_trimmed_messages() {
    let cluster = &mut start(SUPPORTED_LEVEL, HistoryLimits::default());
    cluster.disk(1).set_capacity(Some(16 * MIB));
    let (mut client, message) = (Client::of(cluster, 1), "x".repeat(128 << 10));
    let retain = write("busy", LogAction::Retain(LogRetention { age_ms: 0, bytes: MIB }));
    for op in std::iter::once(retain).chain(vec![appending("busy", &[&message]); 400]) {
        let mut attempts = (0..10_000).map(|_| {
            client.submit(op.clone());
            let result = super::result_of(client.next(cluster));
            cluster.step();
            result.err().map(|error| error.code)
        });
        assert_eq!(attempts.find(|code| *code != Some(ErrorCode::TooManyRequests)), Some(None));
    }
}
