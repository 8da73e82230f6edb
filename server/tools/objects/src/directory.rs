//! A store in a directory of the file system.
//!
//! An object is written to a temporary file, synced, and renamed into place. Its directory is
//! synced before the write returns. The writer locks its temporary file, so that a later process
//! can tell which files a crash left behind.
//!
//! A store that has been seen with contents is never created again. If it vanishes, its file system
//! was probably unmounted, and new objects would end up on the disk below the mount point.

use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Once, OnceLock};

use tempfile::NamedTempFile;

use crate::backend::{Backend, Body, Entry, Pending};
use crate::error::Error;
use crate::location::join;

/// The folder of the temporary files, below the root.
const INCOMPLETE: &str = ".incomplete";

pub(crate) struct Directory {
    root: PathBuf,
    cleanup: Once,
    /// The first folder below the root that was listed or written.
    landmark: OnceLock<PathBuf>,
}

struct PendingFile {
    temporary: NamedTempFile,
    path: PathBuf,
}

impl Directory {
    /// Returns the store at `root`. The first write creates the directory, but not its parent.
    pub(crate) fn new(root: &Path) -> Directory {
        let root = Path::new(".").join(root).components().collect();
        Directory { root, cleanup: Once::new(), landmark: OnceLock::new() }
    }

    /// Notes that the folders of the object `name` exist.
    fn remember(&self, name: &str) {
        if let Some((folder, _)) = name.split_once('/') {
            self.landmark.get_or_init(|| self.root.join(folder));
        }
    }

    /// Fails if the store has vanished.
    fn require_present(&self) -> io::Result<()> {
        match self.landmark.get() {
            Some(folder) if !folder.try_exists()? => Err(io::Error::other(format!(
                "{} has disappeared; mount its file system again, or create that folder",
                folder.display()
            ))),
            _ => Ok(()),
        }
    }

    fn error(&self, name: &str) -> impl Fn(io::Error) -> Error {
        move |error| Error::from_io(&self.url(name), error)
    }

    fn begin(&self, name: &str) -> io::Result<PendingFile> {
        let (incomplete, path) = (self.root.join(INCOMPLETE), self.root.join(name));
        self.require_present()?;
        let mut folders: Vec<_> = Path::new(name).ancestors().skip(1).collect();
        while let Some(folder) = folders.pop() {
            create_directory(&self.root.join(folder))?;
        }
        create_directory(&incomplete)?;
        self.remember(name);
        // Cleanup is best effort: an abandoned file only takes space.
        self.cleanup.call_once(|| drop(remove_abandoned(&incomplete)));
        let temporary = NamedTempFile::new_in(incomplete)?;
        // If the file system has no locks, the cleanup cannot lock the file either, and keeps it.
        temporary.as_file().lock().ok();
        Ok(PendingFile { temporary, path })
    }

    /// Returns the name and the metadata of each visible entry of `folder`, sorted by name. A
    /// listing thus reads folders in the same order as that of a bucket.
    fn children(&self, folder: &str) -> Result<Vec<(String, fs::Metadata)>, Error> {
        let read = || {
            let mut children: Vec<(String, _)> = Vec::new();
            for entry in if_found(fs::read_dir(self.root.join(folder)))?.into_iter().flatten() {
                let entry = entry?;
                // Retention may delete an object during the listing.
                if let Some(name) = visible_name(&entry)
                    && let Some(metadata) = if_found(fs::metadata(entry.path()))?
                {
                    children.push((name, metadata));
                }
            }
            children.sort_unstable_by(|a, b| a.0.cmp(&b.0));
            self.require_present().map(|()| children)
        };
        read().map_err(self.error(folder))
    }
}

impl Backend for Directory {
    fn url(&self, name: &str) -> String {
        join(&self.root.display().to_string(), name)
    }

    fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let children = self.children(folder)?.into_iter();
        Ok(children.filter(|(_, metadata)| metadata.is_dir()).map(|(name, _)| name).collect())
    }

    fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        for (name, metadata) in self.children(folder)? {
            let name = join(folder, &name);
            if metadata.is_dir() {
                entries.extend(self.list(&name)?);
            } else if metadata.is_file() {
                self.remember(&name);
                entries.push(Entry { name, bytes: metadata.len() });
            }
        }
        Ok(entries)
    }

    fn get(&self, name: &str) -> Result<Body, Error> {
        if let Some(file) = if_found(File::open(self.root.join(name))).map_err(self.error(name))? {
            return Ok(Box::new(file));
        }
        self.require_present().map_err(self.error(name))?;
        Err(Error::NotFound { url: self.url(name) })
    }

    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, Error> {
        let create = || {
            let PendingFile { mut temporary, path } = self.begin(name)?;
            temporary.write_all(&bytes)?;
            temporary.as_file().sync_all()?;
            let is_created = match temporary.persist_noclobber(&path) {
                Ok(_) => true,
                Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => false,
                Err(failed) => return Err(failed.error),
            };
            sync_parent(&path).map(|()| is_created)
        };
        create().map_err(self.error(name))
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Pending>, Error> {
        Ok(Box::new(self.begin(name).map_err(self.error(name))?))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.root.join(name);
        if_found(fs::remove_file(&path).and_then(|()| sync_parent(&path)))
            .and_then(|_| self.require_present())
            .map_err(self.error(name))
    }
}

impl Write for PendingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.temporary.as_file_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Pending for PendingFile {
    fn commit(self: Box<Self>, replaces: bool) -> Result<(), Error> {
        let PendingFile { temporary, path } = *self;
        let commit = || {
            temporary.as_file().sync_all()?;
            if replaces {
                temporary.persist(&path)?
            } else {
                temporary.persist_noclobber(&path)?
            };
            sync_parent(&path)
        };
        let url = path.display().to_string();
        commit().map_err(|error: io::Error| {
            if error.kind() == io::ErrorKind::AlreadyExists {
                Error::Conflict { url }
            } else {
                Error::from_io(&url, error)
            }
        })
    }
}

/// Creates a directory durably, unless it exists.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    match fs::create_dir(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ if !path.is_dir() => Err(ErrorKind::NotADirectory.into()),
        _ => sync_parent(path),
    }
}

/// Removes the temporary files of processes that have ended. An empty file is kept, because its
/// writer may be about to lock it.
fn remove_abandoned(incomplete: &Path) -> io::Result<()> {
    for entry in fs::read_dir(incomplete)? {
        let path = entry?.path();
        if let Some(file) = if_found(File::options().write(true).open(&path))?
            && file.metadata()?.len() > 0
            && file.try_lock().is_ok()
        {
            if_found(fs::remove_file(path))?;
        }
    }
    Ok(())
}

/// Returns the name of `entry`, unless it is hidden or belongs to the file system.
fn visible_name(entry: &DirEntry) -> Option<String> {
    let name = entry.file_name().into_string().ok()?;
    (!name.starts_with('.') && name != "lost+found").then_some(name)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("/"))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}
