//! Tests that garbage collection frees log files (slots) and never loses or changes a value, even
//! across power loss.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::disk::simulated::SimFaults;
use engine::format::slot_path;
use engine::fuzzing::{World, body_of, small_options};
use engine::{
    CheckpointOrigin, Entry, Event, Location, OnDamage, Position, SpaceLevel, StoredValue,
    ValueBatch, ValueIndex, ValueRequest, values_in,
};

const LOCAL: CheckpointOrigin = CheckpointOrigin::Local;

/// A value in the test's model key-value store, and its location on disk.
#[derive(Clone, Debug)]
struct Item {
    location: Location,
    value: Bytes,
}

impl Item {
    fn checksum(&self) -> u32 {
        crc32fast::hash(&self.value)
    }
}

/// A model key-value store on top of the engine: its current items and those of each checkpoint.
#[derive(Clone, Default)]
struct Store {
    items: BTreeMap<Bytes, Item>,
    saved: BTreeMap<u64, BTreeMap<Bytes, Item>>,
    applied: u64,
    /// Counter that makes every value unique.
    puts: u64,
    random: u64,
    /// What the store reports for every log file.
    superseded_bytes: u64,
    is_retained: bool,
}

impl ValueIndex for Store {
    fn live_bytes(&self, slot: u32) -> u64 {
        let there = self.items.iter().filter(|(_, item)| item.location.slot() == slot);
        there.map(|(key, item)| engine::value_footprint(key.len(), item.value.len()) as u64).sum()
    }

    fn superseded_bytes(&self, _slot: u32) -> u64 {
        self.superseded_bytes
    }

    fn is_retained(&self, _slot: u32) -> bool {
        self.is_retained
    }

    fn values_of<'a>(&self, kind: u8, payload: &'a [u8], show: &mut dyn FnMut(StoredValue<'a>)) {
        assert_eq!(kind, 1);
        values_in(payload).for_each(|value| show(value.unwrap()));
    }

    fn is_live(&self, key: &[u8], at: Location, checksum: u32) -> bool {
        let item = self.items.get(key);
        item.is_some_and(|item| item.location == at && item.checksum() == checksum)
    }

    fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        if self.is_live(key, from, checksum) {
            self.items.get_mut(key).unwrap().location = to;
        }
    }
}

impl Store {
    fn seeded(seed: u64) -> Store {
        Store { random: seed, ..Store::default() }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % bound
    }

    /// Runs one iteration of the engine's event loop, then one garbage collection step if one is
    /// due.
    fn turn(&mut self, world: &mut World) {
        world.turn().unwrap();
        let now_us = world.disk.now_us();
        if world.engine().is_cleaning_due(now_us) {
            world.engine().clean(self);
        }
    }

    /// Runs the engine until the garbage collector is idle.
    fn clean(&mut self, world: &mut World) {
        for _ in 0..100_000 {
            let now_us = world.disk.now_us();
            let is_at_rest = world.disk.next_due().is_none() && world.engine().is_idle();
            if is_at_rest
                && !world.engine().is_cleaning_due(now_us)
                && world.engine().next_due_us().is_none()
            {
                return;
            }
            self.turn(world);
        }
        panic!("the cleaner never becomes idle");
    }

    /// Writes `keys` in one entry, each with a value of `value_bytes`. A size of 0 deletes the
    /// keys.
    fn put(&mut self, world: &mut World, keys: &[u64], value_bytes: usize) {
        let mut batch = ValueBatch::default();
        for key in keys {
            self.puts += 1;
            let pattern = format!("{key} {} ", self.puts).into_bytes();
            let value: Vec<u8> = pattern.into_iter().cycle().take(value_bytes).collect();
            batch.push(format!("key {key:05}").as_bytes(), &value, crc32fast::hash(&value));
        }
        let index = world.engine().status().last.index + 1;
        let entry = Entry { index, term: 1, kind: 1, payload: batch.take() };
        world.append(None, None, vec![entry]);
    }

    /// Applies the durable entries.
    fn apply(&mut self, world: &mut World) {
        let durable = world.engine().status().durable.index;
        for index in self.applied + 1..=durable {
            let payload = world.oracle.certain().entries[&index].payload.clone();
            let place = world.engine().location(index).unwrap();
            for stored in values_in(&payload).map(Result::unwrap) {
                let key = payload.slice_ref(stored.key);
                let value = payload.slice_ref(stored.value);
                if value.is_empty() {
                    self.items.remove(&key);
                } else {
                    let location = place.plus(stored.start);
                    self.items.insert(key, Item { location, value });
                }
            }
            self.applied = index;
        }
        world.engine().forget_locations_upto(durable);
    }

    fn settle(&mut self, world: &mut World) {
        while !world.engine().is_idle() {
            self.turn(world);
        }
        self.apply(world);
    }

    /// Checkpoints the applied state. The engine runs `turns_between` event-loop iterations between
    /// capturing the state and beginning the checkpoint file.
    fn checkpoint(&mut self, world: &mut World, turns_between: u64) {
        self.settle(world);
        let Position { index, term } = world.engine().status().durable;
        if world.checkpoint.is_some_and(|info| info.at.index >= index) {
            return;
        }
        let mut slots: Vec<u32> = self.items.values().map(|item| item.location.slot()).collect();
        slots.sort_unstable();
        slots.dedup();
        self.saved.insert(index, self.items.clone());
        let slots = world.engine().value_slots(slots);
        (0..turns_between).for_each(|_| self.turn(world));
        let at = Position { index, term };
        world.engine().checkpoint_begin(at, LOCAL, 100, slots).unwrap();
        world.engine().checkpoint_push(LOCAL, &body_of(at, 100));
        world.engine().checkpoint_finish(LOCAL);
        while world.checkpoint.is_none_or(|info| info.at != at) {
            self.turn(world);
        }
    }

    /// Reopens the directory, restores the checkpoint's state and replays the entries after it.
    fn reopen(&mut self, world: &mut World, what: &str) {
        let recovered = world.open_and_check(what);
        let at = recovered.checkpoint.map_or(0, |info| info.at.index);
        self.items = self.saved.get(&at).cloned().unwrap_or_default();
        self.applied = at;
        self.settle(world);
    }

    fn wanted(&self) -> Vec<ValueRequest> {
        let wanted = |(key, item): (&Bytes, &Item)| ValueRequest {
            location: item.location,
            key: key.clone(),
            value_bytes: u32::try_from(item.value.len()).unwrap(),
            checksum: item.checksum(),
        };
        self.items.iter().map(wanted).collect()
    }

    fn check(&self, world: &mut World, what: &str) {
        let results = world.read_values(self.wanted());
        for ((key, item), result) in self.items.iter().zip(results) {
            let value = result.unwrap_or_else(|error| panic!("{what}: {key:?}: {error}"));
            assert!(value == item.value, "{what}: {key:?}");
        }
    }

    /// Runs one random step: a write, a delete, a checkpoint or some event-loop iterations.
    fn step(&mut self, world: &mut World) {
        match self.below(8) {
            0..4 => {
                let keys: Vec<u64> = (0..=self.below(4)).map(|_| self.below(150)).collect();
                let bytes = 1_000 + usize::try_from(self.below(30_000)).unwrap();
                self.put(world, &keys, bytes);
            }
            4 => {
                let key = self.below(150);
                self.put(world, &[key], 0);
            }
            5 | 6 => {
                let turns = self.below(6);
                self.checkpoint(world, turns);
            }
            _ => (0..self.below(40)).for_each(|_| self.turn(world)),
        }
        self.settle(world);
    }
}

fn eager() -> World {
    let mut options = small_options();
    options.clean_bytes_per_second = 1 << 30;
    options.clean_below_percent = 70;
    let mut world = World::new(81, options, SimFaults::none());
    world.open_and_check("first open");
    world
}

/// Runs `rounds` rounds of writes, each followed by a checkpoint. A round overwrites the same
/// twelve hot keys, and writes one cold key that is never overwritten within the call. Then runs
/// the garbage collector until it is idle.
fn mix_of_cold_and_hot(store: &mut Store, world: &mut World, rounds: u64) {
    for round in 0..rounds {
        for hot in 0..12 {
            store.put(world, &[1_000 + hot], 60_000);
        }
        store.put(world, &[500 + round], 9_000);
        store.checkpoint(world, 0);
    }
    store.clean(world);
}

#[test]
fn cold_values_do_not_each_retain_a_slot() {
    let slots_after = |percent| {
        let (mut world, mut store) = (eager(), Store::default());
        world.options.clean_below_percent = percent;
        world.open_and_check("with this target");
        mix_of_cold_and_hot(&mut store, &mut world, 40);
        store.check(&mut world, "after the churn");
        let status = world.engine().status();
        assert_eq!(status.slots_spared, 0);
        assert_eq!(status.values_moved > 0, percent > 0);
        status.slots
    };
    let (with, without) = (slots_after(70), slots_after(0));
    assert!(with <= 12 && without >= 30, "{with} with the cleaner, {without} without");
}

/// A corrupt entry is repaired by appending a good copy to the log. The garbage collector must free
/// both the copy's log file and the original's. It must therefore move the values of the copy, and
/// the live values that follow the corrupt original.
#[test]
fn values_of_repaired_entries_are_moved() {
    let (mut world, mut store) = (eager(), Store::default());
    for key in [1, 2] {
        store.put(&mut world, &[key], 9_000);
        store.settle(&mut world);
    }
    world.disk.kill();
    // Corrupt the first entry's value.
    world.disk.flip_bit("seg/00000000.seg", (4_096 + 1_000) * 8);
    world.options.on_damage = OnDamage::HandUp;
    let recovered = world.try_open().unwrap();
    assert_eq!(
        recovered.faulty.iter().map(|range| (range.first, range.last)).collect::<Vec<_>>(),
        [(1, 1)]
    );
    world.roll();
    let lost = world.oracle.certain().entries[&1].clone();
    world.repair(vec![lost]);
    let mut store = Store::default();
    store.settle(&mut world);
    let slots = |store: &Store| -> Vec<u32> {
        let keys = [b"key 00001", b"key 00002"];
        keys.iter().map(|key| store.items[&key[..]].location.slot()).collect()
    };
    let before = slots(&store);
    assert_ne!(before[0], before[1]);
    mix_of_cold_and_hot(&mut store, &mut world, 12);
    let after = slots(&store);
    assert_ne!(after[0], before[0]);
    assert_ne!(after[1], before[1]);
    assert_eq!(world.engine().status().slots_spared, 0);
    store.check(&mut world, "after the churn");
    world.disk.crash();
    store.reopen(&mut world, "after a power cut");
    store.check(&mut world, "after a power cut");
}

/// Regression: a node with a full disk took checkpoints endlessly while its oldest checkpoint was
/// pinned for transfer to a peer. Garbage collection had moved some values since that checkpoint,
/// and their space wrongly counted as freeable.
#[test]
fn slots_retained_by_pinned_checkpoint_are_not_counted_as_freeable() {
    let (mut world, mut store) = (eager(), Store::default());
    world.options.clean_below_percent = 0;
    world.open_and_check("without a cleaner");
    for round in 0..30 {
        (0..12).for_each(|hot| store.put(&mut world, &[1_000 + hot], 60_000));
        store.put(&mut world, &[500 + round], 100_000);
        store.checkpoint(&mut world, 0);
    }
    world.options.clean_below_percent = 70;
    store.reopen(&mut world, "with a cleaner");
    let read = world.checkpoint.unwrap().at.index;
    world.engine().pin_checkpoint(read).unwrap();
    while world.engine().status().slots_values <= 2 {
        store.turn(&mut world);
    }
    store.clean(&mut world);
    assert!(world.engine().status().slots_values > 2, "{:?}", world.engine().status());
    // Delete every key, including those whose values the garbage collector moved.
    let all: Vec<u64> = (0..2_000).collect();
    store.put(&mut world, &all, 0);
    let freeable = |world: &mut World, store: &mut Store| {
        for _ in 0..2 {
            store.put(world, &[0], 0);
            store.checkpoint(world, 0);
        }
        store.clean(world);
        world.engine().freeable_bytes(store.applied, &|slot| store.live_bytes(slot))
    };
    assert_eq!(freeable(&mut world, &mut store), 0);
    let held = world.engine().status().slots_held;
    world.engine().unpin_checkpoint(read);
    assert_eq!(freeable(&mut world, &mut store), 0);
    assert!(world.engine().status().slots_held < held);
}

#[test]
fn moved_values_are_sorted_by_key() {
    let (mut world, mut store) = (eager(), Store::default());
    for key in [7, 3, 9, 1, 8, 2, 6, 4, 5, 0] {
        store.put(&mut world, &[key], 10_000);
        store.put(&mut world, &[1_000], 200_000);
    }
    mix_of_cold_and_hot(&mut store, &mut world, 6);
    let locations: Vec<Location> =
        store.items.values().take(10).map(|item| item.location).collect();
    assert!(world.engine().status().values_moved >= 10);
    assert!(locations.is_sorted(), "{locations:?}");
    store.check(&mut world, "after the run");
}

#[test]
fn power_loss_at_any_operation_loses_no_value() {
    for seed in 0..60 {
        let (mut world, mut store) = (eager(), Store::seeded(seed));
        (0..60).for_each(|_| store.step(&mut world));
        for _ in 0..6 {
            let operations = 1 + store.below(120);
            let what = format!("seed {seed}, power for {operations} operations");
            world.with_power_for(operations, |world| {
                (0..40).for_each(|_| store.step(world));
            });
            match store.below(3) {
                0 => world.disk.crash_drop_all(),
                1 => world.disk.crash_keep_all(),
                _ => world.disk.crash(),
            }
            store.reopen(&mut world, &what);
            store.check(&mut world, &what);
        }
    }
}

#[test]
fn long_script_keeps_all_values_in_bounded_space() {
    let (mut moved, mut slots) = (0, 0);
    for seed in 100..110 {
        let (mut world, mut store) = (eager(), Store::seeded(seed));
        for step in 0..500 {
            store.step(&mut world);
            if step % 10 == 0 {
                store.check(&mut world, &format!("seed {seed}, step {step}"));
            }
        }
        let status = world.engine().status();
        assert_eq!(status.slots_spared, 0, "seed {seed}");
        moved += status.values_moved;
        slots = slots.max(status.slots);
    }
    assert!(moved > 500, "{moved}");
    assert!(slots < 24, "{slots}");
}

#[test]
fn pinned_reader_finds_moved_value_at_old_location() {
    let (mut world, mut store) = (eager(), Store::default());
    store.put(&mut world, &[1], 9_000);
    store.settle(&mut world);
    let pin = world.engine().reader().pin();
    let (wanted, value) =
        (store.wanted().remove(0), store.items.values().next().unwrap().value.clone());
    mix_of_cold_and_hot(&mut store, &mut world, 12);
    assert_ne!(store.items[b"key 00001".as_slice()].location, wanted.location);
    assert_eq!(world.read_values(vec![wanted.clone()]).remove(0).unwrap(), value);
    drop(pin);
    mix_of_cold_and_hot(&mut store, &mut world, 12);
    assert!(world.read_values(vec![wanted]).remove(0).is_err());
}

#[test]
fn slot_with_corrupt_value_is_skipped_after_moving_the_rest() {
    let (mut world, mut store) = (eager(), Store::default());
    world.options.clean_below_percent = 0;
    world.open_and_check("without a cleaner");
    for key in 0..6 {
        store.put(&mut world, &[key], 9_000);
        store.settle(&mut world);
        store.put(&mut world, &[1_000], 150_000);
        store.settle(&mut world);
    }
    for _ in 0..2 {
        store.put(&mut world, &[1_000, 1_001], 100_000);
        store.checkpoint(&mut world, 0);
    }
    mix_of_cold_and_hot(&mut store, &mut world, 0);
    for _ in 0..3 {
        (0..10).for_each(|hot| store.put(&mut world, &[1_000 + hot], 100_000));
        store.checkpoint(&mut world, 0);
    }
    let before = store.items.clone();
    let damaged = before[&Bytes::from("key 00002")].location;
    world.disk.flip_bit(&format!("seg/{:08x}.seg", damaged.slot()), (damaged.offset() + 100) * 8);
    world.options.clean_below_percent = 70;
    store.reopen(&mut world, "with a cleaner");
    store.clean(&mut world);
    for _ in 0..4 {
        (0..10).for_each(|hot| store.put(&mut world, &[1_000 + hot], 100_000));
        store.checkpoint(&mut world, 0);
        store.clean(&mut world);
    }
    assert_eq!(world.engine().status().slots_spared, 1);
    let results = world.read_values(store.wanted());
    for ((key, item), result) in store.items.iter().zip(results) {
        if item.location == damaged {
            assert!(result.is_err(), "{key:?}");
        } else {
            assert_eq!(result.unwrap(), item.value, "{key:?}");
        }
    }
    let moved = |key: &str| store.items[key.as_bytes()].location != before[key.as_bytes()].location;
    assert!(moved("key 00001") && !moved("key 00002") && moved("key 00003"));
}

#[test]
fn zero_base_rate_copies_only_during_writes() {
    let (mut world, mut store) = (eager(), Store::default());
    world.options.clean_bytes_per_second = 0;
    world.open_and_check("without an allowance");
    mix_of_cold_and_hot(&mut store, &mut world, 4);
    let moved = world.engine().status().values_moved;
    store.clean(&mut world);
    assert_eq!(world.engine().status().values_moved, moved);
    mix_of_cold_and_hot(&mut store, &mut world, 8);
    assert!(world.engine().status().values_moved > moved, "writes earn copy credit");
}

/// Returns an engine that has reserved log files, and collects garbage only on a full disk.
fn with_reserve() -> World {
    let mut world = eager();
    world.options.clean_below_percent = 1;
    (world.options.slots_to_free, world.options.slots_to_keep) = (2, 2);
    world.open_and_check("with a reserve");
    world
}

/// Checks that garbage collection and checkpoints free space. Each checkpoint needs a new entry.
fn assert_space_returns(world: &mut World, store: &mut Store) {
    for _ in 0..8 {
        (0..500).for_each(|_| store.turn(world));
        store.put(world, &[0], 0);
        world.settle();
        store.checkpoint(world, 0);
    }
    assert_eq!(world.engine().space_level(), SpaceLevel::Plenty);
}

/// Regression: the live values of a run fit in one log file only without their padding. The run
/// then waited forever for a second file.
#[test]
fn one_free_slot_is_enough_for_a_run() {
    let (mut world, mut store) = (with_reserve(), Store::default());
    for round in 0..12 {
        store.put(&mut world, &[500 + round], 149_000);
        (0..4).for_each(|hot| store.put(&mut world, &[1_000 + hot], 200_000));
        store.checkpoint(&mut world, 0);
    }
    store.clean(&mut world);
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    let mut keys = 2_000..;
    while world.engine().status().slots_ready > 2 {
        store.put(&mut world, &[keys.next().unwrap()], 200_000);
        world.settle();
    }
    assert_space_returns(&mut world, &mut store);
    store.check(&mut world, "with free space");
}

/// Returns a store with half-empty log files on a full disk. The log is at the end of its segment,
/// and the garbage collector has not run yet.
fn full_at_the_end_of_a_segment() -> (World, Store) {
    let (mut world, mut store) = (with_reserve(), Store::default());
    (0..200).for_each(|key| store.put(&mut world, &[key], 60_000));
    store.checkpoint(&mut world, 0);
    store.put(&mut world, &(0..200).step_by(2).collect::<Vec<_>>(), 0);
    store.checkpoint(&mut world, 0);
    store.clean(&mut world);
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    for key in 1_000.. {
        store.put(&mut world, &[key], 100);
        world.settle();
        let engine = world.engine();
        let last = engine.location(engine.status().last.index).unwrap();
        if engine.space_level() != SpaceLevel::Plenty && last.offset() > (1 << 20) - 16_384 {
            break;
        }
    }
    store.apply(&mut world);
    (world, store)
}

/// Regression: the garbage collector took every free log file that entries may use. Its victims
/// were never freed, because the log had no room for the entries that two checkpoints need.
#[test]
fn cleaner_leaves_room_for_entries_on_a_full_disk() {
    let (mut world, mut store) = full_at_the_end_of_a_segment();
    assert_space_returns(&mut world, &mut store);
    world.disk.crash();
    store.reopen(&mut world, "after a power cut");
    store.check(&mut world, "after a power cut");
}

/// Regression: repaired values took the last log file that entries may use.
#[test]
fn repairs_leave_room_for_entries_on_a_full_disk() {
    let (mut world, mut store) = full_at_the_end_of_a_segment();
    for _ in 0..20 {
        let mut batch = ValueBatch::default();
        batch.push(b"repaired", &vec![7; 200_000], 0);
        world.engine().append_repaired_values(batch);
    }
    world.turn_until("the reserve", |world| world.engine().status().slots_ready == 2);
    for _ in 0..8 {
        store.put(&mut world, &[0], 0);
        world.settle();
    }
}

/// Returns a store whose moved values are in an open value segment.
fn with_moved_values() -> (World, Store) {
    let (mut world, mut store) = (eager(), Store::default());
    mix_of_cold_and_hot(&mut store, &mut world, 6);
    run_checkpoints(&mut world, &mut store);
    assert_eq!(world.engine().status().slots_values, 1);
    (world, store)
}

/// Lets the garbage collector search, and frees what checkpoints can free.
fn run_checkpoints(world: &mut World, store: &mut Store) {
    for _ in 0..4 {
        store.put(world, &[0], 0);
        store.checkpoint(world, 0);
        (0..100).for_each(|_| store.turn(world));
    }
}

/// Makes the disk too small for the reserve of the next checkpoint.
fn starve(world: &mut World) {
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    world.engine().expect_checkpoint(1 << 30);
}

/// Regression: an open value segment kept its log file on a full disk, although all its values
/// were deleted. A drained cluster therefore accepted less data than a new one.
#[test]
fn full_disk_gets_back_an_open_value_segment_without_live_values() {
    let (mut world, mut store) = with_moved_values();
    store.put(&mut world, &(500..506).chain(1_000..1_012).collect::<Vec<_>>(), 0);
    run_checkpoints(&mut world, &mut store);
    assert_eq!(world.engine().status().slots_values, 1, "with enough space, it stays open");
    starve(&mut world);
    for (superseded_bytes, is_retained, open) in [(1, false, 1), (0, true, 1), (0, false, 0)] {
        (store.superseded_bytes, store.is_retained) = (superseded_bytes, is_retained);
        (0..100).for_each(|_| store.turn(&mut world));
        assert_eq!(world.engine().status().slots_values, 1, "only checkpoints free it");
        run_checkpoints(&mut world, &mut store);
        assert_eq!(world.engine().status().slots_values, open, "{superseded_bytes} {is_retained}");
    }
}

#[test]
fn open_value_segment_with_live_values_stays_open_on_a_full_disk() {
    let (mut world, mut store) = with_moved_values();
    starve(&mut world);
    run_checkpoints(&mut world, &mut store);
    let before = world.engine().status();
    run_checkpoints(&mut world, &mut store);
    let after = world.engine().status();
    assert_eq!((after.slots_values, after.values_moved), (1, before.values_moved));
    store.check(&mut world, "on the full disk");
}

/// Regression: an incoming snapshot and the garbage collector shared one write queue. On a full
/// disk, the snapshot waited for a free log file. Only the garbage collector could free one, but
/// its writes were queued behind the snapshot's.
#[test]
fn snapshot_does_not_block_cleaner() {
    let (mut world, mut store) = (with_reserve(), Store::default());
    for round in 0..20 {
        (0..12).for_each(|hot| store.put(&mut world, &[1_000 + hot], 60_000));
        store.put(&mut world, &[500 + round], 60_000);
        store.checkpoint(&mut world, 0);
    }
    world.turn_until("the reserve", |world| world.engine().status().slots_ready >= 5);
    assert_eq!(world.engine().status().values_moved, 0);
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    let batches: Vec<u64> = (0..40)
        .map(|_| {
            let mut batch = ValueBatch::default();
            batch.push(b"of a snapshot", &vec![7; 200_000], 0);
            world.engine().append_values(batch)
        })
        .collect();
    world.turn_until("no slot", |world| world.engine().snapshot_values_are_blocked());
    // Run the garbage collector and take a checkpoint, four times. A garbage-collected log file
    // becomes free only after two more checkpoints.
    for _ in 0..4 {
        (0..2_000).for_each(|_| store.turn(&mut world));
        store.put(&mut world, &[500], 100);
        store.checkpoint(&mut world, 0);
    }
    let placed = |world: &World, id: &u64| {
        let is_match =
            |event: &Event| matches!(event, Event::ValuesPlaced { id: of, .. } if of == id);
        world.events.iter().any(is_match)
    };
    let last = batches.last().unwrap();
    world.turn_until("the snapshot's values", |world| placed(world, last));
    assert!(world.engine().status().values_moved >= 15);
    store.check(&mut world, "after the run");
    assert!(batches.iter().all(|id| placed(&world, id)));
    world.disk.crash();
    store.reopen(&mut world, "after a power cut");
    store.check(&mut world, "after a power cut");
}

#[test]
fn verify_detects_corrupt_value_segment() {
    let (mut world, mut store) = (eager(), Store::default());
    mix_of_cold_and_hot(&mut store, &mut world, 20);
    store.put(&mut world, &[1], 100);
    store.checkpoint(&mut world, 0);
    let moved: Vec<Location> = store.items.values().map(|item| item.location).collect();
    world.engine = None;
    let verify = |world: &World| {
        engine::verify(world.disk.handle(), std::path::Path::new("data")).unwrap().rotten
    };
    assert_eq!(verify(&world), []);
    let path = |slot| slot_path(slot);
    let is_of_values = |at: &&Location| {
        let bytes = world.disk.read_file(&path(at.slot())).unwrap();
        bytes[36..40] == [2, 0, 0, 0]
    };
    let at = moved.iter().find(is_of_values).expect("the cleaner has moved the cold values");
    let slot = at.slot();
    world.disk.flip_bit(&path(slot), (at.offset() + 20) * 8);
    let corruptions = verify(&world);
    assert_eq!(corruptions.len(), 1, "{corruptions:?}");
    assert_eq!((corruptions[0].slot, corruptions[0].check), (slot, engine::Check::RecordChecksum));
}

#[test]
fn scan_stops_when_victim_has_no_live_values() {
    let steps_if = |is_removed: bool| {
        let (mut world, mut store) = (eager(), Store::default());
        world.options.clean_below_percent = 0;
        world.open_and_check("without a cleaner");
        store.put(&mut world, &[1], 9_000);
        for _ in 0..4 {
            (0..12).for_each(|_| store.put(&mut world, &[2], 60_000));
            store.checkpoint(&mut world, 0);
        }
        world.options.clean_below_percent = 70;
        store.reopen(&mut world, "with a cleaner");
        let mut steps = 0;
        for _ in 0..1_000 {
            world.turn().unwrap();
            let now_us = world.disk.now_us();
            if world.engine().is_cleaning_due(now_us) {
                world.engine().clean(&mut store);
                steps += 1;
                store.items.retain(|key, _| !is_removed || key != "key 00001");
            }
        }
        assert_eq!(world.engine().status().slots_spared, 0);
        steps
    };
    let (removed, kept) = (steps_if(true), steps_if(false));
    assert!(removed + 12 < kept, "{removed} steps instead of {kept}");
}
