//! Tests recovery after a power loss at chosen points.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use engine::disk::simulated::{Fate, SimFaults, SimHandle, SimImage, Unsynced};
use engine::disk::{Class, Completion, Disk, Done, FileId, Op, Tag, Wake};
use engine::fuzzing::{Oracle, World, small_options};
use engine::{HardState, Options, Position};

/// Prepares a simulated engine with a preallocated log file and three acknowledged entries, and
/// runs `work`. Returns the engine, its disk image and the oracle (the model of what recovery may
/// find).
fn image_after(work: impl FnOnce(&mut World)) -> (World, SimImage, Oracle) {
    let mut world = World::opened(7);
    world.vote(2, 3);
    world.append_entries(2, 3, 50);
    world.settle();
    world.turn_until("slots", |world| world.engine().status().slots_ready > 0);
    while world.disk.in_flight() > 0 {
        world.turn().unwrap();
    }
    assert!(world.disk.unsynced().is_empty(), "{:?}", world.disk.unsynced());
    work(&mut world);
    let (image, oracle) = (world.disk.snapshot(), world.oracle.clone());
    (world, image, oracle)
}

/// Simulates a power loss on the disk state `image`; `choose` decides the outcome of each unsynced
/// change. Then opens the log twice. Both opens must agree with each other and with `oracle`, the
/// model of what recovery may find. Returns the last log position.
fn crash_with(
    world: &mut World,
    image: &SimImage,
    oracle: &Oracle,
    mut choose: impl FnMut(usize) -> Fate,
) -> Position {
    world.disk.restore(image);
    world.oracle = oracle.clone();
    let mut next = 0;
    world.disk.crash_with(|_: &Unsynced| {
        next += 1;
        choose(next - 1)
    });
    let first = world.open_and_check("after the crash");
    let second = world.open_and_check("once more");
    assert_eq!(first.last, second.last);
    assert_eq!(first.hard_state, second.hard_state);
    first.last
}

const FATES: [Fate; 4] = [Fate::Old, Fate::New, Fate::Garbage, Fate::Zero];

#[test]
fn torn_frame_is_truncated_for_any_subset_of_sectors() {
    let (mut world, image, oracle) = image_after(|world| {
        world.append_entries(2, 1, 600);
        world.turn_now().unwrap();
    });
    let sectors = world.disk.unsynced().len();
    assert_eq!(sectors, 8);
    let mut whole = 0;
    for mask in 0..1u32 << sectors {
        let last = crash_with(&mut world, &image, &oracle, |at| FATES[(mask >> at & 1) as usize]);
        whole += u32::from(last.index == 4);
    }
    // A quarter of the sector subsets must keep the new log write (frame) intact, because its
    // content is in its first two sectors.
    assert_eq!(whole, 1 << (sectors - 2));
    for draw in 0..400u32 {
        let bits = draw.wrapping_mul(0x9E37_79B9);
        crash_with(&mut world, &image, &oracle, |at| FATES[(bits >> (2 * at) & 3) as usize]);
    }
}

#[test]
fn in_flight_frames_are_truncated_at_first_torn_frame() {
    let (mut world, image, oracle) = image_after(|world| {
        for _ in 0..4 {
            world.append_entries(2, 1, 9_000);
            world.turn_now().unwrap();
        }
        assert_eq!(world.engine().status().in_flight, 4);
    });
    let sectors = world.disk.unsynced().len();
    assert_eq!(sectors % 4, 0);
    let frame = sectors / 4;
    // For any subset of surviving frames, the log ends before the first missing one.
    for kept in 0..16usize {
        let fate = |at: usize| FATES[kept >> (at / frame) & 1];
        let last = crash_with(&mut world, &image, &oracle, fate);
        assert_eq!(last.index, 3 + u64::from(kept.trailing_ones()), "kept {kept:04b}");
    }
    let mut random = 5u64;
    for _ in 0..300 {
        crash_with(&mut world, &image, &oracle, |_| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
            FATES[(random >> 33) as usize % 4]
        });
    }
}

/// Regression: on a throttled disk, four small frames were in flight, so each write waited for four
/// or five flushes.
#[test]
fn small_frames_overlap_unless_the_previous_write_was_slow() {
    for (stall_us, expected) in [(50_000, 4), (150_000, 1)] {
        image_after(|world| {
            world.disk.stall(stall_us);
            world.append_entries(2, 1, 50);
            world.turn_until("the write", |world| world.engine().durable().0.index == 4);
            world.disk.stall(stall_us);
            for _ in 0..4 {
                world.append_entries(2, 1, 50);
                world.turn_now().unwrap();
                world.disk.advance(world.disk.now_us() + 1_000);
            }
            assert_eq!(world.engine().status().in_flight, expected);
        });
    }
}

/// Regression: on a throttled disk, a vote waited a whole flush for a NOTE frame, and a backlog took
/// two frames.
#[test]
fn slow_disk_gets_neither_an_early_note_nor_a_partial_frame() {
    for is_closing in [false, true] {
        image_after(|world| {
            let idle_for = |world: &mut World, us| {
                world.disk.stall(us + 300_000);
                world.disk.advance(world.disk.now_us() + us);
                world.turn_now().unwrap();
                world.engine().status().in_flight
            };
            for index in [4, 5] {
                world.disk.stall(300_000);
                world.append_entries(2, 1, 50);
                world.turn_until("the write", |world| world.engine().durable().0.index == index);
            }
            assert_eq!(idle_for(world, 500_000), 0);
            if is_closing {
                world.engine().prepare_close();
            }
            assert_eq!(idle_for(world, if is_closing { 0 } else { 200_000 }), 1);
            world.append_entries(2, 1, world.options.further_frame_bytes);
            assert_eq!(idle_for(world, 1_000), 1);
        });
    }
}

/// Regression: on a throttled disk, a client's next write just missed a frame, and took two flushes.
#[test]
fn frame_on_a_slow_disk_waits_briefly_for_more_entries() {
    for (flush_us, frames) in [(50_000, 2), (800_000, 1)] {
        image_after(|world| {
            for index in [4, 5] {
                world.disk.stall(flush_us);
                world.append_entries(2, 1, 50);
                world.turn_until("the write", |world| world.engine().durable().0.index == index);
            }
            let (before, start_us) = (world.engine().status().frames, world.disk.now_us());
            world.disk.stall(100_000);
            for _ in 0..2 {
                world.append_entries(2, 1, 50);
                world.turn_now().unwrap();
                world.disk.advance(world.disk.now_us() + 20_000);
            }
            world.turn_until("the writes", |world| world.engine().durable().0.index == 7);
            assert_eq!(world.engine().status().frames - before, frames);
            assert!(world.disk.now_us() < start_us + 110_000);
        });
    }
}

/// Regression: a new node on a throttled disk preallocated its whole reserve beside its first writes,
/// which then took two flushes each.
#[test]
fn new_directory_completes_its_reserve_only_while_the_disk_is_fast() {
    let options =
        Options { slots_ready: 2, slots_to_free: 10, slots_to_keep: 2, ..small_options() };
    let mut world = World::new(7, options, SimFaults::none());
    world.open_and_check("first open");
    world.vote(2, 3);
    world.turn_until("a slot", |world| world.engine().status().slots > 1);
    for index in 1..=200 {
        world.disk.stall(200_000);
        world.append_entries(2, 1, 50);
        world.turn_now().unwrap();
        world.turn_until("the write", |world| world.engine().durable().0.index == index);
    }
    let status = world.engine().status();
    assert!((1..=3).contains(&status.slots_ready), "{status:?}");
    world.append_entries(2, 1, 50);
    world.turn_until("the reserve", |world| world.engine().status().slots_ready == 14);
}

/// A segment header records where the previous segment ends, so no write to the previous segment
/// may be in flight when the header is written.
#[test]
fn segment_opens_only_after_previous_is_durable() {
    let (mut world, _, _) = image_after(|world| {
        world.append_entries(2, 15, 60_000);
        world.settle();
        for _ in 0..3 {
            world.append_entries(2, 1, 60_000);
            world.turn_now().unwrap();
        }
    });
    assert!(world.engine().in_flight() > 0);
    // Simulate a power loss that drops the unsynced writes to the old segment, but keeps any to the
    // next one. `lost` counts the dropped sectors.
    let mut lost = 0;
    world.disk.crash_with(|unsynced| match unsynced {
        Unsynced::Sector { path, .. } if **path == *"seg/00000000.seg" => {
            lost += 1;
            Fate::Old
        }
        Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::New,
    });
    assert!(lost > 0);
    world.open_and_check("after the crash");
}

/// Regression: a power loss left garbage in a segment header's padding, so recovery rejected the
/// header and found an empty log. The file was rewritten, and a second power loss kept only the
/// padding of that write. This made the old header valid again and resurrected a discarded entry.
#[test]
fn torn_first_write_is_not_resurrected_by_slot_rewrite() {
    let mut world = World::opened(24);
    world.append_entries(1, 1, 50);
    world.turn_now().unwrap();
    let offset_of = |unsynced: &Unsynced| match unsynced {
        Unsynced::Sector { path, offset, .. } if **path == *"seg/00000000.seg" => Some(*offset),
        Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => None,
    };
    world.disk.crash_with(|unsynced| match offset_of(unsynced) {
        Some(1024) => Fate::Garbage,
        _ => Fate::New,
    });
    let found = world.open_and_check("after the first power cut");
    world.append_after(found.last.index, 2, 1, 60);
    world.turn_now().unwrap();
    world.disk.crash_with(|unsynced| match offset_of(unsynced) {
        Some(512..4096) => Fate::New,
        _ => Fate::Old,
    });
    let again = world.open_and_check("after the second power cut");
    assert_eq!(again.last, found.last);
}

#[test]
fn torn_roll_leaves_previous_segment_intact() {
    let (mut world, image, oracle) = image_after(|world| {
        world.open_and_roll("a new segment");
        world.append(Some(HardState { term: 3, vote: 1 }), None, Vec::new());
        world.append_entries(3, 1, 100);
        world.turn_now().unwrap();
    });
    let is_sector = |unsynced: &&Unsynced| matches!(unsynced, Unsynced::Sector { .. });
    let sectors = world.disk.unsynced().iter().take_while(is_sector).count();
    assert_eq!(sectors, 16, "a segment header and a frame");
    for mask in 0..256u32 {
        // Each mask bit covers two sectors. Only the first sector of the header and of the frame
        // has content.
        let fate = |at: usize| FATES[(mask >> (at / 2) & 1) as usize];
        crash_with(&mut world, &image, &oracle, fate);
    }
}

#[test]
fn crash_at_any_operation_loses_nothing() {
    for reopened in [false, true] {
        let mut operations = 0;
        loop {
            let mut world = World::new(operations, engine::fuzzing::small_options(), healthy());
            if reopened {
                world.open_and_check("first open");
                workload(&mut world);
            }
            let ended = world.with_power_for(operations, |world| {
                world.open_and_check("an open before the power loss");
                workload(world);
            });
            world.open_and_check("after the cut");
            workload(&mut world);
            if ended {
                break;
            }
            operations += 1;
        }
        assert!(operations > 30, "only {operations} operations were cut");
    }
}

fn healthy() -> engine::disk::simulated::SimFaults {
    engine::disk::simulated::SimFaults::none()
}

/// A workload with a vote, entries, a replaced suffix and two checkpoints.
fn workload(world: &mut World) {
    let term = world.engine().status().last.term + 1;
    world.vote(term, 1);
    world.append_entries(term, 3, 30_000);
    world.checkpoint_here();
    world.append_entries(term, 2, 100);
    let last = world.engine().status().last.index;
    world.append_after(last - 1, term + 1, 3, 200);
    world.settle();
    world.checkpoint_here();
    world.append_entries(term + 1, 1, 10);
}

#[test]
fn install_survives_crash_at_any_operation() {
    let mut operations = 0;
    loop {
        let mut world = World::opened(operations);
        world.append_entries(1, 5, 300);
        world.checkpoint_here();
        let at = Position { index: 900, term: 4 };
        let ended = world.with_power_for(operations, |world| {
            world.install(at, 80_000);
            world.append_entries(5, 2, 64);
            world.settle();
            world.checkpoint_here();
        });
        let recovered = world.open_and_check("after the cut");
        if recovered.checkpoint.is_some_and(|info| info.at == at) {
            assert!(recovered.log_start == at || recovered.last.index > 900);
        }
        world.append_entries(9, 2, 64);
        world.settle();
        world.open_and_check("after more work");
        if ended {
            break;
        }
        operations += 1;
    }
    assert!(operations > 20);
}

#[test]
fn kill_loses_no_acknowledged_write() {
    let mut world = World::opened(21);
    for round in 0..60u64 {
        world.append_entries(1, round % 7 + 1, 1_000);
        for _ in 0..round % 11 {
            world.turn().unwrap();
        }
        world.disk.kill();
        world.open_and_check("after a kill");
    }
}

#[test]
fn replaced_suffix_stays_replaced_across_crashes() {
    let mut world = World::opened(22);
    world.append_entries(1, 10, 40);
    world.settle();
    world.append_after(4, 2, 2, 40);
    world.settle();
    world.disk.crash_drop_all();
    let recovered = world.open_and_check("after a crash");
    assert_eq!(recovered.last, Position { index: 6, term: 2 });
    assert_eq!(recovered.terms, [(1, 1), (2, 5)]);
    world.append_after(2, 3, 1, 40);
    world.turn_now().unwrap();
    world.disk.crash_drop_all();
    let recovered = world.open_and_check("before the next one was durable");
    assert_eq!(recovered.last, Position { index: 6, term: 2 });
}

#[test]
fn recovered_state_survives_next_power_loss() {
    for seed in 0..40 {
        let mut world = World::opened(seed);
        world.append_entries(1, 3, 200);
        world.settle();
        for _ in 0..3 {
            world.append_entries(1, 1, 9_000);
            world.turn_now().unwrap();
        }
        // Kill the process with writes in flight. They may still reach the device, although they
        // were never acknowledged.
        world.disk.kill();
        let found = world.open_and_check("after the kill");
        world.disk.crash_drop_all();
        let again = world.open_and_check("after the power cut");
        assert_eq!(found.last, again.last, "seed {seed}");
    }
}

/// A disk wrapper that asserts that each log file (slot) is synced before it is read.
struct SyncCheckingDisk {
    disk: SimHandle,
    slots: BTreeMap<Tag, String>,
    files: BTreeMap<FileId, String>,
    syncs: BTreeMap<Tag, FileId>,
    synced: BTreeSet<FileId>,
    reads: Rc<Cell<u32>>,
}

impl Disk for SyncCheckingDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        if let Op::Open { path, .. } = &op
            && path.starts_with("seg/")
        {
            self.slots.insert(tag, path.clone());
        }
        if let Op::Sync { file } = &op {
            self.syncs.insert(tag, *file);
        }
        if let Op::Read { file, .. } = &op
            && self.files.contains_key(file)
        {
            assert!(self.synced.contains(file), "{} is read before a sync", self.files[file]);
            self.reads.set(self.reads.get() + 1);
        }
        self.disk.submit(class, tag, op);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        let before = out.len();
        self.disk.poll(out);
        for Completion { tag, result } in &out[before..] {
            if let (Some(path), Ok(Done::Opened { file, .. })) = (self.slots.remove(tag), result) {
                self.files.insert(*file, path);
            }
            self.synced.extend(self.syncs.remove(tag));
        }
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        self.disk.wait(timeout);
    }

    fn waker(&self) -> Arc<dyn Wake> {
        self.disk.waker()
    }

    fn list(&mut self, dir: &str) -> std::io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn backend(&self) -> &'static str {
        self.disk.backend()
    }

    fn is_direct(&self) -> bool {
        self.disk.is_direct()
    }
}

#[test]
fn every_slot_is_synced_before_it_is_read() {
    let mut world = World::opened(23);
    world.append_entries(1, 8, 200_000);
    world.settle();
    let reads = Rc::new(Cell::new(0));
    let disk = SyncCheckingDisk {
        disk: world.disk.handle(),
        slots: BTreeMap::new(),
        files: BTreeMap::new(),
        syncs: BTreeMap::new(),
        synced: BTreeSet::new(),
        reads: Rc::clone(&reads),
    };
    let options = small_options();
    engine::open(disk, Path::new("data"), options, engine::fuzzing::IDENTITY).unwrap();
    assert!(reads.get() >= 4);
}

#[test]
fn temporary_files_are_deleted_only_by_successful_open() {
    let mut world = World::opened(5);
    world.append_entries(1, 3, 200);
    world.settle();
    world.disk.write_file("seg/00000007.tmp", &[0; 4096]);
    world.disk.write_file("ckpt/0000000000000003.1.tmp", &[1; 4096]);
    let files = world.disk.files();
    let intact = world.disk.read_file("META").unwrap();
    world.disk.write_file("META", &[0; 4096]);
    assert!(world.try_open().is_err());
    assert_eq!(world.disk.files(), files);
    world.disk.write_file("META", &intact);
    world.open_and_check("with an intact META");
    assert!(world.disk.files().iter().all(|path| path != "ckpt/0000000000000003.1.tmp"));
    assert!(world.disk.files().iter().all(|path| path != "seg/00000007.tmp"));
}

/// The stale frame has the address, sequence number, watermark and entry index that come next.
#[test]
fn frame_of_a_torn_segment_does_not_continue_its_successor_in_the_slot() {
    const SECOND_FRAME_AT: u64 = 16 << 10;
    let mut world = World::opened(25);
    for _ in 0..2 {
        world.append_entries(1, 1, 9_000);
        world.turn_now().unwrap();
    }
    assert_eq!(world.engine().in_flight(), 2);
    world.disk.crash_with(|unsynced| match unsynced {
        Unsynced::Sector { offset, .. } if *offset >= SECOND_FRAME_AT => Fate::New,
        Unsynced::Sector { .. } | Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::Old,
    });
    assert_eq!(world.open_and_check("without the first write").last.index, 0);
    world.append_entries(1, 1, 9_001);
    world.turn_until("durable", |world| world.oracle.is_settled());
    world.disk.crash_drop_all();
    assert_eq!(world.open_and_check("before the stale frame").last.index, 1);
}
