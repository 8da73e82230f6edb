//! The queue of change files that wait for their upload.
//!
//! A file that finds the queue empty stays in memory, so the disk is unused while the store keeps
//! up. Later files go to a ring buffer in a temporary file. That file has no name, and its key is
//! never stored, so the spool ends with the process. The cluster retains its history until the
//! upload, and the next agent reads it again. If the cluster is gone, the spool is the only copy,
//! so the agent empties it before it exits.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use objects::{Decryptor, Encryptor, Keys};

use crate::catalog::ChangeFile;

/// A complete change file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Sealed {
    pub(super) file: ChangeFile,
    /// A time before which the cluster made no change after the file's last revision.
    pub(super) current_ms: u64,
    pub(super) contents: Bytes,
}

/// A bounded first-in, first-out queue of change files.
pub(super) struct Spool {
    /// The oldest file, if it is in memory.
    front: Option<Sealed>,
    spilled: VecDeque<Spilled>,
    ring: File,
    keys: Keys,
    bytes_max: u64,
    /// The spilled files occupy `start..end`, modulo `bytes_max`.
    start: u64,
    end: u64,
}

struct Spilled {
    file: ChangeFile,
    current_ms: u64,
    stored_bytes: usize,
}

impl Spool {
    /// Creates a spool that uses at most `bytes_max` bytes in `dir`.
    pub(super) fn create(dir: &Path, bytes_max: u64) -> io::Result<Spool> {
        let (ring, keys) = (tempfile::tempfile_in(dir)?, Keys::ephemeral());
        Ok(Spool { front: None, spilled: VecDeque::new(), ring, keys, bytes_max, start: 0, end: 0 })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.front.is_none() && self.spilled.is_empty()
    }

    /// The first revision of the oldest file.
    pub(super) fn first_revision(&self) -> Option<u64> {
        let front = self.front.as_ref().map(|front| front.file);
        front.or(self.spilled.front().map(|spilled| spilled.file)).map(|file| file.first)
    }

    /// The size of the waiting files, in memory and on disk.
    pub(super) fn bytes(&self) -> u64 {
        self.front.as_ref().map_or(0, |front| front.file.bytes) + self.end - self.start
    }

    /// Appends a file. Returns `false` if there is no room. An empty spool accepts any file.
    pub(super) fn push(&mut self, sealed: &Sealed) -> io::Result<bool> {
        if self.is_empty() {
            self.front = Some(sealed.clone());
            return Ok(true);
        }
        let room = self.bytes_max - (self.end - self.start);
        if sealed.contents.len() as u64 > room {
            return Ok(false);
        }
        let mut stored = Encryptor::new(Vec::new(), Some(&self.keys), "")?;
        stored.write_all(&sealed.contents)?;
        let stored = stored.finish()?;
        if stored.len() as u64 > room {
            return Ok(false);
        }
        let (offset, until_wrap) = self.locate(self.end, stored.len());
        self.ring.write_all_at(&stored[..until_wrap], offset)?;
        self.ring.write_all_at(&stored[until_wrap..], 0)?;
        self.end += stored.len() as u64;
        let Sealed { file, current_ms, .. } = *sealed;
        self.spilled.push_back(Spilled { file, current_ms, stored_bytes: stored.len() });
        Ok(true)
    }

    /// Returns the oldest file. If that file cannot be read back, it is dropped with an error.
    pub(super) fn front(&mut self) -> io::Result<Option<Sealed>> {
        if self.front.is_none()
            && let Some(Spilled { file, current_ms, stored_bytes }) = self.spilled.pop_front()
        {
            let contents = self.read(stored_bytes).map_err(|error| {
                let ChangeFile { first, last, .. } = file;
                let lost = format!("the changes of revisions {first} to {last} are lost: {error}");
                io::Error::new(error.kind(), lost)
            });
            self.start += stored_bytes as u64;
            self.front = Some(Sealed { file, current_ms, contents: contents?.into() });
            if self.spilled.is_empty() {
                (self.start, self.end) = (0, 0);
                self.ring.set_len(0)?;
            }
        }
        Ok(self.front.clone())
    }

    /// Removes the file that [`Spool::front`] returned.
    pub(super) fn pop(&mut self) {
        self.front = None;
    }

    fn read(&self, stored_bytes: usize) -> io::Result<Vec<u8>> {
        let (mut stored, mut contents) = (vec![0; stored_bytes], Vec::with_capacity(stored_bytes));
        let (offset, until_wrap) = self.locate(self.start, stored_bytes);
        self.ring.read_exact_at(&mut stored[..until_wrap], offset)?;
        self.ring.read_exact_at(&mut stored[until_wrap..], 0)?;
        Decryptor::new(&stored[..], Some(&self.keys), None)?.read_to_end(&mut contents)?;
        Ok(contents)
    }

    /// Returns the file offset of `position`, and how many of `bytes` bytes precede the ring's end.
    fn locate(&self, position: u64, bytes: usize) -> (u64, usize) {
        let offset = position % self.bytes_max;
        (offset, usize::try_from(self.bytes_max - offset).map_or(bytes, |left| left.min(bytes)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES_MAX: u64 = 2_000;

    fn sealed(revision: u64, contents: Vec<u8>) -> Sealed {
        let bytes = contents.len() as u64;
        let file = ChangeFile { first: revision, last: revision, time_ms: 0, bytes };
        Sealed { file, current_ms: revision, contents: contents.into() }
    }

    proptest! {
        #[test]
        fn files_leave_in_order_and_the_disk_stays_within_the_limit(
            steps in proptest::collection::vec(proptest::option::of(0..900_usize), 0..80),
        ) {
            let mut spool = Spool::create(&std::env::temp_dir(), BYTES_MAX).unwrap();
            let mut expected = VecDeque::new();
            for (revision, step) in (0_u8..).zip(steps) {
                if let Some(bytes) = step {
                    let sealed = sealed(revision.into(), vec![revision; bytes]);
                    if spool.push(&sealed).unwrap() {
                        expected.push_back(sealed);
                    } else {
                        assert!(spool.bytes() + bytes as u64 > BYTES_MAX - 200);
                    }
                } else {
                    assert_eq!(spool.front().unwrap(), expected.pop_front());
                    spool.pop();
                }
                assert!(spool.ring.metadata().unwrap().len() <= BYTES_MAX);
                assert_eq!(spool.is_empty(), expected.is_empty());
            }
        }
    }

    #[test]
    fn spilled_file_is_encrypted_and_is_dropped_if_corrupt() {
        let mut spool = Spool::create(&std::env::temp_dir(), BYTES_MAX).unwrap();
        for revision in 1..=3 {
            assert!(spool.push(&sealed(revision, b"secret".to_vec())).unwrap());
        }
        let mut stored = Vec::new();
        (&spool.ring).read_to_end(&mut stored).unwrap();
        assert!(!stored.is_empty() && !stored.windows(6).any(|bytes| bytes == b"secret"));
        let middle = stored.len() / 2 - 1;
        spool.ring.write_all_at(&[!stored[middle]], middle as u64).unwrap();
        spool.pop();
        assert!(spool.front().unwrap_err().to_string().contains("revisions 2 to 2 are lost"));
        assert_eq!(spool.front().unwrap().unwrap().file.last, 3);
    }
}
