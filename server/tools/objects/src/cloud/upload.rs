//! Streaming uploads.
//!
//! A multipart upload is only an ID and a list of parts, so each of its requests is retried alone,
//! with the current client. `object_store`'s own upload would keep its first client, and its retry
//! policy covers neither the completion nor the abort.

use std::io::{self, Read, Write};
use std::{mem, panic};

use object_store::multipart::PartId;
use object_store::{MultipartId, ObjectStoreExt, PutMode, PutPayload, PutPayloadMut};
use tokio::task::JoinHandle;

use super::Cloud;
use super::download::Downloader;
use super::parts::{FEW_PARTS_MAX, PART_BYTES_MIN, PARTS_MAX, PartSizes};
use super::retry::Retries;
use crate::backend::{Backend, Pending};
use crate::error::Error;

/// The size of the buffers that make up a part. One growing buffer would need twice the memory.
const BLOCK_BYTES: usize = 256 << 10;
/// Up to this size, a part is sent while the next one is filled. A larger part is alone in memory.
const OVERLAPPING_BYTES_MAX: usize = 64 << 20;
/// Up to this expected size, the store's limit on the number of parts is too far away to matter.
const UNPROBED_BYTES_MAX: u64 = 1 << 30;

/// Writes an object: in one request if it fits in one part, and otherwise in parts.
pub(super) struct Uploader {
    cloud: Cloud,
    name: String,
    sizes: PartSizes,
    /// The part that is being filled, and its index.
    part: PutPayloadMut,
    index: usize,
    multipart: Option<Multipart>,
    /// The size and the checksum of all bytes so far.
    written: (u64, crc32fast::Hasher),
}

/// A multipart upload that the store has begun. Dropping it aborts the upload.
struct Multipart {
    cloud: Cloud,
    name: String,
    id: MultipartId,
    /// The parts that the store has confirmed, in order.
    parts: Vec<PartId>,
    sending: Option<JoinHandle<Result<PartId, Error>>>,
    is_complete: bool,
}

impl Uploader {
    pub(super) fn new(cloud: &Cloud, name: &str) -> Uploader {
        Uploader {
            cloud: cloud.clone(),
            name: name.to_owned(),
            sizes: PartSizes::new(0, PARTS_MAX),
            part: empty_part(),
            index: 0,
            multipart: None,
            written: Default::default(),
        }
    }

    /// Finds the store's limit on the number of parts, with an upload that is never completed.
    fn probe_parts_max(&self) -> Result<usize, Error> {
        let byte = PutPayload::from_static(b"0");
        match Multipart::begin(&self.cloud, &self.name, PARTS_MAX - 1, &byte) {
            Ok(_) => Ok(PARTS_MAX),
            Err(Error::Rejected { .. }) => Ok(FEW_PARTS_MAX),
            Err(error) => Err(error),
        }
    }

    /// Returns how many more bytes the current part takes.
    fn room(&self) -> Result<usize, Error> {
        let part_bytes = self.sizes.get(self.index).ok_or_else(|| self.too_large())?;
        Ok(part_bytes - self.part.content_length())
    }

    fn too_large(&self) -> Error {
        Error::TooLarge { url: self.cloud.url(&self.name), bytes_max: self.sizes.total_bytes() }
    }

    fn conflict(&self) -> Error {
        Error::Conflict { url: self.cloud.url(&self.name) }
    }

    fn require_absent(&self) -> Result<(), Error> {
        match self.cloud.request(&self.name, 0, |it, path| async move { it.head(&path).await }) {
            Ok(_) => Err(self.conflict()),
            Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn send_part(&mut self) -> Result<(), Error> {
        let part = mem::replace(&mut self.part, empty_part()).freeze();
        match &mut self.multipart {
            Some(multipart) => multipart.send(self.index, part)?,
            none => *none = Some(Multipart::begin(&self.cloud, &self.name, self.index, &part)?),
        }
        self.index += 1;
        Ok(())
    }

    /// Returns whether the stored object has the bytes that were written.
    fn is_stored(&self) -> io::Result<bool> {
        let mut download = Downloader::start(&self.cloud, &self.name)?;
        let (mut checksum, mut buffer) = (crc32fast::Hasher::new(), vec![0; 64 << 10]);
        if download.object_bytes() != self.written.0 {
            return Ok(false);
        }
        while let read @ 1.. = download.read(&mut buffer)? {
            checksum.update(&buffer[..read]);
        }
        Ok(checksum.finalize() == self.written.1.clone().finalize())
    }
}

impl Write for Uploader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.room()? == 0 {
            self.send_part()?;
        }
        let bytes = &bytes[..bytes.len().min(self.room()?)];
        self.written.0 += bytes.len() as u64;
        self.written.1.update(bytes);
        self.part.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Pending for Uploader {
    fn reserve(&mut self, bytes: u64) -> Result<(), Error> {
        assert_eq!(self.index, 0, "the size of the parts cannot change after the first one");
        if bytes > UNPROBED_BYTES_MAX {
            self.sizes = PartSizes::new(bytes, self.probe_parts_max()?);
        }
        if bytes > self.sizes.total_bytes() { Err(self.too_large()) } else { Ok(()) }
    }

    fn commit(mut self: Box<Self>, replaces: bool) -> Result<(), Error> {
        if self.multipart.is_none() {
            let mode = if replaces { PutMode::Overwrite } else { PutMode::Create };
            let payload = mem::replace(&mut self.part, empty_part()).freeze();
            // If a response was lost, the repeated request finds this upload's own object.
            let is_stored =
                self.cloud.put(&self.name, &payload, &mode)? || self.is_stored().unwrap_or(false);
            return if is_stored { Ok(()) } else { Err(self.conflict()) };
        }
        self.send_part()?;
        let mut multipart = self.multipart.take().expect("a part has been sent");
        multipart.await_part()?;
        if !replaces {
            self.require_absent()?;
        }
        if let Err(error) = multipart.complete() {
            // If a response was lost, the upload is complete, and the store no longer knows it.
            if !(error.is_transient() && self.is_stored().unwrap_or(false)) {
                return Err(error);
            }
        }
        multipart.is_complete = true;
        Ok(())
    }
}

impl Multipart {
    /// Begins an upload, and stores its first part. That part shows whether the store demands
    /// checksums, which an upload must declare at its start.
    fn begin(cloud: &Cloud, name: &str, index: usize, part: &PutPayload) -> Result<Self, Error> {
        cloud.with_checksums(|| {
            let id = cloud
                .request(name, 0, |it, path| async move { it.create_multipart(&path).await })?;
            let (cloud, name, parts) = (cloud.clone(), name.to_owned(), Vec::new());
            let mut upload =
                Multipart { cloud, name, id, parts, sending: None, is_complete: false };
            upload.send(index, part.clone())?;
            upload.await_part()?;
            Ok(upload)
        })
    }

    /// Waits for the previous part, and sends this one, in the background if it is small.
    fn send(&mut self, index: usize, part: PutPayload) -> Result<(), Error> {
        self.await_part()?;
        let (cloud, name, id) = (self.cloud.clone(), self.name.clone(), self.id.clone());
        let bytes = part.content_length();
        self.sending = Some(self.cloud.runtime().spawn(async move {
            let (id, part) = (&id, &part);
            let sent = cloud.send(&name, bytes, |client, path| async move {
                client.put_part(&path, id, index, part.clone()).await
            });
            sent.await
        }));
        if bytes > OVERLAPPING_BYTES_MAX { self.await_part() } else { Ok(()) }
    }

    fn await_part(&mut self) -> Result<(), Error> {
        if let Some(sending) = self.sending.take() {
            let sent = self.cloud.run(sending);
            self.parts.push(sent.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()))?);
        }
        Ok(())
    }

    fn complete(&self) -> Result<(), Error> {
        let Multipart { cloud, name, id, parts, .. } = self;
        // A store may take minutes to join the parts, so this request gets the deadline of a part.
        let completed = cloud.request(name, PART_BYTES_MIN, |client, path| async move {
            client.complete_multipart(&path, id, parts.clone()).await
        });
        completed.map(drop)
    }
}

impl Drop for Multipart {
    fn drop(&mut self) {
        if let Some(sending) = &self.sending {
            sending.abort();
        }
        if !self.is_complete {
            let Multipart { cloud, name, id, .. } = &*self;
            let retries = Retries::brief(cloud.0.options.timeout);
            let abort = cloud.repeat(name, 0, retries, |client, path| async move {
                client.abort_multipart(&path, id).await
            });
            // If the abort fails, the parts stay invisible until a lifecycle rule deletes them.
            cloud.run(abort).ok();
        }
    }
}

fn empty_part() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(BLOCK_BYTES)
}
