//! Reads and writes the file in which a node remembers its revocations.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use crate::files::{FileError, file_error};
use crate::revoked::{RevokedSet, format};

/// Reads the set. Only a file that does not exist counts as empty.
pub(crate) fn read(path: &Path) -> Result<RevokedSet, FileError> {
    match fs::read(path) {
        Ok(bytes) => format::decode(&bytes).map_err(|error| file_error(path, error.to_string())),
        Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => {
            Ok(RevokedSet::default())
        }
        Err(error) => Err(file_error(path, error.to_string())),
    }
}

/// Replaces the file atomically and durably, or removes it if `contents` is `None`.
pub(crate) fn write(path: &Path, contents: Option<&[u8]>) -> io::Result<()> {
    match contents {
        // An unchanged set needs no free space.
        Some(contents) if fs::read(path).is_ok_and(|old| old == contents) => {}
        Some(contents) => replace(path, contents)?,
        None => match fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            removed => removed?,
        },
    }
    File::open(path.with_file_name("."))?.sync_all()
}

#[expect(clippy::disallowed_methods, reason = "the caller syncs the directory")]
fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let mut file = File::create(&temporary)?;
    let written = file.write_all(contents).and_then(|()| file.sync_all());
    written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
        // A partial file would keep the last space of a full disk from the log.
        fs::remove_file(&temporary).ok();
    })
}
