//! The interface of a kind of storage. A backend stores bytes and knows nothing of encryption.

use std::io::{Read, Write};

use crate::error::Error;

/// An object in a listing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Entry {
    /// The name, relative to the root of the store.
    pub name: String,
    /// The stored size, including the overhead of encryption.
    pub bytes: u64,
}

/// The stored bytes of an object.
pub(crate) type Body = Box<dyn Read + Send>;

/// Names are relative paths with `/` as the separator. The root folder has the empty name.
pub(crate) trait Backend: Send + Sync {
    /// Returns the URL or the path of `name`.
    fn url(&self, name: &str) -> String;

    /// Returns true if requests have enough latency to be worth sending ahead.
    fn is_remote(&self) -> bool {
        false
    }

    /// Returns the last segments of the direct subfolders of `folder`, in any order.
    fn folders(&self, folder: &str) -> Result<Vec<String>, Error>;

    /// Returns the objects below `folder`, in any order.
    fn list(&self, folder: &str) -> Result<Vec<Entry>, Error>;

    fn get(&self, name: &str) -> Result<Body, Error>;

    /// Writes an object atomically and durably. Returns false if it exists. A backend without
    /// conditional writes may replace the object instead.
    fn create(&self, name: &str, bytes: Vec<u8>) -> Result<bool, Error>;

    fn upload(&self, name: &str) -> Result<Box<dyn Pending>, Error>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> Result<(), Error>;

    /// Makes all current and later requests that could take long fail with [`Error::Cancelled`].
    fn cancel(&self) {}
}

/// An object that is being written and is not yet visible. Dropping it discards the data.
pub(crate) trait Pending: Write + Send {
    /// Prepares for an object of up to `bytes`. Fails if the store cannot take that much.
    fn reserve(&mut self, _bytes: u64) -> Result<(), Error> {
        Ok(())
    }

    /// Makes the object visible and durable. If an object of the same name exists, replaces it or
    /// fails with [`Error::Conflict`].
    fn commit(self: Box<Self>, replaces: bool) -> Result<(), Error>;
}
