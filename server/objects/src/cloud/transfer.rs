//! Streaming downloads and multipart uploads.

use std::io::{self, Read, Write};
use std::mem;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::{GetOptions, GetRange, MultipartUpload, ObjectStoreExt, PutMode, PutPayload};
use tokio::task::JoinHandle;

use super::{Cloud, classify};
use crate::backend::{Backend, Pending};
use crate::error::Error;

/// The size of a part. S3 allows 10,000 parts, so an object can have 156 GiB.
pub(super) const PART_BYTES: usize = 16 << 20;

/// Reads an object. After a broken connection, it resumes where it stopped.
pub(super) struct Downloader {
    cloud: Cloud,
    name: String,
    e_tag: Option<String>,
    bytes: u64,
    body: BoxStream<'static, object_store::Result<Bytes>>,
    /// The number of bytes received so far, including `unread`.
    received: u64,
    unread: Bytes,
}

/// Writes an object: in one request if it is smaller than a part, and otherwise in parts. One part
/// is sent while the next is filled.
pub(super) struct Uploader {
    cloud: Cloud,
    name: String,
    part: Vec<u8>,
    multipart: Option<Box<dyn MultipartUpload>>,
    sending: Option<JoinHandle<object_store::Result<()>>>,
    /// The first part while it is being sent, because the store may demand it again with a checksum.
    first: Option<PutPayload>,
    /// The size and the checksum of all bytes so far.
    written: (u64, crc32fast::Hasher),
}

impl Downloader {
    pub(super) fn start(cloud: &Cloud, name: &str) -> Result<Downloader, Error> {
        let answer =
            cloud.with_client(|client| cloud.wait(name, 0, client.get(&cloud.path(name)?)))?;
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

    fn receive(&mut self) -> Result<Bytes, Error> {
        let next = self.cloud.wait(&self.name, 0, async { self.body.next().await.transpose() })?;
        next.ok_or_else(|| Error::Unavailable {
            url: self.cloud.url(&self.name),
            detail: format!("the download ended after {} of {} bytes", self.received, self.bytes),
        })
    }

    /// Requests the rest of the same version of the object.
    fn resume(&mut self) -> Result<(), Error> {
        let (range, if_match) = (Some(GetRange::Offset(self.received)), self.e_tag.clone());
        let options = GetOptions { if_match, range, ..GetOptions::default() };
        let path = self.cloud.path(&self.name)?;
        let (cloud, name) = (&self.cloud, &self.name);
        let answer =
            cloud.with_client(|it| cloud.wait(name, 0, it.get_opts(&path, options.clone())));
        self.body = answer?.into_stream();
        Ok(())
    }
}

impl Read for Downloader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() && self.received < self.bytes {
            self.unread = match self.receive() {
                Err(error) if error.is_transient() && self.e_tag.is_some() => {
                    self.resume()?;
                    self.receive()?
                }
                received => received?,
            };
            self.received += self.unread.len() as u64;
        }
        let read = buffer.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut buffer[..read]);
        Ok(read)
    }
}

impl Uploader {
    pub(super) fn new(cloud: &Cloud, name: &str) -> Uploader {
        Uploader {
            cloud: cloud.clone(),
            name: name.to_owned(),
            part: Vec::new(),
            multipart: None,
            sending: None,
            first: None,
            written: Default::default(),
        }
    }

    fn send_part(&mut self) -> Result<(), Error> {
        self.await_part()?;
        let part = PutPayload::from(mem::take(&mut self.part));
        self.first = self.multipart.is_none().then(|| part.clone());
        self.start_part(part)
    }

    fn start_part(&mut self, part: PutPayload) -> Result<(), Error> {
        let (cloud, name) = (&self.cloud, &self.name);
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(
                cloud
                    .with_client(|it| cloud.wait(name, 0, it.put_multipart(&cloud.path(name)?)))?,
            ),
        };
        self.sending = Some(cloud.runtime().spawn(multipart.put_part(part)));
        Ok(())
    }

    fn await_part(&mut self) -> Result<(), Error> {
        let Some(mut sending) = self.sending.take() else { return Ok(()) };
        let sent = self.cloud.wait(&self.name, PART_BYTES, async { (&mut sending).await? });
        sending.abort();
        match (sent, self.first.take()) {
            (Err(error), Some(first))
                if classify::lacks_checksum(&error) && self.cloud.reconfigure(&error) =>
            {
                self.abort();
                self.start_part(first)?;
                self.await_part()
            }
            (sent, _) => sent,
        }
    }

    /// Returns whether the stored object has the bytes that were written.
    fn is_stored(&self) -> io::Result<bool> {
        let mut download = Downloader::start(&self.cloud, &self.name)?;
        let (mut checksum, mut buffer) = (crc32fast::Hasher::new(), vec![0; 64 << 10]);
        if download.bytes != self.written.0 {
            return Ok(false);
        }
        while let read @ 1.. = download.read(&mut buffer)? {
            checksum.update(&buffer[..read]);
        }
        Ok(checksum.finalize() == self.written.1.clone().finalize())
    }

    fn abort(&mut self) {
        if let Some(sending) = self.sending.take() {
            sending.abort();
        }
        if let Some(mut multipart) = self.multipart.take() {
            // If the abort fails, the parts stay invisible until a lifecycle rule deletes them.
            self.cloud.wait(&self.name, 0, multipart.abort()).ok();
        }
    }
}

impl Write for Uploader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES {
            self.send_part()?;
        }
        let bytes = &bytes[..bytes.len().min(PART_BYTES - self.part.len())];
        self.written.0 += bytes.len() as u64;
        self.written.1.update(bytes);
        self.part.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Pending for Uploader {
    fn commit(mut self: Box<Self>) -> Result<(), Error> {
        if self.multipart.is_none() {
            let payload = mem::take(&mut self.part).into();
            return self.cloud.put(&self.name, &payload, &PutMode::Overwrite).map(drop);
        }
        self.send_part()?;
        self.await_part()?;
        let multipart = self.multipart.as_mut().expect("a part has been sent");
        if let Err(error) = self.cloud.wait(&self.name, PART_BYTES, multipart.complete()) {
            // If a response was lost, the upload is complete, and the store no longer knows it.
            if !(matches!(error, Error::Unavailable { .. }) && self.is_stored().unwrap_or(false)) {
                return Err(error);
            }
        }
        self.multipart = None;
        Ok(())
    }
}

impl Drop for Uploader {
    fn drop(&mut self) {
        self.abort();
    }
}
