use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const GIB: u64 = 1 << 30;

/// Builds a catalog in which revision `r` has the time `10 * r`.
fn catalog(bases: &[u64], changes: &[(u64, u64)]) -> Catalog {
    let mut catalog = Catalog::new(7);
    for &revision in bases {
        catalog.add_base(Base { revision, time_ms: 10 * revision, bytes: GIB });
    }
    for &(first, last) in changes {
        catalog.add_changes(ChangeFile { first, last, time_ms: 10 * last, bytes: GIB });
    }
    catalog
}

fn points(revisions: &[u64]) -> Vec<Point> {
    revisions.iter().map(|&revision| Point { revision, time_ms: 10 * revision }).collect()
}

#[test]
fn agent_resumes_at_the_first_gap_that_the_history_can_close() {
    let catalog = catalog(&[5, 20, 40], &[(6, 9), (21, 30)]);
    let resume = |oldest_revision, lost| {
        resume_after(&catalog, &Status { revision: 50, oldest_revision, ..Status::default() }, lost)
    };
    assert_eq!([0, 9, 10, 20, 40, 41].map(|oldest| resume(oldest, None)), [9, 9, 10, 30, 40, 41]);
    assert_eq!([9, 40].map(|lost| resume(10, Some(lost))), [30, 50]);
    assert_eq!(
        resume_after(&Catalog::new(7), &Status { revision: 3, ..Status::default() }, None),
        3
    );
}

#[test]
fn base_is_due_by_age_by_weight_and_after_a_failed_verification() {
    let settings = Settings {
        every_ms: 100,
        base_every_ms: 10_000_000,
        keep_ms: FOREVER_MS,
        keep_source: KeepSource::Given,
        excluded: Vec::new(),
        spool_dir: PathBuf::new(),
        spool_bytes_max: GIB,
    };
    let is_due = |files: u64, failed: &[u64], now_ms| {
        let changes: Vec<_> = (1..=10 + files).map(|revision| (revision, revision)).collect();
        base_due(&catalog(&[5, 10], &changes), &points(failed), &settings, now_ms).is_some()
    };
    assert!(!is_due(3, &[5], 10_000_099) && is_due(3, &[], 10_000_100));
    assert!(is_due(4, &[], 200));
    assert!(is_due(0, &[10], 200));
    assert!(!is_due(0, &[5, 10], 200) && is_due(0, &[5, 10], 100 + FAILED_BASES_INTERVAL_MS));
}

#[test]
fn retention_keeps_the_last_old_base_and_the_file_that_straddles_it() {
    let catalog = catalog(&[5, 10, 20, 30], &[(6, 8), (9, 12), (13, 30)]);
    let deleted = |failed: &[u64], cutoff_ms| {
        let Expired { bases, changes, .. } = expired(&catalog, &points(failed), cutoff_ms)?;
        Some((bases.len(), changes.len()))
    };
    assert_eq!(deleted(&[], 99), None);
    assert_eq!(deleted(&[], 199), Some((1, 1)));
    assert_eq!(deleted(&[], 1_000), Some((2, 2)));
    assert_eq!(deleted(&[30], 1_000), Some((1, 1)));
    assert_eq!(deleted(&[10], 199), None);
}

proptest! {
    #[test]
    fn retention_never_deletes_what_a_restore_needs(
        bases in vec((0..40_u64, any::<bool>()), 0..7),
        files in vec((1..40_u64, 0..9_u64), 0..20),
        cutoff_ms in 0..450_u64,
    ) {
        let files: Vec<_> = files.iter().map(|&(first, more)| (first, first + more)).collect();
        let failed: Vec<_> = bases.iter().filter(|it| it.1).map(|it| it.0).collect();
        let bases: Vec<_> = bases.iter().map(|it| it.0).collect();
        let (before, failed) = (catalog(&bases, &files), points(&failed));
        let Some(Expired { anchor, bases, changes }) = expired(&before, &failed, cutoff_ms) else {
            return Ok(());
        };
        let is_good = |base: &Base| !failed.contains(&base.point());
        let is_restorable =
            |catalog: &Catalog, revision| catalog.plans(revision).any(|plan| is_good(&plan.base));

        let mut after = before.clone();
        for base in &bases {
            after.remove_base(base);
        }
        for file in &changes {
            after.remove_changes(file);
        }
        for revision in cutoff_ms / 10..50 {
            assert_eq!(is_restorable(&after, revision), is_restorable(&before, revision));
        }
        assert!(is_good(&anchor) && after.bases()[0] == anchor);
        assert!(after.bases().iter().filter(|base| is_good(base)).count() >= 2);
        assert_eq!(expired(&after, &failed, cutoff_ms), None);
    }
}
