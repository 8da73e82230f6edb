//! Writes to stdout on another thread, so that a full pipe blocks neither the client's connections
//! nor the handling of signals.

use std::sync::mpsc;

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::outcome::Failure;
use crate::output::Output;
use crate::timing::CLEANUP_TIMEOUT;

type Written = oneshot::Sender<Result<bool, Failure>>;

/// An asynchronous [`Output`]. Writes happen in order, even if their futures are dropped.
pub(crate) struct Printer {
    writes: mpsc::Sender<(Vec<u8>, Written)>,
}

impl Printer {
    pub(crate) fn stdout() -> Printer {
        let (writes, queue) = mpsc::channel::<(Vec<u8>, Written)>();
        std::thread::spawn(move || {
            let mut output = Output::stdout();
            for (bytes, written) in queue {
                // The command may have stopped waiting for the result.
                written.send(output.write(&bytes)).ok();
            }
        });
        Printer { writes }
    }

    /// Writes and flushes `bytes`. Returns `false` once the reader has closed the pipe.
    pub(crate) async fn write(&self, bytes: Vec<u8>) -> Result<bool, Failure> {
        let (written, result) = oneshot::channel();
        self.writes.send((bytes, written)).expect("the thread runs as long as the printer exists");
        result.await.expect("the thread answers every write")
    }

    /// Writes the last output of a command that has failed, unless the reader stalls.
    pub(crate) async fn finish(&self, bytes: Vec<u8>) {
        // The command reports its own failure, which is more important than a failed write.
        timeout(CLEANUP_TIMEOUT, self.write(bytes)).await.ok();
    }
}
