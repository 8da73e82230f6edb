//! Decides which operations a simulated file system refuses for lack of space, beyond those that
//! exceed its capacity.
//!
//! The manual pages allow `ENOSPC` or `EDQUOT` for the creation of a file or directory, for a
//! write, a sync, an allocation, a rename and a close. Copy-on-write file systems also need space
//! to remove or truncate a file. Only reads, and opens of existing files, never fail that way.

use std::io;

use super::faults::OpKind;
use crate::disk::{Op, OpenMode};

/// An operation that the simulated disk has refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The kind of the operation.
    pub kind: OpKind,
    /// Whether it is a directory sync, or a write or sync of a log file or the tail file. A file
    /// system that overwrites in place has reserved the space for those.
    pub is_preallocated: bool,
}

/// The refusals that a test has requested.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    pub(super) planned: Option<Plan>,
    pub(super) first: Option<Refused>,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) skip: u64,
    pub(super) count: u64,
    pub(super) error: io::ErrorKind,
}

impl Refusals {
    /// Returns the error for an operation that [may be refused](may_be_refused), if the plan has
    /// one.
    pub(super) fn next(&mut self, op: Refused) -> Option<io::ErrorKind> {
        let plan = self.planned.as_mut().filter(|plan| plan.count > 0)?;
        if plan.skip > 0 {
            plan.skip -= 1;
            return None;
        }
        if self.first.is_some() && op.is_preallocated {
            return None;
        }
        self.first.get_or_insert(op);
        plan.count -= 1;
        Some(plan.error)
    }
}

pub(super) fn may_be_refused(op: &Op) -> bool {
    !matches!(op, Op::Read { .. } | Op::Open { mode: OpenMode::Existing, .. })
}
