//! What a replica reports about automatic membership changes.

use std::fmt;

use raft::NodeId;

/// Why the leader does not admit a waiting node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// The node's address is neither the member's address nor the one for a new ID.
    Address,
    /// The operator removed the member with this ID.
    Removed,
    /// The old incarnation is connected, or was until recently.
    Delay,
    /// The member with this ID was replaced recently.
    RateLimit,
    /// A change of the voters would discard the operator's quorum sizes.
    CustomQuorum,
    /// The cluster has the maximum number of voters or learners.
    Full,
    /// Another membership change or a leadership transfer is in progress.
    Change,
    /// The leader is repairing corrupt data, or a connected voter is recovering or lagging.
    Unhealthy,
    /// Too few of the other voters are connected.
    Quorum,
    /// The member with this ID may have the last copy of the history.
    History,
}

impl Obstacle {
    /// The value of the `reason` label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Obstacle::Address => "address",
            Obstacle::Removed => "removed",
            Obstacle::Delay => "delay",
            Obstacle::RateLimit => "rate_limit",
            Obstacle::CustomQuorum => "custom_quorum",
            Obstacle::Full => "full",
            Obstacle::Change => "change",
            Obstacle::Unhealthy => "unhealthy",
            Obstacle::Quorum => "quorum",
            Obstacle::History => "history",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Obstacle::Address => {
                "its address is not that of the member with its ID or, for a new ID, does not \
                 match --auto-add-address; correct --peers, or run `holdfast member replace` or \
                 `holdfast member add`"
            }
            Obstacle::Removed => "its ID was removed from the cluster; run `holdfast member add`",
            Obstacle::Delay => {
                "the member with its ID has not been disconnected for --replace-wiped-after yet"
            }
            Obstacle::RateLimit => {
                "the member with its ID was replaced less than an hour ago; check why it loses \
                 its data, then wait or run `holdfast member replace`"
            }
            Obstacle::CustomQuorum => {
                "the change would reset the custom quorum sizes; run `holdfast member replace` or \
                 `holdfast member add`, then `holdfast member quorum`"
            }
            Obstacle::Full => "the cluster has the maximum number of members",
            Obstacle::Change => "another membership change is in progress",
            Obstacle::Unhealthy => "a voter is lagging, recovering or repairing corrupt data",
            Obstacle::Quorum => "too few of the other voters are connected",
            Obstacle::History => {
                "no other member has the whole history; bring the old disk back, or give the \
                 history up with `holdfast compact` (see `holdfast status`)"
            }
        })
    }
}

/// The automatic membership changes that this node has proposed as leader, and those that it is
/// holding back.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AutomaticReport {
    /// The number of members that were given a new incarnation.
    pub replacements: u64,
    /// The number of members that were added under a new ID.
    pub additions: u64,
    /// The nodes that ask to join and are not admitted yet. Empty unless this node leads.
    pub waiting: Vec<(NodeId, Obstacle)>,
}
