//! Reads the lines of one open file, and notices when its content is replaced.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::rc::Rc;
use std::time::Duration;

use crc32fast::Hasher;

use super::bookmark::{Mark, Place, WINDOW_BYTES};
use super::files::{Entry, cannot_read, modified};
use crate::lines::{Encoding, Limit, Line, START_BYTES, Splitter};
use crate::outcome::Failure;

/// The size of one read.
const CHUNK_BYTES: u64 = 256 << 10;

/// A file that is being read.
pub(super) struct Reader {
    file: Rc<File>,
    name: String,
    limit: Limit,
    /// The end of the last line that was returned.
    place: Place,
    /// The end of the bytes that were read, which is behind `place` within an unfinished line.
    offset: u64,
    /// Up to [`WINDOW_BYTES`] before `offset`, and the checksum of all bytes before it.
    window: Vec<u8>,
    checksum: Hasher,
    /// It is created once the file has enough bytes to show its encoding.
    splitter: Option<Splitter>,
}

/// The result of [`Reader::read`].
pub(super) enum Read {
    /// New bytes, and the lines that they complete.
    Lines(Vec<(Line, Place)>),
    End,
    /// The file was truncated or overwritten.
    Replaced,
}

impl Reader {
    pub(super) fn at_start(entry: &Entry, limit: Limit) -> Result<Reader, Failure> {
        let (head, mark) = Default::default();
        Reader::at(
            entry,
            Place { file: 0, modified: entry.modified, checksum: 0, head, mark },
            limit,
        )
    }

    /// Continues at `place`, which may be from a file of which this one is a copy.
    pub(super) fn at(entry: &Entry, place: Place, limit: Limit) -> Result<Reader, Failure> {
        let (file, offset) = (entry.open()?, place.mark.offset);
        let window = window_before(&file, offset).map_err(|it| cannot_read(&entry.name(), &it))?;
        Ok(Reader {
            file,
            name: entry.name(),
            limit,
            place: Place { file: entry.id, ..place },
            offset,
            // A window that has changed since the caller's check makes the first read fail.
            window: window.filter(|it| Mark::after(it, offset) == place.mark).unwrap_or_default(),
            checksum: Hasher::new_with_initial(place.checksum),
            splitter: None,
        })
    }

    pub(super) fn place(&self) -> Place {
        self.place
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn modified(&self) -> Result<Duration, Failure> {
        self.file.metadata().map(|it| modified(&it)).map_err(|it| cannot_read(&self.name, &it))
    }

    /// Returns whether the file still has a name in any directory.
    pub(super) fn has_name(&self) -> Result<bool, Failure> {
        self.file.metadata().map(|it| it.nlink() > 0).map_err(|it| cannot_read(&self.name, &it))
    }

    pub(super) fn read(&mut self) -> Result<Read, Failure> {
        let failed = |error| cannot_read(&self.name, &error);
        let metadata = self.file.metadata().map_err(failed)?;
        let Some(unread) = metadata.len().checked_sub(self.offset) else {
            return Ok(Read::Replaced);
        };
        let chunk = bytes_at(&self.file, self.offset, unread.min(CHUNK_BYTES)).map_err(failed)?;
        // The window is checked after the read, so the chunk continues the same content.
        let window = window_before(&self.file, self.offset).map_err(failed)?;
        let (Some(chunk), true) = (chunk, window.as_ref() == Some(&self.window)) else {
            return Ok(Read::Replaced);
        };
        if chunk.is_empty() {
            return Ok(Read::End);
        }
        if self.offset == 0 && chunk.len() < START_BYTES && !chunk.contains(&b'\n') {
            return Ok(Read::End);
        }
        self.split(&chunk, modified(&metadata)).map(Read::Lines)
    }

    /// Returns the last line of a file that is complete, if that line has no ending.
    pub(super) fn finish(&mut self) -> Result<Vec<(Line, Place)>, Failure> {
        if self.offset == 0 {
            let lines = self.split(&self.start()?, self.modified()?)?;
            if !lines.is_empty() {
                return Ok(lines);
            }
        }
        // A copy is emptied, so that the next call meets an error again.
        let Some(mut splitter) = self.splitter.clone().filter(|it| !it.is_empty()) else {
            return Ok(Vec::new());
        };
        let line = splitter.take(|| format!("the last line of {}", self.name))?;
        self.splitter = Some(splitter);
        self.place = self.place_after(&self.window, self.offset, self.modified()?)?;
        // A byte order mark alone is no line.
        Ok(Vec::from_iter((!line.value.is_empty()).then_some((line, self.place))))
    }

    /// Returns the lines that `chunk` completes. A line that is an error ends the result, or fails
    /// the call if it is the first.
    fn split(&mut self, chunk: &[u8], modified: Duration) -> Result<Vec<(Line, Place)>, Failure> {
        let mut splitter = match self.splitter.take() {
            Some(splitter) => splitter,
            None if self.offset == 0 => Splitter::new(Encoding::of(chunk, &self.name)?, self.limit),
            None => Splitter::new(Encoding::of(&self.start()?, &self.name)?, self.limit),
        };
        let (bytes, mut lines) = ([&self.window, chunk].concat(), Vec::new());
        let mut end = self.window.len();
        while end < bytes.len() {
            let rest = &bytes[end..];
            // After a truncation, a writer without `O_APPEND` leaves a hole before its next line.
            let is_in_hole = self.place.mark.offset == 0 && splitter.is_empty();
            let zeros = rest.iter().take_while(|byte| is_in_hole && **byte == 0).count();
            let is_hole = zeros >= START_BYTES || (zeros > 0 && self.offset > 0);
            let count = if is_hole { zeros } else { splitter.push(rest) };
            self.checksum.update(&rest[..count]);
            (end, self.offset) = (end + count, self.offset + count as u64);
            if !splitter.is_ready() {
                continue;
            }
            let start = self.place.mark.offset;
            match splitter.take(|| format!("the line at byte {start} of {}", self.name)) {
                Ok(line) => {
                    self.place = self.place_after(&bytes[..end], self.offset, modified)?;
                    lines.push((line, self.place));
                }
                Err(failure) if lines.is_empty() => return Err(failure),
                Err(_) => {
                    // Go back to the line's start, so that the next read meets the error again.
                    (end, self.offset) = (end - count, start);
                    self.checksum = Hasher::new_with_initial(self.place.checksum);
                    break;
                }
            }
        }
        self.window = bytes[end.saturating_sub(WINDOW_BYTES)..end].to_vec();
        self.splitter = Some(splitter);
        Ok(lines)
    }

    /// Returns the place at `offset`, before which the file has the bytes `before`.
    fn place_after(
        &self,
        before: &[u8],
        offset: u64,
        modified: Duration,
    ) -> Result<Place, Failure> {
        let mut head = self.place.head;
        if head.offset == 0 {
            let mut start = self.start()?;
            start.truncate(u8::try_from(offset).unwrap_or(u8::MAX).into());
            head = Mark::after(&start, start.len() as u64);
        }
        let (checksum, mark) = (self.checksum.clone().finalize(), Mark::after(before, offset));
        Ok(Place { file: self.place.file, modified, checksum, head, mark })
    }

    /// Returns the first bytes of the file.
    fn start(&self) -> Result<Vec<u8>, Failure> {
        let mut start = vec![0; WINDOW_BYTES];
        let count = self.file.read_at(&mut start, 0).map_err(|it| cannot_read(&self.name, &it))?;
        start.truncate(count);
        Ok(start)
    }
}

/// Returns the mark that a file has at `offset`, or `None` if the file is shorter.
pub(super) fn mark_at(entry: &Entry, offset: u64) -> Result<Option<Mark>, Failure> {
    if entry.bytes < offset {
        return Ok(None);
    }
    let window = window_before(&*entry.open()?, offset);
    Ok(window.map_err(|it| cannot_read(&entry.name(), &it))?.map(|it| Mark::after(&it, offset)))
}

/// Returns the checksum and the size, modulo 2^32, of the content of a gzip file.
pub(super) fn gzip_trailer(entry: &Entry) -> Option<(u32, u32)> {
    entry.path.extension().filter(|extension| *extension == "gz")?;
    // A file that cannot be read proves nothing, like one in another format.
    let trailer = bytes_at(&*entry.open().ok()?, entry.bytes.checked_sub(8)?, 8).ok()??;
    let ([checksum, size], []) = trailer.as_chunks() else { return None };
    Some((u32::from_le_bytes(*checksum), u32::from_le_bytes(*size)))
}

fn window_before(file: &File, offset: u64) -> io::Result<Option<Vec<u8>>> {
    let count = offset.min(WINDOW_BYTES as u64);
    bytes_at(file, offset - count, count)
}

/// Returns `None` if the file is too short.
fn bytes_at(file: &File, offset: u64, count: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; usize::try_from(count).expect("a chunk fits into memory")];
    match file.read_exact_at(&mut bytes, offset) {
        Ok(()) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}
