//! The job types and parameters of the simulated operator.

use std::ops::RangeInclusive;

use crate::sim::random::Random;

/// The operator's parameters for one seed.
#[derive(Clone, Debug)]
pub struct OperatorPlan {
    /// Number of spare machines beyond the initial members.
    pub spares: usize,
    /// Pause between two of the operator's jobs (administrative tasks, such as adding a voter), in
    /// microseconds.
    pub pause_us: RangeInclusive<u64>,
    /// Time after which the operator abandons a job, in microseconds. A job that replaces a lost
    /// disk is never abandoned.
    pub job_timeout_us: u64,
    /// The types of administrative task that the operator performs, and their relative weights.
    pub jobs: Vec<(Kind, u32)>,
}

/// A type of job, which is one administrative task of the simulated operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// Add a node as a voter.
    AddVoter,
    /// Add a node as a learner.
    AddLearner,
    /// Promote a learner to voter.
    Promote,
    /// Remove a member.
    Remove,
    /// Remove the leader.
    RemoveLeader,
    /// Wipe a voter's disk and add the node again under the same id.
    Replace,
    /// Destroy a voter's machine and replace it with a different node.
    Substitute,
    /// Transfer leadership.
    Transfer,
    /// Change the size of the election quorum.
    Quorum,
}

/// Every type of administrative task that the simulated operator can perform, with its relative
/// weight.
pub const KINDS: &[(Kind, u32)] = &[
    (Kind::AddVoter, 5),
    (Kind::AddLearner, 3),
    (Kind::Promote, 2),
    (Kind::Remove, 3),
    (Kind::RemoveLeader, 3),
    (Kind::Replace, 4),
    (Kind::Substitute, 2),
    (Kind::Transfer, 3),
    (Kind::Quorum, 2),
];

impl OperatorPlan {
    /// Draws random parameters for an operator that runs `jobs`.
    pub fn draw(jobs: Vec<(Kind, u32)>, random: &mut Random) -> OperatorPlan {
        OperatorPlan {
            spares: random.index(3) + 1,
            pause_us: 1_000..=random.skewed(&(20_000..=2_000_000)),
            job_timeout_us: random.within(&(1_000_000..=8_000_000)),
            jobs,
        }
    }
}
