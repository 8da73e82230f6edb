//! Writes one checkpoint asynchronously, concurrently with the log. The writer fills a temporary
//! file in chunks, trims it, syncs it, reads it back to verify it, renames it and syncs the
//! directory (pitfall P18). Each step is one disk operation.
//!
//! Invariants:
//! - Each byte is written to the file once.
//! - The file gets its final name only after all of it has been read back.
//! - A failed checkpoint leaves no file behind, except a temporary one that is removed later.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use crate::buffer::AlignedBuf;
use crate::checkpoint::bytes::{
    CheckpointHeader, Verifier, block_file_bytes, block_offset, encode_slots, file_bytes_of,
    footer_offset, seal_block,
};
use crate::checkpoint::reader::{CHUNK_BLOCKS, LARGE_CHUNK_BLOCKS, next_chunk};
use crate::checkpoint::reserve::SpareFile;
use crate::checkpoint::retention::CheckpointFile;
use crate::damage::Check;
use crate::disk::owner::Owner;
use crate::disk::refusal::is_refusal;
use crate::disk::{Class, Disk, Done, FileId, Op, OpenMode, WriteBuf, WriteSync};
use crate::error::{CheckpointError, Fault};
use crate::format::{
    CHECKPOINT_BLOCK_BODY_BYTES, CHECKPOINT_BLOCK_BYTES, CHECKPOINT_BLOCK_HEADER_BYTES,
    CHECKPOINT_DIR, CHECKPOINT_HEADER_BYTES, SPARE_PATH,
};
use crate::mutant::{self, Mutant};
use crate::types::{CheckpointOrigin, ValueSlots};

/// A checkpoint that announces this size is written and read back in large chunks. One chunk
/// completes per event-loop turn, so with small ones a busy log would grow as fast as the file.
const LARGE_BYTES_MIN: u64 = 512 << 20;
/// Maximum full chunks queued for the disk before the writer applies backpressure.
const WAITING_MAX: usize = 2;
/// How many bytes the file grows by when the checkpoint exceeds its announced size.
const GROWTH_BYTES: u64 = 64 << 20;

/// The result of writing a checkpoint.
#[derive(Debug)]
pub(crate) enum Outcome {
    Durable(CheckpointFile),
    Failed(CheckpointError),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Creating,
    /// Writing chunks as they fill up, and extending the file ahead of them.
    Filling,
    /// Truncating the file to its exact length.
    Trimming,
    Syncing,
    Verifying,
    Renaming,
    SyncingDir,
    /// Waiting for the operation in flight after a failure, before the file is deleted.
    Failing,
    Closing,
    Removing,
    /// Syncing the directory after deleting a checkpoint that was aborted after its rename. The
    /// deletion must be durable before the log files with the checkpoint's values are freed.
    SyncingRemoval,
}

#[derive(Debug)]
struct Chunk {
    offset: u64,
    buf: AlignedBuf,
}

/// The file that a checkpoint is written to.
pub(crate) struct Destination {
    pub(crate) origin: CheckpointOrigin,
    pub(crate) final_path: String,
    /// The preallocated file to write to, instead of a new temporary one.
    pub(crate) spare: Option<SpareFile>,
    /// Makes the name of a temporary file unique.
    pub(crate) attempt: u64,
}

/// State machine that writes one checkpoint.
#[derive(Debug)]
pub(crate) struct CheckpointWriter {
    origin: CheckpointOrigin,
    final_path: String,
    /// The file's current path, which is temporary until the rename.
    path: String,
    file: Option<FileId>,
    state: State,
    /// Whether an operation is in flight.
    is_busy: bool,
    allocated: u64,
    /// The previous size of the file, while it is being extended further than the next write needs.
    /// If the disk is full, the writer continues with that size.
    fallback_bytes: Option<u64>,
    /// How far the file is extended beyond the next write; 0 once the disk was full.
    growth_bytes: u64,

    header: CheckpointHeader,
    slots: ValueSlots,
    blocks: crc32fast::Hasher,
    /// The buffer that collects checkpoint blocks for the next disk write.
    fill: AlignedBuf,
    /// The number of blocks in a full `fill`.
    chunk_blocks: u64,
    sealed_in_fill: u64,
    sealed: u64,
    in_block: usize,
    waiting: VecDeque<Chunk>,
    is_finished: bool,
    header_crc: u32,
    verifier: Option<Verifier>,
    failure: Option<CheckpointError>,
    written_bytes: u64,
}

impl CheckpointWriter {
    /// Starts writing a checkpoint whose values are stored in the slot files `slots`. `header` must
    /// be complete except for the lengths.
    pub(crate) fn begin(
        destination: Destination,
        header: CheckpointHeader,
        slots: ValueSlots,
        bytes_announced: u64,
        disk: &mut dyn Disk,
    ) -> CheckpointWriter {
        let Destination { origin, final_path, spare, attempt } = destination;
        assert!(header.info.slots_count as usize == slots.slots.len());
        let announced = header.info.table_bytes().saturating_add(bytes_announced);
        let announced = file_bytes_of(announced).unwrap_or(u64::MAX);
        let path = match spare {
            Some(_) => SPARE_PATH.to_owned(),
            None => format!("{CHECKPOINT_DIR}/{:016x}.{attempt}.tmp", header.info.at.index),
        };
        let chunk_blocks =
            if announced < LARGE_BYTES_MIN { CHUNK_BLOCKS } else { LARGE_CHUNK_BLOCKS };
        let mut writer = CheckpointWriter {
            origin,
            final_path,
            path,
            file: None,
            state: State::Creating,
            is_busy: false,
            allocated: announced,
            fallback_bytes: None,
            growth_bytes: GROWTH_BYTES,
            header,
            slots,
            blocks: crc32fast::Hasher::new(),
            fill: AlignedBuf::zeroed(in_chunk(chunk_blocks) * CHECKPOINT_BLOCK_BYTES),
            chunk_blocks,
            sealed_in_fill: 0,
            sealed: 0,
            in_block: 0,
            waiting: VecDeque::new(),
            is_finished: false,
            header_crc: 0,
            verifier: None,
            failure: None,
            written_bytes: 0,
        };
        writer.start(announced, spare, disk);
        writer.fill(&encode_slots(&writer.slots.slots));
        writer
    }

    fn start(&mut self, announced: u64, spare: Option<SpareFile>, disk: &mut dyn Disk) {
        let Some(SpareFile { file, bytes }) = spare else {
            let path = self.path.clone();
            return self.submit(Op::Open { path, mode: OpenMode::CreateNew }, disk);
        };
        self.set_file(file, disk);
        self.allocated = bytes;
        self.state = State::Filling;
        if announced > bytes {
            self.grow_to_announced(bytes, announced, disk);
        }
    }

    /// Extends the file to its announced size. The checkpoint may turn out smaller, so on a full
    /// disk it takes only the space that it writes.
    fn grow_to_announced(&mut self, from: u64, announced: u64, disk: &mut dyn Disk) {
        self.fallback_bytes = Some(from);
        self.grow_to(announced, disk);
    }

    fn set_file(&mut self, file: FileId, disk: &mut dyn Disk) {
        disk.set_final_path(file, &self.final_path);
        self.file = Some(file);
    }

    pub(crate) fn index(&self) -> u64 {
        self.header.info.at.index
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Number of body bytes that `push` accepts now.
    pub(crate) fn capacity(&self) -> usize {
        let accepts = matches!(self.state, State::Creating | State::Filling) && !self.is_finished;
        if !accepts || self.waiting.len() >= WAITING_MAX {
            return 0;
        }
        let blocks = in_chunk(self.chunk_blocks - self.sealed_in_fill);
        blocks * CHECKPOINT_BLOCK_BODY_BYTES - self.in_block
    }

    /// Appends to the body. Discards the bytes if the checkpoint has already failed.
    ///
    /// Requires: `bytes` fits in [`Self::capacity`].
    pub(crate) fn push(&mut self, bytes: &[u8], disk: &mut dyn Disk) {
        if self.failure.is_some() {
            return;
        }
        assert!(bytes.len() <= self.capacity());
        self.header.info.body_bytes += bytes.len() as u64;
        self.fill(bytes);
        self.advance(disk);
    }

    fn fill(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let count = bytes.len().min(CHECKPOINT_BLOCK_BODY_BYTES - self.in_block);
            let (part, rest) = bytes.split_at(count);
            let at = self.block_start() + CHECKPOINT_BLOCK_HEADER_BYTES + self.in_block;
            self.fill.as_mut_slice()[at..at + count].copy_from_slice(part);
            self.in_block += count;
            if self.in_block == CHECKPOINT_BLOCK_BODY_BYTES {
                self.seal();
            }
            bytes = rest;
        }
    }

    /// Marks the body as complete and queues the footer and the header.
    pub(crate) fn finish(&mut self, disk: &mut dyn Disk) {
        if self.failure.is_some() || self.is_finished {
            return;
        }
        // Set `is_finished` first, so that `end_fill` shortens the last block to its final length.
        self.is_finished = true;
        if self.in_block > 0 {
            self.seal();
        }
        self.end_fill();
        self.header.blocks_crc = self.blocks.clone().finalize();
        let mut head = AlignedBuf::zeroed(CHECKPOINT_HEADER_BYTES);
        self.header_crc = self.header.encode_into(head.as_mut_slice());
        let mut footer = AlignedBuf::zeroed(CHECKPOINT_HEADER_BYTES);
        self.header.encode_footer_into(self.header_crc, footer.as_mut_slice());
        let offset = footer_offset(self.header.info.stored_bytes());
        self.waiting.push_back(Chunk { offset, buf: footer });
        self.waiting.push_back(Chunk { offset: 0, buf: head });
        self.advance(disk);
    }

    /// Aborts the checkpoint at any stage and deletes its file.
    ///
    /// A file that is being renamed, or already was, is deleted after the directory sync. A power
    /// loss may leave or restore that file. This is safe: the checkpoint is complete and contains
    /// only committed entries, and nothing that was acknowledged depends on its absence.
    pub(crate) fn abort(&mut self, disk: &mut dyn Disk) {
        let is_named = matches!(self.state, State::Renaming | State::SyncingDir);
        if is_named || self.failure.is_some() {
            self.failure = Some(CheckpointError::Aborted);
        } else {
            self.fail(CheckpointError::Aborted, disk);
        }
    }

    fn block_start(&self) -> usize {
        in_chunk(self.sealed_in_fill) * CHECKPOINT_BLOCK_BYTES
    }

    /// Writes the header and checksum of the block that is being filled.
    fn seal(&mut self) {
        let start = self.block_start();
        let block = &mut self.fill.as_mut_slice()[start..start + CHECKPOINT_BLOCK_BYTES];
        let checksum = seal_block(block, self.header.salt, self.sealed, self.in_block);
        self.blocks.update(&checksum.to_le_bytes());
        self.sealed += 1;
        self.sealed_in_fill += 1;
        self.in_block = 0;
        if self.sealed_in_fill == self.chunk_blocks {
            self.end_fill();
        }
    }

    /// Queues the checkpoint blocks collected so far (a chunk) for one disk write, and starts a new
    /// chunk.
    fn end_fill(&mut self) {
        let Some(last) = self.sealed_in_fill.checked_sub(1) else { return };
        let first = self.sealed - self.sealed_in_fill;
        let body_bytes = if self.is_finished { self.header.info.stored_bytes() } else { u64::MAX };
        let last_bytes = block_file_bytes(first + last, body_bytes);
        let bytes = in_chunk(last) * CHECKPOINT_BLOCK_BYTES + last_bytes;
        let buf = if bytes == self.fill.len() {
            std::mem::replace(&mut self.fill, AlignedBuf::zeroed(bytes))
        } else {
            let mut buf = AlignedBuf::zeroed(bytes);
            buf.as_mut_slice().copy_from_slice(&self.fill.as_slice()[..bytes]);
            buf
        };
        self.waiting.push_back(Chunk { offset: block_offset(first), buf });
        self.sealed_in_fill = 0;
    }

    fn submit(&mut self, op: Op, disk: &mut dyn Disk) {
        assert!(!self.is_busy, "a checkpoint has one operation in flight at a time");
        self.is_busy = true;
        disk.submit(Class::Checkpoint, Owner::Checkpoint(self.origin, 0).tag(), op);
    }

    /// Submits the next write of checkpoint blocks, or extends the file for it. After the last
    /// write, truncates the file to its exact length.
    fn advance(&mut self, disk: &mut dyn Disk) {
        if self.state != State::Filling || self.is_busy {
            return;
        }
        if let Some(chunk) = self.waiting.front() {
            let end = chunk.offset + chunk.buf.len() as u64;
            if end > self.allocated {
                self.fallback_bytes = (self.growth_bytes > 0).then_some(self.allocated);
                self.grow_to(end + self.growth_bytes, disk);
                return;
            }
            let Chunk { offset, buf } = self.waiting.pop_front().expect("the queue is not empty");
            self.written_bytes += buf.len() as u64;
            let (file, buf) = (self.open_file(), WriteBuf::Owned(Arc::new(buf)));
            self.submit(Op::Write { file, offset, buf, sync: WriteSync::Deferred }, disk);
        } else if self.is_finished {
            self.state = State::Trimming;
            let op = Op::Allocate { file: self.open_file(), bytes: self.file_bytes() };
            self.submit(op, disk);
        }
    }

    fn grow_to(&mut self, bytes: u64, disk: &mut dyn Disk) {
        self.allocated = bytes;
        self.submit(Op::Allocate { file: self.open_file(), bytes }, disk);
    }

    fn file_bytes(&self) -> u64 {
        file_bytes_of(self.header.info.stored_bytes())
            .expect("a written body has a valid file size")
    }

    fn open_file(&self) -> FileId {
        self.file.expect("the first step opened the file")
    }

    /// Handles the completion of a disk operation. Returns the outcome once the checkpoint has
    /// ended.
    pub(crate) fn complete(
        &mut self,
        result: io::Result<Done>,
        disk: &mut dyn Disk,
    ) -> Result<Option<Outcome>, Fault> {
        self.is_busy = false;
        match result {
            Ok(Done::Opened { file, .. }) => self.set_file(file, disk),
            Ok(Done::Read { buf, read }) if self.failure.is_none() => {
                self.verify(&buf.as_slice()[..read.min(buf.len())], disk);
                return Ok(None);
            }
            Ok(Done::Read { .. } | Done::Nothing) => {}
            Err(error) => self.handle_error(error, disk)?,
        }
        Ok(self.proceed(disk))
    }

    /// Handles an I/O error. A failed read-back fails only this checkpoint, and so does a refusal.
    /// A lack of space beyond the next write is ignored. Other errors halt the engine.
    fn handle_error(&mut self, error: io::Error, disk: &mut dyn Disk) -> Result<(), Fault> {
        if let Some(bytes) = self.fallback_bytes.take()
            && is_refusal(&error)
        {
            (self.allocated, self.growth_bytes) = (bytes, 0);
            return Ok(());
        }
        let failure = if is_refusal(&error) {
            self.failure.take().unwrap_or(CheckpointError::NoSpace { source: Arc::new(error) })
        } else if self.state == State::Verifying {
            self.unverified(Check::Unreadable)
        } else {
            let path = self.final_path.clone();
            return Err(Fault { what: format!("{} {path}", self.verb()), source: error });
        };
        self.fail(failure, disk);
        Ok(())
    }

    fn verb(&self) -> &'static str {
        match self.state {
            State::Creating => "create",
            State::Filling | State::Failing => "write",
            State::Trimming => "set the length of",
            State::Syncing => "sync",
            State::Verifying => "read back",
            State::Renaming => "rename",
            State::SyncingDir => "sync directory of",
            State::Closing => "close",
            State::Removing => "remove",
            State::SyncingRemoval => "sync directory of removed",
        }
    }

    fn unverified(&self, check: Check) -> CheckpointError {
        let block = self.verifier.as_ref().map_or(0, Verifier::next_block);
        CheckpointError::Unverified { block, check }
    }

    fn fail(&mut self, failure: CheckpointError, disk: &mut dyn Disk) {
        self.failure = Some(failure);
        self.state = State::Failing;
        self.waiting.clear();
        if !self.is_busy
            && let Some(file) = self.file
        {
            self.close(file, disk);
        }
    }

    /// Closes the file, as the first step of cleaning up a failed checkpoint.
    fn close(&mut self, file: FileId, disk: &mut dyn Disk) {
        self.state = State::Closing;
        self.submit(Op::Close { file }, disk);
    }

    /// Moves to the next state once the current state has no operation in flight.
    fn proceed(&mut self, disk: &mut dyn Disk) -> Option<Outcome> {
        if self.is_busy {
            return None;
        }
        match self.state {
            State::Creating => {
                self.state = State::Filling;
                self.grow_to_announced(0, self.allocated, disk);
            }
            State::Filling => {
                self.fallback_bytes = None;
                self.advance(disk);
            }
            State::Trimming if !mutant::is(Mutant::CheckpointNotSynced) => {
                self.state = State::Syncing;
                self.submit(Op::Sync { file: self.open_file() }, disk);
            }
            State::Trimming | State::Syncing => {
                self.state = State::Verifying;
                self.read_back(0, CHECKPOINT_HEADER_BYTES, disk);
            }
            State::Verifying => unreachable!("a read completes in verify"),
            State::Renaming if !mutant::is(Mutant::CheckpointDirNotSynced) => {
                self.path = self.final_path.clone();
                self.state = State::SyncingDir;
                self.submit(Op::SyncDir { path: CHECKPOINT_DIR.to_owned() }, disk);
            }
            State::SyncingDir if self.failure.is_some() => self.close(self.open_file(), disk),
            State::Renaming | State::SyncingDir => {
                let CheckpointHeader { info, salt, .. } = self.header;
                let slots = self.slots.clone();
                return Some(Outcome::Durable(CheckpointFile::new(
                    info,
                    salt,
                    self.open_file(),
                    slots,
                )));
            }
            State::Failing => match self.file {
                Some(file) => self.close(file, disk),
                None => return self.failure.take().map(Outcome::Failed),
            },
            State::Closing => {
                self.state = State::Removing;
                self.submit(Op::Remove { path: self.path.clone() }, disk);
            }
            State::Removing if self.path == self.final_path => {
                self.state = State::SyncingRemoval;
                self.submit(Op::SyncDir { path: CHECKPOINT_DIR.to_owned() }, disk);
            }
            State::Removing | State::SyncingRemoval => {
                return self.failure.take().map(Outcome::Failed);
            }
        }
        None
    }

    fn read_back(&mut self, offset: u64, bytes: usize, disk: &mut dyn Disk) {
        let buf = AlignedBuf::zeroed(bytes);
        self.submit(Op::Read { file: self.open_file(), offset, buf }, disk);
    }

    /// Verifies the bytes that were read back, then reads the next chunk or renames the file.
    fn verify(&mut self, bytes: &[u8], disk: &mut dyn Disk) {
        match self.verify_chunk(bytes) {
            _ if mutant::is(Mutant::CheckpointNotVerified) => self.rename(disk),
            Err(check) => {
                let failure = self.unverified(check);
                self.fail(failure, disk);
            }
            Ok(Some((offset, bytes))) => self.read_back(offset, bytes, disk),
            Ok(None) => self.rename(disk),
        }
    }

    fn rename(&mut self, disk: &mut dyn Disk) {
        let is_written = self.is_finished && self.waiting.is_empty();
        assert!(is_written, "only a completely written checkpoint is renamed");
        self.state = State::Renaming;
        let (from, to) = (self.path.clone(), self.final_path.clone());
        self.submit(Op::Rename { from, to }, disk);
    }

    /// Verifies one range (chunk) that was read back from the checkpoint file. Returns the (offset,
    /// length) of the next range, or `None` after the footer.
    fn verify_chunk(&mut self, bytes: &[u8]) -> Result<Option<(u64, usize)>, Check> {
        let body_bytes = self.header.info.stored_bytes();
        let verifier = match &mut self.verifier {
            Some(verifier) if verifier.is_at_footer() => {
                verifier.footer(bytes)?;
                return Ok(None);
            }
            Some(verifier) => {
                verifier.blocks(bytes, &mut |_| Ok(()))?;
                verifier
            }
            None => {
                let file_bytes = self.file_bytes();
                let read = CheckpointHeader::decode(bytes, self.header.log_id, file_bytes)?;
                if read != (self.header, self.header_crc) {
                    return Err(Check::HeaderChecksum);
                }
                self.verifier.insert(Verifier::new(read.0, read.1))
            }
        };
        Ok(Some(next_chunk(verifier, self.chunk_blocks, body_bytes)))
    }
}

/// Converts a number of blocks within one chunk.
fn in_chunk(blocks: u64) -> usize {
    usize::try_from(blocks).expect("a chunk has at most 16 blocks")
}
