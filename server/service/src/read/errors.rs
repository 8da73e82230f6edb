//! The errors of reads, and of transactions whose results a read builds.

use protocol::{
    Certainty, Error, ErrorCode, TRANSACTION_KEYS_MAX, TRANSACTION_RANGE_VALUES_BYTES_MAX,
    TRANSACTION_RANGE_VALUES_MAX,
};
use state::{AbortReason, RevisionError};

/// Returns the client's error for a failed read. If the read built the results of a write that was
/// `applied` at a revision, the error states that the write has taken effect.
pub(crate) fn explain(applied: Option<u64>, error: Error) -> Error {
    match applied {
        // The results are not compacted; this node lacks them for now.
        Some(revision) if error.code == ErrorCode::Unavailable => {
            Error { code: error.code, ..results_unavailable(revision, &error.message) }
        }
        Some(revision) => results_unavailable(revision, &error.message),
        None => error,
    }
}

/// Returns the error for a transaction that was applied, but whose results are unavailable.
pub(super) fn results_unavailable(revision: u64, reason: &str) -> Error {
    let message =
        format!("the transaction was applied at or before revision {revision}, but {reason}");
    Error::new(ErrorCode::Compacted, Certainty::Done, message)
}

/// Converts to the client's error. A missing history needs `Service::explain_history` afterwards.
pub(crate) fn revision_error(error: &RevisionError) -> Error {
    let code = match error {
        RevisionError::Future { .. } => ErrorCode::FutureRevision,
        RevisionError::Compacted { .. } | RevisionError::BeforeWindow { .. } => {
            ErrorCode::Compacted
        }
        RevisionError::Missing { .. } => ErrorCode::Unavailable,
        RevisionError::NoHistory => ErrorCode::UpgradePending,
    };
    Error::not_done(code, error.to_string())
}

/// Returns the error for a transaction that the operation with this number aborted.
pub(crate) fn abort_error(operation: u32, why: AbortReason) -> Error {
    let (code, why) = match why {
        AbortReason::ConditionFailed => (ErrorCode::ConditionFailed, "its condition is false"),
        AbortReason::NotHolder => (ErrorCode::NotHolder, "the lock is not held with this token"),
        AbortReason::NotANumber => (ErrorCode::NotACounter, "the key's value is not an integer"),
        AbortReason::Overflow => {
            (ErrorCode::NotACounter, "the result would overflow a 64-bit integer")
        }
        AbortReason::SessionUnknown => {
            (ErrorCode::ConditionFailed, "there is no session to attach the ephemeral key to")
        }
        AbortReason::KeyExists => (
            ErrorCode::ConditionFailed,
            "a key with that name and sequence number, or a later one, exists",
        ),
        AbortReason::TokenPassed => {
            (ErrorCode::TokenPassed, "the fencing register holds a higher token")
        }
        AbortReason::LeaseNotFound => (ErrorCode::SessionUnknown, "the lease does not exist"),
        AbortReason::KeyNotFound => (ErrorCode::ConditionFailed, "the key does not exist"),
        AbortReason::Compacted => (ErrorCode::Compacted, "the revision has been compacted"),
        AbortReason::FutureRevision => (ErrorCode::FutureRevision, "the revision is in the future"),
        AbortReason::TooManyKeys => {
            let message = format!(
                "the transaction was aborted: its deletes and range conditions cover more than \
                 {TRANSACTION_KEYS_MAX} keys; use smaller ranges, or delete the range outside a \
                 transaction, where there is no limit"
            );
            return Error::not_done(ErrorCode::TooLarge, message);
        }
        AbortReason::TooManyValues => {
            let message = format!(
                "the transaction was aborted: the ranges whose values it compares contain more \
                 than {TRANSACTION_RANGE_VALUES_MAX} keys or {TRANSACTION_RANGE_VALUES_BYTES_MAX} \
                 bytes of values; use smaller ranges, or compare their revisions"
            );
            return Error::not_done(ErrorCode::TooLarge, message);
        }
    };
    let message = format!("operation {operation} (counted from 0) aborted the transaction: {why}");
    Error::not_done(code, message)
}
