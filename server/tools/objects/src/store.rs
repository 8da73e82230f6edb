//! A store of named objects, with optional encryption.
//!
//! An object appears completely or not at all. An encrypted object is bound to its name relative to
//! the root of the store, so a whole store can be copied or moved, but its objects cannot be
//! swapped.

use std::collections::VecDeque;
use std::io::{self, Chain, Cursor, Read, Write};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::{fmt, panic, vec};

use crate::backend::{Backend, Body, Entry, Pending};
use crate::directory::Directory;
use crate::envelope::{Decryptor, Encryptor};
use crate::error::Error;
use crate::location::{Kind, Location, is_valid_name};
use crate::options::Options;
use support::keys::Keys;

/// The number of objects that [`Prefetch`] requests ahead of its reader.
const PREFETCH_OBJECTS: usize = 8;
/// The number of bytes that [`Prefetch`] reads of each of those objects.
const PREFETCH_BYTES: u64 = 2 << 20;

/// A handle to a store. Clones share its connections.
#[derive(Clone)]
pub struct Store {
    backend: Arc<dyn Backend>,
    keys: Option<Keys>,
}

/// The decrypted contents of an object. [`Error::find`] returns the cause of a read error.
pub struct Download {
    url: String,
    /// The prefetched start of the object, followed by the rest.
    contents: Chain<Cursor<Vec<u8>>, Decryptor<Body>>,
}

/// An object that is being written. Dropping it without [`Upload::commit`] discards the data.
pub struct Upload {
    url: String,
    to: Encryptor<Box<dyn Pending>>,
}

/// A sequence of downloads, of which the next few are requested in the background.
pub struct Prefetch {
    store: Store,
    names: vec::IntoIter<String>,
    requests: VecDeque<JoinHandle<Result<Download, Error>>>,
}

impl Store {
    /// Opens the store at `location`, without keys. Checks the configuration, but sends no request.
    pub fn open(location: &Location, options: &Options) -> Result<Store, Error> {
        match &location.0 {
            Kind::Directory(root) => Ok(Store::new(Directory::new(root))),
            #[cfg(feature = "cloud")]
            Kind::Bucket(bucket) => crate::cloud::Cloud::open(bucket, options).map(Store::new),
            #[cfg(not(feature = "cloud"))]
            Kind::Bucket(bucket) => {
                _ = options;
                Err(Error::CloudDisabled { url: bucket.to_string() })
            }
        }
    }

    pub(crate) fn new(backend: impl Backend + 'static) -> Store {
        Store { backend: Arc::new(backend), keys: None }
    }

    /// Sets the keys. With keys, objects are encrypted, and plain objects are rejected.
    #[must_use]
    pub fn with_keys(self, keys: Option<Keys>) -> Store {
        Store { keys, ..self }
    }

    /// Returns the keys, if the store is encrypted.
    pub fn keys(&self) -> Option<&Keys> {
        self.keys.as_ref()
    }

    /// Makes the current and later requests to a bucket fail with [`Error::Cancelled`], in all clones
    /// of this store. An upload that is dropped still deletes its parts.
    pub fn cancel(&self) {
        self.backend.cancel();
    }

    /// Returns the URL or the path of `name`, for messages. The root has the empty name.
    pub fn url(&self, name: &str) -> String {
        self.backend.url(name)
    }

    /// Returns the sorted names of the direct subfolders of `folder`, without their parent.
    pub fn folders(&self, folder: &str) -> Result<Vec<String>, Error> {
        let mut folders = self.backend.folders(self.checked_folder(folder)?)?;
        folders.sort_unstable();
        Ok(folders)
    }

    /// Returns all objects below `folder`, sorted by name. A missing folder is empty.
    pub fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let mut entries = self.backend.list(self.checked_folder(folder)?)?;
        entries.sort_unstable();
        Ok(entries)
    }

    /// Starts to read an object. An encrypted object must have been written under this name.
    pub fn get(&self, name: &str) -> Result<Download, Error> {
        self.download(name, Some(name))
    }

    /// Starts to read an object that may have been copied or renamed.
    pub fn get_unbound(&self, name: &str) -> Result<Download, Error> {
        self.download(name, None)
    }

    /// Reads objects in the given order, with bounded memory.
    pub fn get_all(&self, names: Vec<String>) -> Prefetch {
        Prefetch { store: self.clone(), names: names.into_iter(), requests: VecDeque::new() }
    }

    /// Creates an object. Succeeds if the object already has these contents, so the caller can
    /// retry after a lost response. Fails with [`Error::Conflict`] if it has other contents.
    ///
    /// If the store lacks atomic conditional writes, two concurrent calls may both succeed. The
    /// object then has the contents of one of them.
    pub fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        // Read first, because some stores ignore the condition of a write.
        match self.require_contents(name, bytes) {
            Err(Error::NotFound { .. }) => {}
            compared => return compared,
        }
        let encrypt = || {
            // Reserve room for the header and the tags too, so that the buffer is never copied.
            let stored = Vec::with_capacity(bytes.len() + bytes.len() / 1_024 + 4_096);
            let mut to = Encryptor::new(stored, self.keys(), name)?;
            to.write_all(bytes)?;
            to.finish()
        };
        let stored = encrypt().map_err(|error| Error::from_io(&self.url(name), error))?;
        if self.backend.create(name, stored)? {
            return Ok(());
        }
        match self.require_contents(name, bytes) {
            Err(Error::NotFound { url }) => {
                let detail = "another write of this object is in progress".to_owned();
                Err(Error::Unavailable { url, detail })
            }
            compared => compared,
        }
    }

    /// Starts to write an object of any size, with bounded memory.
    pub fn upload(&self, name: &str) -> Result<Upload, Error> {
        let (url, pending) = (self.url(name), self.backend.upload(self.checked(name)?)?);
        let to = Encryptor::new(pending, self.keys(), name);
        Ok(Upload { to: to.map_err(|error| Error::from_io(&url, error))?, url })
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        self.backend.delete(self.checked(name)?)
    }

    fn download(&self, name: &str, bound_to: Option<&str>) -> Result<Download, Error> {
        let (url, body) = (self.url(name), self.backend.get(self.checked(name)?)?);
        let rest = Decryptor::new(body, self.keys(), bound_to);
        let rest = rest.map_err(|error| Error::from_io(&url, error))?;
        Ok(Download { url, contents: Cursor::new(Vec::new()).chain(rest) })
    }

    fn require_contents(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let mut found = Vec::new();
        let read = self.get(name)?.take(bytes.len() as u64 + 1).read_to_end(&mut found);
        read.map_err(|error| Error::from_io(&self.url(name), error))?;
        if found == bytes { Ok(()) } else { Err(Error::Conflict { url: self.url(name) }) }
    }

    fn checked<'a>(&self, name: &'a str) -> Result<&'a str, Error> {
        if is_valid_name(name) {
            return Ok(name);
        }
        let problem = format!("`{}` is not a valid object name", name.escape_debug());
        Err(Error::Configuration { url: self.url(""), problem, hint: None })
    }

    fn checked_folder<'a>(&self, folder: &'a str) -> Result<&'a str, Error> {
        match folder.trim_end_matches('/') {
            "" => Ok(""),
            folder => self.checked(folder),
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("url", &self.url("")).finish_non_exhaustive()
    }
}

impl Download {
    /// Reads the start of the object into memory.
    fn prefetch(mut self) -> Result<Download, Error> {
        let (start, rest) = self.contents.get_mut();
        let read = rest.take(PREFETCH_BYTES).read_to_end(start.get_mut());
        read.map_err(|error| Error::from_io(&self.url, error))?;
        Ok(self)
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.contents.read(buffer).map_err(|error| Error::from_io(&self.url, error).into())
    }
}

impl Upload {
    /// Prepares for an object of up to `bytes`, and fails if the store cannot take that much. Call
    /// it before writing. An object may outgrow its reservation, but then takes more memory, and
    /// some stores reject it.
    pub fn reserve(&mut self, bytes: u64) -> Result<(), Error> {
        // Leave room for the header and the tags of the encryption.
        self.to.get_mut().reserve(bytes.saturating_add(bytes / 1_024 + 4_096))
    }

    /// Makes the object visible and durable. Replaces any object of the same name.
    pub fn commit(self) -> Result<(), Error> {
        self.finish(true)
    }

    /// Like [`Upload::commit`], but fails with [`Error::Conflict`] if the object exists. An upload
    /// in parts checks that just before it completes, because the completion has no condition.
    pub fn commit_new(self) -> Result<(), Error> {
        self.finish(false)
    }

    fn finish(self, replaces: bool) -> Result<(), Error> {
        self.to.finish().map_err(|error| Error::from_io(&self.url, error))?.commit(replaces)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to.write(bytes).map_err(|error| Error::from_io(&self.url, error).into())
    }

    fn flush(&mut self) -> io::Result<()> {
        // Nothing is visible or durable before the commit.
        Ok(())
    }
}

impl Iterator for Prefetch {
    type Item = Result<Download, Error>;

    fn next(&mut self) -> Option<Result<Download, Error>> {
        if !self.store.backend.is_remote() {
            return self.names.next().map(|name| self.store.get(&name));
        }
        for name in self.names.by_ref().take(PREFETCH_OBJECTS - self.requests.len()) {
            let store = self.store.clone();
            self.requests.push_back(thread::spawn(move || store.get(&name)?.prefetch()));
        }
        Some(self.requests.pop_front()?.join().unwrap_or_else(|panic| panic::resume_unwind(panic)))
    }
}

#[cfg(test)]
pub(crate) mod tests;
