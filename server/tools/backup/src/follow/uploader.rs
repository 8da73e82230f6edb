//! The worker that moves change files from the spool to the store, in order. Notes go first, so
//! that no listing shows a file without its clock offset or its gaps.

use std::io::{self, Write};
use std::sync::Arc;

use objects::{Error, Store};

use super::shared::Shared;
use super::spool::Sealed;
use super::worker::{Fault, Step, Worker};
use crate::catalog::Object;
use crate::format::BackupError;
use crate::format::changes::{ChangeError, ChangeReader};

/// See the [module documentation](self). It also runs in a spare, whose spool may hold the only
/// copy of some changes.
pub(super) struct Uploader(pub(super) Arc<Shared>);

impl Worker for Uploader {
    fn step(&mut self, now_ms: u64) -> Result<Step, Fault> {
        let Shared { cluster, store, state, spool, .. } = &*self.0;
        let front = spool.lock().front().map_err(|error| self.0.disk_fault(&error))?;
        let note = state.lock().notes.front().copied();
        if let Some(note) = note {
            store.put(&note.name(*cluster), &[])?;
            state.lock().notes.pop_front();
            return Ok(Step::Busy);
        }
        let Some(Sealed { file, current_ms, contents }) = front else { return Ok(Step::Idle) };
        put(store, &file.name(*cluster), &contents)?;

        let mut spool = spool.lock();
        spool.pop();
        let mut state = state.lock();
        state.counters.spool_bytes = spool.bytes();
        state.add(Object::Changes(file), now_ms);
        state.confirm(file.last, current_ms);
        Ok(Step::Busy)
    }
}

/// Creates a change file. A valid file of the same name is as good: another agent has recorded
/// the same revisions, and saw the leases and the fencing token at another time.
fn put(store: &Store, name: &str, contents: &[u8]) -> Result<(), Error> {
    let checked = match store.put(name, contents) {
        Err(Error::Conflict { .. }) => is_valid(store, name),
        put => put.map(|()| true),
    };
    match checked {
        Ok(true) => return Ok(()),
        Err(error) if !error.is_damage() => return Err(error),
        Ok(false) | Err(_) => tracing::warn!("replacing the corrupt object {}", store.url(name)),
    }
    let mut upload = store.upload(name)?;
    upload.write_all(contents).map_err(|error| Error::from_io(&store.url(name), error))?;
    upload.commit()
}

fn is_valid(store: &Store, name: &str) -> Result<bool, Error> {
    let read_all = |from| -> Result<(), ChangeError> {
        let mut reader = ChangeReader::open(from)?;
        while reader.next()?.is_some() {}
        Ok(())
    };
    let cannot_read = |error: io::Error| Error::from_io(&store.url(name), error);
    match read_all(store.get(name)?) {
        Err(ChangeError::Invalid(BackupError::Read(error))) => Err(cannot_read(error)),
        read => Ok(read.is_ok()),
    }
}
