//! The node's status, figures and readiness checks.

use engine::disk::Disk;
use protocol::{DiskStatus, NodeStatus, Role, Stat};
use raft::RoleKind;
use state::MetadataKind;
use support::availability::Availability;
use support::condition::{Condition, Conditions};
use support::latency::latency_stats;

use super::Replica;
use crate::answers::why_no_leader;
use crate::compactor::feed_figures;
use crate::health::cluster_report;
use crate::input::Outbox;
use crate::members;
use crate::report::{Check, Report};
use crate::shortage::disk_condition;
use crate::shutdown::Stop;
use crate::space::refuses_growth;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Returns the node's status. `connections` is 0; the network layer fills it in.
    pub fn node_status(&self) -> NodeStatus {
        let disk = self.engine.status();
        let state = self.state.read();
        NodeStatus {
            node: self.raft.id().0,
            cluster_id: self.cluster_id.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: role_of(self.raft.role()),
            term: self.raft.term().0,
            leader: self.peers.leader_hint(&self.raft),
            commit_index: self.raft.commit_index().0,
            applied_index: self.applier.index().0,
            last_index: self.raft.last_index().0,
            durable_index: disk.durable.index,
            revision: state.revision(),
            keys: state.keys() as u64,
            sessions: state.sessions_count() as u64,
            locks: state.locks_count() as u64,
            connections: 0,
            disk: DiskStatus {
                backend: disk.backend.to_owned(),
                direct: disk.direct,
                damaged: disk.scrub.damaged,
            },
            peers: self.peers.status(&self.raft),
        }
    }

    /// Returns additional statistics as name-value pairs. `NodeStatus` has no fields for them.
    pub(super) fn figures(&self) -> Vec<Stat> {
        let (retained, token, leases, has_marker) = {
            let state = self.state.read();
            let has_marker = state.import_marker().is_some();
            (state.retained(), state.grants(), state.leases_count() as u64, has_marker)
        };
        let (level, application_keys) = {
            let state = self.state.read();
            let (hides_logs, hides_reserved) =
                (state.access_control().hides_logs(), state.access_control().hides_reserved_keys());
            let end = hides_logs
                .then_some(state::LOG_KEYS)
                .or(hides_reserved.then_some(state::RESERVED_KEYS));
            (state.level(), state.count(b"", end))
        };
        let history = retained.into_iter().flat_map(|retained| {
            let age_ms = retained.ms.map_or(0, |ms| self.clock.timestamp_ms().saturating_sub(ms));
            [
                ("history_revision", retained.revision),
                ("history_ms", age_ms),
                ("history_changes", retained.changes),
            ]
        });
        let conditions = self.conditions();
        let figures = history
            .chain(feed_figures(&self.state.read(), &self.engine, self.clock.timestamp_ms()))
            .chain(self.compactor.figures(&self.state.read()))
            .chain([("fencing_token", token), ("leases", leases)])
            .chain([("clock_ms", self.clock.timestamp_ms())])
            .chain([("wall_clock_ms", self.clock.wall_ms())])
            .chain([(Availability::STAT, self.availability() as u64)])
            .chain([("data_encrypted", u64::from(self.engine.meta().data_key.is_some()))])
            .chain([("data_bytes", self.state.read().data_bytes())])
            .chain([("import_marker", u64::from(has_marker))])
            .chain([("files_missing", u64::from(self.engine.health().is_missing_files))])
            .chain([("out_of_space", u64::from(!self.engine.has_space_to_grow()))])
            .chain([("application_keys", application_keys), ("feature_level", level.into())])
            .chain([("feature_level_max", self.levels.supported().into())])
            .chain([("writes_refused", u64::from(conditions.refuse_writes()))])
            .chain(self.self_check.figures())
            .chain(self.memory.figures());
        let figures = figures.map(|(name, value)| Stat { name: name.to_owned(), value });
        let priorities = self.placement.figures(&self.state.read(), self.now);
        let copies = self.snapshots.figures(&self.raft, &self.state.read());
        let cluster = cluster_report((&self.raft, &self.peers), &self.state.read(), conditions);
        figures
            .chain(cluster.to_stats())
            .chain(priorities)
            .chain(copies)
            .chain(latency_stats("disk", &self.engine.status().writes))
            .collect()
    }

    /// See [`Report::refuses_data`].
    fn refuses_data(&self) -> bool {
        refuses_growth(&self.raft, &self.engine)
            || (self.memory.is_any_member_full() && self.raft.role() == RoleKind::Leader)
    }

    /// Returns the conditions under which this node refuses writes or cannot vote, and those of
    /// the clocks.
    pub(super) fn conditions(&self) -> Conditions {
        let (state, health) = (self.state.read(), self.engine.health());
        let has_alarm = |kind| state.metadata().of_kind(kind).next().is_some();
        let conditions = [
            (Condition::GrowthRefused, self.raft.role() == RoleKind::Leader && self.refuses_data()),
            (disk_condition(health), !self.engine.has_space_to_grow()),
            (Condition::OutOfMemory, self.memory.is_full()),
            (Condition::FilesMissing, health.is_missing_files),
            (Condition::NoSpaceAlarm, has_alarm(MetadataKind::NoSpaceAlarm)),
            (Condition::CorruptAlarm, has_alarm(MetadataKind::CorruptAlarm)),
            (Condition::QuotaExceeded, self.quotas.is_exceeded(self.now)),
            (Condition::Recovering, self.raft.recovery_id().is_some()),
        ];
        let holding = conditions.into_iter().filter_map(|(it, holds)| holds.then_some(it));
        Conditions(holding.collect::<Conditions>().0 | self.clock.conditions().0)
    }

    pub(super) fn report(&self) -> Report {
        let engine = self.engine.status();
        let checkpoints = self.engine.checkpoints();
        let slots_bytes = engine.slots as u64 * self.engine.meta().slot_bytes;
        let kept_bytes: u64 = checkpoints.iter().map(|info| info.body_bytes).sum();
        Report {
            availability: self.availability(),
            status: self.node_status(),
            figures: self.figures(),
            tally: self.counters,
            checkpoint_age: self.counters.checkpoint_age(self.now),
            checkpoint_bytes: checkpoints.first().map_or(0, |info| info.body_bytes),
            used_bytes: slots_bytes + kept_bytes + engine.spare_bytes,
            data_bytes: self.state.read().data_bytes(),
            refuses_data: self.refuses_data(),
            conditions: self.conditions(),
            lock_waiters: self.state.read().lock_waits() as u64,
            unpurged_keys: self.state.read().unpurged(),
            leases: self.state.read().leases_count() as u64,
            quotas: self.quotas.report(&self.state.read()),
            lease_counters: self.deadlines.lease_counters(),
            checks: self.checks(),
            members: members::report(&self.raft, &self.peers, self.applier.index(), self.now),
            automatic: self.automatic.report(),
            engine,
        }
    }

    /// Runs the checks that a node must pass to serve linearizable requests.
    fn checks(&self) -> Vec<Check> {
        let is_member = self.raft.membership().members().contains(&self.raft.id());
        let leads = self.raft.role() == RoleKind::Leader;
        let has_leader =
            if leads { self.raft.is_leader_ready() } else { self.raft.leader().is_some() };
        let is_led = has_leader && self.raft.hears_a_leader();
        let availability = self.availability();
        let is_loaded = !self.applier.is_replaying()
            && !self.self_check.is_quarantined()
            && !self.snapshots.is_receiving()
            && !self.raft.is_behind_discarded();
        // The leader is exempt, so that this check never takes every node out of service.
        let awaits_history = !leads && self.snapshots.awaits_history(&self.state.read(), self.now);
        vec![
            Check::new("running", self.stop == Stop::No && !self.stop_request.is_set(), || {
                "this node is shutting down".to_owned()
            }),
            if is_member && self.automatic.is_enabled() {
                // A rolling restart that went on before the promotion would stop a voter that the
                // quorum still needs.
                Check::new("member", !members::awaits_promotion(&self.raft), || {
                    "this node is a learner, and is promoted to voter once it has caught up"
                        .to_owned()
                })
            } else {
                Check::new("member", is_member, || {
                    "this node is not a member of the cluster; see `holdfast member --help` to add it"
                        .to_owned()
                })
            },
            Check::new("leader", is_led, || why_no_leader(&self.raft, &self.peers)),
            if self.engine.health().is_missing_files {
                Check::new("state", false, || crate::space::MISSING_FILES.to_owned())
            } else if matches!(availability, Availability::Behind | Availability::Restoring) {
                Check::new("state", false, || availability.description().to_owned())
            } else if is_loaded {
                // The state is loaded, so this check fails only while the node is recovering. A
                // new, replaced or rebuilt node counts toward no quorum until its recovery has
                // ended.
                Check::new("state", self.raft.recovery_id().is_none(), || {
                    "this node is catching up after it was added, replaced or rebuilt, and cannot vote yet".to_owned()
                })
            } else {
                Check::new("state", false, || {
                    "this node is loading its state: it is replaying its log or receiving a snapshot from a peer".to_owned()
                })
            },
            Check::new("history", !awaits_history, || {
                "this node is fetching the history from its peers, or saving it".to_owned()
            }),
            Check::new(
                "disk",
                // A node whose files are missing grants no credit, which looks like a full disk.
                !refuses_growth(&self.raft, &self.engine) || self.engine.health().is_missing_files,
                || {
                    "writes that add data are rejected: the disk is full on this node or on a majority of nodes; free disk space, trim logs or delete keys".to_owned()
                },
            ),
        ]
    }
}

fn role_of(role: RoleKind) -> Role {
    match role {
        RoleKind::Follower => Role::Follower,
        RoleKind::PreCandidate | RoleKind::Candidate => Role::Candidate,
        RoleKind::Leader => Role::Leader,
    }
}
