//! Simulation parameters. A profile defines which faults may happen. The seed enables a subset of
//! them and determines the other parameters, so that runs differ widely (swarm testing, pitfall
//! P54).

use std::ops::RangeInclusive;

use engine::disk::simulated::SimFaults;

use self::capacity::CapacityPlan;
use self::corruption::Corruption;
use self::degraded::{Condition, Scenario};
use self::fault::{CRASH_FAULTS, DISK_FAULTS, PARTITION_FAULTS};
pub use self::fault::{Cut, Down, Fault, FaultAction, Machine};
use self::healing::{Episode, HealingPlan};
use self::operator::OperatorPlan;
use super::fault_budget::Guarantee;
use super::network::NetFaults;
use super::random::Random;

pub mod capacity;
pub mod corruption;
pub mod degraded;
mod fault;
pub mod healing;
pub mod operator;

/// A named set of allowed faults and workloads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Profile {
    /// No faults; only network and disk latency vary.
    Calm,
    /// No faults, but sending a large value between nodes takes longer than an election timeout.
    Slow,
    /// Processes and machines crash and restart, individually and all together. Nodes are also
    /// stopped gracefully or paused, and clients crash.
    Crash,
    /// The network is partitioned, slow and lossy. Nodes are also paused, and clients crash.
    Partition,
    /// Disks stall, fill up, or return fatal errors that make the process exit and restart.
    /// Machines also lose power, and their clocks jump or freeze.
    Disk,
    /// Disks lose, corrupt and misdirect durable data, within what the cluster can survive. Crashes
    /// and partitions happen too.
    Rot,
    /// Disks lose, corrupt and misdirect durable data on any number of nodes. Crashes and
    /// partitions happen too. The only guarantee is that no response is wrong.
    Ruin,
    /// All crash, network, disk and clock faults except corruption.
    Chaos,
    /// Membership changes and permanent disk loss, together with all crash, network, disk and clock
    /// faults except corruption.
    Churn,
    /// Each seed picks one of `Calm`, `Crash`, `Partition`, `Disk`, `Churn`, `Rot` and `Chaos`.
    Mixed,
    /// Like `Mixed`, but half of the requests belong to the [ledger](super::ledger) workload, which
    /// covers nested transactions, counters and historical reads.
    State,
    /// The faults of `Chaos`, in a cluster with [users](super::access) whose credentials are
    /// repeatedly revoked.
    Access,
    /// The faults of `Chaos`, during an [import](super::import) that lasts for the whole run.
    Import,
    /// The faults of `Chaos`, in a cluster that [replaces lost disks](super::healing) and grows
    /// without an operator.
    Heal,
    /// Raft messages arrive [in later terms](super::old_terms). Processes crash too.
    Terms,
    /// Each seed runs one [lasting fault](super::degraded), during which the cluster must serve.
    Degraded,
    /// Authentication is enabled during the run, after which nodes crash and lose their disks.
    /// [Clients without permissions](super::outsiders) keep trying to read.
    Outsider,
    /// The faults of `Partition`, and crashes, across [three sites](super::sites) with leader
    /// priorities and a bound on stale reads.
    Sites,
    /// The faults of `Chaos`, with writers at their [quotas](super::quotas).
    Quota,
    /// The faults of `Chaos`, on nodes with small limits and [greedy clients](super::overload).
    Overload,
    /// A client [fills and drains](super::capacity) small disks or a small memory limit, while
    /// members restart and are replaced.
    Capacity,
    /// Like `Access`, with [lock holders](super::lock_holders) whose passwords change during their
    /// sessions.
    Logins,
    /// The faults of `Chaos`, with a [pipeline](super::logs) of logs whose clients crash too.
    Logs,
    /// Like `Logs`, with leases, and with a minority of nodes whose wall clocks are wrong by up to
    /// 30 days and jump often. The clock of a single node only jumps.
    Clocks,
}

impl Profile {
    /// All profiles, by name.
    pub const ALL: [(&'static str, Profile); 24] = [
        ("calm", Profile::Calm),
        ("slow", Profile::Slow),
        ("crash", Profile::Crash),
        ("partition", Profile::Partition),
        ("disk", Profile::Disk),
        ("rot", Profile::Rot),
        ("ruin", Profile::Ruin),
        ("chaos", Profile::Chaos),
        ("churn", Profile::Churn),
        ("mixed", Profile::Mixed),
        ("state", Profile::State),
        ("access", Profile::Access),
        ("import", Profile::Import),
        ("heal", Profile::Heal),
        ("terms", Profile::Terms),
        ("degraded", Profile::Degraded),
        ("outsider", Profile::Outsider),
        ("sites", Profile::Sites),
        ("quota", Profile::Quota),
        ("overload", Profile::Overload),
        ("capacity", Profile::Capacity),
        ("logins", Profile::Logins),
        ("logs", Profile::Logs),
        ("clocks", Profile::Clocks),
    ];

    /// Looks up a profile by name.
    pub fn by_name(name: &str) -> Option<Profile> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, profile)| *profile)
    }

    /// The profile of `seed` in a run of all profiles. Each aligned block of seeds has every
    /// profile once. The order rotates at random, because a seed's remainders also select its
    /// workloads.
    pub fn of_seed(seed: u64) -> Profile {
        let count = Self::ALL.len() as u64;
        let rotation = Random::new((seed / count) ^ 0x0061_6c6c).below(count);
        Self::ALL[usize::try_from((seed % count + rotation) % count).expect("a small index")].1
    }

    /// The profile's name, as accepted by `--profile`.
    pub fn name(self) -> &'static str {
        let found = Self::ALL.iter().find(|(_, profile)| *profile == self);
        found.expect("every profile is in the table").0
    }

    fn faults(self) -> Vec<(Fault, u32)> {
        match self {
            Profile::Calm | Profile::Slow | Profile::Degraded | Profile::Capacity => Vec::new(),
            Profile::Crash | Profile::Terms | Profile::Outsider => CRASH_FAULTS.to_vec(),
            Profile::Partition => PARTITION_FAULTS.to_vec(),
            Profile::Sites => [PARTITION_FAULTS, CRASH_FAULTS].concat(),
            Profile::Disk => DISK_FAULTS.to_vec(),
            Profile::Rot | Profile::Ruin => {
                let corruption = Corruption::ALL
                    .map(|(corruption, weight)| (Fault::Corruption(corruption), weight));
                [&corruption, CRASH_FAULTS, PARTITION_FAULTS].concat()
            }
            Profile::Churn
            | Profile::Chaos
            | Profile::Mixed
            | Profile::State
            | Profile::Access
            | Profile::Logins
            | Profile::Logs
            | Profile::Clocks
            | Profile::Import
            | Profile::Quota
            | Profile::Overload
            | Profile::Heal => [CRASH_FAULTS, PARTITION_FAULTS, DISK_FAULTS].concat(),
        }
    }

    /// The guarantee that must hold under this profile's faults.
    pub fn guarantee(self) -> Guarantee {
        if self == Profile::Ruin { Guarantee::NoWrongAnswer } else { Guarantee::Survival }
    }

    /// Resolves `Mixed` to a random concrete profile, and returns other profiles unchanged.
    fn resolve(self, random: &mut Random) -> Profile {
        if self != Profile::Mixed {
            return self;
        }
        random.weighted(&[
            (Profile::Calm, 1),
            (Profile::Crash, 5),
            (Profile::Partition, 5),
            (Profile::Disk, 3),
            (Profile::Churn, 4),
            (Profile::Rot, 4),
            (Profile::Chaos, 6),
        ])
    }
}

/// One kind of request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum OpKind {
    /// Set a key.
    Put,
    /// Read a key.
    Get,
    /// Delete a key.
    Del,
    /// Compare and set a key.
    Cas,
    /// Read one key and set several others atomically, optionally with a condition.
    Transaction,
    /// Read one page of the keys that the single-key operations use.
    Range,
    /// Read a key from any node, with stale consistency.
    StaleGet,
    /// Read a key at a past revision.
    OldGet,
    /// Compact old revisions.
    Compact,
    /// Acquire or release a lock.
    Lock,
    /// Create a sequential key, and write a lock's token to a fencing register (a key that rejects
    /// lower tokens).
    Number,
    /// Query a lock's state.
    LockQuery,
    /// Set one of many filler keys that make the state large.
    Ballast,
    /// Atomically delete a range that covers the keys of the single-key operations and some of the
    /// filler keys that make the state large.
    DropBallast,
    /// Request a node's status.
    Status,
    /// Transfer leadership.
    Transfer,
    /// A request of the [ledger](super::ledger) workload, which checks nested transactions,
    /// counters and historical reads against a model. Each request type is counted under its own
    /// name.
    Ledger,
}

impl OpKind {
    /// The request type's name in the statistics that the simulator prints.
    pub fn name(self) -> &'static str {
        match self {
            OpKind::Put => "put",
            OpKind::Get => "get",
            OpKind::Del => "del",
            OpKind::Cas => "cas",
            OpKind::Transaction => "transaction",
            OpKind::Range => "range",
            OpKind::StaleGet => "stale-get",
            OpKind::OldGet => "old-get",
            OpKind::Compact => "compact",
            OpKind::Lock => "lock",
            OpKind::Number => "number",
            OpKind::LockQuery => "lock-query",
            OpKind::Ballast => "ballast",
            OpKind::DropBallast => "drop-ballast",
            OpKind::Status => "status",
            OpKind::Transfer => "transfer",
            OpKind::Ledger => "ledger",
        }
    }
}

const OPS: &[(OpKind, u32)] = &[
    (OpKind::Put, 10),
    (OpKind::Get, 8),
    (OpKind::Del, 2),
    (OpKind::Cas, 4),
    (OpKind::Transaction, 3),
    (OpKind::Range, 2),
    (OpKind::StaleGet, 2),
    (OpKind::OldGet, 3),
    (OpKind::Compact, 1),
    (OpKind::Lock, 5),
    (OpKind::Number, 2),
    (OpKind::LockQuery, 1),
    (OpKind::Status, 1),
];

/// The timing of the periods without new faults.
#[derive(Clone, Debug)]
pub struct QuietPeriod {
    /// Time from the end of one fault-free period to the start of the next, in microseconds.
    pub pause_us: RangeInclusive<u64>,
    /// Length of each fault-free period, in microseconds.
    pub length_us: RangeInclusive<u64>,
}

impl QuietPeriod {
    fn draw(random: &mut Random) -> QuietPeriod {
        let pause_us = random.skewed(&(2_000_000..=12_000_000));
        QuietPeriod { pause_us: pause_us / 2..=pause_us, length_us: 700_000..=2_500_000 }
    }
}

/// All parameters of a run, derived from its profile and seed.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct Plan {
    /// The concrete profile, after resolving `Mixed`.
    pub profile: Profile,
    /// Number of initial members.
    pub nodes: usize,
    /// Duration of the fault injection phase, in simulated microseconds. If the phase has had too
    /// few successful requests or too few faults by then, it is extended to at most twice this
    /// duration.
    pub duration_us: u64,
    /// The longest pause between two [lease operations](super::leases) of one node, and between
    /// two of its [key-value operations](super::kv), in microseconds. `None` if the run has
    /// neither.
    pub lease_pause_us_max: Option<u64>,
    /// Number of client processes.
    pub clients: usize,
    /// Whether the nodes run the [workload](super::local_watches) for the watches and compactions
    /// of the etcd API.
    pub has_local_watch_workload: bool,
    /// Whether the window is tiny, and the nodes run the [workload](super::replay) for the feed.
    pub has_replay_workload: bool,
    /// Whether the nodes run the [workload](super::znodes) for the ZooKeeper API.
    pub has_znode_workload: bool,
    /// Number of workers per client process. Each worker sends one request at a time.
    pub workers: usize,
    /// Number of watchers per client process.
    pub watchers: usize,
    /// How many keys are in use.
    pub keys: usize,
    /// How many locks are in use.
    pub locks: usize,
    /// Range of value sizes in bytes.
    pub value_bytes: RangeInclusive<u64>,
    /// Target number of successful requests, by which the clients pace themselves.
    pub requests: u64,
    /// Think time between a response and the next request, in microseconds, skewed towards short
    /// times.
    pub think_us: RangeInclusive<u64>,
    /// Request timeout, in microseconds.
    pub deadline_us: RangeInclusive<u64>,
    /// Fraction of workers that use a session, in parts per million.
    pub sessions_ppm: u32,
    /// Time to live of a session, in milliseconds.
    pub ttl_ms: RangeInclusive<u64>,
    /// Fraction of requests that are abandoned long before their deadline, in parts per million.
    pub abandon_ppm: u32,
    /// The request types and their relative weights.
    pub ops: Vec<(OpKind, u32)>,
    /// The fault types and their relative weights.
    pub faults: Vec<(Fault, u32)>,
    /// Fraction of single-node faults that target the leader, in parts per million.
    pub leader_ppm: u32,
    /// Whether all machines lose power before every key is read back at the end of the run.
    pub final_crash: bool,
    /// Pause between two faults, in microseconds.
    pub fault_pause_us: RangeInclusive<u64>,
    /// The timing of fault-free periods, if the run has any.
    pub quiet_period: Option<QuietPeriod>,
    /// How long a fault lasts, in microseconds.
    pub fault_us: RangeInclusive<u64>,
    /// Network latency and loss.
    pub net: NetFaults,
    /// Disk latency and crash behavior.
    pub disk: SimFaults,
    /// Raft tick length, in microseconds. The timeouts are the same for every tick length.
    pub tick_us: u64,
    /// Maximum drift of a node's monotonic clock, in parts per million.
    pub drift_ppm: u64,
    /// Fraction of event-loop iterations that suffer a scheduling delay, in parts per million.
    pub hiccup_ppm: u32,
    /// Fraction of starts, and of returns of log files, that are interrupted by a power failure,
    /// in parts per million.
    pub crash_in_start_ppm: u32,
    /// Size of one log file (slot), in bytes.
    pub slot_bytes: u64,
    /// Log bytes between two checkpoints.
    pub checkpoint_interval_bytes: u64,
    /// The operator's parameters, if the run has membership changes.
    pub operator_plan: Option<OperatorPlan>,
    /// The parameters of automatic membership changes, if the run has them.
    pub healing_plan: Option<HealingPlan>,
    /// Whether lease reads are requested. They also need a small clock drift; see
    /// [`Plan::has_leases`].
    pub leases: bool,
    /// Fraction of value reads that are delayed, in parts per million. A value read is a client
    /// connection's request that the replica load a value from the log.
    pub late_read_ppm: u32,
    /// Maximum number of keys that a node deletes in one event-loop iteration.
    pub turn_keys: u64,
    /// Fraction of client processes that can reach only one node, in parts per million.
    pub pinned_ppm: u32,
    /// Whether the cluster authenticates clients and runs the credential rotation workload.
    pub has_users: bool,
    /// When that workload creates the first users and so enables authentication, in microseconds.
    pub users_from_us: u64,
    /// Whether the nodes run [clients without permissions](super::outsiders).
    pub has_outsiders: bool,
    /// Whether the ZooKeeper workload includes [lock holders](super::lock_holders).
    pub has_lock_holders: bool,
    /// The scenario of the `degraded` profile. With one, the nodes have their default settings.
    pub scenario: Option<Scenario>,
    /// The limit and the data of the `capacity` profile. With them, the nodes have their default
    /// settings.
    pub capacity: Option<CapacityPlan>,
    /// Whether the nodes run the [import workload](super::import).
    pub has_import: bool,
    /// Whether the nodes run the [quota workload](super::quotas).
    pub has_quotas: bool,
    /// Whether the nodes have small limits, and run the [overload workload](super::overload).
    pub has_overload: bool,
    /// Whether further clients run the [pipeline of logs](super::logs).
    pub has_logs: bool,
    /// Processes of node 1 that start before this time support only the lowest feature level, so
    /// the cluster converts its logs during the run.
    pub upgrade_us: u64,
    /// If set, only this many nodes, starting with the first, have wrong wall clocks. Otherwise any node may.
    pub wrong_clocks: Option<usize>,
    /// The bound on the staleness of reads, in microseconds, if the run has one.
    pub stale_reads_us_max: Option<u64>,
}

impl Plan {
    /// Derives the parameters from `profile` and `seed`.
    pub fn new(profile: Profile, seed: u64) -> Plan {
        if profile == Profile::State {
            return Plan::new(Profile::Mixed, seed).with_ledger();
        }
        if profile == Profile::Access {
            return Plan { has_users: true, ..Plan::new(Profile::Chaos, seed) };
        }
        if profile == Profile::Logins {
            return Plan::new(Profile::Access, seed).with_lock_holders();
        }
        if profile == Profile::Logs {
            return Plan::of_logs(seed);
        }
        if profile == Profile::Clocks {
            return Plan::new(Profile::Chaos, seed).with_logs().with_wrong_clocks();
        }
        if profile == Profile::Quota {
            return Plan { has_quotas: true, ..Plan::new(Profile::Chaos, seed) };
        }
        if profile == Profile::Overload {
            return Plan::new(Profile::Chaos, seed).with_overload();
        }
        if profile == Profile::Import {
            return Plan::new(Profile::Chaos, seed).with_import();
        }
        if profile == Profile::Heal {
            return Plan::new(Profile::Chaos, seed).with_healing(seed);
        }
        if profile == Profile::Degraded {
            return Plan::of_scenario(Scenario::of_seed(seed), seed);
        }
        if profile == Profile::Capacity {
            return Plan::of_capacity(seed);
        }
        if profile == Profile::Outsider {
            return Plan::new(Profile::Crash, seed).with_outsiders(seed);
        }
        if profile == Profile::Sites {
            return Plan::new(Profile::Partition, seed).with_sites(seed);
        }
        let mut random = Random::new(seed ^ 0x0070_6c61_6e00);
        let profile = profile.resolve(&mut random);
        let shape = Shape::draw(&mut random);
        let (clients, workers) = (random.index(3) + 2, random.index(3) + 1);
        let duration_us = random.within(&(60_000_000..=66_000_000));
        let requests = random.skewed(&REQUESTS);
        Plan {
            nodes: nodes(profile, &mut random),
            duration_us,
            clients,
            workers,
            keys: random.index(5) + 2,
            locks: random.index(3) + 1,
            value_bytes: 8..=value_bytes_max(profile, &mut random),
            requests,
            think_us: think_us(clients * workers, duration_us, requests),
            deadline_us: random.pick(&[300_000..=2_000_000, 2_000_000..=6_000_000]).clone(),
            sessions_ppm: *random.pick(&[300_000, 700_000, 1_000_000]),
            ttl_ms: random.pick(&[1_000..=2_000, 1_000..=5_000]).clone(),
            abandon_ppm: *random.pick(&[0, 0, 5_000, 50_000]),
            ops: ops(profile, &mut random),
            faults: faults(profile, &mut random),
            leader_ppm: *random.pick(&[0, 300_000, 800_000]),
            final_crash: random.chance(500_000),
            fault_pause_us: 50_000..=random.skewed(&(1_000_000..=8_000_000)),
            quiet_period: random.chance(900_000).then(|| QuietPeriod::draw(&mut random)),
            fault_us: 10_000..=random.skewed(&(200_000..=6_000_000)),
            net: shape.net(profile),
            disk: shape.disk(profile),
            tick_us: random.weighted(&[(10_000, 1), (25_000, 2)]),
            drift_ppm: *random.pick(&[0, 200, 20_000, 200_000]),
            hiccup_ppm: *random.pick(&[0, 0, 1_000, 10_000]),
            crash_in_start_ppm: crash_in_start_ppm(profile, &mut random),
            slot_bytes: random.weighted(&[(256 << 10, 4), (512 << 10, 2), (1 << 20, 1)]),
            checkpoint_interval_bytes: random.skewed(&(64 << 10..=1 << 20)),
            operator_plan: (profile == Profile::Churn).then(|| operator_plan(&mut random)),
            healing_plan: None,
            leases: random.chance(500_000),
            late_read_ppm: *random.pick(&[0, 100_000]),
            watchers: random.index(3),
            turn_keys: random.skewed(&(1..=40)),
            pinned_ppm: pinned_ppm(profile, &mut random),
            lease_pause_us_max: seed.is_multiple_of(3).then_some(400_000),
            has_users: false,
            users_from_us: 0,
            has_outsiders: false,
            has_lock_holders: false,
            scenario: None,
            capacity: None,
            has_import: false,
            has_quotas: false,
            has_overload: false,
            has_logs: false,
            upgrade_us: 0,
            wrong_clocks: None,
            stale_reads_us_max: None,
            has_local_watch_workload: seed % 3 == 1,
            has_replay_workload: seed % 7 >= 5,
            has_znode_workload: seed % 3 == 2,
            profile,
        }
    }

    /// Adds the [ledger](super::ledger) workload of the `state` profile, and disables memory bit
    /// flips. The workload increments counters, and an increment preserves the key's expiry time.
    /// Clients could therefore observe a flipped expiry time before the node detects the flip.
    fn with_ledger(mut self) -> Plan {
        let others: u32 = self.ops.iter().map(|(_, weight)| *weight).sum();
        self.ops.push((OpKind::Ledger, others));
        self.faults.retain(|(fault, _)| *fault != Fault::Corruption(Corruption::Memory));
        self
    }

    /// Adds the [import](super::import) workload, and removes the workloads that need an unbroken
    /// history, because every import batch compacts it.
    fn with_import(mut self) -> Plan {
        self.ops.retain(|(kind, _)| *kind != OpKind::OldGet);
        Plan {
            has_import: true,
            watchers: 0,
            has_local_watch_workload: false,
            has_replay_workload: false,
            has_znode_workload: false,
            ..self
        }
    }

    /// Adds the [overload](super::overload) workload. The other clients become light, so that it
    /// alone reaches the limits. No clock freezes, because that suspends the check of the memory.
    fn with_overload(mut self) -> Plan {
        self.ops.retain(|(kind, _)| !matches!(kind, OpKind::Ballast | OpKind::DropBallast));
        self.faults.retain(|(fault, _)| *fault != Fault::Machine(Machine::Freeze));
        // The workload costs several times as much as the others, so the run is short.
        let (duration_us, requests) = (self.duration_us / 3, self.requests / 3);
        Plan {
            has_overload: true,
            has_replay_workload: false,
            value_bytes: 8..=64,
            duration_us,
            requests,
            ..self
        }
    }

    /// Adds the [pipeline of logs](super::logs). It sends several times as many requests as the
    /// other clients, so the run is short.
    fn with_logs(self) -> Plan {
        let (duration_us, requests) = (self.duration_us / 3, self.requests / 3);
        Plan { has_logs: true, duration_us, requests, ..self }
    }

    /// Runs the pipeline under the faults of `chaos`, under those and an upgrade, or under those of
    /// `rot`.
    fn of_logs(seed: u64) -> Plan {
        let faults = if seed % 3 == 2 { Profile::Rot } else { Profile::Chaos };
        let mut plan = Plan::new(faults, seed).with_logs();
        if seed % 3 == 1 {
            // Before the upgrade, the leader's clock alone decides the cluster time.
            plan.faults.retain(|(fault, _)| *fault != Fault::Machine(Machine::WallJump));
            (plan.upgrade_us, plan.wrong_clocks) = (plan.duration_us / 3, Some(0));
        }
        plan
    }

    /// Gives a minority wrong clocks. Transfers let those nodes lead even if no fault deposes a
    /// leader.
    fn with_wrong_clocks(mut self) -> Plan {
        let others: u32 = self.faults.iter().map(|(_, weight)| *weight).sum();
        self.faults.push((Fault::Machine(Machine::WallJump), others / 2));
        if self.ops.iter().all(|(kind, _)| *kind != OpKind::Transfer) {
            self.ops.push((OpKind::Transfer, 1));
        }
        Plan {
            wrong_clocks: Some((self.nodes / 2).max(1)),
            lease_pause_us_max: Some(400_000),
            has_local_watch_workload: false,
            has_znode_workload: false,
            ..self
        }
    }

    /// Adds automatic membership changes. No client is pinned to one node, which might be wiped.
    fn with_healing(self, seed: u64) -> Plan {
        let healing_plan = Some(HealingPlan::draw(&mut Random::new(seed ^ 0x6865_616c)));
        Plan { healing_plan, nodes: self.nodes.max(3), pinned_ppm: 0, ..self }
    }

    /// Adds the ZooKeeper workload with lock holders, in place of those that alternate with it.
    fn with_lock_holders(self) -> Plan {
        Plan {
            has_lock_holders: true,
            has_znode_workload: true,
            lease_pause_us_max: None,
            has_local_watch_workload: false,
            ..self
        }
    }

    /// Adds clients without permissions, and disks that are lost once authentication is enabled.
    fn with_outsiders(self, seed: u64) -> Plan {
        let mut random = Random::new(seed ^ 0x6f75_7473);
        let mut plan = self.with_healing(seed);
        plan.healing_plan.iter_mut().for_each(|healing| healing.grows_at_bootstrap = false);
        Plan {
            profile: Profile::Outsider,
            has_users: true,
            users_from_us: random.within(&(2_000_000..=6_000_000)),
            has_outsiders: true,
            // The log soon outgrows its states without authentication, so the run is short.
            duration_us: plan.duration_us / 3,
            requests: plan.requests / 3,
            // Rare checkpoints keep the states without authentication on disk for longer.
            checkpoint_interval_bytes: random.skewed(&(256 << 10..=8 << 20)),
            ..plan
        }
    }

    /// Spreads the nodes over three sites, with round trips of up to 80 ms.
    fn with_sites(self, seed: u64) -> Plan {
        let mut random = Random::new(seed ^ 0x7369_7465);
        Plan {
            profile: Profile::Sites,
            faults: faults(Profile::Sites, &mut random),
            net: NetFaults { site_delay_us: *random.pick(&[5_000, 40_000, 40_000]), ..self.net },
            stale_reads_us_max: Some(*random.pick(&[400_000, 1_000_000])),
            drift_ppm: self.drift_ppm.min(200),
            // Each request takes longer, so more workers are needed for the same number.
            workers: 3,
            think_us: think_us(self.clients * 3, self.duration_us / 2, self.requests),
            ..self
        }
    }

    /// A run whose only fault is `scenario`, on healthy machines in one data center. One ordinary
    /// client adds a history whose linearizability is checked.
    fn of_scenario(scenario: Scenario, seed: u64) -> Plan {
        let plan = Plan::new(Profile::Calm, seed);
        let phase_us = Random::new(seed ^ 0x6465_6772).below(1_000_000);
        let duration_us = Scenario::WARM_UP_US + phase_us + scenario.duration_us();
        let requests = duration_us / 200_000;
        let shape = Shape {
            net_us: 200,
            is_lossy: false,
            disk_us: 1_000,
            is_stalling: false,
            crash_style: 0,
        };
        Plan {
            profile: Profile::Degraded,
            scenario: Some(scenario),
            nodes: scenario.nodes,
            duration_us,
            requests,
            clients: 1,
            workers: 2,
            think_us: think_us(2, duration_us, requests),
            ops: vec![(OpKind::Put, 1), (OpKind::Get, 2), (OpKind::Cas, 1)],
            value_bytes: 8..=64,
            net: NetFaults { loss_ppm: 0, ..shape.net(Profile::Calm) },
            disk: shape.disk(Profile::Calm),
            drift_ppm: 200,
            hiccup_ppm: 0,
            late_read_ppm: 0,
            pinned_ppm: 0,
            // A full disk has no effect until the node needs a new slot.
            slot_bytes: if matches!(scenario.condition, Condition::FullDisk(_)) {
                512 << 10
            } else {
                1 << 20
            },
            checkpoint_interval_bytes: 8 << 20,
            quiet_period: None,
            // Lease reads are not the default, and they delay a failover.
            leases: plan.leases && scenario.bounds().pause_us_max > 1_000_000,
            lease_pause_us_max: None,
            has_local_watch_workload: false,
            has_replay_workload: false,
            has_znode_workload: false,
            ..plan
        }
    }

    /// A run that lasts until its cycles end. One ordinary client adds a history whose
    /// linearizability is checked. It has no watches, because a full node compacts at once.
    fn of_capacity(seed: u64) -> Plan {
        const DURATION_US: u64 = 20_000_000;
        const REQUESTS: u64 = 60;
        let (calm, mut random) = (Plan::new(Profile::Calm, seed), Random::new(seed ^ 0x6675_6c6c));
        Plan {
            profile: Profile::Capacity,
            capacity: Some(CapacityPlan::of_seed(seed)),
            nodes: 3,
            duration_us: DURATION_US,
            requests: REQUESTS,
            clients: 1,
            workers: 2,
            watchers: 0,
            think_us: think_us(2, DURATION_US, REQUESTS),
            ops: vec![(OpKind::Put, 1), (OpKind::Get, 2), (OpKind::Cas, 1)],
            value_bytes: 8..=64,
            fault_us: 10_000..=300_000,
            crash_in_start_ppm: *random.pick(&[0, 30_000]),
            slot_bytes: CapacityPlan::SLOT_BYTES,
            // The default under `--space-max`.
            checkpoint_interval_bytes: CapacityPlan::DISK_BYTES / 8,
            turn_keys: random.within(&(200..=2_000)),
            pinned_ppm: 0,
            quiet_period: None,
            lease_pause_us_max: None,
            has_local_watch_workload: false,
            has_replay_workload: false,
            has_znode_workload: false,
            // These small disks are nearly full for most of a run, so no checkpoint would complete.
            disk: SimFaults { refusal_ppm: 0, ..calm.disk.clone() },
            ..calm
        }
    }

    /// A short run without faults, in which a cluster of `nodes` goes through one `episode`.
    pub fn of_episode(episode: Episode, nodes: usize, seed: u64) -> Plan {
        const DURATION_US: u64 = 3_000_000;
        let plan = Plan::new(Profile::Calm, seed).with_healing(seed);
        let only =
            |healing| HealingPlan { only: Some(episode), grows_at_bootstrap: false, ..healing };
        Plan {
            profile: Profile::Heal,
            nodes,
            requests: plan.requests * DURATION_US / plan.duration_us,
            duration_us: DURATION_US,
            healing_plan: plan.healing_plan.clone().map(only),
            ..plan
        }
    }

    /// Whether the membership changes during the run.
    pub fn changes_members(&self) -> bool {
        self.operator_plan.is_some() || self.healing_plan.is_some() || self.capacity.is_some()
    }

    /// Whether the nodes have the settings of production instead of random ones.
    pub fn has_default_settings(&self) -> bool {
        self.scenario.is_some() || self.capacity.is_some()
    }

    /// Whether leaders serve reads under a lease.
    pub fn has_leases(&self) -> bool {
        self.leases && self.drift_ppm <= LEASE_DRIFT_PPM_MAX
    }

    /// Whether the run's faults leave durable data intact. If so, any missing data fails the run,
    /// even if the node could repair it from its peers.
    pub fn preserves_durable_data(&self) -> bool {
        !matches!(self.profile, Profile::Rot | Profile::Ruin)
    }

    /// Number of machines for nodes: the initial members plus the spares.
    pub fn machines(&self) -> usize {
        if self.healing_plan.is_some() {
            return HealingPlan::MACHINES;
        }
        self.nodes + self.operator_plan.as_ref().map_or(0, |operator_plan| operator_plan.spares)
    }
}

/// Maximum clock drift at which leases are enabled, in parts per million.
const LEASE_DRIFT_PPM_MAX: u64 = 20_000;

/// Range of the target number of successful requests per seed. The target exceeds the required
/// minimum of 1,000, because the last requests may hit a fault.
const REQUESTS: RangeInclusive<u64> = 1_050..=1_600;

/// Returns the range of pauses between requests that makes `workers` workers send about `requests`
/// requests in `duration_us`. Pauses are log-uniform, which makes requests bursty. Their mean is
/// about a ninth of the maximum.
fn think_us(workers: usize, duration_us: u64, requests: u64) -> RangeInclusive<u64> {
    100..=9 * duration_us * workers as u64 / requests
}

/// Bandwidth between two nodes in the `slow` profile.
const SLOW_BYTES_PER_SECOND: u64 = 100_000;

fn value_bytes_max(profile: Profile, random: &mut Random) -> u64 {
    let drawn = random.weighted(&[(64, 6), (1_024, 6), (16_384, 1)]);
    if profile == Profile::Slow { SLOW_BYTES_PER_SECOND / 2 } else { drawn }
}

/// Picks the cluster size. Corruption, partitions and slow links need at least three nodes.
fn nodes(profile: Profile, random: &mut Random) -> usize {
    let nodes = random.weighted(&[(3, 17), (5, 2), (1, 1)]);
    let needs_peers =
        matches!(profile, Profile::Rot | Profile::Partition | Profile::Slow | Profile::Terms);
    if needs_peers { nodes.max(3) } else { nodes }
}

fn crash_in_start_ppm(profile: Profile, random: &mut Random) -> u32 {
    match profile {
        Profile::Crash
        | Profile::Disk
        | Profile::Rot
        | Profile::Ruin
        | Profile::Churn
        | Profile::Chaos => *random.pick(&[0, 100_000, 400_000]),
        Profile::Calm
        | Profile::Slow
        | Profile::Partition
        | Profile::Mixed
        | Profile::State
        | Profile::Access
        | Profile::Logins
        | Profile::Logs
        | Profile::Clocks
        | Profile::Import
        | Profile::Heal
        | Profile::Terms
        | Profile::Degraded
        | Profile::Outsider
        | Profile::Quota
        | Profile::Overload
        | Profile::Capacity
        | Profile::Sites => 0,
    }
}

/// Picks the fraction of clients that can reach only one node, in parts per million. It is zero in
/// runs with membership changes, because that node might be removed.
fn pinned_ppm(profile: Profile, random: &mut Random) -> u32 {
    let drawn = *random.pick(&[0, 300_000, 700_000]);
    if profile == Profile::Churn { 0 } else { drawn }
}

/// Draws the simulated operator's parameters. About two thirds of its task types, such as adding or
/// removing a member, are enabled.
fn operator_plan(random: &mut Random) -> OperatorPlan {
    let always = random.pick(operator::KINDS).0;
    let jobs = swarm(operator::KINDS, &[always], random);
    OperatorPlan::draw(jobs, random)
}

/// Picks about two thirds of the request types, always with puts and gets. Some seeds add writes of
/// large filler keys, or leadership transfers.
fn ops(profile: Profile, random: &mut Random) -> Vec<(OpKind, u32)> {
    let mut ops = swarm(OPS, &[OpKind::Put, OpKind::Get], random);
    if random.chance(250_000) && profile != Profile::Slow {
        ops.extend([(OpKind::Ballast, 30), (OpKind::DropBallast, 1)]);
    }
    if !matches!(profile, Profile::Calm | Profile::Slow) && random.chance(300_000) {
        ops.push((OpKind::Transfer, 1));
    }
    ops
}

/// Picks about two thirds of the profile's faults, always including one that is characteristic of
/// the profile.
fn faults(profile: Profile, random: &mut Random) -> Vec<(Fault, u32)> {
    let all = profile.faults();
    if all.is_empty() {
        return all;
    }
    let has_corruption = matches!(profile, Profile::Rot | Profile::Ruin);
    let own = if has_corruption { &all[..Corruption::ALL.len()] } else { &all };
    let always = random.pick(own).0;
    swarm(&all, &[always], random)
}

/// Includes each item of `all` with probability 2/3, and the items of `always` unconditionally.
fn swarm<T: Copy + PartialEq>(
    all: &[(T, u32)],
    always: &[T],
    random: &mut Random,
) -> Vec<(T, u32)> {
    let mut chosen = Vec::new();
    for (item, weight) in all {
        let factor = u32::try_from(random.below(3)).expect("below 3");
        if factor > 0 || always.contains(item) {
            chosen.push((*item, weight * factor.max(1)));
        }
    }
    chosen
}

/// Network and disk characteristics of one seed.
struct Shape {
    net_us: u64,
    is_lossy: bool,
    disk_us: u64,
    is_stalling: bool,
    crash_style: u64,
}

impl Shape {
    fn draw(random: &mut Random) -> Shape {
        Shape {
            net_us: random.skewed(&(50..=4_000)),
            is_lossy: random.chance(600_000),
            disk_us: random.skewed(&(50..=3_000)),
            is_stalling: random.chance(300_000),
            crash_style: random.below(4),
        }
    }

    fn net(&self, profile: Profile) -> NetFaults {
        let is_bad = matches!(profile, Profile::Partition | Profile::Chaos | Profile::Churn)
            && self.is_lossy;
        // A retransmission that outlasts the election timeout is a fault: it can depose a leader.
        let resend_us_max = if profile == Profile::Calm { 100_000 } else { 300_000 };
        NetFaults {
            delay_us: self.net_us / 2..=self.net_us * 3,
            site_delay_us: 0,
            loss_ppm: if is_bad { 20_000 } else { 500 },
            resend_us: 20_000..=resend_us_max,
            reset_ppm: if is_bad { 1_500 } else { 0 },
            bytes_per_second: (profile == Profile::Slow).then_some(SLOW_BYTES_PER_SECOND),
        }
    }

    fn disk(&self, profile: Profile) -> SimFaults {
        let stalls = matches!(profile, Profile::Disk | Profile::Chaos) && self.is_stalling;
        let (torn_ppm, keeps_all, drops_all) = match self.crash_style {
            0 => (900_000, 50_000, 50_000),
            1 => (200_000, 50_000, 50_000),
            2 => (500_000, 400_000, 100_000),
            _ => (500_000, 100_000, 400_000),
        };
        SimFaults {
            write_us: self.disk_us / 2..=self.disk_us * 2,
            read_us: 30..=self.disk_us + 30,
            sync_us: self.disk_us / 2..=self.disk_us * 4,
            stall_ppm: if stalls { 3_000 } else { 0 },
            stall_us: 1_000..=800_000,
            refusal_ppm: 200_000,
            torn_ppm,
            crash_keeps_all_ppm: keeps_all,
            crash_drops_all_ppm: drops_all,
            ..SimFaults::none()
        }
    }
}

/// The minimum numbers of successful requests and injected faults that make a run meaningful
/// (pitfall P55).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MinimumActivity {
    /// Minimum number of successful requests.
    pub ops: u64,
    /// Minimum number of injected faults.
    pub faults: u64,
}

impl Plan {
    /// The target number of successful requests at `now_us`.
    pub fn requests_by(&self, now_us: u64) -> u64 {
        self.requests * now_us / self.duration_us
    }

    /// The minimum numbers of successful requests and injected faults for this run.
    pub fn minimum(&self) -> MinimumActivity {
        if self.scenario.is_some() || self.capacity.is_some() {
            // These runs have their own bounds on progress.
            MinimumActivity { ops: 0, faults: 0 }
        } else if self.has_outsiders || self.has_overload || self.has_logs {
            MinimumActivity { ops: 300, faults: 3 }
        } else {
            MinimumActivity { ops: 1_000, faults: if self.faults.is_empty() { 0 } else { 10 } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_profile_is_found_by_its_name() {
        for (name, profile) in Profile::ALL {
            assert_eq!(Profile::by_name(name), Some(profile));
            assert_eq!(profile.name(), name);
        }
    }

    /// Regression: long runs used one profile, so failures in the others went unseen.
    #[test]
    fn seeds_spread_evenly_over_all_profiles_and_their_workloads() {
        let seeds = 0..100 * Profile::ALL.len() as u64;
        for (name, profile) in Profile::ALL {
            let own: Vec<_> = seeds.clone().filter(|it| Profile::of_seed(*it) == profile).collect();
            assert_eq!(own.len(), 100, "{name}");
            assert!((0..12).all(|rest| own.iter().any(|seed| seed % 12 == rest)), "{name}");
        }
    }

    #[test]
    fn plans_vary_by_seed_and_always_include_puts_and_gets() {
        let plans: Vec<Plan> = (0..50).map(|seed| Plan::new(Profile::Mixed, seed)).collect();
        for plan in &plans {
            let has = |kind| plan.ops.iter().any(|(op, _)| *op == kind);
            assert!(has(OpKind::Put) && has(OpKind::Get));
            assert_eq!(plan.faults.is_empty(), plan.profile == Profile::Calm);
        }
        assert!(plans.iter().any(|plan| plan.nodes == 5));
        assert!(plans.iter().any(|plan| plan.ops.len() < OPS.len()));
        assert!(plans.iter().any(|plan| plan.profile == Profile::Disk));
    }
}
