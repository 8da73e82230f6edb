//! Selects the native transactions whose reads must be returned whole.
//!
//! A transaction that writes must not lose a part of a read without a limit, because it may delete
//! what it has read. The state machine aborts it if such a read does not fit into the reply, and
//! the replying node takes as many steps as the reads need.

use protocol::{Operation, SEQUENTIAL_DIGITS};

/// Maximum encoded size of the fixed fields in the result of one transaction operation.
const RESULT_BYTES: usize = 9;

/// The reads of a list of operations.
#[derive(Clone, Copy, Default)]
struct Reads {
    /// The highest number of reads that can run.
    count_max: usize,
    has_unlimited: bool,
    /// Whether a read without a limit can return several keys.
    has_unlimited_range: bool,
}

/// Returns whether a transaction that writes has a read without a limit that may not fit.
pub(crate) fn needs_whole_reads(operations: &[Operation]) -> bool {
    let Reads { count_max, has_unlimited, has_unlimited_range } = Reads::of(operations);
    // The first key of a reply always fits.
    has_unlimited_range || has_unlimited && count_max > 1
}

/// Returns the maximum encoded size of the operations' results. Items returned by read operations
/// are not counted.
pub(crate) fn results_bytes(operations: &[Operation]) -> usize {
    let bytes = |operation: &Operation| match operation {
        Operation::If { then, otherwise, .. } => {
            RESULT_BYTES + results_bytes(then).max(results_bytes(otherwise))
        }
        Operation::PutSequential { prefix, .. } | Operation::PutNumbered { prefix, .. } => {
            RESULT_BYTES + prefix.len() + SEQUENTIAL_DIGITS
        }
        Operation::LogAppend { .. } => RESULT_BYTES + 2 * size_of::<u64>(),
        Operation::Require(_)
        | Operation::Put { .. }
        | Operation::Delete(_)
        | Operation::Add { .. }
        | Operation::Advance { .. }
        | Operation::Read(_) => RESULT_BYTES,
        _ => unreachable!("the server handles every operation of the protocol"),
    };
    operations.iter().map(bytes).sum()
}

impl Reads {
    fn of(operations: &[Operation]) -> Reads {
        let mut all = Reads::default();
        for operation in operations {
            if let Operation::If { then, otherwise, .. } = operation {
                let (then, otherwise) = (Reads::of(then), Reads::of(otherwise));
                all.count_max += then.count_max.max(otherwise.count_max);
                all.has_unlimited |= then.has_unlimited || otherwise.has_unlimited;
                all.has_unlimited_range |=
                    then.has_unlimited_range || otherwise.has_unlimited_range;
            } else if let Operation::Read(scan) = operation {
                let end = scan.range.end.as_deref().and_then(<[u8]>::split_last);
                let is_one_key = end == Some((&0, &scan.range.start[..]));
                all.count_max += 1;
                all.has_unlimited |= scan.limit == 0;
                all.has_unlimited_range |= scan.limit == 0 && !is_one_key;
            }
        }
        all
    }
}
