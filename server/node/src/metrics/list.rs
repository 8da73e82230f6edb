//! The main list of metrics: each one's name, help text and source.

use protocol::{QuotaStatus, Role};
use replica::{Availability, Counters, Report};
use service::{budget::Pool, counters::LatencyClass};
use support::certificates::Source;
use support::condition::Condition;
use support::json::{memory_use, role_name};

use super::Snapshot;
use super::metric::{Kind, Metric, Sample, Value};
use crate::encryption::KeyInUse;
use crate::peer::Traffic;

pub(super) fn one(value: impl Into<Value>) -> Vec<Sample> {
    vec![Sample::from(value.into())]
}

pub(super) fn samples<T>(
    items: impl IntoIterator<Item = T>,
    sample: impl Fn(T) -> Sample,
) -> Vec<Sample> {
    items.into_iter().map(sample).collect()
}

/// A sample with a time in Unix seconds, or none for 0.
fn unix_time(seconds: i64) -> Vec<Sample> {
    samples(u64::try_from(seconds).ok().filter(|seconds| *seconds > 0), Sample::from)
}

/// A sample from the replica's report, or none if the replica is not running yet.
pub(super) fn from_report<V: Into<Value>>(
    snapshot: &Snapshot,
    value: fn(&Report) -> V,
) -> Vec<Sample> {
    samples(&snapshot.report, |report| Sample::from(value(report).into()))
}

/// One sample for each quota for which `value`, given its status and rejections, returns one.
fn per_quota(snapshot: &Snapshot, value: fn(&QuotaStatus, u64) -> Option<u64>) -> Vec<Sample> {
    let quotas = snapshot.report.iter().flat_map(|report| &report.quotas);
    let sample = |(status, rejections): &(QuotaStatus, u64)| {
        Some(Sample::labelled([&status.label()], value(status, *rejections)?))
    };
    quotas.filter_map(sample).collect()
}

/// A sample from the named statistic in the replica's report.
pub(super) fn from_stat(snapshot: &Snapshot, name: &str, value: fn(u64) -> Value) -> Vec<Sample> {
    let figures = snapshot.report.iter().flat_map(|report| &report.figures);
    samples(figures.filter(|figure| figure.name == name), |figure| value(figure.value).into())
}

/// One sample for each peer, labelled with the peer's ID in the form that `label` gives it.
pub(super) fn from_peers<V: Into<Value>>(
    snapshot: &Snapshot,
    label: fn(u64) -> String,
    value: fn(&Traffic) -> V,
) -> Vec<Sample> {
    samples(snapshot.node.peer_traffic.all(), |(peer, traffic)| {
        Sample::labelled([&label(peer.0)], value(&traffic))
    })
}

fn requests(snapshot: &Snapshot) -> Vec<Sample> {
    samples(snapshot.node.counters.requests.counts(), |ended| {
        Sample::labelled([&ended.kind, &ended.result], ended.count)
    })
}

/// Converts microseconds to seconds, the Prometheus unit of time.
#[expect(
    clippy::cast_precision_loss,
    reason = "an f64 holds up to 285 years of microseconds exactly"
)]
pub(super) fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// All metrics, in export order.
pub(crate) const METRICS: &[Metric] = &[
    Metric {
        name: "holdfast_ready",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 if the node can serve linearizable requests, as reported by `/readyz`, otherwise 0",
        read: |snapshot| one(u64::from(snapshot.is_ready)),
    },
    Metric {
        name: "holdfast_availability",
        kind: Kind::Gauge,
        labels: &["state"],
        help: "1 for the node's current state, otherwise 0: `starting`, `restoring`, `serving`, `behind`, `leaderless` or `stopping`",
        read: |snapshot| {
            let Some(report) = &snapshot.report else { return Vec::new() };
            let sample =
                |it: Availability| Sample::labelled([&it], u64::from(it == report.availability));
            Availability::ALL.map(sample).into()
        },
    },
    Metric {
        name: "holdfast_build_info",
        kind: Kind::Gauge,
        labels: &["version"],
        help: "Always 1. The label holds the version of the server",
        read: |_| vec![Sample::labelled([&env!("CARGO_PKG_VERSION")], 1)],
    },
    Metric {
        name: "holdfast_feature_level",
        kind: Kind::Gauge,
        labels: &[],
        help: "The cluster's feature level, as far as this node has applied the log",
        read: |snapshot| from_stat(snapshot, "feature_level", Value::Integer),
    },
    Metric {
        name: "holdfast_feature_level_max",
        kind: Kind::Gauge,
        labels: &[],
        help: "The highest feature level that this node's release supports",
        read: |snapshot| from_stat(snapshot, "feature_level_max", Value::Integer),
    },
    Metric {
        name: "holdfast_requests_total",
        kind: Kind::Counter,
        labels: &["kind", "result"],
        help: "Completed requests, by type and result. The result is `ok` or the name of an error code",
        read: requests,
    },
    Metric {
        name: "holdfast_request_duration_seconds",
        kind: Kind::Histogram,
        labels: &["class"],
        help: "Latency of successful requests inside the node, excluding the client's network time. The `lock` class covers releases and acquires, including the time spent waiting for the lock",
        read: |snapshot| {
            let latencies = |class| snapshot.node.counters.requests.latencies(class);
            samples(LatencyClass::ALL, |class| Sample::labelled([&class.name()], latencies(class)))
        },
    },
    Metric {
        name: "holdfast_requests_in_flight",
        kind: Kind::Gauge,
        labels: &[],
        help: "Client requests that await a response, excluding waiting lock acquires and watches",
        read: |snapshot| one(snapshot.node.budget.requests()),
    },
    Metric {
        name: "holdfast_client_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Memory used for in-flight requests and unread responses",
        read: |snapshot| one(snapshot.node.budget.pool_bytes(Pool::Requests)),
    },
    Metric {
        name: "holdfast_client_bytes_max",
        kind: Kind::Gauge,
        labels: &[],
        help: "Limit on the memory used for clients: `--client-bytes-max`, or less while the node is short of memory",
        read: |snapshot| one(snapshot.node.budget.bytes_max()),
    },
    Metric {
        name: "holdfast_watch_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Memory used for connections, watches, streams and pending lock acquisitions",
        read: |snapshot| one(snapshot.node.budget.pool_bytes(Pool::Watches)),
    },
    Metric {
        name: "holdfast_watch_bytes_max",
        kind: Kind::Gauge,
        labels: &[],
        help: "Limit on the memory used for watches: `--watch-bytes-max`, or less while the node is short of memory",
        read: |snapshot| one(snapshot.node.budget.pool_bytes_max(Pool::Watches)),
    },
    Metric {
        name: "holdfast_client_evictions_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Connections that were closed, or lost their unread streams, because they held the most memory at a limit",
        read: |snapshot| one(snapshot.node.budget.evictions()),
    },
    Metric {
        name: "holdfast_connections",
        kind: Kind::Gauge,
        labels: &[],
        help: "Open client connections",
        read: |snapshot| from_report(snapshot, |report| report.status.connections),
    },
    Metric {
        name: "holdfast_connections_max",
        kind: Kind::Gauge,
        labels: &[],
        help: "Limit on client connections: `--connections-max`, or less if the open file limit is too low",
        read: |snapshot| one(snapshot.node.connections_max as u64),
    },
    Metric {
        name: "holdfast_connections_accepted_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Client connections accepted",
        read: |snapshot| one(snapshot.node.counters.connections.accepted()),
    },
    Metric {
        name: "holdfast_connections_refused_total",
        kind: Kind::Counter,
        labels: &["reason"],
        help: "Client connections rejected or evicted, by reason: `full` (connection limit reached) or `starting` (the node is not serving yet)",
        read: |snapshot| {
            let refused = snapshot.node.counters.connections.rejected();
            samples(refused, |(reason, count)| Sample::labelled([&reason], count))
        },
    },
    Metric {
        name: "holdfast_jwt_checks_total",
        kind: Kind::Counter,
        labels: &["result"],
        help: "Checks of JWTs, by result: `accepted`, `expired`, `rejected` or `throttled`; only with `--jwt-keys`",
        read: |snapshot| {
            let checks = snapshot.node.jwt_keys.iter().flat_map(|keys| keys.verifier.checks());
            samples(checks, |(result, count)| Sample::labelled([&result], count))
        },
    },
    Metric {
        name: "holdfast_jwt_unknown_key_total",
        kind: Kind::Counter,
        labels: &[],
        help: "JWTs that were rejected because no key in `--jwt-keys` has their key ID and algorithm",
        read: |snapshot| {
            samples(&snapshot.node.jwt_keys, |keys| Sample::from(keys.verifier.unknown_keys()))
        },
    },
    Metric {
        name: "holdfast_jwt_keys_reload_failed",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 if the file `--jwt-keys` is invalid, so that the previous keys remain in use; otherwise 0",
        read: |snapshot| {
            samples(&snapshot.node.jwt_keys, |keys| {
                Sample::from(u64::from(keys.has_failed_reload()))
            })
        },
    },
    Metric {
        name: "holdfast_durable_write_duration_seconds",
        kind: Kind::Histogram,
        labels: &[],
        help: "Latency of durable log writes, from the submission of a frame to its completion",
        read: |snapshot| from_report(snapshot, |report| report.engine.writes),
    },
    Metric {
        name: "holdfast_wal_frames_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Durable writes of the Raft log: frames, and versions of the open frame",
        read: |snapshot| from_report(snapshot, |report| report.engine.frames),
    },
    Metric {
        name: "holdfast_wal_bytes_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Bytes written to the log files, including headers and padding",
        read: |snapshot| from_report(snapshot, |report| report.engine.frame_bytes),
    },
    Metric {
        name: "holdfast_wal_entries_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Entries written to the Raft log",
        read: |snapshot| from_report(snapshot, |report| report.engine.entries),
    },
    Metric {
        name: "holdfast_commands_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Commands applied. Divide its rate by the rate of frames or entries to get the batch size",
        read: |snapshot| from_report(snapshot, |report| report.tally.commands),
    },
    Metric {
        name: "holdfast_disk_used_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Disk space used by the log and the checkpoints",
        read: |snapshot| from_report(snapshot, |report| report.used_bytes),
    },
    Metric {
        name: "holdfast_disk_free_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Disk space available for the log and the checkpoints, limited by the file system and `--space-max`",
        read: |snapshot| snapshot.free_bytes.map(Sample::from).into_iter().collect(),
    },
    Metric {
        name: "holdfast_writes_refused",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 if writes that add data are rejected, otherwise 0. `holdfast_condition` names the cause: a full disk, a member's full memory, missing data files or an etcd alarm",
        read: |snapshot| from_report(snapshot, |it| u64::from(it.conditions.refuse_writes())),
    },
    Metric {
        name: "holdfast_condition",
        kind: Kind::Gauge,
        labels: &["condition"],
        help: "1 for each condition under which this node refuses writes, cannot vote or has a wrong time, otherwise 0. `holdfast status` shows the remedy",
        read: |snapshot| {
            let Some(report) = &snapshot.report else { return Vec::new() };
            samples(Condition::ALL, |it| {
                Sample::labelled([&it.describe().name], u64::from(report.conditions.contains(it)))
            })
        },
    },
    Metric {
        name: "holdfast_memory_bytes",
        kind: Kind::Gauge,
        labels: &["use"],
        help: "Estimated memory by use: `keys`, `history`, `sessions` (with leases and locks), `cache`, `log` or `clients`",
        read: |snapshot| {
            let stats = snapshot.report.iter().flat_map(|report| &report.figures);
            let uses = stats.filter_map(|stat| Some((memory_use(&stat.name)?, stat.value)));
            samples(uses, |(name, bytes)| Sample::labelled([&name], bytes))
        },
    },
    Metric {
        name: "holdfast_memory_budget_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Memory budget, which the caches fill but do not exceed; set by `--memory-max`",
        read: |snapshot| from_stat(snapshot, "memory_budget_bytes", Value::Integer),
    },
    Metric {
        name: "holdfast_value_disk_reads_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Values that were read from disk because no cache held them",
        read: |snapshot| from_report(snapshot, |report| report.engine.values_read),
    },
    Metric {
        name: "holdfast_checkpoints_total",
        kind: Kind::Counter,
        labels: &["result"],
        help: "Checkpoints since the node started, by result: `ok` or `failed`",
        read: |snapshot| {
            let counts = |tally: &Counters| {
                [("ok", tally.checkpoints), ("failed", tally.checkpoints_failed)]
            };
            let counts = snapshot.report.iter().flat_map(|report| counts(&report.tally));
            samples(counts, |(result, count)| Sample::labelled([&result], count))
        },
    },
    Metric {
        name: "holdfast_checkpoint_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Size of the latest checkpoint",
        read: |snapshot| from_report(snapshot, |report| report.checkpoint_bytes),
    },
    Metric {
        name: "holdfast_checkpoint_duration_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Time taken to write the latest checkpoint",
        read: |snapshot| from_report(snapshot, |report| seconds(report.tally.checkpoint_took.0)),
    },
    Metric {
        name: "holdfast_checkpoint_age_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Time since the latest checkpoint became durable, or since the node started if it has not written one yet",
        read: |snapshot| from_report(snapshot, |report| seconds(report.checkpoint_age.0)),
    },
    Metric {
        name: "holdfast_scrub_read_bytes_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Bytes that the scrubber has checked for corruption",
        read: |snapshot| from_report(snapshot, |report| report.engine.scrub.bytes),
    },
    Metric {
        name: "holdfast_scrub_damaged_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Corrupt regions found by the scrubber. A region is counted again in every pass",
        read: |snapshot| from_report(snapshot, |report| report.engine.scrub.damaged),
    },
    Metric {
        name: "holdfast_wal_damaged_entries",
        kind: Kind::Gauge,
        labels: &[],
        help: "Corrupt entries of the Raft log that have not been repaired from a peer yet",
        read: |snapshot| from_report(snapshot, |report| report.engine.faulty),
    },
    Metric {
        name: "holdfast_raft_role",
        kind: Kind::Gauge,
        labels: &["role"],
        help: "Always 1. The label holds the node's Raft role: `leader`, `follower` or `candidate`",
        read: |snapshot| {
            let role = snapshot.report.iter().map(|report| report.status.role);
            samples(role, |role| Sample::labelled([&role_name(role)], 1))
        },
    },
    Metric {
        name: "holdfast_raft_has_leader",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 if the node knows the current leader, otherwise 0",
        read: |snapshot| from_report(snapshot, |report| u64::from(report.status.leader.is_some())),
    },
    Metric {
        name: "holdfast_raft_term",
        kind: Kind::Gauge,
        labels: &[],
        help: "Current Raft term. It increases with each election",
        read: |snapshot| from_report(snapshot, |report| report.status.term),
    },
    Metric {
        name: "holdfast_raft_leader_changes_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Leader changes seen by this node",
        read: |snapshot| from_report(snapshot, |report| report.tally.leader_changes),
    },
    Metric {
        name: "holdfast_member_replacements_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Automatic replacements of wiped members that this node proposed as leader",
        read: |snapshot| from_report(snapshot, |report| report.automatic.replacements),
    },
    Metric {
        name: "holdfast_member_additions_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Automatic additions of new members that this node proposed as leader",
        read: |snapshot| from_report(snapshot, |report| report.automatic.additions),
    },
    Metric {
        name: "holdfast_member_waiting",
        kind: Kind::Gauge,
        labels: &["peer", "reason"],
        help: "1 for each empty node that the leader does not admit automatically yet. Only the \
               leader reports it",
        read: |snapshot| {
            let waiting = snapshot.report.iter().flat_map(|report| &report.automatic.waiting);
            samples(waiting, |(peer, reason)| Sample::labelled([peer, &reason.name()], 1))
        },
    },
    Metric {
        name: "holdfast_raft_last_index",
        kind: Kind::Gauge,
        labels: &[],
        help: "Index of the last entry in this node's log",
        read: |snapshot| from_report(snapshot, |report| report.status.last_index),
    },
    Metric {
        name: "holdfast_raft_durable_index",
        kind: Kind::Gauge,
        labels: &[],
        help: "Index of the last entry that is durable on this node's disk",
        read: |snapshot| from_report(snapshot, |report| report.status.durable_index),
    },
    Metric {
        name: "holdfast_raft_commit_index",
        kind: Kind::Gauge,
        labels: &[],
        help: "Index of the last entry that this node knows to be committed",
        read: |snapshot| from_report(snapshot, |report| report.status.commit_index),
    },
    Metric {
        name: "holdfast_raft_applied_index",
        kind: Kind::Gauge,
        labels: &[],
        help: "Index of the last entry applied to this node's state",
        read: |snapshot| from_report(snapshot, |report| report.status.applied_index),
    },
    Metric {
        name: "holdfast_raft_peer_lag_entries",
        kind: Kind::Gauge,
        labels: &["peer"],
        help: "Replication lag of a peer, in log entries. Exported only by the leader",
        read: |snapshot| {
            let leaders =
                snapshot.report.iter().filter(|report| report.status.role == Role::Leader);
            let peers = leaders.flat_map(|report| &report.status.peers);
            samples(peers, |peer| Sample::labelled([&peer.node], peer.lag_entries))
        },
    },
    Metric {
        name: "holdfast_raft_peer_connected",
        kind: Kind::Gauge,
        labels: &["peer"],
        help: "1 if this node is connected to the peer, otherwise 0",
        read: |snapshot| {
            let peers = snapshot.report.iter().flat_map(|report| &report.status.peers);
            samples(peers, |peer| Sample::labelled([&peer.node], u64::from(peer.connected)))
        },
    },
    Metric {
        name: "holdfast_raft_peer_round_trip_seconds",
        kind: Kind::Histogram,
        labels: &["peer"],
        help: "Round-trip time to the peer through both event loops, sampled about once per second",
        read: |snapshot| from_peers(snapshot, |id| id.to_string(), |peer| peer.round_trips.load()),
    },
    Metric {
        name: "holdfast_application_keys",
        kind: Kind::Gauge,
        labels: &[],
        help: "Number of application keys, as `holdfast count` reports it",
        read: |snapshot| from_stat(snapshot, "application_keys", Value::Integer),
    },
    Metric {
        name: "holdfast_keys",
        kind: Kind::Gauge,
        labels: &[],
        help: "Number of keys in the store, including the records of users, roles and znodes",
        read: |snapshot| from_report(snapshot, |report| report.status.keys),
    },
    Metric {
        name: "holdfast_revision",
        kind: Kind::Gauge,
        labels: &[],
        help: "Current revision of the store. It increases with each change",
        read: |snapshot| from_report(snapshot, |report| report.status.revision),
    },
    Metric {
        name: "holdfast_sessions",
        kind: Kind::Gauge,
        labels: &[],
        help: "Open sessions",
        read: |snapshot| from_report(snapshot, |report| report.status.sessions),
    },
    Metric {
        name: "holdfast_unpurged_keys",
        kind: Kind::Gauge,
        labels: &[],
        help: "Keys of a large delete that this node has yet to purge",
        read: |snapshot| from_report(snapshot, |report| report.unpurged_keys),
    },
    Metric {
        name: "holdfast_quota_keys",
        kind: Kind::Gauge,
        labels: &["quota"],
        help: "Keys or znodes under each quota. The label is the ID in `holdfast quota list`",
        read: |snapshot| per_quota(snapshot, |status, _| Some(status.keys)),
    },
    Metric {
        name: "holdfast_quota_keys_max",
        kind: Kind::Gauge,
        labels: &["quota"],
        help: "Limit on keys or znodes, for each quota that has one",
        read: |snapshot| per_quota(snapshot, |status, _| status.quota.keys_max),
    },
    Metric {
        name: "holdfast_quota_bytes",
        kind: Kind::Gauge,
        labels: &["quota"],
        help: "Size of the data under each quota",
        read: |snapshot| per_quota(snapshot, |status, _| Some(status.bytes)),
    },
    Metric {
        name: "holdfast_quota_bytes_max",
        kind: Kind::Gauge,
        labels: &["quota"],
        help: "Limit on the size, for each quota that has one",
        read: |snapshot| per_quota(snapshot, |status, _| status.quota.bytes_max),
    },
    Metric {
        name: "holdfast_quota_rejections_total",
        kind: Kind::Counter,
        labels: &["quota"],
        help: "Writes that this node has rejected as leader because they would exceed the quota",
        read: |snapshot| per_quota(snapshot, |_, rejections| Some(rejections)),
    },
    Metric {
        name: "holdfast_locks",
        kind: Kind::Gauge,
        labels: &[],
        help: "Locks that are held, have waiters or are in a lock delay",
        read: |snapshot| from_report(snapshot, |report| report.status.locks),
    },
    Metric {
        name: "holdfast_lock_waiters",
        kind: Kind::Gauge,
        labels: &[],
        help: "Waiters in lock queues. A multi-lock acquire counts once per lock",
        read: |snapshot| from_report(snapshot, |report| report.lock_waiters),
    },
    Metric {
        name: "holdfast_leases",
        kind: Kind::Gauge,
        labels: &[],
        help: "Live leases of the etcd API",
        read: |snapshot| from_report(snapshot, |report| report.leases),
    },
    Metric {
        name: "holdfast_leases_expired_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Leases that this node has expired as leader",
        read: |snapshot| from_report(snapshot, |report| report.lease_counters.expired),
    },
    Metric {
        name: "holdfast_znodes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Znodes in the ZooKeeper tree, including the built-in ones",
        read: |snapshot| samples(&snapshot.tree, |tree| tree.znodes.into()),
    },
    Metric {
        name: "holdfast_zookeeper_connections",
        kind: Kind::Gauge,
        labels: &[],
        help: "Open connections to the ZooKeeper port",
        read: |snapshot| one(snapshot.node.zookeeper.connections()),
    },
    Metric {
        name: "holdfast_zookeeper_requests_total",
        kind: Kind::Counter,
        labels: &["operation"],
        help: "Requests that the ZooKeeper port has received",
        read: |snapshot| {
            samples(snapshot.node.zookeeper.requests(), |(operation, count)| {
                Sample::labelled([&operation], count)
            })
        },
    },
    Metric {
        name: "holdfast_zookeeper_watches",
        kind: Kind::Gauge,
        labels: &[],
        help: "Watches of the ZooKeeper clients on this node",
        read: |snapshot| samples(&snapshot.tree, |tree| (tree.watches as u64).into()),
    },
    Metric {
        name: "holdfast_zookeeper_watch_events_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Watch events that the ZooKeeper port has sent",
        read: |snapshot| one(snapshot.node.zookeeper.events()),
    },
    Metric {
        name: "holdfast_watches",
        kind: Kind::Gauge,
        labels: &[],
        help: "Watches on this node that are waiting for a change",
        read: |snapshot| from_stat(snapshot, "watches", Value::Integer),
    },
    Metric {
        name: "holdfast_history_changes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Changes retained in the MVCC history for reads at past revisions",
        read: |snapshot| from_stat(snapshot, "history_changes", Value::Integer),
    },
    Metric {
        name: "holdfast_history_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Time span of the retained MVCC history",
        read: |snapshot| from_stat(snapshot, "history_ms", |ms| Value::Float(seconds(ms * 1_000))),
    },
    Metric {
        name: "holdfast_history_oldest_read_revision",
        kind: Kind::Gauge,
        labels: &[],
        help: "Oldest revision that can be read",
        read: |snapshot| from_stat(snapshot, "history_revision", Value::Integer),
    },
    Metric {
        name: "holdfast_history_oldest_watch_revision",
        kind: Kind::Gauge,
        labels: &[],
        help: "Oldest revision at which a watch without previous values can start",
        read: |snapshot| from_stat(snapshot, "feed_revision", Value::Integer),
    },
    Metric {
        name: "holdfast_feed_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Time span of the changes that a watch can replay",
        read: |snapshot| from_stat(snapshot, "feed_ms", |ms| Value::Float(seconds(ms * 1_000))),
    },
    Metric {
        name: "holdfast_feed_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Disk space that the runs of the history and their old values take",
        read: |snapshot| from_stat(snapshot, "feed_bytes", Value::Integer),
    },
    Metric {
        name: "holdfast_history_cuts_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Times the node ended the history earlier than configured, for lack of disk space or \
               at a size limit",
        read: |snapshot| from_stat(snapshot, "history_cuts", Value::Integer),
    },
    Metric {
        name: "holdfast_history_overtaken_readers",
        kind: Kind::Gauge,
        labels: &[],
        help: "Named readers and backup agents whose next change has been compacted",
        read: |snapshot| from_stat(snapshot, "history_readers_overtaken", Value::Integer),
    },
    Metric {
        name: "holdfast_feed_corruptions_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Times the node found a run of the history, or one of its values, to be unreadable",
        read: |snapshot| from_report(snapshot, |report| report.tally.unreadable_runs),
    },
    Metric {
        name: "holdfast_state_renewals_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Times the node reloaded its in-memory state because the state failed verification",
        read: |snapshot| from_stat(snapshot, "state_renewals", Value::Integer),
    },
    Metric {
        name: "holdfast_data_encrypted",
        kind: Kind::Gauge,
        labels: &["key_id"],
        help: "1 if the data directory is encrypted, with the ID of the key that opens it; 0 if it is plaintext",
        read: |snapshot| {
            samples(snapshot.node.encryption.in_use(), |key| match key {
                KeyInUse::Plaintext => Sample::labelled([&""], 0),
                KeyInUse::Key(id) => Sample::labelled([&id], 1),
            })
        },
    },
    Metric {
        name: "holdfast_certificate_end_time_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Earliest expiry of the certificates in use, as Unix time; only with TLS",
        read: |snapshot| unix_time(snapshot.node.certificate_expiry.seconds(Source::Chain)),
    },
    Metric {
        name: "holdfast_certificate_renewal_time_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "When the first certificate in use is due for renewal, as Unix time: 14 days before its expiry, or in the last fifth of a shorter lifetime; only with TLS",
        read: |snapshot| unix_time(snapshot.node.certificate_expiry.renewal_seconds(Source::Chain)),
    },
    Metric {
        name: "holdfast_ca_end_time_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Earliest expiry of the CAs above the certificates in use, as Unix time; only if the CA file has them",
        read: |snapshot| unix_time(snapshot.node.certificate_expiry.seconds(Source::CaFile)),
    },
    Metric {
        name: "holdfast_ca_renewal_time_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "When the first CA above the certificates in use is due for rotation, as Unix time: 90 days before its expiry, or in the last fifth of a shorter lifetime",
        read: |snapshot| {
            unix_time(snapshot.node.certificate_expiry.renewal_seconds(Source::CaFile))
        },
    },
    Metric {
        name: "holdfast_process_start_time_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Start time of the process, as Unix time",
        read: |snapshot| one(seconds(snapshot.node.started_ms * 1_000)),
    },
    Metric {
        name: "holdfast_process_cpu_seconds_total",
        kind: Kind::Counter,
        labels: &[],
        help: "CPU time used by the process",
        read: |snapshot| one(snapshot.process.cpu_seconds),
    },
    Metric {
        name: "holdfast_process_resident_memory_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Resident memory of the process",
        read: |snapshot| one(snapshot.process.resident_bytes),
    },
    Metric {
        name: "holdfast_process_open_fds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Open file descriptors",
        read: |snapshot| one(snapshot.process.open_files),
    },
    Metric {
        name: "holdfast_process_max_fds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Limit on open file descriptors",
        read: |snapshot| one(snapshot.process.open_files_max),
    },
];
