//! Finds out which parts of a sparse file have blocks.

use std::os::fd::AsFd;

use rustix::fs::{SeekFrom, fstat, seek};
use rustix::io::Errno;

use super::file_system::has_all_blocks;
use crate::format::BLOCK_BYTES;

/// What the file system reports about the blocks of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    /// Whether the file has blocks for its whole size.
    pub has_all_blocks: bool,
    /// A multiple of 4,096 from which the file holds only zeros. A file system that does not track
    /// holes reports the end of the file.
    pub written_end: u64,
}

impl Layout {
    pub(super) fn of(file: impl AsFd) -> Option<Layout> {
        let mut end = 0;
        loop {
            match seek(&file, SeekFrom::Data(end)) {
                Ok(data) => end = seek(&file, SeekFrom::Hole(data)).ok().filter(|it| *it > end)?,
                Err(Errno::NXIO) => break,
                Err(_) => return None,
            }
        }
        let has_all_blocks = has_all_blocks(&fstat(&file).ok()?);
        Some(Layout { has_all_blocks, written_end: end.next_multiple_of(BLOCK_BYTES as u64) })
    }
}
