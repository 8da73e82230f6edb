//! Opens a data directory: checks its identity, recovers its checkpoints and log, and builds the
//! engine. All I/O here is blocking.
//!
//! The order is: read `META` and check the key; sync every slot and directory before reading them
//! (pitfall P5); read the checkpoints; recover the log. Only then are corrupt checkpoints
//! quarantined, unfinished files deleted and the key rotated.
//!
//! Invariants:
//! - A directory that is rejected for its content is left unchanged.
//! - Opening is idempotent, even after a crash or an I/O error during an earlier open.
//! - A directory that has a log file opens on a full disk. The cleanup that the file system refuses
//!   is left to the engine or to the next start.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use self::slot_files::{Copies, Files, SlotFiles};
use crate::checkpoint::bytes::{
    CheckpointHeader, Verifier, block_body_bytes, block_count, block_file_bytes, block_offset,
    decode_slots, footer_offset, open_block,
};
use crate::checkpoint::reader::verify;
use crate::checkpoint::reserve::{Spare, SpareFile};
use crate::checkpoint::retention::{CheckpointFile, RETAINED_COUNT, Retained};
use crate::damage::Check;
use crate::disk::blocking::{Blocking, was_refused};
use crate::disk::encrypted::Encrypted;
use crate::disk::limited::Limited;
use crate::disk::refusal::Refusing;
use crate::disk::reopening::Reopening;
use crate::disk::{Disk, FileId, Op};
use crate::engine::{Engine, Parts};
use crate::error::{OpenError, Unusable};
use crate::format::{
    BLOCK_BYTES, CHECKPOINT_DIR, CHECKPOINT_HEADER_BYTES, SLOT_DIR, SPARE_PATH, checkpoint_path,
    part_path,
};
use crate::log::Log;
use crate::log::recovery::{RecoveredLog, RecoveryInput, recover};
use crate::log::tail::TailFile;
use crate::meta;
use crate::mutant::{self, Mutant};
use crate::names::{CheckpointName, checkpoint_name};
use crate::options::Options;
use crate::report::{Recovered, Report};
use crate::segment::first_slot::FirstSlot;
use crate::segment::slots::SlotTable;
use crate::tail::TailRecord;
use crate::types::{CheckpointInfo, Identity, Meta, ValueSlots};
use crate::values::cleaner::schedule::Cleaning;
use crate::values::writer::ValueLog;

pub(crate) mod inspect;
pub(crate) mod reset;
mod slot_files;
mod slots;
mod tail;
pub(crate) mod unlock;

/// The result of opening a directory.
pub struct Opened<D: Disk> {
    /// The engine, ready for appends.
    pub engine: Engine<D>,
    /// The recovered state.
    pub recovered: Recovered,
}

/// Receives the newest valid checkpoint while [`open_with`] verifies it, so that the file is read
/// only once.
pub trait CheckpointSink {
    /// Starts the body of a checkpoint. If the sink has already received a body, it must discard
    /// that body, because that checkpoint turned out to be corrupt.
    fn begin(&mut self, info: &CheckpointInfo);

    /// Receives the next bytes of the checkpoint's body. Each block is verified, but the body as a
    /// whole is known to be valid only once [`open_with`] returns.
    fn push(&mut self, body: &[u8]);
}

/// A sink that discards the checkpoint.
struct DiscardSink;

impl CheckpointSink for DiscardSink {
    fn begin(&mut self, _: &CheckpointInfo) {}
    fn push(&mut self, _: &[u8]) {}
}

/// Like [`open_with`], without a checkpoint sink. Use [`Engine::load_checkpoint`] to read the
/// checkpoint afterwards.
pub fn open<D: Disk>(
    disk: D,
    dir_for_messages: &Path,
    options: Options,
    identity: Identity,
) -> Result<Opened<D>, OpenError> {
    open_with(disk, dir_for_messages, options, identity, &mut DiscardSink)
}

/// Opens the directory of `disk` and creates any missing files. Blocks. The caller must hold its
/// [`crate::DirLock`]. `dir_for_messages` is the path shown in errors, and `sink` receives the
/// checkpoint that [`Recovered`] reports.
///
/// Errors: an error about the directory's content leaves it unchanged. [`OpenError::NoSpace`] on a
/// first open and [`OpenError::Io`] may leave partial files, which the next open deletes or
/// completes.
pub fn open_with<D: Disk>(
    disk: D,
    dir_for_messages: &Path,
    options: Options,
    identity: Identity,
    sink: &mut dyn CheckpointSink,
) -> Result<Opened<D>, OpenError> {
    options.validate()?;
    let options = options.seeded();
    let disk = Reopening::new(disk, options.open_slots_max);
    let mut disk = Refusing::new(Encrypted::new(Limited::new(disk, options.space_bytes_max)));
    let (loaded, created) =
        Opening::new(&mut disk, dir_for_messages).load_or_create_meta(&options, identity)?;
    let (mut opening, mut meta) =
        Opening::unlock(&mut disk, dir_for_messages, loaded, options.keyring.as_deref())?;
    let dir = opening.dir.clone();
    opening.make_dirs()?;
    opening.accepts_missing_slots = options.keeps_marks && meta.has_tail_file();
    let mut files = opening.slots(&meta)?;
    let tail = opening.tail(&meta)?;
    let checkpoints = opening.checkpoints(&meta, sink)?;
    opening.check_referenced_slots(&files, &checkpoints)?;
    let record = tail.as_ref().map(|found| &found.tail.record);
    let (mut log, copies) = opening.recover(&meta, &files, record, &checkpoints, &options)?;
    opening.replace_missing_slots(&files, &log)?;
    let tail = tail.map(|found| opening.settle_tail(&meta, &files, &log, found)).transpose()?;
    log.restored = None;
    let newest = checkpoints.newest();
    let retained = opening.clean_up(checkpoints, &log)?;
    let unemptied = opening.clean_up_tombstones(&meta)?;
    opening.update_meta(&mut meta)?;
    let first_slot = if files.is_empty() {
        let (file, first_slot) = opening.make_first_slot(&options)?;
        files.insert(0, file);
        meta.slots_min = 1;
        meta::store(&mut opening.io, &meta)?;
        first_slot
    } else {
        opening.resume_first_slot(&files, &options)
    };
    let spare = Spare::new(opening.spare()?);
    let (report, tombstones) = (opening.report, opening.tombstones);
    for file in unemptied {
        disk.empty_later(file);
    }
    let recovered = recovered(created, &log, newest, report);
    let slots = SlotTable::new(&files, tombstones, &options);
    let needs_tail = options.keeps_marks && tail.is_none();
    let parts = assemble(meta, options, log, tail, slots, retained);
    let mut engine = Engine::new(disk, dir, Parts { first_slot, spare, copies, ..parts });
    if needs_tail {
        engine.add_tail_file_now()?;
    }
    Ok(Opened { engine, recovered })
}

/// Like [`open`], but modifies nothing, and returns an engine that only serves reads. The directory
/// must exist and belong to `node`, and determines the size of the log files.
pub(crate) fn open_read_only<D: Disk>(
    disk: D,
    dir_for_messages: &Path,
    options: Options,
    node: u64,
) -> Result<Opened<D>, OpenError> {
    let disk = Reopening::new(disk, options.open_slots_max);
    let mut disk = Refusing::new(Encrypted::new(Limited::new(disk, 0)));
    let (mut opening, meta) =
        Opening::existing(&mut disk, dir_for_messages, options.keyring.as_deref())?;
    let dir = opening.dir.clone();
    if meta.node != node {
        return Err(OpenError::WrongNode { dir, found: meta.node, expected: node });
    }
    let options = Options { slot_bytes: meta.slot_bytes, ..options }.seeded();
    options.validate()?;
    opening.accepts_missing_slots = options.keeps_marks && meta.has_tail_file();
    let (files, checkpoints) = if opening.is_unfinished(&meta)? {
        Default::default()
    } else {
        (opening.slots(&meta)?, opening.checkpoints(&meta, &mut DiscardSink)?)
    };
    let tail = opening.tail(&meta)?.map(|found| found.tail);
    let record = tail.as_ref().map(|tail| &tail.record);
    let (log, _) = opening.recover(&meta, &files, record, &checkpoints, &options)?;
    let corrupt = checkpoints.bad.iter().map(|(index, check)| (checkpoint_path(*index), *check));
    let report = Report { quarantined: corrupt.collect(), ..opening.report };
    let recovered = recovered(false, &log, checkpoints.newest(), report);
    let absent = opening.tombstones.into_iter().chain(opening.missing_slots).collect();
    let slots = SlotTable::new(&files, absent, &options);
    let parts =
        assemble(meta, options, log, tail, slots, Retained::new(checkpoints.good, Vec::new()));
    Ok(Opened { engine: Engine::new(disk, dir, Parts { is_read_only: true, ..parts }), recovered })
}

/// Builds the components of an engine that has no spare file and no cached segments.
fn assemble(
    meta: Meta,
    options: Options,
    log: RecoveredLog,
    tail: Option<TailFile>,
    mut slots: SlotTable,
    retained: Retained,
) -> Parts {
    slots.set_blank(&log.blank);
    let cleaning = Cleaning::new(meta.log_id, &options);
    let (values_number, epoch) = (log.values_number, log.epoch + 1);
    let mut log = Log::new(meta.log_id, options, log);
    if let Some(tail) = tail {
        log.use_tail_file(tail);
    }
    let values =
        ValueLog::new(meta.log_id, log.options(), values_number, epoch, &log.shared_frames());
    let (spare, copies) = (Spare::new(None), Copies::new());
    let first_slot = FirstSlot::default();
    Parts {
        meta,
        slots,
        first_slot,
        log,
        values,
        cleaning,
        retained,
        spare,
        copies,
        is_read_only: false,
    }
}

fn recovered(
    created: bool,
    log: &RecoveredLog,
    checkpoint: Option<CheckpointInfo>,
    report: Report,
) -> Recovered {
    Recovered {
        created,
        hard_state: log.hard_state,
        checkpoint,
        log_start: log.index.start(),
        last: log.index.last(),
        committed: log.committed.min(log.index.last().index),
        terms: log.index.runs(),
        faulty: log.index.faulty(),
        marked: log.marked.clone(),
        report: Report {
            segments: log.chain.len(),
            frames: log.frames,
            bytes_scanned: log.bytes_scanned,
            bytes_deferred: log.index.deferred_runs().map(|run| run.end.end - run.offset).sum(),
            torn: log.torn,
            holes: log.holes.clone(),
            lost_headers: log.lost_headers.clone(),
            was_reset: log.was_reset,
            lost_segment: log.lost_segment,
            ..report
        },
    }
}

struct Opening<'a> {
    io: Blocking<'a>,
    dir: String,
    report: Report,
    /// Paths of temporary log files and checkpoints left by a crash.
    unfinished: Vec<String>,
    /// The slots that were returned to the file system.
    tombstones: BTreeSet<u32>,
    /// Whether the preallocated file that reserves space for the next checkpoint exists.
    has_spare: bool,
    has_tail_file: bool,
    /// Whether recovery decides about the slots that have neither a file nor a tombstone.
    accepts_missing_slots: bool,
    missing_slots: Vec<u32>,
    /// The replacement for a `META` that has only one intact copy, whose data key is not wrapped
    /// with the keyring's first key, or whose format version does not allow the tombstones.
    next_meta: Option<Meta>,
}

/// The checkpoint files found in a directory, classified but not yet modified.
#[derive(Default)]
struct Checkpoints {
    /// The valid checkpoints, newest first.
    good: Vec<CheckpointFile>,
    bad: Vec<(u64, Check)>,
    /// The paths of the checkpoints that are older than the two retained ones.
    superseded: Vec<String>,
    /// The paths of the unusable files of a partially received snapshot.
    stale_parts: Vec<String>,
    /// The files received so far of an interrupted snapshot transfer, in order. That snapshot is
    /// newer than every checkpoint.
    parts: Vec<CheckpointFile>,
}

impl Checkpoints {
    fn newest(&self) -> Option<CheckpointInfo> {
        self.good.first().map(CheckpointFile::info)
    }

    /// Returns log files that are known not to have been reused since the newest valid checkpoint
    /// became durable. These are the files that store its values. They are safe because a
    /// checkpoint is retained until two newer ones are durable.
    fn held(&self) -> &[u32] {
        match self.good.first() {
            Some(newest) if self.bad.len() < RETAINED_COUNT => newest.slots(),
            _ => &[],
        }
    }
}

impl<'a> Opening<'a> {
    fn new(disk: &'a mut dyn Disk, dir_for_messages: &Path) -> Opening<'a> {
        let dir = dir_for_messages.display().to_string();
        Opening {
            io: Blocking::new(disk, &dir),
            dir,
            report: Report::default(),
            unfinished: Vec::new(),
            tombstones: BTreeSet::new(),
            has_spare: false,
            has_tail_file: false,
            accepts_missing_slots: false,
            missing_slots: Vec::new(),
            next_meta: None,
        }
    }
}

impl Opening<'_> {
    fn make_dirs(&mut self) -> Result<(), OpenError> {
        for dir in [SLOT_DIR, CHECKPOINT_DIR] {
            self.make_dir(dir)?;
        }
        self.io.sync_dir("")
    }

    /// Creates the subdirectory `dir` if it is missing. A full disk may refuse that even if it
    /// exists.
    fn make_dir(&mut self, dir: &str) -> Result<(), OpenError> {
        let made = self.io.run("create directory", dir, Op::MakeDir { path: dir.to_owned() });
        if made.is_err() && self.io.list("")?.iter().any(|name| name == dir) {
            return was_refused(made).map(drop);
        }
        made.map(drop)
    }

    /// Whether a crash has interrupted the creation of the directory before [`Opening::make_dirs`]
    /// was durable.
    fn is_unfinished(&mut self, meta: &Meta) -> Result<bool, OpenError> {
        let names = self.io.list("")?;
        let has_dirs =
            [SLOT_DIR, CHECKPOINT_DIR].iter().all(|dir| names.iter().any(|it| it == dir));
        Ok(meta.slots_min == 0 && !has_dirs)
    }

    /// Replaces `META` with `next_meta`, if set. If the disk is full, the next startup tries again.
    fn update_meta(&mut self, meta: &mut Meta) -> Result<(), OpenError> {
        let Some(next) = self.next_meta.take() else { return Ok(()) };
        if !was_refused(meta::store(&mut self.io, &next))? {
            *meta = next;
        }
        Ok(())
    }

    /// Reads the two newest checkpoints, and older ones until one is valid. Only the first valid
    /// one is read completely. A checkpoint that fails is read a second time. Also classifies the
    /// other files in the checkpoint directory, such as those of a partially received snapshot.
    fn checkpoints(
        &mut self,
        meta: &Meta,
        sink: &mut dyn CheckpointSink,
    ) -> Result<Checkpoints, OpenError> {
        let mut found = Checkpoints::default();
        let (mut indices, mut parts) = (Vec::new(), BTreeMap::new());
        for name in self.io.list(CHECKPOINT_DIR)? {
            match checkpoint_name(&name) {
                Some(CheckpointName::Durable(index)) => indices.push(index),
                Some(CheckpointName::Temporary) => {
                    self.unfinished.push(format!("{CHECKPOINT_DIR}/{name}"));
                }
                Some(CheckpointName::Part(index, number)) => {
                    parts.entry(index).or_insert_with(Vec::new).push(number);
                }
                Some(CheckpointName::Spare) => self.has_spare = true,
                Some(CheckpointName::Quarantined) => {}
                None => self.report.unknown.push(format!("{CHECKPOINT_DIR}/{name}")),
            }
        }
        for index in indices.into_iter().rev() {
            // A third file does not replace a corrupt one of the two, because its log may have been
            // released.
            if !found.good.is_empty() && found.good.len() + found.bad.len() >= RETAINED_COUNT {
                found.superseded.push(checkpoint_path(index));
                continue;
            }
            let is_first = found.good.is_empty();
            let mut read = |sink: &mut dyn CheckpointSink| {
                let extent = if is_first { Extent::Whole(sink) } else { Extent::Ends };
                self.checkpoint(meta, index, extent)
            };
            let mut result = read(sink)?;
            // Read a failing checkpoint again: the first read itself may have been faulty, and a
            // valid checkpoint must not be set aside as corrupt.
            if result.is_err() && !mutant::is(Mutant::ReadOnceIsCut) {
                result = read(sink)?;
            }
            match result {
                Ok(kept) => found.good.push(kept),
                Err(check) => found.bad.push((index, check)),
            }
        }
        self.parts(meta, parts, &mut found)?;
        Ok(found)
    }

    /// Finds the stored parts of an interrupted snapshot transfer, so that the transfer can resume.
    /// Keeps the parts of the newest snapshot, up to the first missing or corrupt part. All other
    /// parts are marked for deletion, which is safe because parts only save transfer time.
    fn parts(
        &mut self,
        meta: &Meta,
        mut numbers: BTreeMap<u64, Vec<u32>>,
        found: &mut Checkpoints,
    ) -> Result<(), OpenError> {
        let newest = found.good.first().map_or(0, |kept| kept.info().at.index);
        let last = numbers.last_entry().filter(|entry| *entry.key() > newest);
        if let Some((index, mut of_last)) = last.map(OccupiedEntry::remove_entry) {
            of_last.sort_unstable();
            for (place, number) in (0..).zip(of_last) {
                let path = part_path(index, number);
                let is_next = number == place && found.parts.len() == place as usize;
                let part = if is_next { self.part(meta, index, &path)? } else { None };
                match part {
                    Some(part) => found.parts.push(part),
                    None => found.stale_parts.push(path),
                }
            }
        }
        let others = numbers.into_iter().flat_map(|(index, numbers)| {
            numbers.into_iter().map(move |number| part_path(index, number))
        });
        found.stale_parts.extend(others);
        Ok(())
    }

    /// Opens one file of a partially received snapshot. Returns `None` unless its header, footer
    /// and list of referenced log files are valid.
    fn part(
        &mut self,
        meta: &Meta,
        index: u64,
        path: &str,
    ) -> Result<Option<CheckpointFile>, OpenError> {
        let (file, bytes) = self.io.open(path)?;
        // A file that only a faulty read has rejected could outlast the log files with its values.
        let mut read = || self.read_checkpoint(meta, index, file, bytes, Extent::Ends).ok();
        let part = read().or_else(read);
        if part.is_none() {
            self.io.run("close", path, Op::Close { file })?;
        }
        Ok(part)
    }

    /// Opens one checkpoint and verifies the given `extent` of it. The inner error means that it is
    /// corrupt.
    fn checkpoint(
        &mut self,
        meta: &Meta,
        index: u64,
        extent: Extent<'_>,
    ) -> Result<Result<CheckpointFile, Check>, OpenError> {
        let path = checkpoint_path(index);
        let (file, bytes) = self.io.open(&path)?;
        match self.read_checkpoint(meta, index, file, bytes, extent) {
            Ok(kept) => Ok(Ok(kept)),
            Err(Unusable::Damaged(check)) => {
                self.io.run("close", &path, Op::Close { file })?;
                Ok(Err(check))
            }
            Err(Unusable::Unreadable(offset)) => {
                Err(OpenError::Unreadable { dir: self.dir.clone(), path, offset })
            }
        }
    }

    fn read_checkpoint(
        &mut self,
        meta: &Meta,
        index: u64,
        file: FileId,
        file_bytes: u64,
        extent: Extent<'_>,
    ) -> Result<CheckpointFile, Unusable> {
        let mut bytes = Vec::new();
        self.io.read_exact(file, 0, CHECKPOINT_HEADER_BYTES as u64, &mut bytes)?;
        let (header, checksum) = CheckpointHeader::decode(&bytes, meta.log_id, file_bytes)?;
        if header.info.at.index != index || header.node != meta.node {
            return Err(Check::Address.into());
        }
        let is_older = matches!(extent, Extent::Ends);
        match extent {
            Extent::Whole(sink) => {
                let mut verifier = Verifier::new(header, checksum);
                let stored = header.info.stored_bytes();
                sink.begin(&header.info);
                verify(&mut self.io, file, &mut verifier, stored, &mut |body| {
                    sink.push(body);
                    Ok(())
                })?;
            }
            Extent::Ends => {
                let offset = footer_offset(header.info.stored_bytes());
                self.io.read_exact(file, offset, BLOCK_BYTES as u64, &mut bytes)?;
                header.check_footer(checksum, &bytes)?;
            }
        }
        let mut slots = self.checkpoint_slots(&header, file)?;
        if is_older && mutant::is(Mutant::OlderCheckpointForgotten) {
            slots.clear();
        }
        Ok(CheckpointFile::new(
            header.info,
            header.salt,
            file,
            ValueSlots { slots, capture_seq: 0 },
        ))
    }

    /// Checks that every log file referenced by a checkpoint exists. This also detects the loss of
    /// the highest-numbered file, which leaves no gap in the numbering.
    fn check_referenced_slots(
        &self,
        files: &Files,
        checkpoints: &Checkpoints,
    ) -> Result<(), OpenError> {
        let referenced =
            checkpoints.good.iter().chain(&checkpoints.parts).flat_map(CheckpointFile::slots);
        match referenced.copied().find(|slot| !files.contains_key(slot)) {
            Some(slot) => Err(OpenError::SlotMissing { dir: self.dir.clone(), slot }),
            None => Ok(()),
        }
    }

    /// Reads the slot table at the start of a checkpoint. The table lists the log files that store
    /// the checkpoint's values.
    fn checkpoint_slots(
        &mut self,
        header: &CheckpointHeader,
        file: FileId,
    ) -> Result<Vec<u32>, Unusable> {
        let info = &header.info;
        let (mut table, mut bytes) = (Vec::new(), Vec::new());
        for block in 0..block_count(info.table_bytes()) {
            let file_bytes = block_file_bytes(block, info.stored_bytes());
            self.io.read_exact(file, block_offset(block), file_bytes as u64, &mut bytes)?;
            let length = block_body_bytes(block, info.stored_bytes());
            table.extend_from_slice(open_block(&bytes, header.salt, block, length)?.0);
        }
        Ok(decode_slots(&table, info.slots_count).ok_or(Check::Length)?)
    }

    /// Recovers the log. Also returns the copies of segments that `options` asks for.
    fn recover(
        &mut self,
        meta: &Meta,
        files: &Files,
        tail: Option<&TailRecord>,
        checkpoints: &Checkpoints,
        options: &Options,
    ) -> Result<(RecoveredLog, Copies), OpenError> {
        let infos: Vec<CheckpointInfo> =
            checkpoints.good.iter().map(CheckpointFile::info).collect();
        let known = RecoveryInput {
            dir: &self.dir,
            log_id: meta.log_id,
            slot_bytes: meta.slot_bytes,
            checkpoints: &infos,
            held: checkpoints.held(),
            closed_seq: meta.closed_seq,
            tail,
            keeps_marks: options.keeps_marks,
            has_returned: meta.may_have_tombstones() || !self.tombstones.is_empty(),
            on_damage: options.on_damage,
            marked_kind: options.marked_kind,
            defers_replay: options.defers_replay,
            defers_verification: options.defers_verification
                && (checkpoints.bad.is_empty() || mutant::is(Mutant::DeferredAfterFallback)),
        };
        let cache_bytes_max = if options.caches_segments { options.cache_bytes_max } else { 0 };
        let mut slots = SlotFiles::new(&mut self.io, files)
            .keeping(options.replay_bytes_max.min(cache_bytes_max), meta.slot_bytes);
        let log = recover(&mut slots, &known);
        let mut copies = slots.into_copies();
        self.io.check_reopened()?;
        let log = log?;
        // Drop the copies that reach past a torn write, or that stem from an earlier attempt.
        copies.retain(|slot, copy| {
            let end = copy.region().filled().end as u64;
            log.chain.iter().any(|segment| (segment.slot, segment.end) == (*slot, end))
        });
        let newest = checkpoints
            .bad
            .iter()
            .map(|(index, _)| *index)
            .chain(infos.first().map(|it| it.at.index))
            .max();
        let marked = tail.map(|tail| tail.marks.checkpoint).filter(|it| *it > newest.unwrap_or(0));
        self.report.missing.extend(marked.map(checkpoint_path));
        // The newest slots leave no gap when they are missing.
        let highest = log.chain.iter().map(|segment| segment.slot).max();
        self.find_missing_slots(files, highest.map_or(0, |slot| slot + 1))?;
        let last = log.index.last().index;
        match checkpoints.bad.iter().find(|(index, _)| *index > last) {
            Some((index, check)) => Err(OpenError::CheckpointLost {
                dir: self.dir.clone(),
                index: *index,
                check: *check,
                last,
            }),
            None => Ok((log, copies)),
        }
    }

    /// Deletes unfinished and superseded files, and renames corrupt checkpoints to keep them for
    /// inspection. Returns the valid checkpoints and the files of a partially received snapshot.
    fn clean_up(
        &mut self,
        checkpoints: Checkpoints,
        log: &RecoveredLog,
    ) -> Result<Retained, OpenError> {
        let unfinished = std::mem::take(&mut self.unfinished);
        self.remove_each(unfinished)?;
        let superseded = self.remove_each(checkpoints.superseded)?;
        let stale_parts = self.remove_each(checkpoints.stale_parts)?;
        for (index, check) in checkpoints.bad {
            assert!(index <= log.index.last().index);
            // Without the corrupt file, the next start would take a superseded one for the
            // fallback.
            let path = if superseded.is_empty() {
                self.quarantine(index)?
            } else {
                checkpoint_path(index)
            };
            self.report.quarantined.push((path, check));
        }
        self.io.sync_dir(SLOT_DIR)?;
        self.io.sync_dir(CHECKPOINT_DIR)?;
        let mut retained = Retained::new(checkpoints.good, checkpoints.parts);
        retained.remove_again(superseded, stale_parts);
        Ok(retained)
    }

    /// Removes files, and returns the paths of those whose removal was refused.
    fn remove_each(&mut self, paths: Vec<String>) -> Result<Vec<String>, OpenError> {
        let mut refused = Vec::new();
        for path in paths {
            if was_refused(self.io.remove_if_exists(&path))? {
                refused.push(path);
            }
        }
        Ok(refused)
    }

    /// Renames a corrupt checkpoint, if the disk has space for that. Returns its path.
    fn quarantine(&mut self, index: u64) -> Result<String, OpenError> {
        let taken = self.io.list(CHECKPOINT_DIR)?;
        let name = format!("{index:016x}.ckpt");
        let free = (0..=taken.len()).map(|n| format!("{name}.bad.{n}"));
        let target = free.into_iter().find(|target| !taken.contains(target));
        let target = target.expect("one more name than there are files");
        let target = format!("{CHECKPOINT_DIR}/{target}");
        if mutant::is(Mutant::DamageRemoved) {
            self.io.remove_if_exists(&checkpoint_path(index))?;
        } else if was_refused(self.io.rename(&checkpoint_path(index), &target))? {
            return Ok(checkpoint_path(index));
        }
        Ok(target)
    }

    /// Opens the spare file that reserves space for the next checkpoint, if it exists.
    fn spare(&mut self) -> Result<Option<SpareFile>, OpenError> {
        if !self.has_spare {
            return Ok(None);
        }
        let (file, bytes) = self.io.open(SPARE_PATH)?;
        Ok(Some(SpareFile { file, bytes }))
    }
}

enum Extent<'a> {
    /// Verify the whole checkpoint and pass its body to the sink.
    Whole(&'a mut dyn CheckpointSink),
    /// Verify only the checkpoint's header, footer and list of referenced log files.
    Ends,
}
