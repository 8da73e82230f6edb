//! Records a history: writes each operation to a file when it completes.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use checker::history::{Op, Outcome, Record, Reply};
use parking_lot::Mutex;

use crate::error::{Error, Failure};

/// The history file, shared by all workers.
#[derive(Debug)]
pub struct HistoryFile {
    path: PathBuf,
    out: Mutex<io::Result<BufWriter<File>>>,
}

impl HistoryFile {
    /// Creates or truncates the history file.
    pub fn create(path: &Path) -> Result<HistoryFile, Error> {
        let file = File::create(path).map_err(Error::file(path))?;
        Ok(HistoryFile { path: path.to_owned(), out: Mutex::new(Ok(BufWriter::new(file))) })
    }

    /// Writes one record. The first error is stored and returned by [`HistoryFile::finish`].
    fn write(&self, record: &Record) {
        let mut out = self.out.lock();
        let result = match &mut *out {
            Ok(out) => record.write_line(out),
            Err(_) => return,
        };
        if let Err(error) = result {
            *out = Err(error);
        }
    }

    /// Flushes the file. Returns the first error of any write.
    pub fn finish(&self) -> Result<(), Error> {
        let mut out = self.out.lock();
        let result = match &mut *out {
            Ok(out) => out.flush(),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        result.map_err(Error::file(&self.path))
    }
}

/// Records one worker's operations in the history. A worker can have several requests in flight,
/// one per request slot. Each slot appears in the history as a separate client.
#[derive(Debug, Clone)]
pub struct Recorder {
    file: Arc<HistoryFile>,
    first_client: u64,
    sequences: Vec<u64>,
}

/// An operation that a client has started. The operation is written to the history once it
/// completes.
#[derive(Debug, Clone)]
pub struct Invocation {
    client: u64,
    seq: u64,
    key: String,
    /// The operation and its arguments.
    pub op: Op,
}

/// The result and timing of an operation.
#[derive(Debug)]
pub struct Completion {
    /// The reply, or the reason for the failure.
    pub reply: Result<Reply, Failure>,
    /// The revision in the response, if any.
    pub revision: Option<u64>,
    /// The ID of the node that received the request.
    pub node: u64,
    /// The time at which the request was sent, in nanoseconds.
    pub call_ns: u64,
    /// The time at which the request completed, in nanoseconds.
    pub return_ns: u64,
}

impl Recorder {
    /// Creates the recorder for worker number `worker`. The worker appears in the history as
    /// `inflight` clients, one per concurrent request.
    pub fn new(file: Arc<HistoryFile>, worker: u32, inflight: u32) -> Recorder {
        let first_client = u64::from(worker) * u64::from(inflight);
        Recorder { file, first_client, sequences: vec![0; inflight as usize] }
    }

    /// Begins the history record of an operation on `key`. `slot` selects one of this worker's
    /// clients. `op` builds the operation from that client's ID and next sequence number.
    pub fn invoke(&mut self, slot: u32, key: &[u8], op: impl FnOnce(u64, u64) -> Op) -> Invocation {
        let client = self.first_client + u64::from(slot);
        let seq = &mut self.sequences[slot as usize];
        *seq += 1;
        Invocation {
            client,
            seq: *seq,
            key: String::from_utf8_lossy(key).into_owned(),
            op: op(client, *seq),
        }
    }

    /// Writes a completed operation to the history.
    pub fn complete(&self, invocation: Invocation, completion: Completion) {
        let Completion { reply, revision, node, call_ns, return_ns } = completion;
        let (outcome, error) = match reply {
            Ok(reply) => (Outcome::Ok { return_ns, reply }, None),
            Err(failure) => {
                let outcome = if failure.is_unknown {
                    Outcome::Unknown
                } else {
                    Outcome::Fail { return_ns: Some(return_ns) }
                };
                (outcome, Some(format!("{}: {}", failure.code, failure.message)))
            }
        };
        let Invocation { client, seq, key, op } = invocation;
        let node = Some(node);
        self.file.write(&Record { client, seq, key, op, call_ns, outcome, revision, node, error });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completion(reply: Result<Reply, Failure>) -> Completion {
        Completion { reply, revision: Some(4), node: 2, call_ns: 10, return_ns: 20 }
    }

    #[test]
    fn history_round_trips_with_one_client_per_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run.jsonl");
        let file = Arc::new(HistoryFile::create(&path).unwrap());
        let mut recorder = Recorder::new(Arc::clone(&file), 3, 4);
        let first =
            recorder.invoke(1, b"k", |client, seq| Op::Put { value: format!("{client}-{seq}") });
        let second = recorder.invoke(1, b"k", |_, _| Op::Get);
        recorder.complete(second, completion(Ok(Reply::Get { value: None })));
        recorder.complete(first, completion(Err(Failure::lost("disconnected", "gone"))));
        file.finish().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let records = checker::history::read(text.as_bytes()).unwrap();
        assert_eq!((records[0].client, records[0].seq, records[0].node), (13, 2, Some(2)));
        assert_eq!(records[1].op, Op::Put { value: "13-1".to_owned() });
        assert_eq!(records[1].outcome, Outcome::Unknown);
        assert_eq!(records[1].error.as_deref(), Some("disconnected: gone"));
    }
}
