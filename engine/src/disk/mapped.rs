//! Reads files through a sliding memory-mapped window. Only for files that are not being written.
//!
//! A window is locked into memory before it is accessed, so a bad sector makes `mlock` fail instead
//! of killing the process with SIGBUS. A window that cannot be locked is read with system calls
//! instead.

#![expect(unsafe_code, reason = "memory-mapping a file is unsafe")]

use std::io;
use std::os::fd::OwnedFd;

use memmap2::{Mmap, MmapOptions};
use rustix::io::Errno;

use super::FileId;

/// The size of the memory-mapped window, below the usual 8 MiB limit on locked memory.
const WINDOW_BYTES: u64 = 4 << 20;

/// A file opened read-only.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) id: FileId,
    pub(super) fd: OwnedFd,
    pub(super) bytes: u64,
}

/// The file range that is currently memory-mapped. All files share this one window.
#[derive(Default, Debug)]
pub(super) struct MappedWindow {
    /// The file and byte offset at which the window starts.
    position: Option<(FileId, u64)>,
    /// The mapped range, or `None` if mapping failed. The failure is cached so that reads near a
    /// bad sector do not each retry the mapping.
    map: Option<Mmap>,
}

impl MappedWindow {
    /// Fills `buf` from `offset`, stopping at the end of the file. Returns the number of bytes
    /// read.
    pub(super) fn read(
        &mut self,
        file: &OpenFile,
        offset: u64,
        buf: &mut [u8],
    ) -> io::Result<usize> {
        let mut read = 0;
        while read < buf.len() {
            let (offset, rest) = (offset + read as u64, &mut buf[read..]);
            let count = match self.mapped_bytes(file, offset) {
                Some(bytes) => {
                    let count = bytes.len().min(rest.len());
                    rest[..count].copy_from_slice(&bytes[..count]);
                    count
                }
                None => read_with_syscalls(&file.fd, offset, rest)?,
            };
            if count == 0 {
                break;
            }
            read += count;
        }
        Ok(read)
    }

    /// Returns the mapped bytes from `offset` to the end of its window, or `None` if mapping fails.
    fn mapped_bytes(&mut self, file: &OpenFile, offset: u64) -> Option<&[u8]> {
        let start = offset / WINDOW_BYTES * WINDOW_BYTES;
        if self.position != Some((file.id, start)) {
            // Unmap the old window first: two windows could exceed the limit on locked memory.
            self.map = None;
            self.map = map(file, start);
            self.position = Some((file.id, start));
        }
        let at = usize::try_from(offset - start).ok()?;
        self.map.as_ref()?.get(at..)
    }
}

fn map(file: &OpenFile, start: u64) -> Option<Mmap> {
    let bytes = file.bytes.checked_sub(start)?.min(WINDOW_BYTES);
    let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes > 0)?;
    let mut options = MmapOptions::new();
    options.offset(start).len(bytes);
    // SAFETY: the mapping is read-only, and exists only while no node has the directory open. If
    // another process modifies the file anyway, the checksums report the changed bytes as
    // corruption.
    let map = unsafe { options.map(&file.fd) }.ok()?;
    map.lock().ok()?;
    Some(map)
}

/// Like [`MappedWindow::read`], without a memory map.
pub(super) fn read_with_syscalls(fd: &OwnedFd, start: u64, buf: &mut [u8]) -> io::Result<usize> {
    let mut read = 0;
    while read < buf.len() {
        let offset = start + read as u64;
        match rustix::io::pread(fd, &mut buf[read..], offset) {
            Err(Errno::INTR) => {}
            Err(errno) => {
                let source = io::Error::from(errno);
                let what = format!("at byte {offset}: {source}");
                return Err(io::Error::new(source.kind(), what));
            }
            Ok(0) => break,
            Ok(count) => read += count,
        }
    }
    Ok(read)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_of(content: &[u8]) -> OpenFile {
        let mut file = tempfile::tempfile().unwrap();
        std::io::Write::write_all(&mut file, content).unwrap();
        OpenFile { id: FileId(1), fd: OwnedFd::from(file), bytes: content.len() as u64 }
    }

    #[test]
    fn read_spans_windows_and_stops_at_end_of_file() {
        let bytes: Vec<u8> =
            (0_u32..).flat_map(u32::to_le_bytes).take((4 << 20) + 10_000).collect();
        let (file, mut window) = (file_of(&bytes), MappedWindow::default());
        for (offset, length) in [(0, 100), ((4 << 20) - 5_000, 10_000), ((4 << 20) + 9_000, 4_096)]
        {
            let mut buf = vec![0; length];
            let read = window.read(&file, offset as u64, &mut buf).unwrap();
            assert_eq!(read, length.min(bytes.len() - offset));
            assert_eq!(buf[..read], bytes[offset..offset + read]);
        }
        assert_eq!(window.read(&file, bytes.len() as u64, &mut [0; 10]).unwrap(), 0);
    }

    #[test]
    fn window_is_remapped_for_each_file() {
        let (mut window, mut buf) = (MappedWindow::default(), [0; 3]);
        let [first, second] = [file_of(b"one"), file_of(b"two")];
        let second = OpenFile { id: FileId(2), ..second };
        for (file, content) in [(&first, b"one"), (&second, b"two"), (&first, b"one")] {
            assert_eq!(window.read(file, 0, &mut buf).unwrap(), 3);
            assert_eq!(&buf, content);
        }
    }

    /// The test declares the file's size as 0, so that memory mapping fails and the read uses
    /// `pread`.
    #[test]
    fn read_falls_back_when_mapping_fails() {
        let file = OpenFile { bytes: 0, ..file_of(&[7; 5_000]) };
        let mut buf = [0; 6_000];
        assert_eq!(MappedWindow::default().read(&file, 0, &mut buf).unwrap(), 5_000);
        assert_eq!(buf[..5_000], [7; 5_000]);
    }
}
