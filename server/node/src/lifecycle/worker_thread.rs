//! The thread that runs the replica's background jobs, such as encoding a checkpoint.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use replica::{Input, Job};
use service::inbox::Inbox;

/// Starts the thread. It ends once the replica is dropped and the remaining jobs have run. Jobs
/// only compute, so a shutdown does not wait for them.
pub(super) fn start(jobs: Receiver<Job>, inbox: Arc<Inbox>) -> io::Result<()> {
    let run = move || {
        for job in jobs {
            job();
            inbox.push(Input::JobFinished);
        }
    };
    std::thread::Builder::new().name("holdfast-worker".to_owned()).spawn(run).map(drop)
}
