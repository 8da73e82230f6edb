//! The names by which the agents of one archive recognize each other in the cluster.
//!
//! The text of a URL does not identify an archive: two machines can have the same path, and two
//! endpoints the same bucket. The names therefore include a random ID that the archive stores. They
//! also include the URL, because a copy of an archive has the ID of its original.

use std::io::Read;

use bytes::Bytes;
use objects::{Error, Store};

use crate::catalog::folder;
use crate::import::AGENT_LOCKS;

const ID_BYTES: usize = 16;

/// The names of locks and reader cursors.
#[derive(Clone)]
pub(super) struct Names {
    /// The name that all agents of this archive share.
    pub(super) archive: Bytes,
    /// The name that agents of release 0.1.6 use, which depends only on the URL.
    pub(super) url: Bytes,
}

impl Names {
    /// Reads the ID of the archive of `cluster`, and creates it if it is missing. Blocks.
    pub(super) fn load(store: &Store, cluster: u128) -> Result<Names, Error> {
        // The ID is no secret, and must stay readable after an old key is removed.
        let (store, name) = (store.clone().with_keys(None), format!("{}/id", folder(cluster)));
        let id = match read(&store, &name) {
            Err(Error::NotFound { url }) => {
                let id = support::random::random::<ID_BYTES>();
                match store.put(&name, &id.map_err(|error| Error::from_io(&url, error))?) {
                    // Another agent may have been faster.
                    Ok(()) | Err(Error::Conflict { .. }) => read(&store, &name)?,
                    Err(error) => return Err(error),
                }
            }
            id => id?,
        };
        let url = format!("{AGENT_LOCKS}{:08x}", crc32fast::hash(store.url("").as_bytes()));
        let archive = format!("{url}-{:08x}", crc32fast::hash(&id));
        Ok(Names { archive: archive.into(), url: url.into() })
    }
}

fn read(store: &Store, name: &str) -> Result<Vec<u8>, Error> {
    let mut id = Vec::new();
    let read = store.get(name)?.take(ID_BYTES as u64).read_to_end(&mut id);
    read.map_err(|error| Error::from_io(&store.url(name), error))?;
    Ok(id)
}
