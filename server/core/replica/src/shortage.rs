//! Names the resource that keeps a node's log from growing.

use engine::disk::{Health, Shortage};
use support::condition::Condition;

/// Returns the condition of a node whose log cannot grow, and whose disk reports `health`.
pub(crate) fn disk_condition(health: Health) -> Condition {
    match health.shortage {
        Some(Shortage::Inodes) => Condition::OutOfInodes,
        Some(Shortage::Descriptors) => Condition::OutOfDescriptors,
        None if health.is_low_for_overwrites => Condition::SharedBlocks,
        None => Condition::OutOfSpace,
    }
}

/// Returns the name of the resource that such a node lacks.
pub(crate) fn resource_name(health: Health) -> &'static str {
    match health.shortage {
        Some(Shortage::Inodes) => "inodes",
        Some(Shortage::Descriptors) => "file descriptors",
        None => "disk space",
    }
}
