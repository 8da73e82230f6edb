//! Writes to stdout on another thread, so that a full pipe blocks neither the client's connections
//! nor the handling of signals.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::outcome::Failure;
use crate::output::Output;
use crate::timing::CLEANUP_TIMEOUT;

/// `PIPE_BUF`: a pipe accepts a write of up to this size whole or not at all.
const ATOMIC_BYTES_MAX: usize = 4096;

type Written = oneshot::Sender<Result<bool, Failure>>;

/// An asynchronous [`Output`]. Writes happen in order, even if their futures are dropped.
pub(crate) struct Printer {
    writes: mpsc::Sender<(Vec<u8>, Written)>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    written: AtomicU64,
    is_stopped: AtomicBool,
}

impl Printer {
    pub(crate) fn stdout() -> Printer {
        Printer::spawn(usize::MAX)
    }

    /// Creates a printer whose count of [written](Printer::written) bytes is exact while the pipe
    /// is full. If the process is killed, no line of up to 4 KiB is left incomplete in the pipe.
    pub(crate) fn in_atomic_writes() -> Printer {
        Printer::spawn(ATOMIC_BYTES_MAX)
    }

    /// Starts to write and flush `bytes`. The result is `false` once the reader has closed the
    /// pipe.
    pub(crate) fn write(
        &self,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<bool, Failure>> + use<> {
        let (written, result) = oneshot::channel();
        self.writes.send((bytes, written)).expect("the thread runs as long as the printer exists");
        async { result.await.expect("the thread answers every write") }
    }

    /// Writes the last output of a command that has failed, unless the reader stalls.
    pub(crate) async fn finish(&self, bytes: Vec<u8>) {
        // The command reports its own failure, which is more important than a failed write.
        timeout(CLEANUP_TIMEOUT, self.write(bytes)).await.ok();
    }

    /// Returns the number of bytes whose writes have completed.
    pub(crate) fn written(&self) -> u64 {
        self.shared.written.load(Ordering::SeqCst)
    }

    /// Discards the output that is not being written yet, except for the rest of a line.
    pub(crate) fn stop(&self) {
        self.shared.is_stopped.store(true, Ordering::SeqCst);
    }

    fn spawn(chunk_bytes_max: usize) -> Printer {
        let (writes, queue) = mpsc::channel::<(Vec<u8>, Written)>();
        let shared = Arc::new(Shared::default());
        let printer = Printer { writes, shared: Arc::clone(&shared) };
        std::thread::spawn(move || {
            let mut output = Output::stdout();
            for (bytes, written) in queue {
                // The command may have stopped waiting for the result.
                written.send(shared.write(&mut output, &bytes, chunk_bytes_max)).ok();
            }
        });
        printer
    }
}

impl Shared {
    fn write(
        &self,
        output: &mut Output,
        mut bytes: &[u8],
        chunk_bytes_max: usize,
    ) -> Result<bool, Failure> {
        let mut is_within_line = false;
        while !bytes.is_empty() && (is_within_line || !self.is_stopped.load(Ordering::SeqCst)) {
            let most = &bytes[..bytes.len().min(chunk_bytes_max)];
            let ending = most.iter().rposition(|byte| *byte == b'\n');
            let (chunk, rest) = bytes.split_at(ending.map_or(most.len(), |ending| ending + 1));
            if !output.write(chunk)? {
                return Ok(false);
            }
            self.written.fetch_add(chunk.len() as u64, Ordering::SeqCst);
            (bytes, is_within_line) = (rest, ending.is_none());
        }
        Ok(true)
    }
}
