//! Calls that take borrowed keys and values.
//!
//! A call keeps its request for retries, so the other methods take `impl Into<Bytes>`, which accepts
//! owned and static data without copying it.

use bytes::Bytes;

use crate::Result;
use crate::client::{Client, DeleteReply, GetReply};
use crate::session::Session;

/// Copies borrowed data, for use as any key, value or name.
///
/// ```no_run
/// # async fn example(client: holdfast_client::Client, key: &str) -> holdfast_client::Result<()> {
/// client.add(holdfast_client::copy(key), 1).await?;
/// # Ok(()) }
/// ```
pub fn copy(data: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(data.as_ref())
}

impl Client {
    /// Like [`Client::get`], with a borrowed key.
    pub async fn get_ref(&self, key: impl AsRef<[u8]>) -> Result<GetReply> {
        self.get(copy(key)).await
    }

    /// Like [`Client::put`], with a borrowed key and value.
    pub async fn put_ref(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64> {
        self.put(copy(key), copy(value)).await
    }

    /// Like [`Client::delete`], with a borrowed key.
    pub async fn delete_ref(&self, key: impl AsRef<[u8]>) -> Result<DeleteReply> {
        self.delete(copy(key)).await
    }
}

impl Session {
    /// Like [`Session::put`], with a borrowed key and value.
    pub async fn put_ref(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<u64> {
        self.put(copy(key), copy(value)).await
    }

    /// Like [`Session::delete`], with a borrowed key.
    pub async fn delete_ref(&self, key: impl AsRef<[u8]>) -> Result<DeleteReply> {
        self.delete(copy(key)).await
    }
}
