//! The baselines: sequential writes and reads through a disk backend, without the engine.

use std::io;
use std::path::Path;
use std::sync::Arc;

use engine::buffer::{AlignedBuf, Frame, FramePool};
use engine::disk::open::{AnyDisk, Backend, open_disk};
use engine::disk::{Class, Completion, Disk, Done, FileId, Op, OpenMode, Tag, WriteBuf, WriteSync};

use crate::driver::noise;

/// The size of the written file, which equals that of a log file.
const FILE_BYTES: u64 = 64 << 20;
/// The size of each read, and of each write that prepares the file.
const CHUNK_BYTES: usize = 1 << 20;
const READS_MAX: usize = 8;

/// A disk backend that yields one completion at a time.
struct Device {
    disk: AnyDisk,
    completions: Vec<Completion>,
}

impl Device {
    fn new(dir: &Path, backend: Backend) -> io::Result<Device> {
        let (disk, _) = open_disk(dir, backend).map_err(io::Error::other)?;
        Ok(Device { disk, completions: Vec::new() })
    }

    /// Waits until any operation in flight has completed.
    fn next(&mut self) -> io::Result<Done> {
        loop {
            if let Some(completion) = self.completions.pop() {
                return completion.result;
            }
            self.disk.poll(&mut self.completions);
            if self.completions.is_empty() {
                self.disk.wait(None);
            }
        }
    }

    /// Requires: no operation is in flight.
    fn run(&mut self, op: Op) -> io::Result<Done> {
        self.disk.submit(Class::Background, Tag(0), op);
        self.next()
    }

    /// Returns the open file and its size.
    fn open(&mut self, path: String, mode: OpenMode) -> io::Result<(FileId, u64)> {
        let Done::Opened { file, bytes } = self.run(Op::Open { path, mode })? else {
            unreachable!("an open completes with `Done::Opened`")
        };
        Ok((file, bytes))
    }
}

/// A pre-written file that receives sequential durable writes.
pub struct RawWriter {
    device: Device,
    file: FileId,
    frame: Arc<Frame>,
    offset: u64,
    in_flight: usize,
}

impl RawWriter {
    /// Creates and pre-writes the file in `dir`. Fails if the backend is unavailable.
    pub fn create(dir: &Path, backend: Backend) -> io::Result<RawWriter> {
        let (mut device, frame) = (Device::new(dir, backend)?, frame_of_noise(CHUNK_BYTES));
        let (file, _) = device.open("raw".to_owned(), OpenMode::CreateNew)?;
        device.run(Op::Allocate { file, bytes: FILE_BYTES })?;
        for offset in (0..FILE_BYTES).step_by(CHUNK_BYTES) {
            let buf = WriteBuf::Frame(Arc::clone(&frame));
            device.run(Op::Write { file, offset, buf, sync: WriteSync::Deferred })?;
        }
        device.run(Op::Sync { file })?;
        Ok(RawWriter { device, file, frame, offset: 0, in_flight: 0 })
    }

    /// Sets the size of later writes.
    pub fn resize(&mut self, bytes: usize) {
        self.frame = frame_of_noise(bytes);
    }

    /// Submits writes until `depth` are in flight, and waits until one of them is durable.
    pub fn write(&mut self, depth: usize) -> io::Result<()> {
        let bytes = self.frame.as_slice().len() as u64;
        while self.in_flight < depth {
            let offset = if self.offset + bytes > FILE_BYTES { 0 } else { self.offset };
            let (file, buf) = (self.file, WriteBuf::Frame(Arc::clone(&self.frame)));
            let op = Op::Write { file, offset, buf, sync: WriteSync::Durable };
            self.device.disk.submit(Class::Commit, Tag(0), op);
            self.offset = offset + bytes;
            self.in_flight += 1;
        }
        self.in_flight -= 1;
        self.device.next().map(drop)
    }

    /// Waits until all writes are durable.
    pub fn flush(&mut self) -> io::Result<()> {
        (0..self.in_flight).try_for_each(|_| self.write(0))
    }
}

/// The files in one subdirectory of a data directory, read with eight 1 MiB requests in flight.
pub struct RawReader {
    device: Device,
    files: Vec<(FileId, u64)>,
    buffers: Vec<AlignedBuf>,
}

impl RawReader {
    /// Opens the files in the subdirectory `part` of `dir`. Fails if the backend is unavailable.
    pub fn open(dir: &Path, part: &str, backend: Backend) -> io::Result<RawReader> {
        let mut device = Device::new(dir, backend)?;
        let names = device.disk.list(part)?;
        let open = |name| device.open(format!("{part}/{name}"), OpenMode::Existing);
        let files = names.into_iter().map(open).collect::<io::Result<_>>()?;
        let buffers = (0..READS_MAX).map(|_| AlignedBuf::zeroed(CHUNK_BYTES)).collect();
        Ok(RawReader { device, files, buffers })
    }

    /// The total size of the files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Reads every file once.
    pub fn read(&mut self) -> io::Result<()> {
        let RawReader { device, files, buffers } = self;
        let reclaim = |device: &mut Device| {
            let Done::Read { buf, .. } = device.next()? else {
                unreachable!("a read completes with `Done::Read`")
            };
            io::Result::Ok(buf)
        };
        for &(file, bytes) in &*files {
            for offset in (0..bytes).step_by(CHUNK_BYTES) {
                let buf = buffers.pop().map_or_else(|| reclaim(device), Ok)?;
                device.disk.submit(Class::Read, Tag(0), Op::Read { file, offset, buf });
            }
        }
        while buffers.len() < READS_MAX {
            buffers.push(reclaim(device)?);
        }
        Ok(())
    }
}

fn frame_of_noise(bytes: usize) -> Arc<Frame> {
    let pool = FramePool::default();
    let mut buf = pool.take(bytes);
    buf.as_mut_slice()[..bytes].copy_from_slice(&noise(bytes));
    pool.freeze(buf, bytes)
}
