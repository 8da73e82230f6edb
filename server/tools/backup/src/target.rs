//! The destination of a backup: a file or an object that appears atomically once it is complete, or
//! a stream.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use ctl::connect::block_on;
use ctl::outcome::{Exit, Failure};
use ctl::signals::{EXIT_SIGNALS, Signals, catch_on_thread, exit_of};
use objects::{Encryptor, Keys, Store, Upload};
use tempfile::{Builder, NamedTempFile};

use crate::source::{Place, not_one_backup};
use crate::store::{StoreArgs, store_failure};

/// File name prefix of a backup that is still being written.
const TEMPORARY_PREFIX: &str = ".holdfast-backup-";
const FORCE_HINT: &str = "--force replaces it once the new backup is complete";

/// An open destination. Dropping it before it is committed removes an incomplete file.
pub struct Target {
    to: Encryptor<Destination>,
    is_stream: bool,
    /// The name of the destination in error messages.
    name: String,
}

enum Destination {
    /// Stdout, a device or a named pipe.
    Stream(File),
    /// A temporary file that is renamed to `path` once the backup is complete. If `replaces` is
    /// true, the rename may overwrite an existing file.
    File { temporary: NamedTempFile, path: PathBuf, replaces: bool },
    /// An object in a bucket.
    Object { upload: Box<Upload>, store: Store, replaces: bool },
}

impl Target {
    /// Opens the destination at `path`, or stdout if `path` is `-`. An existing file is an error
    /// unless `force` is set.
    pub fn open(path: &Path, force: bool) -> Result<Target, Failure> {
        Target::open_path(path, force, None)
    }

    /// Opens the destination at `place`, which is encrypted if `args` has a key file. An existing
    /// file or object is an error unless `force` is set.
    pub(crate) fn create(place: &Place, force: bool, args: &StoreArgs) -> Result<Target, Failure> {
        let keys = args.keys()?;
        match place {
            Place::File(path) => Target::open_path(path, force, keys.as_ref()),
            Place::Object(location) => {
                let (parent, name) = location.split().expect("an object has a name");
                let store = args.open_raw(&parent)?;
                if !force {
                    require_absent(&store, name)?;
                }
                let upload = Box::new(store.upload(name).map_err(store_failure)?);
                let to = Destination::Object { upload, store, replaces: force };
                Target::new(to, location.to_string(), keys.as_ref())
            }
            Place::Archive(location) => Err(match location.as_path().filter(|it| it.is_dir()) {
                Some(_) => cannot_write(&location.to_string(), &io::Error::other("Is a directory")),
                None => not_one_backup(location),
            }),
        }
    }

    fn open_path(path: &Path, force: bool, keys: Option<&Keys>) -> Result<Target, Failure> {
        if path == Path::new("-") {
            if io::stdout().is_terminal() {
                return Err(Failure::usage("refusing to write a binary backup to a terminal")
                    .hint("pass a file name, or use a pipe: `holdfast backup save - | …`"));
            }
            let name = "stdout".to_owned();
            let stdout = io::stdout().as_fd().try_clone_to_owned();
            return match stdout {
                Ok(stdout) => Target::new(Destination::Stream(File::from(stdout)), name, keys),
                Err(error) => Err(cannot_write(&name, &error)),
            };
        }
        let name = path.display().to_string();
        let to = match fs::metadata(path) {
            Ok(found) if found.is_file() && !force => {
                return Err(already_exists(&name));
            }
            // Resolve symlinks, so that the rename replaces the target and keeps the link.
            Ok(found) if found.is_file() => fs::canonicalize(path).and_then(|path| new(path, true)),
            Ok(_) => File::options().write(true).open(path).map(Destination::Stream),
            Err(error) if error.kind() == ErrorKind::NotFound => new(path.to_owned(), false),
            Err(error) => Err(error),
        };
        let to = to.map_err(|error| cannot_write(&name, &error))?;
        Target::new(to, name, keys)
    }

    fn new(to: Destination, name: String, keys: Option<&Keys>) -> Result<Target, Failure> {
        let is_stream = matches!(to, Destination::Stream(_));
        // A single backup may be copied and renamed, so it is not bound to a name.
        let to = Encryptor::new(to, keys, "").map_err(|error| cannot_write(&name, &error))?;
        Ok(Target { to, is_stream, name })
    }

    /// Returns true if the destination is a file or an object, and false for a stream. A file or an
    /// object has temporary data, which must be removed if the backup is interrupted.
    pub fn is_file(&self) -> bool {
        !self.is_stream
    }

    /// Prepares for a backup of up to `bytes`, and fails if an object cannot have that size.
    pub(crate) fn reserve(&mut self, bytes: u64) -> Result<(), Failure> {
        let Destination::Object { upload, .. } = self.to.get_mut() else { return Ok(()) };
        upload.reserve(bytes).map_err(store_failure)
    }

    /// Returns the name of the destination for messages.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns a function for `map_err` that converts a write error to a `Failure`. The message
    /// names this destination.
    pub fn failure(&self) -> impl Fn(io::Error) -> Failure + use<> {
        let name = self.name.clone();
        move |error| cannot_write(&name, &error)
    }

    /// Runs `write` in a new runtime, and commits the destination. If a signal ends the command
    /// first, removes the temporary data and breaks with the exit code.
    ///
    /// Prompt for any password before this call, so that Ctrl-C can end the prompt.
    pub fn fill<T>(
        mut self,
        write: impl AsyncFnOnce(&mut Target) -> Result<T, Failure>,
    ) -> Result<ControlFlow<Exit, T>, Failure> {
        // An upload blocks this thread, for as long as the store is slow or fails.
        let caught = Arc::new(OnceLock::new());
        if let Destination::Object { store, .. } = self.to.get_mut() {
            let (store, caught) = (store.clone(), Arc::clone(&caught));
            catch_on_thread(&EXIT_SIGNALS, move |signal| {
                caught.get_or_init(|| signal.as_raw());
                store.cancel();
            })?;
        }
        let written = block_on(async {
            // A stream needs no cleanup, and a blocked write would delay a caught signal.
            let mut signals = self.is_file().then(Signals::catch).transpose()?;
            let signal = async { Some(signals.as_mut()?.next().await) };
            tokio::select! {
                written = write(&mut self) => written.map(ControlFlow::Continue),
                Some(signal) = signal => Ok(ControlFlow::Break(exit_of(signal.as_raw()))),
            }
        });
        let committed = written.and_then(|written| {
            if written.is_continue() {
                self.commit()?;
            }
            Ok(written)
        });
        committed.or_else(|failure| {
            caught.get().map(|signal| ControlFlow::Break(exit_of(*signal))).ok_or(failure)
        })
    }

    /// Syncs the backup and, for a file or an object, makes it visible.
    pub(crate) fn commit(self) -> Result<(), Failure> {
        let name = self.name;
        let committed = self.to.finish().and_then(|to| match to {
            Destination::Stream(stream) => match stream.sync_all() {
                // Pipes and devices cannot be synced.
                Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
                synced => synced,
            },
            Destination::File { temporary, path, replaces } => rename(temporary, &path, replaces),
            Destination::Object { upload, replaces: true, .. } => Ok(upload.commit()?),
            Destination::Object { upload, replaces: false, .. } => Ok(upload.commit_new()?),
        });
        committed.map_err(|error| cannot_write(&name, &error))
    }
}

impl Write for Target {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Destination::Stream(stream) => stream.write(bytes),
            Destination::File { temporary, .. } => temporary.as_file_mut().write(bytes),
            Destination::Object { upload, .. } => upload.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        // Files are not buffered, and an object is sent in whole parts.
        Ok(())
    }
}

fn require_absent(store: &Store, name: &str) -> Result<(), Failure> {
    match store.get_unbound(name) {
        Err(objects::Error::NotFound { .. }) => Ok(()),
        Ok(_) | Err(objects::Error::Envelope { .. } | objects::Error::Archived { .. }) => {
            Err(already_exists(&store.url(name)))
        }
        Err(error) => Err(store_failure(error)),
    }
}

fn already_exists(name: &str) -> Failure {
    Failure::failed(format!("{name} already exists")).hint(FORCE_HINT)
}

fn new(path: PathBuf, replaces: bool) -> io::Result<Destination> {
    let temporary = Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(directory(&path))?;
    Ok(Destination::File { temporary, path, replaces })
}

/// Syncs the file, renames it, and syncs the directory to make the rename durable.
pub(crate) fn rename(temporary: NamedTempFile, path: &Path, replaces: bool) -> io::Result<()> {
    temporary.as_file().sync_all()?;
    if replaces {
        temporary.persist(path)?;
    } else {
        temporary.persist_noclobber(path)?;
    }
    File::open(directory(path))?.sync_all()
}

pub(crate) fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Converts an error from writing a backup to the destination `name`.
pub(crate) fn cannot_write(name: &str, error: &io::Error) -> Failure {
    match objects::Error::find(error) {
        Some(objects::Error::Conflict { .. }) => already_exists(name),
        Some(cause) => store_failure(cause.clone()),
        None => Failure::failed(format!("cannot write the backup to {name}: {error}")),
    }
}
