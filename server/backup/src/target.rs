//! The destination of a backup: a file that appears atomically once it is complete, or a stream.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use ctl::outcome::Failure;
use tempfile::{Builder, NamedTempFile};

/// File name prefix of a backup that is still being written.
const TEMPORARY_PREFIX: &str = ".holdfast-backup-";

/// An open destination. Dropping it without [`Target::commit`] removes an incomplete file.
pub struct Target {
    to: Destination,
    /// The name of the destination in error messages.
    name: String,
}

enum Destination {
    /// Stdout, a device or a named pipe.
    Stream(File),
    /// A temporary file that is renamed to `path` once the backup is complete. If `replaces` is
    /// true, the rename may overwrite an existing file.
    File { temporary: NamedTempFile, path: PathBuf, replaces: bool },
}

impl Target {
    /// Opens the destination at `path`, or stdout if `path` is `-`. An existing file is an error
    /// unless `force` is set.
    pub fn open(path: &Path, force: bool) -> Result<Target, Failure> {
        if path == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err(Failure::usage("refusing to write a binary backup to a terminal")
                    .hint("pass a file name, or use a pipe: `holdfast backup save - | …`"));
            }
            let name = "stdout".to_owned();
            let stdout = io::stdout().as_fd().try_clone_to_owned();
            return match stdout {
                Ok(stdout) => Ok(Target { to: Destination::Stream(File::from(stdout)), name }),
                Err(error) => Err(cannot_write(&name, &error)),
            };
        }
        let name = path.display().to_string();
        let to = match fs::metadata(path) {
            Ok(found) if found.is_file() && !force => {
                return Err(Failure::failed(format!("{name} already exists"))
                    .hint("--force replaces it once the new backup is complete"));
            }
            // Resolve symlinks, so that the rename replaces the target and keeps the link.
            Ok(found) if found.is_file() => fs::canonicalize(path).and_then(|path| new(path, true)),
            Ok(_) => File::options().write(true).open(path).map(Destination::Stream),
            Err(error) if error.kind() == ErrorKind::NotFound => new(path.to_owned(), false),
            Err(error) => Err(error),
        };
        let to = to.map_err(|error| cannot_write(&name, &error))?;
        Ok(Target { to, name })
    }

    /// Returns true if the destination is a file, and false for a stream. A file is written under a
    /// temporary name, and must be removed if the backup is interrupted.
    pub fn is_file(&self) -> bool {
        matches!(self.to, Destination::File { .. })
    }

    /// Returns a function for `map_err` that converts a write error to a `Failure`. The message
    /// names this destination.
    pub fn failure(&self) -> impl Fn(io::Error) -> Failure + use<> {
        let name = self.name.clone();
        move |error| cannot_write(&name, &error)
    }

    /// Syncs the backup and, for a file, renames it into place.
    pub fn commit(self) -> Result<(), Failure> {
        let name = self.name;
        let committed = match self.to {
            Destination::Stream(stream) => match stream.sync_all() {
                // Pipes and devices cannot be synced.
                Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
                synced => synced,
            },
            Destination::File { temporary, path, replaces } => rename(temporary, &path, replaces),
        };
        committed.map_err(|error| cannot_write(&name, &error))
    }
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.to {
            Destination::Stream(stream) => stream.write(bytes),
            Destination::File { temporary, .. } => temporary.as_file_mut().write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        // There is nothing to flush, because `write` does not buffer.
        Ok(())
    }
}

fn new(path: PathBuf, replaces: bool) -> io::Result<Destination> {
    let temporary = Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(directory(&path))?;
    Ok(Destination::File { temporary, path, replaces })
}

/// Syncs the file, renames it, and syncs the directory to make the rename durable.
fn rename(temporary: NamedTempFile, path: &Path, replaces: bool) -> io::Result<()> {
    temporary.as_file().sync_all()?;
    if replaces {
        temporary.persist(path)?;
    } else {
        temporary.persist_noclobber(path)?;
    }
    File::open(directory(path))?.sync_all()
}

fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn cannot_write(name: &str, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write the backup to {name}: {error}"))
}
