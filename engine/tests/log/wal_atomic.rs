//! Checks the atomic batches of a [`Wal`] on a real disk.

use std::sync::Arc;
use std::thread;

use engine::Wal;
use engine::wal::{Backend, Error};

use crate::wal_support::{
    child_dir, drain, encrypted, kill_child_after, limited, on_backends, on_default_backend, small,
    tell_parent,
};

const BATCH_ENTRIES: u64 = 10;

/// Two batches do not fit into one frame.
fn batch() -> Vec<Vec<u8>> {
    (0..BATCH_ENTRIES).map(|position| position.to_le_bytes().repeat(2_000)).collect()
}

fn assert_has_whole_batches(wal: &Wal) {
    let (batch, found) = (batch(), wal.entries(..).map(|entry| entry.unwrap().payload));
    let count = usize::try_from(wal.last_index() + 1 - wal.first_index()).unwrap();
    assert_eq!(wal.last_index() % BATCH_ENTRIES, 0);
    assert!(found.eq(batch.iter().cycle().take(count)));
}

#[test]
fn atomic_batch_may_fill_a_quarter_of_a_file() {
    const BYTES_MAX: usize = (1 << 20) / 4 - 128;
    let batch = |excess: usize| [vec![1; 1], vec![2; BYTES_MAX - 48 - 32 + excess]];
    on_backends(|dir, options| {
        let options = encrypted(options, &[1]);
        let wal = Wal::open_with(dir, &options).unwrap();
        assert!(wal.append_atomic([""; 0]).unwrap().is_empty());
        let error = wal.append_atomic(batch(1)).unwrap_err();
        assert!(
            matches!(error, Error::BatchTooLarge { entries: 2, bytes, bytes_max: BYTES_MAX }
                if bytes == BYTES_MAX + 16),
            "{error:?}"
        );
        for first in (1..30).step_by(3) {
            assert_eq!(wal.append("plain").unwrap(), first);
            assert_eq!(wal.append_atomic(batch(0)).unwrap(), first + 1..=first + 2);
        }
        wal.close().unwrap();
        let wal = Wal::open_with(dir, &options).unwrap();
        let expected = (0..10).flat_map(|_| [b"plain".to_vec()].into_iter().chain(batch(0)));
        assert!(wal.entries(..).map(|entry| entry.unwrap().payload).eq(expected));
    });
}

#[test]
fn atomic_batch_may_have_65535_entries() {
    on_default_backend(|dir, mut options| {
        options.slot_bytes = 16 << 20;
        let wal = Wal::open_with(dir, &options).unwrap();
        let error = wal.append_atomic(vec!["x"; 65_536]).unwrap_err();
        assert!(matches!(error, Error::BatchTooLarge { entries: 65_536, .. }), "{error:?}");
        wal.append("plain").unwrap();
        assert_eq!(wal.append_atomic(vec!["x"; 65_535]).unwrap(), 2..=65_536);
        wal.append("plain").unwrap();
        wal.close().unwrap();
        let wal = Wal::open_with(dir, &options).unwrap();
        assert_eq!(wal.entries(..).map(Result::unwrap).count(), 65_537);
    });
}

#[test]
fn full_log_ends_between_atomic_batches() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 6)).unwrap();
        for _ in 0..3 {
            let refusal = (0..100).find_map(|_| wal.append_atomic(batch()).err());
            assert!(matches!(refusal, Some(Error::Full)), "{refusal:?}");
            assert_eq!(wal.durable_index() % BATCH_ENTRIES, 0);
            drain(&wal, 0);
            assert_has_whole_batches(&wal);
        }
    });
}

#[test]
fn kill_splits_no_atomic_batch() {
    let _deadline = kit::wait::Deadline::start();
    let options = small(Backend::Auto);
    if let Some(dir) = child_dir() {
        let wal = Arc::new(Wal::open_with(dir, &options).unwrap());
        for wal in vec![Arc::clone(&wal); 8] {
            thread::spawn(move || {
                loop {
                    wal.append_atomic(batch()).and_then(|_| wal.sync()).unwrap();
                }
            });
        }
        loop {
            wal.when_durable(wal.durable_index() + 1).wait().unwrap();
            let durable = wal.durable_index();
            assert_eq!(durable % BATCH_ENTRIES, 0);
            tell_parent(durable);
        }
    }
    let dir = kit::scratch::dir();
    for flushes in 1..=8 {
        let durable = kill_child_after(dir.path(), flushes);
        let wal = Wal::open_with(&dir, &options).unwrap();
        assert!(wal.last_index() >= durable);
        assert_has_whole_batches(&wal);
        drain(&wal, 0);
    }
}
