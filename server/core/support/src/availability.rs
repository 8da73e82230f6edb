//! The availability state of a node, which all APIs, probes and tools report.

use std::fmt;

use protocol::{Error, ErrorCode};

/// What a node can do for its clients. If several states apply, the node is in the last of them.
///
/// The discriminants are sent to clients as the statistic [`Availability::STAT`], so they must not
/// change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Availability {
    /// The node has a leader and keeps up with it.
    Serving = 0,
    /// The cluster holds an unfinished restore or import, and hands out no data.
    Restoring = 1,
    /// The node has not yet applied a commit index that a leader has confirmed.
    #[default]
    Starting = 2,
    /// The cluster commits entries, but this node does not keep up.
    Behind = 3,
    /// The node has had no leader for longer than an election takes.
    Leaderless = 4,
    /// The node accepts no more requests. It may still answer those in flight.
    Stopping = 5,
}

impl Availability {
    /// The name of the statistic that holds a node's state.
    pub const STAT: &str = "availability";

    /// All states, indexed by discriminant.
    pub const ALL: [Availability; 6] = [
        Availability::Serving,
        Availability::Restoring,
        Availability::Starting,
        Availability::Behind,
        Availability::Leaderless,
        Availability::Stopping,
    ];

    /// Decodes the value of [`Availability::STAT`]. Returns `None` for a state of a later release.
    pub fn from_stat(value: u64) -> Option<Availability> {
        Availability::ALL.get(usize::try_from(value).ok()?).copied()
    }

    /// The state's name in logs, metrics and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Availability::Serving => "serving",
            Availability::Restoring => "restoring",
            Availability::Starting => "starting",
            Availability::Behind => "behind",
            Availability::Leaderless => "leaderless",
            Availability::Stopping => "stopping",
        }
    }

    /// Describes the state to a client or an operator.
    pub fn description(self) -> &'static str {
        match self {
            Availability::Serving => "this node is serving clients",
            Availability::Restoring => {
                "the cluster holds an unfinished restore or import, and serves no data; wait for \
                 that command, or run it again with --restart (see `holdfast import status`)"
            }
            Availability::Starting => "this node has not caught up with a leader since it started",
            Availability::Behind => {
                "this node has fallen behind the cluster, and its log says why; use another node"
            }
            Availability::Leaderless => "this node has no leader",
            Availability::Stopping => "this node is shutting down",
        }
    }

    /// The retryable error for a request that a node in this state rejects.
    pub fn error(self) -> Error {
        let is_stopping = self == Availability::Stopping;
        let code = if is_stopping { ErrorCode::ShuttingDown } else { ErrorCode::Unavailable };
        Error::not_done(code, self.description())
    }

    /// Whether another node may serve clients that this node cannot.
    pub fn sends_clients_away(self) -> bool {
        matches!(self, Availability::Behind | Availability::Leaderless | Availability::Stopping)
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistic_keeps_its_values() {
        let names =
            (0..7).map(|value| Availability::from_stat(value).map_or("?", Availability::name));
        let expected =
            ["serving", "restoring", "starting", "behind", "leaderless", "stopping", "?"];
        assert!(names.eq(expected));
        assert!(Availability::ALL.map(|it| it as u64).into_iter().eq(0..6));
    }
}
