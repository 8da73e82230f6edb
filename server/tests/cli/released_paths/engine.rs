//! Checks at compile time that the public paths of `engine` in release 0.1.1 still resolve.

use engine::disk::simulated::SimHandle;

use super::any;

fn root() {
    use engine::{
        Append, Check, CheckpointError, CheckpointInfo, CheckpointOrigin, CheckpointSink, Damage,
        DirLock, Dumped, Engine, EngineError, Entry, Event, FaultyRange, FrameView, HardState,
        HeldSegment, Hole, HoleFate, HoleView, Identity, Inspection, Latencies, Location, LockWait,
        LookLock, Meta, OnDamage, OpenError, Opened, Options, Pin, Position, Proof, ReadError,
        Reader, Reading, RecordView, Recovered, Report, Room, Rot, ScrubPlace, ScrubStatus,
        SegmentKind, SegmentView, Status, StoredValue, TornTail, ValueBatch, ValueIndex,
        ValueSlots, Wanted, change_meta, dump, open, open_with, read_meta, value_footprint,
        values_in, verify,
    };
    variants! {
        Check: Magic HeaderChecksum Version LogId Kind Salt Address Sequence Chain Promise Length
        TableChecksum RecordChecksum Indices Range BodyChecksum Unreadable Footer
    }
    fields! { Damage: slot offset seq indices check proof }
    fields! { FaultyRange: first last terms before after hole }
    fields! { Hole: damage end last_seq }
    variants! { HoleFate: Faulty Repaired Unneeded }
    variants! {
        Proof: Successor LaterFrame(durable_seq) OtherSlot(slot durable_seq)
        Checkpoint(index durable_seq)
    }
    variants! { Rot: Segment(0) Checkpoint(index offset check) }
    fields! { TornTail: slot offset seq check }
    associated! { DirLock: acquire acquire_with }
    fields! { LockWait: dir seconds }
    associated! { LookLock: acquire acquire_with }
    associated! {
        Engine<SimHandle>: load_checkpoint load_parts checkpoint_begin checkpoint_room
        checkpoint_push checkpoint_finish checkpoint_abort drop_parts checkpoints pin_checkpoint
        unpin_checkpoint read_checkpoint log_bytes_since_checkpoint room appendable_bytes
        is_short_of_slots freeable_bytes expect_checkpoint reader read_values append_values
        mend_values values_mended value_slots values_dropped values_starve cleans clean
        is_cleaning_busy meta set_application_meta append faulty turn wait poll may_move in_flight
        entry_bytes_max waker next_due_us is_idle is_stuck close read_entries place
        forget_places_upto durable status
    }
    variants! {
        CheckpointError: InProgress NotDurable(at durable) NotNewer(at newest) NoSpace(source)
        Unverified(block check) Aborted
    }
    variants! { EngineError: Io(what source) NoSpace MetaTooLarge(bytes max) }
    variants! {
        OpenError: Options(what) Io(what source) Locked(dir holder) MetaMissing(dir found)
        MetaDamaged(dir check) MetaForeign(dir) WrongNode(dir found expected)
        WrongSlotBytes(dir found expected) SlotMissing(dir slot) SlotLength(dir slot found expected)
        Damaged(dir damage) SegmentMissing(dir number successor log_start)
        Unreadable(dir path offset) Unsteady(dir slot offset) SegmentTwice(dir number first second)
        Gap(dir log_start checkpoint) Short(dir last checkpoint)
        CheckpointLost(dir index check last) CheckpointUnusable(dir index what)
        NoSpace(dir bytes source)
    }
    variants! {
        ReadError: Gone(log_start) Beyond(last) Faulty(0) Damaged(0) ValueDamaged(location check)
        CheckpointDamaged(index block check) Io(what source) NoCheckpoint(index)
    }
    variants! {
        Event: Durable(write) Entries(id result) CheckpointDurable(origin info)
        CheckpointFailed(origin error) CheckpointBytes(id result) Values(id results)
        ValuesPlaced(id location) LogStart(log_start) Repaired(faulty) RoomChanged(0) Damaged(0)
        SlowWrite(latency_us)
    }
    fields! {
        Status: backend direct log_start last durable durable_seq in_flight queued_bytes slots_live
        slots_ready slots log_bytes tail_bytes cached_bytes frames entries payload_bytes frame_bytes
        padding_bytes writes prewrite_bytes slots_held slots_values slots_spared value_bytes
        values_moved moved_bytes values_read checkpoint_bytes spare_bytes checkpoint_in_progress
        faulty room scrub
    }
    associated! { Latencies: BUCKETS of note bucket_of end_us counts count sum_us }
    variants! {
        Dumped: Meta(0) Checkpoint(0 1) NoSegment(0 1) Segment(0) Frame(0) Record(0) Hole(0)
        End(slot offset check)
    }
    fields! { FrameView: offset bytes seq durable_seq is_note hard_state first_index last records }
    fields! { HeldSegment: kind number slot }
    fields! { HoleView: slot offset end first_seq last_seq check indices }
    fields! { Inspection: meta recovered checkpoints damaged held rotten }
    associated! { Inspection: held_in }
    fields! { RecordView: kind entry_kind at offset payload }
    fields! { SegmentView: slot kind number salt epoch first_seq log_start last hard_state }
    fields! { Opened<SimHandle>: engine recovered }
    variants! { OnDamage: Refuse HandUp }
    fields! {
        Options: slot_bytes inflight_frames_max further_frame_bytes frame_bytes_max overdue_us
        note_after_us tail_bytes_max cache_bytes_max slots_ready clean_below_percent
        clean_bytes_per_second scrub_bytes_per_second slots_to_free slots_to_keep space_bytes_max
        on_damage marked_kind seed
    }
    associated! { Options: entry_bytes_max space_bytes_min }
    fields! { Recovered: created hard_state checkpoint log_start last terms faulty marked report }
    fields! {
        Report: slots segments frames bytes_scanned torn holes was_reset meta_damage quarantined
        unknown
    }
    associated! { Report: has_damage }
    variants! { ScrubPlace: Slot(slot offset) Checkpoint(index) }
    fields! { ScrubStatus: passes bytes damaged at }
    variants! { SegmentKind: Log Values }
    fields! { Append: write hard_state reset repairs entries }
    fields! { CheckpointInfo: at installed keeps_after body_bytes durable_seq slots_count }
    variants! { CheckpointOrigin: Local Installed Part }
    fields! { Entry: index term kind payload }
    fields! { HardState: term vote }
    fields! { Identity: node incarnation log_id }
    associated! { Location: new slot offset plus to_u64 from_u64 }
    fields! { Meta: format log_id node incarnation slot_bytes slots_min application }
    fields! { Position: index term }
    variants! { Room: Plenty Low Full }
    fields! { Wanted: location key value_bytes checksum }
    fields! { StoredValue: start key value checksum }
    associated! { ValueBatch: push len is_empty take }
    associated! { Reader: pin recent has warm }
    let _ = <Reader>::with_recent::<u8>(any(), any(), any(), any(), |_| any());
    variants! { Reading: Again Once }
}

fn checkpoint_sink_trait<T: engine::CheckpointSink>() {
    associated! { T: begin push }
}

fn value_index_trait<T: engine::ValueIndex>() {
    associated! { T: live_bytes values_of is_live retain_live relocate }
}

fn buffer() {
    use engine::buffer::{AlignedBuf, Frame, FramePool};
    associated! { AlignedBuf: zeroed as_slice as_mut_slice len is_empty }
    associated! { Frame: as_slice slice }
    associated! { FramePool: take freeze }
}

fn disk() {
    use engine::disk::{
        Class, Completion, Disk, Done, FileId, Op, OpenMode, PageCache, Tag, Wake, WriteBuf,
        WriteSync,
    };
    variants! { PageCache: Avoid Use }
    fields! { FileId: 0 }
    fields! { Tag: 0 }
    variants! { Class: Commit Read Growth CatchUp Cleaning Checkpoint Background Scrub }
    variants! { OpenMode: Existing CreateNew }
    variants! { WriteSync: Durable Deferred }
    variants! { WriteBuf: Frame(0) Owned(0) }
    associated! { WriteBuf: as_slice }
    variants! {
        Op: Open(path mode) Close(file) Allocate(file bytes) Write(file offset buf sync)
        Read(file offset buf) Sync(file) SyncDir(path) Rename(from to) Remove(path) MakeDir(path)
    }
    variants! { Done: Opened(file bytes) Read(buf read) Nothing }
    fields! { Completion: tag result }
}

fn wake_trait<T: engine::disk::Wake>() {
    associated! { T: wake }
}

fn disk_trait<T: engine::disk::Disk>() {
    associated! { T: submit poll wait may_move waker list backend is_direct free_bytes }
}

fn disk_offline() {
    use engine::disk::offline::OfflineDisk;
    let _ = <OfflineDisk>::open(any(), |_| ());
}

fn disk_open() {
    use engine::disk::open::{
        AnyDisk, Backend, Mount, OpenDiskError, medium_warning, mount, open_disk,
    };
    fields! { Mount: kind source options }
    variants! { Backend: Auto Uring Syscall }
    variants! { OpenDiskError: Uring(source) Directory(path source) }
    variants! { AnyDisk: Uring(0) Syscall(0) }
    associated! { AnyDisk: signal }
}

fn disk_signal() {
    use engine::disk::signal::Signal;
    associated! { Signal: new }
}

fn disk_simulated() {
    use engine::disk::simulated::{
        Fate, OpKind, SimCounters, SimDisk, SimFaults, SimHandle, SimImage, Unsynced,
    };
    variants! { OpKind: Write Read Sync SyncDir Open Allocate Rename Remove MakeDir Close }
    associated! { OpKind: of }
    fields! {
        SimCounters: opens closes allocations writes bytes_written reads bytes_read syncs dir_syncs
        renames removes dirs_made errors_injected short_writes lost_writes misdirected_writes
        misdirected_reads flipped_reads full_errors stalls flipped_bits crashes kills sectors_kept
        sectors_dropped sectors_mangled entries_dropped sizes_dropped
    }
    fields! {
        SimFaults: write_us read_us sync_us other_us stall_ppm stall_us write_error_ppm
        short_write_ppm lost_write_ppm misdirected_write_ppm read_error_ppm flipped_read_ppm
        misdirected_read_ppm sync_error_ppm other_error_ppm capacity_bytes torn_ppm late_us
        crash_keeps_all_ppm crash_drops_all_ppm
    }
    associated! { SimFaults: none }
    variants! {
        Unsynced: Sector(path offset versions changes) Size(path durable newest) Entry(path)
    }
    variants! { Fate: New Version(0) Old Garbage Zero }
    associated! {
        SimDisk: new handle advance now_us next_due in_flight crash crash_keep_all crash_drop_all
        unsynced kill snapshot restore reseed set_faults set_capacity used_bytes fail_next
        fail_after lose_next_write misdirect_next_write misdirect_read_after flip_read_after
        refuse_page is_fault_waiting forgive mend stall flip_bit read_file read_durable write_file
        remove_file set_len files counters
    }
    let _ = <SimDisk>::crash_with(any(), |_| any());
    associated! { SimHandle: is_alive }
}

fn disk_syscall() {
    use engine::disk::syscall::{SyscallDisk, SyscallOptions};
    fields! { SyscallOptions: commit_threads other_threads inline_commits page_cache }
    associated! { SyscallDisk: open }
}

fn disk_uring() {
    use engine::disk::uring::{UringDisk, UringOptions};
    fields! { UringOptions: page_cache }
    associated! { UringDisk: open }
}

fn format() {
    use engine::format::{
        ALIGN_SHIFT, BLOCK_BYTES, CHECKPOINT_BLOCK_BODY_BYTES, CHECKPOINT_BLOCK_BYTES,
        CHECKPOINT_BLOCK_HEADER_BYTES, CHECKPOINT_BLOCK_MAGIC, CHECKPOINT_DIR,
        CHECKPOINT_FOOTER_MAGIC, CHECKPOINT_HEADER_BYTES, CHECKPOINT_MAGIC, CHECKPOINT_SLOT_BYTES,
        CHECKPOINT_SLOTS_ALIGN_BYTES, CHECKSUM_CRC32_IEEE, FORMAT_VERSION, FRAME_FLAG_REPLACES,
        FRAME_HEADER_BYTES, FRAME_KIND_DATA, FRAME_KIND_NOTE, FRAME_KIND_VALUES, FRAME_MAGIC,
        META_APPLICATION_BYTES_MAX, META_HEADER_BYTES, META_MAGIC, META_PATH, META_TEMPORARY_PATH,
        NUMBER_MAX, RECORD_ALIGN_BYTES, RECORD_COMPACT, RECORD_COUNT_MAX, RECORD_ENTRY,
        RECORD_HEADER_BYTES, RECORD_REPAIR, RECORD_RESET, RECORD_VALUES, SEGMENT_HEADER_BYTES,
        SEGMENT_KIND_LOG, SEGMENT_KIND_VALUES, SEGMENT_MAGIC, SLOT_BYTES_MAX, SLOT_BYTES_MIN,
        SLOT_DIR, SPARE_PATH, TERM_UNKNOWN, VALUE_HEADER_BYTES, checkpoint_path, part_path,
        slot_path, slot_temporary_path,
    };
}

fn fuzzing() {
    use engine::fuzzing::{
        Choice, Content, Difference, Fuse, FusedDisk, IDENTITY, MARKED_KIND, Oracle, PowerCut,
        Tally, World, body_of, checkpoint_decode, crash_images, log_recover, payload, replay,
        run_script, run_script_cleaned, run_script_scrubbed, small_options, store_ops,
    };
    associated! { Fuse: set disarm }
    variants! { Choice: Subset(0) Draw(0) }
    fields! { Difference: scenario point choice what }
    fields! {
        Tally: scenarios points points_in_open points_exhausted images whole torn replaced
        cut_in_open values_read gone_on scenarios_cleaned slots_cleaned cleaned_reused values_reused
    }
    fields! { Content: hard_state start entries }
    associated! { Content: last term_at marked_after }
    associated! {
        Oracle: next_write append durable is_being_replaced is_settled newest certain recovered
    }
    fields! { World: disk fuse engine oracle options checkpoint slots events }
    associated! {
        World: new opened engine try_open open_and_check open_and_roll roll check surely_holds
        read_content read read_values place_values read_body turn turn_now settle append repair
        append_after append_entries vote checkpoint_begin checkpoint_push checkpoint checkpoint_here
        install
    }
    let _ = <World>::with_power_for(any(), any(), |_| ());
    let _ = <World>::turn_until(any(), any(), |_| any());
}

fn tree() {
    use engine::tree::{Builder, Hint, Range, Remains, Run, Tree, touch};
    touch(0..1);
    associated! { Builder<u8>: new push push_run finish }
    associated! { Run<u8>: new push }
    associated! { Remains<u8>: work }
    associated! { Hint: NONE }
    associated! {
        Tree<u8>: new len is_empty get get_hinted warm get_mut get_mut_hinted insert add remove
        range iter count dismantle
    }
}

#[cfg(feature = "mutants")]
fn mutant() {
    use engine::Mutant;
    variants! {
        Mutant: AckInFlight AckOutOfOrder PromiseInFlight NoNote WriteErrorIgnored SyncErrorIgnored
        HardStateLost RollInFlight HeaderPaddingCounts SlotDirNotSynced CheckpointDirNotSynced
        CheckpointNotSynced CheckpointNotVerified CheckpointAheadOfDurable MetaDirNotSynced
        OpenWithoutSync BadFrameIsEnd CheckpointProvesNothing OtherSlotProvesNothing
        EarlierLifeAccepted PayloadNotVerified SlotFreedEarly HeldSlotFreed OlderCheckpointForgotten
        PinIgnored DamageRemoved ValueNotVerified CacheAcrossLives ValuesLeftToCheckpoints
        ValuesAnnouncedInFlight DroppedBeforeItsFile DroppedInFlight CleanerBehindSnapshot
        ScrubTakesBadFrameForEnd ScrubStopsAtDamage ScrubAcrossLives ScrubGivesPieceUp ScrubUnpaced
        ReserveTaken PaceIgnored SlotsBeforeSpare LimitIgnored HoleSkipped HoleUnproven
        HoleProvenElsewhere ReplacementOverlooked FaultyOpened RepairForgotten ReadOnceIsCut
        TailKept LockEndsWithProcess
    }
    associated! { Mutant: ALL choose }
}
