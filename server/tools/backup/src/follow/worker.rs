//! The contract between the agent's workers and the code that schedules them.
//!
//! A worker never waits for another worker, and reads no clock. The command runs each worker on a
//! thread, and the simulation interleaves their steps.

use ctl::outcome::Failure;
use protocol::ErrorCode;

use crate::store::store_failure;

const PERMISSION_HINT: &str = "a backup agent needs `holdfast role grant ROLE backup,tail`, \
    `holdfast role grant ROLE watch --all` and \
    `holdfast role grant ROLE write --locks --prefix holdfast/backup/`";

/// One of the agent's concurrent jobs.
pub(super) trait Worker {
    /// Does one unit of work, which may block. `now_ms` is the wall clock.
    fn step(&mut self, now_ms: u64) -> Result<Step, Fault>;
}

/// The result of a successful step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// More work may be available at once.
    Busy,
    /// The work has succeeded, and there is no more for now.
    CaughtUp,
    /// The worker had nothing to do, so an earlier failure may persist.
    Idle,
    /// The agent is stopping, and all changes that the worker has read are in the store.
    Finished,
}

/// A failed step.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    /// A request to the cluster failed, and may succeed later.
    Cluster(Failure),
    /// A request to the store failed, and may succeed later.
    Store(Failure),
    /// A local temporary file failed.
    Disk(Failure),
    /// The store rejects the agent. This is fatal unless the agent has written to the store
    /// before, because exiting would then discard the spool.
    Rejected(Failure),
    /// The agent cannot continue without the operator.
    Fatal(Failure),
}

impl Fault {
    pub(super) fn failure(&self) -> &Failure {
        let (Fault::Cluster(failure)
        | Fault::Store(failure)
        | Fault::Disk(failure)
        | Fault::Rejected(failure)
        | Fault::Fatal(failure)) = self;
        failure
    }

    /// Classifies a failed request to the cluster.
    pub(super) fn of_cluster(failure: impl Into<Failure>) -> Fault {
        let failure = failure.into();
        match failure.code {
            Some(ErrorCode::PermissionDenied) => Fault::Fatal(failure.hint(PERMISSION_HINT)),
            Some(ErrorCode::UnsupportedVersion) => Fault::Fatal(
                failure.hint("continuous backup needs a newer release on all nodes of the cluster"),
            ),
            Some(ErrorCode::WrongCluster) => Fault::Fatal(
                failure.hint("restart the backup agent to archive that cluster in its own folder"),
            ),
            Some(ErrorCode::Unauthenticated) => Fault::Fatal(failure),
            _ => Fault::Cluster(failure),
        }
    }
}

impl From<objects::Error> for Fault {
    fn from(error: objects::Error) -> Fault {
        let may_pass = error.is_transient() || matches!(error, objects::Error::NotFound { .. });
        let failure = store_failure(error);
        if may_pass { Fault::Store(failure) } else { Fault::Rejected(failure) }
    }
}
