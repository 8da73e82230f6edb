//! Checks the tail file on a simulated disk: small writes take no padding, and neither a torn write
//! nor a corrupt record loses an entry silently.

use engine::disk::simulated::{Fate, SimFaults, Unsynced};
use engine::format::{TAIL_PATH, TAIL_PLACE_BYTES, TAIL_PLACES, slot_path};
use engine::fuzzing::{World, small_options};
use engine::{OnDamage, OpenError, Options};

/// Opens a directory with a tail file and one entry, which has opened the first segment.
fn world_with_tail(options: Options, is_encrypted: bool) -> World {
    let mut world = World::new(1, options, SimFaults::none()).encrypted_if(is_encrypted);
    world.adds_tail_file = true;
    world.open_and_check("first open");
    world.turn_until("the tail file", |world| world.engine().meta().has_tail_file());
    write_each(&mut world, 1, 100);
    world
}

/// Appends `count` entries of `bytes`, and pauses after each.
fn write_each(world: &mut World, count: u64, bytes: usize) {
    for _ in 0..count {
        world.append_entries(1, 1, bytes);
        world.settle();
    }
}

fn flip_bit_in_place(world: &World, place: u64) {
    world.disk.flip_bit(TAIL_PATH, 8 * (place * TAIL_PLACE_BYTES as u64 + 20));
}

/// Regression: each entry took a block, and its NOTE another one.
#[test]
fn entries_of_a_writer_that_pauses_share_blocks() {
    for is_encrypted in [false, true] {
        let mut world = world_with_tail(small_options(), is_encrypted);
        let before = world.engine().status();
        write_each(&mut world, 270, 100);
        let after = world.engine().status();
        assert_eq!(after.frame_bytes - before.frame_bytes, 10 * 4_096);
        assert_eq!(after.frames - before.frames, 2 * 270, "one write and one NOTE for each");
        world.disk.crash_drop_all();
        assert_eq!(world.open_and_check("after a power loss").last.index, 271);
    }
}

#[test]
fn entries_of_varying_sizes_waste_little_space() {
    let mut world = world_with_tail(small_options(), false);
    let sizes = (0..500).map(|number| 16 * (1 + number * 7 % 25));
    sizes.clone().for_each(|bytes| write_each(&mut world, 1, bytes));
    let needed = sizes.map(|bytes| bytes as u64 + 32).sum::<u64>();
    assert!(world.engine().status().frame_bytes < needed * 5 / 4);
}

/// The sizes cover a frame that stays open, one that closes, one that follows the open frame, and
/// a new segment.
#[test]
fn torn_write_and_corrupt_record_together_lose_no_confirmed_entry() {
    let options = Options { slot_bytes: 64 << 10, ..small_options() };
    let mut world = world_with_tail(options, false);
    for bytes in [100, 900, 0, 1_500, 30, 6_000].repeat(6) {
        let confirmed = world.oracle.certain().last().index;
        world.append_entries(1, 1, bytes);
        world.turn_now().unwrap();
        let image = world.disk.snapshot();
        for place in 0..TAIL_PLACES {
            let mut copy = World::new(2, world.options.clone(), SimFaults::none());
            copy.disk.restore(&image);
            copy.disk.crash_with(|item| match item {
                Unsynced::Sector { .. } => Fate::Garbage,
                Unsynced::Size { .. } | Unsynced::Entry { .. } => Fate::Old,
            });
            flip_bit_in_place(&copy, place);
            let recovered = copy.try_open().unwrap();
            assert_eq!(recovered.last.index, confirmed, "place {place}");
            assert_eq!(copy.read_content(&recovered), world.oracle.certain());
        }
        world.settle();
    }
}

/// The tail file has an older version of the frame, without the entries that closed it.
#[test]
fn corrupt_frame_is_not_replaced_with_its_older_version() {
    let options = Options { on_damage: OnDamage::HandUp, ..small_options() };
    let mut world = world_with_tail(options, false);
    write_each(&mut world, 2, 100);
    for bytes in [2_000, 5_000] {
        world.append_entries(1, 1, bytes);
        world.turn_until("the write", |world| world.oracle.is_settled());
    }
    world.disk.crash_keep_all();
    world.disk.flip_bit(&slot_path(0), 8 * (2 * 4_096 + 20));
    let recovered = world.try_open().unwrap();
    let faulty: Vec<_> = recovered.faulty.iter().map(|range| (range.first, range.last)).collect();
    assert_eq!((faulty, recovered.last.index), (vec![(2, 4)], 5));
}

#[test]
fn open_frame_is_in_its_slot_after_a_restart() {
    let mut world = world_with_tail(small_options(), false);
    for _ in 0..3 {
        write_each(&mut world, 5, 100);
        world.disk.crash_drop_all();
        world.open_and_check("after a power loss");
    }
}

#[test]
fn corrupt_last_frame_is_a_hole_because_the_tail_file_confirms_it() {
    let mut world = world_with_tail(small_options(), false);
    write_each(&mut world, 1, 3_000);
    world.disk.crash_drop_all();
    world.disk.flip_bit(&slot_path(0), 8 * (2 * 4_096 + 20));
    assert!(matches!(world.try_open(), Err(OpenError::Damaged { .. })));
    world.options.on_damage = OnDamage::HandUp;
    assert_eq!(world.try_open().unwrap().faulty[0].first, 2);
}

#[test]
fn corrupt_record_is_reported_unless_it_may_be_torn_and_is_overwritten() {
    let mut reported = 0;
    for place in 0..TAIL_PLACES {
        let mut world = world_with_tail(small_options(), false);
        write_each(&mut world, 3, 100);
        flip_bit_in_place(&world, place);
        reported += u32::from(world.open_and_check("one corrupt record").report.has_damage());
        for other in (0..TAIL_PLACES).filter(|other| *other != place) {
            flip_bit_in_place(&world, other);
        }
        world.open_and_check("only the rewritten record");
    }
    assert_eq!(reported, 1);
}

#[test]
fn directory_without_a_valid_tail_file_is_rejected() {
    let mut world = world_with_tail(small_options(), false);
    (0..TAIL_PLACES).for_each(|place| flip_bit_in_place(&world, place));
    assert!(matches!(world.try_open(), Err(OpenError::TailLost { .. })));
    world.disk.remove_file(TAIL_PATH);
    assert!(matches!(world.try_open(), Err(OpenError::TailLost { .. })));
}

/// The versions of a frame share most of their bytes, with each other and with the slot.
#[test]
fn encrypted_versions_share_no_ciphertext() {
    let mut world = world_with_tail(small_options(), true);
    write_each(&mut world, 30, 100);
    let files = [TAIL_PATH, &slot_path(0)].map(|path| world.disk.read_file(path).unwrap()).concat();
    let mut units: Vec<_> = files.as_chunks::<16>().0.iter().filter(|it| **it != [0; 16]).collect();
    let count = units.len();
    units.sort_unstable();
    units.dedup();
    assert_eq!(units.len(), count);
}
