//! The faults that the simulator injects at random, and their weights.

use raft::NodeId;

use super::corruption::Corruption;

/// A fault that the simulator can inject.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fault {
    /// One process or all processes are terminated.
    Down(Down),
    /// A fault of one machine.
    Machine(Machine),
    /// A network fault.
    Net(Cut),
    /// A client process crashes with its requests in flight.
    ClientDeath,
    /// Disk or memory corruption.
    Corruption(Corruption),
}

/// How processes are terminated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Down {
    /// A machine loses power between two event-loop iterations.
    Crash,
    /// A machine loses power for long enough to fall far behind.
    Absence,
    /// All machines lose power.
    CrashAll,
    /// A process is killed, but its machine keeps running.
    Kill,
    /// All processes are killed.
    KillAll,
}

/// A fault of one machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Machine {
    /// The machine loses power within its next few disk operations.
    CrashSoon,
    /// The process shuts down gracefully and is restarted.
    Stop,
    /// The process is paused for a while.
    Pause,
    /// The disk completes no operations for a while.
    Stall,
    /// An upcoming write, sync or other disk operation fails, which is fatal for the process.
    DiskError,
    /// The disk is full for a while.
    DiskFull,
    /// The wall clock jumps.
    WallJump,
    /// The process's monotonic clock stops for a while.
    Freeze,
}

/// A network fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Cut {
    /// One node is cut off from the others, both ways.
    Isolate,
    /// One node is cut off for long enough to fall far behind.
    Exile,
    /// One direction between two nodes is cut.
    OneWay,
    /// The nodes are partitioned into two groups.
    Halves,
    /// One pair of nodes is cut, both ways.
    Pair,
    /// One node's outbound peer traffic is blocked.
    Mute,
    /// One node's inbound peer traffic is blocked.
    Deaf,
    /// The nodes are partitioned into two groups, except for one node that reaches both.
    Bridge,
    /// One node is cut off from the clients.
    Clients,
    /// A connection is reset.
    Reset,
    /// One direction between two nodes becomes slow.
    Clog,
}

/// An action that the simulator's main loop must carry out to complete an injected fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FaultAction {
    /// A node's process is killed, optionally by a power failure.
    Down {
        /// The affected node.
        node: NodeId,
        /// Whether the machine loses power.
        is_power: bool,
        /// Delay until the restart, in microseconds.
        for_us: u64,
    },
    /// The client process with this index crashes.
    Client(usize),
    /// A node is stopped and rebuilt from its peers.
    Rebuild {
        /// The affected node.
        node: NodeId,
    },
}

impl Fault {
    /// The fault's name in the statistics that the simulator prints.
    pub fn name(self) -> &'static str {
        match self {
            Fault::Down(Down::Crash) => "crash",
            Fault::Down(Down::Absence) => "absence",
            Fault::Down(Down::CrashAll) => "crash-all",
            Fault::Down(Down::Kill) => "kill",
            Fault::Down(Down::KillAll) => "kill-all",
            Fault::Machine(Machine::CrashSoon) => "crash-soon",
            Fault::Machine(Machine::Stop) => "stop",
            Fault::Machine(Machine::Pause) => "pause",
            Fault::Machine(Machine::Stall) => "stall",
            Fault::Machine(Machine::DiskError) => "disk-error",
            Fault::Machine(Machine::DiskFull) => "disk-full",
            Fault::Machine(Machine::WallJump) => "wall-jump",
            Fault::Machine(Machine::Freeze) => "freeze",
            Fault::Net(Cut::Isolate) => "isolate",
            Fault::Net(Cut::Exile) => "exile",
            Fault::Net(Cut::OneWay) => "one-way",
            Fault::Net(Cut::Halves) => "halves",
            Fault::Net(Cut::Pair) => "pair",
            Fault::Net(Cut::Mute) => "mute",
            Fault::Net(Cut::Deaf) => "deaf",
            Fault::Net(Cut::Bridge) => "bridge",
            Fault::Net(Cut::Clients) => "client-cut",
            Fault::Net(Cut::Reset) => "reset",
            Fault::Net(Cut::Clog) => "clog",
            Fault::ClientDeath => "client-death",
            Fault::Corruption(corruption) => corruption.name(),
        }
    }

    /// Whether the fault has no effect on a single-node cluster.
    pub fn needs_peers(self) -> bool {
        matches!(self, Fault::Net(cut) if !matches!(cut, Cut::Clients | Cut::Reset))
    }

    /// Whether the fault has no effect on a node without a process.
    pub fn needs_process(self) -> bool {
        match self {
            Fault::Down(down) => !matches!(down, Down::CrashAll | Down::KillAll),
            Fault::Machine(machine) => !matches!(machine, Machine::Stall | Machine::WallJump),
            Fault::Net(_) | Fault::ClientDeath | Fault::Corruption(_) => false,
        }
    }
}

pub(super) const CRASH_FAULTS: &[(Fault, u32)] = &[
    (Fault::Down(Down::Crash), 4),
    (Fault::Down(Down::Absence), 3),
    (Fault::Machine(Machine::CrashSoon), 6),
    (Fault::Down(Down::CrashAll), 2),
    (Fault::Down(Down::Kill), 3),
    (Fault::Down(Down::KillAll), 1),
    (Fault::Machine(Machine::Stop), 2),
    (Fault::Machine(Machine::Pause), 3),
    (Fault::ClientDeath, 2),
];

pub(super) const PARTITION_FAULTS: &[(Fault, u32)] = &[
    (Fault::Net(Cut::Isolate), 5),
    (Fault::Net(Cut::Exile), 4),
    (Fault::Net(Cut::OneWay), 5),
    (Fault::Net(Cut::Halves), 3),
    (Fault::Net(Cut::Pair), 4),
    (Fault::Net(Cut::Mute), 2),
    (Fault::Net(Cut::Deaf), 2),
    (Fault::Net(Cut::Bridge), 2),
    (Fault::Net(Cut::Clients), 2),
    (Fault::Net(Cut::Reset), 6),
    (Fault::Net(Cut::Clog), 4),
    (Fault::Machine(Machine::Pause), 2),
    (Fault::ClientDeath, 1),
];

pub(super) const DISK_FAULTS: &[(Fault, u32)] = &[
    (Fault::Machine(Machine::Stall), 5),
    (Fault::Machine(Machine::DiskError), 3),
    (Fault::Machine(Machine::DiskFull), 3),
    (Fault::Machine(Machine::CrashSoon), 3),
    (Fault::Down(Down::Absence), 2),
    (Fault::Machine(Machine::WallJump), 2),
    (Fault::Machine(Machine::Freeze), 2),
];
