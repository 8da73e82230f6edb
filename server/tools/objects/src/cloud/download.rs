//! Streaming downloads.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::{GetOptions, GetRange, ObjectStoreExt};

use super::Cloud;
use crate::error::Error;

type Chunks = BoxStream<'static, object_store::Result<Bytes>>;

/// Reads an object. After a broken connection, it resumes where it stopped.
pub(super) struct Downloader {
    cloud: Cloud,
    name: String,
    e_tag: Option<String>,
    bytes: u64,
    body: Chunks,
    /// The number of bytes received so far, including `unread`.
    received: u64,
    unread: Bytes,
}

impl Downloader {
    pub(super) fn start(cloud: &Cloud, name: &str) -> Result<Downloader, Error> {
        let answer =
            cloud.request(name, 0, |client, path| async move { client.get(&path).await })?;
        Ok(Downloader {
            cloud: cloud.clone(),
            name: name.to_owned(),
            e_tag: answer.meta.e_tag.clone(),
            bytes: answer.meta.size,
            body: answer.into_stream(),
            received: 0,
            unread: Bytes::new(),
        })
    }

    /// Returns the size of the object.
    pub(super) fn object_bytes(&self) -> u64 {
        self.bytes
    }

    fn receive(&mut self) -> Result<Bytes, Error> {
        match self.cloud.run(self.cloud.wait(&self.name, 0, next_chunk(&mut self.body))) {
            Err(error) if error.is_transient() && self.e_tag.is_some() => self.resume(),
            received => received,
        }
    }

    /// Requests the rest of the same version of the object, and returns its first bytes. An attempt
    /// succeeds only once bytes arrive, so the retries end unless the download makes progress.
    fn resume(&mut self) -> Result<Bytes, Error> {
        let (range, if_match) = (Some(GetRange::Offset(self.received)), self.e_tag.clone());
        let options = &GetOptions { if_match, range, ..GetOptions::default() };
        let (chunk, body) = self.cloud.request(&self.name, 0, |client, path| async move {
            let mut body = client.get_opts(&path, options.clone()).await?.into_stream();
            Ok((next_chunk(&mut body).await?, body))
        })?;
        self.body = body;
        Ok(chunk)
    }
}

impl Read for Downloader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && self.received < self.bytes {
            self.unread = self.receive()?;
            self.received += self.unread.len() as u64;
        }
        let read = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..read]);
        Ok(read)
    }
}

/// Returns the next bytes of a body that is not complete yet.
async fn next_chunk(body: &mut Chunks) -> object_store::Result<Bytes> {
    body.next().await.unwrap_or_else(|| {
        let source = "the download ended before the end of the object".into();
        Err(object_store::Error::Generic { store: "HTTP", source })
    })
}
