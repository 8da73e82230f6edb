//! Object storage and encryption for backups.
//!
//! A [`Store`] holds named objects in a directory or, with the `cloud` feature, in S3, Google Cloud
//! Storage or Azure Blob Storage. With [`Keys`], it encrypts every object that it writes and
//! rejects every object that is not encrypted. This crate does not know what the objects contain.
//!
//! All calls block. Requests to a cloud store time out, so a store that hangs causes an error.

pub use support::keys::{KeyFileError, KeyId, Keys};

pub use self::backend::Entry;
pub use self::envelope::{Decryptor, Encryptor, EnvelopeError};
pub use self::error::Error;
pub use self::location::{Location, LocationError};
#[cfg(any(test, feature = "simulated"))]
pub use self::memory::{Faults, Memory};
pub use self::options::Options;
pub use self::store::{Download, Prefetch, Store, Upload};

mod backend;
#[cfg(feature = "cloud")]
mod cloud;
mod directory;
mod envelope;
mod error;
mod location;
#[cfg(any(test, feature = "simulated"))]
mod memory;
mod options;
mod store;

#[cfg(any(test, feature = "simulated"))]
pub use self::envelope::fuzzing::envelope_decode;
