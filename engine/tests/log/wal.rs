//! Checks the blocking interface on real disks, and its recovery from simulated power losses.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fs, thread};

use engine::fuzzing::{WalCounters, wal_crash_images};
use engine::wal::{Backend, Error};
use engine::{Identity, Wal};

use crate::wal_support::{
    append_upto, checked_indices, child_dir, corrupt, encrypted, isolated, kill_child_after,
    limited, on_backends, on_default_backend, payload, small, tell_parent,
};

#[test]
fn entries_are_read_back_before_and_after_a_restart() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        assert_eq!((wal.first_index(), wal.last_index(), wal.entries(..).count()), (1, 0, 0));
        append_upto(&wal, 2_500);
        assert_eq!(wal.read(2_500).unwrap(), payload(2_500));
        append_upto(&wal, 2_600);
        drop(wal);

        let wal = Wal::open_with(dir, &options).unwrap();
        assert!(checked_indices(&wal).into_iter().eq(1..=2_600));
        assert!(wal.entries(7..9).map(|it| it.unwrap().index).eq([7, 8]));
        assert_eq!(wal.entries(2_600..=9_999).count() + wal.entries(2_601..).count(), 1);
        assert_eq!(wal.entries(0..).nth(100).unwrap().unwrap().index, 101);
        assert_eq!(wal.read(1_000).unwrap(), "");
        assert!(matches!(wal.read(0), Err(Error::Trimmed { first: 1 })));
        assert!(matches!(wal.read(2_601), Err(Error::Beyond { index: 2_601, last: 2_600 })));
        assert!(matches!(wal.read(9_999), Err(Error::Beyond { index: 9_999, last: 2_600 })));
    });
}

#[test]
fn replay_reads_frames_that_span_chunks_or_exceed_them() {
    on_backends(|dir, mut options| {
        options.slot_bytes = 16 << 20;
        let kibibytes = [700, 700, 1, 1_023, 3_000, 0, 2_048, 900].repeat(3);
        let payloads = || (1..).zip(&kibibytes).map(|(byte, kib)| vec![byte; kib << 10]);
        let wal = Wal::open_with(dir, &options).unwrap();
        for payload in payloads() {
            wal.append(payload).and_then(|_| wal.sync()).unwrap();
        }
        wal.close().unwrap();
        let wal = Wal::open_with(dir, &options).unwrap();
        assert!(wal.entries(..).map(|entry| entry.unwrap().payload).eq(payloads()));
    });
}

#[test]
fn threads_append_sync_read_and_checkpoint_at_the_same_time() {
    on_backends(|dir, options| {
        let (wal, is_done) = (Wal::open_with(dir, &options).unwrap(), AtomicBool::new(false));
        let write = |writer: u8| {
            let mut written = Vec::new();
            for round in 0..100 {
                let batch = [vec![writer; 3_000], vec![round; 9]];
                let indices = wal.append_batch(&batch).unwrap();
                wal.sync().unwrap();
                match wal.read(*indices.end()) {
                    Err(Error::Trimmed { first }) => assert!(first > *indices.end()),
                    read => assert_eq!(read.unwrap(), batch[1]),
                }
                written.extend(indices.zip(batch));
            }
            written
        };
        let mut written: Vec<_> = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    wal.checkpoint(wal.last_index() / 2, b"").unwrap();
                    wal.entries(..).for_each(|entry| drop(entry.unwrap()));
                }
            });
            let writers: Vec<_> =
                (0..16).map(|writer| scope.spawn(move || write(writer))).collect();
            let results: Vec<_> = writers.into_iter().map(thread::ScopedJoinHandle::join).collect();
            is_done.store(true, Ordering::Relaxed);
            results.into_iter().flat_map(Result::unwrap).collect()
        });
        wal.close().unwrap();
        written.sort();
        assert!(written.iter().map(|(index, _)| *index).eq(1..=3_200));
        let wal = Wal::open_with(dir, &options).unwrap();
        let found =
            wal.entries(1_601..).map(|it| it.unwrap()).map(|it| (it.index, it.payload.to_vec()));
        assert!(found.eq(written.into_iter().skip(1_600)));
    });
}

#[test]
fn checkpoints_and_trims_discard_entries() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 900);
        wal.trim().unwrap();
        wal.checkpoint(300, b"first").unwrap();
        assert_eq!(wal.first_index(), 1, "the log is the fallback for a sole checkpoint");
        let state: Vec<u8> = (1..900).flat_map(payload).collect();
        wal.checkpoint(600, &state).unwrap();
        wal.checkpoint(600, &state).unwrap();
        assert!(matches!(wal.read(300), Err(Error::Trimmed { first: 301 })));
        let results: Vec<_> = wal.entries(300..).collect();
        assert!(matches!(results[..], [Err(Error::Trimmed { first: 301 })]));
        assert!(matches!(
            wal.checkpoint(599, b""),
            Err(Error::StaleCheckpoint { newest: 600, .. })
        ));
        assert!(matches!(wal.checkpoint(901, b""), Err(Error::Beyond { last: 900, .. })));
        wal.trim().unwrap();
        assert!(checked_indices(&wal).into_iter().eq(601..=900));
        drop(wal);

        let checkpoint = Wal::open_with(dir, &options).unwrap().last_checkpoint().unwrap().unwrap();
        assert!(checkpoint.index == 600 && checkpoint.state == state);
    });
}

#[test]
fn full_log_loses_nothing_and_accepts_entries_after_a_trim() {
    on_backends(|dir, mut options| {
        options.space_bytes_max = 6 << 20;
        let wal = Wal::open_with(dir, &options).unwrap();
        for _ in 0..3 {
            let first = wal.last_index() + 1;
            let refusal = (first..).find_map(|index| wal.append(payload(index)).err());
            assert!(matches!(refusal, Some(Error::Full)), "{refusal:?}");
            wal.sync().unwrap();
            assert!(wal.last_index() > first + 100);
            assert!(checked_indices(&wal).into_iter().eq(first..=wal.last_index()));
            wal.checkpoint(wal.last_index(), b"state").unwrap();
            wal.trim().unwrap();
        }
    });
}

#[test]
fn batch_that_exceeds_the_space_stays_queued_until_a_trim() {
    let _deadline = kit::wait::Deadline::start();
    let (dir, mut options) = (kit::scratch::dir(), small(Backend::Auto));
    options.space_bytes_max = 6 << 20;
    let wal = Wal::open_with(&dir, &options).unwrap();
    wal.append_batch((1..=1_700).map(payload).collect::<Vec<_>>()).unwrap();
    assert!(matches!(wal.sync(), Err(Error::Full)));
    let durable = wal.durable_index();
    assert!(durable > 500 && wal.entries(..).flatten().map(|it| it.index).eq(1..=durable));
    wal.checkpoint(durable, b"").unwrap();
    wal.trim().unwrap();
    wal.sync().unwrap();
    assert!(checked_indices(&wal).into_iter().eq(durable + 1..=1_700));
}

/// After a trim, the log tries to reserve space for two checkpoints, which its files have taken.
#[test]
fn log_with_free_files_accepts_entries_without_its_whole_checkpoint_reserve() {
    let _deadline = kit::wait::Deadline::start();
    let (dir, mut options) = (kit::scratch::dir(), small(Backend::Auto));
    (options.space_bytes_max, options.checkpoint_bytes) = (12 << 20, 1 << 20);
    let wal = Wal::open_with(&dir, &options).unwrap();
    for last in 1..=2 {
        append_upto(&wal, last);
        wal.checkpoint(last, b"").unwrap();
    }
    for _ in 0..3 {
        let first = wal.last_index() + 1;
        let full = (first..first + 1_000_000).find(|index| wal.append(payload(*index)).is_err());
        assert!(full > Some(first + 500));
        wal.checkpoint(wal.last_index(), b"").unwrap();
        wal.trim().unwrap();
    }
}

#[test]
fn corrupt_entry_is_an_error_and_changes_nothing() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 20);
        drop(wal);
        let wal = Wal::open_with(dir, &options).unwrap();
        corrupt(dir, "seg", &payload(20));
        assert!(matches!(wal.read(20), Err(Error::Corrupt { .. })));
        let results: Vec<_> = wal.entries(19..).collect();
        assert!(matches!(results[..], [Ok(_), Err(Error::Corrupt { .. })]));
        drop(wal);

        let error = Wal::open_with(dir, &options).unwrap().read(20).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }) && !error.to_string().contains("peers"));
        let mut corrupted = payload(20);
        corrupted[0] = !corrupted[0];
        corrupt(dir, "seg", &corrupted);
        assert!(checked_indices(&Wal::open_with(dir, &options).unwrap()).into_iter().eq(1..=20));
    });
}

#[test]
fn corrupt_entry_in_an_older_file_fails_only_its_read() {
    let _deadline = kit::wait::Deadline::start();
    let (dir, options) = (kit::scratch::dir(), small(Backend::Auto));
    append_upto(&Wal::open_with(&dir, &options).unwrap(), 900);
    corrupt(dir.path(), "seg", &payload(600));
    let wal = Wal::open_with(&dir, &options).unwrap();
    let results: Vec<_> = wal.entries(..).collect();
    assert!(results.len() == 600 && matches!(results[599], Err(Error::Corrupt { .. })));
    assert_eq!(wal.entries(601..).map(Result::unwrap).count(), 300);
}

#[test]
fn corrupt_checkpoint_falls_back_to_the_previous_one() {
    let _deadline = kit::wait::Deadline::start();
    let (dir, options) = (kit::scratch::dir(), small(Backend::Auto));
    let wal = Wal::open_with(&dir, &options).unwrap();
    append_upto(&wal, 30);
    wal.checkpoint(10, b"older state").unwrap();
    wal.checkpoint(20, b"newer state").unwrap();
    drop(wal);
    corrupt(dir.path(), "ckpt", b"newer state");
    let wal = Wal::open_with(&dir, &options).unwrap();
    assert_eq!(wal.last_checkpoint().unwrap().unwrap().state, b"older state");
    assert_eq!(
        (wal.entries(11..).flatten().count(), wal.recovery_report().has_damage()),
        (20, true)
    );
}

#[test]
fn encrypted_log_opens_only_with_its_key() {
    on_backends(|dir, options| {
        let open = |secrets: &[u8]| Wal::open_with(dir, &encrypted(options.clone(), secrets));
        open(&[1]).unwrap().append("a secret entry").unwrap();
        let stored = fs::read(dir.join("seg/00000000.seg")).unwrap();
        assert!(!stored.windows(6).any(|window| window == b"secret"));
        assert!(matches!(open(&[]), Err(Error::Key { .. })));
        assert!(matches!(open(&[2]), Err(Error::Key { .. })));
        drop(open(&[2, 1]).unwrap());
        assert_eq!(open(&[2]).unwrap().read(1).unwrap(), "a secret entry");
    });
}

#[test]
fn misuse_gives_typed_errors() {
    let _deadline = kit::wait::Deadline::start();
    let (dir, mut options) = (kit::scratch::dir(), small(Backend::Auto));
    let wal = Wal::open_with(&dir, &options).unwrap();
    assert!(matches!(Wal::open_with(&dir, &options), Err(Error::Locked { .. })));
    let Err(Error::TooLarge { bytes_max, .. }) = wal.append_batch([vec![], vec![0; 1 << 20]])
    else {
        panic!("the payload is too large")
    };
    assert!(matches!(wal.append(vec![0; bytes_max + 1]), Err(Error::TooLarge { .. })));
    assert_eq!(wal.append(vec![0; bytes_max]).unwrap(), 1);
    assert!(wal.append_batch([""; 0]).unwrap().is_empty());
    assert!(matches!(wal.checkpoint(0, b"state"), Err(Error::Beyond { index: 0, .. })));
    wal.close().unwrap();
    for bytes in [4 << 20, 5 * (options.slot_bytes + options.checkpoint_bytes) - 1] {
        options.space_bytes_max = bytes;
        assert!(matches!(Wal::open_with(&dir, &options), Err(Error::Options { .. })));
    }
    (options.space_bytes_max, options.slot_bytes) = (0, 1);
    let absent = dir.path().join("absent");
    assert!(matches!(Wal::open_with(&absent, &options), Err(Error::Options { .. })));
    assert!(!absent.exists(), "invalid options create no directory");
}

#[test]
fn directory_of_a_raft_node_is_refused() {
    let _deadline = kit::wait::Deadline::start();
    let (dir, options) = (kit::scratch::dir(), small(Backend::Syscall));
    let (disk, _) = engine::disk::open::open_disk(dir.path(), options.backend).unwrap();
    let of_node = engine::Options { slot_bytes: options.slot_bytes, ..engine::Options::default() };
    let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
    drop(engine::open(disk, dir.path(), of_node, identity).unwrap());
    assert!(matches!(Wal::open_with(&dir, &options), Err(Error::Options { .. })));
}

#[test]
fn moved_directory_refuses_writes_until_it_is_back() {
    let _deadline = kit::wait::Deadline::start();
    let parent = kit::scratch::dir();
    let (dir, moved) = (parent.path().join("log"), parent.path().join("moved"));
    let wal = Wal::open_with(&dir, &small(Backend::Auto)).unwrap();
    let write = || {
        thread::park_timeout(std::time::Duration::from_millis(10));
        wal.append(payload(wal.last_index() + 1)).and_then(|_| wal.sync())
    };
    let rename =
        |from, to| assert!(Command::new("mv").args([from, to]).status().unwrap().success());
    rename(&dir, &moved);
    let error = (0..6_000).find_map(|_| write().err());
    assert!(matches!(error, Some(Error::Io { .. })), "{error:?}");
    rename(&moved, &dir);
    assert!((0..6_000).any(|_| write().is_ok()));
    assert!(checked_indices(&wal).into_iter().eq(1..=wal.last_index()));
}

#[test]
fn synced_entries_survive_a_kill() {
    let _deadline = kit::wait::Deadline::start();
    let options = small(Backend::Auto);
    if let Some(dir) = child_dir() {
        let wal = Wal::open_with(dir, &options).unwrap();
        loop {
            append_upto(&wal, wal.last_index() + 3);
            wal.sync().unwrap();
            tell_parent(wal.last_index());
        }
    }
    let dir = kit::scratch::dir();
    for syncs in [1, 150, 40] {
        let synced = kill_child_after(dir.path(), syncs);
        assert!(checked_indices(&Wal::open_with(&dir, &options).unwrap()).len() as u64 >= synced);
    }
}

/// `HOLDFAST_CRASH_IMAGES` overrides the number of images.
#[test]
fn crash_images_keep_synced_entries_and_checkpoints() {
    let images = env::var("HOLDFAST_CRASH_IMAGES").map_or(9_000, |count| count.parse().unwrap());
    let (mut counters, mut seeds) = (WalCounters::default(), 1..);
    while counters.images < images {
        let _deadline = kit::wait::Deadline::start();
        wal_crash_images(seeds.next().unwrap(), &mut counters);
    }
    assert!(counters.torn > 50 && counters.reused_after_trim > 0, "{counters:?}");
    assert!(counters.full_in_first_file > 0, "{counters:?}");
    assert!(counters.full > 0 && counters.torn_atomic > 5, "{counters:?}");
    assert!(counters.trimmed > images / 10 && counters.read_only > images / 2, "{counters:?}");
    let outcomes = [counters.in_truncation, counters.in_reset, counters.in_metadata];
    assert!(outcomes.as_flattened().iter().all(|count| *count > 0), "{counters:?}");
}

/// Regression: the size limit counted the tail file only after a restart, so a full log then had no
/// room for a checkpoint.
#[test]
fn full_log_has_room_for_a_checkpoint_after_its_first_restart() {
    wal_crash_images(24, &mut WalCounters::default());
}

/// Checks the calls that a queue uses for backpressure, on a real file system.
#[test]
fn producer_that_never_blocks_uses_about_the_reported_room() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 8)).unwrap();
        let room = wal.space().free_bytes.unwrap();
        let mut refusals = 0;
        let append = || match wal.try_append([[7; 16 << 10]]) {
            Err(Error::WouldBlock) => {
                refusals += 1;
                wal.start_sync().wait()
            }
            result => result.map(drop),
        };
        let error = std::iter::repeat_with(append).find_map(Result::err).unwrap();
        assert!(matches!(error, Error::Full) && refusals > 0, "{error}");
        // The log still takes the entries that it had accepted before it became full.
        let used = wal.space().used_bytes;
        assert!(used.abs_diff(room) < 600 << 10, "{used} of {room} bytes");
    });
}

/// Regression: each cached frame kept the memory of all its earlier versions, 8 KiB for each sync.
#[test]
fn small_syncs_keep_little_memory() {
    let resident_bytes = || {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        value.trim_end_matches("kB").trim().parse::<usize>().unwrap() << 10
    };
    isolated(|| {
        on_default_backend(|dir, options| {
            let (wal, before) = (Wal::open_with(dir, &options).unwrap(), resident_bytes());
            for _ in 0..3_000 {
                wal.append("entry").and_then(|_| wal.sync()).unwrap();
            }
            let grown = resident_bytes().saturating_sub(before);
            assert!(grown < 12 << 20, "{grown} bytes");
        });
    });
}
