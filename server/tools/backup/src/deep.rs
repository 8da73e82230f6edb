//! Deep verification: folds the previous base up to the revision of a base, and compares the two.
//!
//! A base is read from the cluster's state, and the changes from its history. If both agree, the
//! agent, the stored objects and the fold are all correct for that stretch of the archive.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use objects::Store;
use state::LogRecord;

use crate::archive::Archive;
use crate::catalog::{Base, Catalog, Plan};
use crate::fold::{Fold, Workspace};
use crate::format::Excluded;
use crate::format::Record;
use crate::stored::{BaseRecords, ReadError};

/// The result of the deep verification of a base.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The base equals the fold of `previous` and the changes between them.
    Equal { previous: Base },
    /// The base is intact, but no unbroken chain leads to it from an earlier base.
    Readable,
    /// An object is damaged, or the base differs from the fold.
    Failed(String),
}

/// Passes on the records that must be equal on both sides. Leases are left out, because each side
/// has observed them at other times, and so are the logs in which the changes have a gap.
struct Comparable<'a, F> {
    next: F,
    excluded: &'a Excluded,
    gaps: &'a BTreeSet<Bytes>,
    leases: BTreeSet<i64>,
}

/// Verifies `base`, with scratch files in `temp_dir`. Blocks. An error means that the store or the
/// local disk failed, and says nothing about the base.
pub(crate) fn verify_base(
    store: &Store,
    catalog: &Catalog,
    base: Base,
    temp_dir: &Path,
) -> Result<Verdict, Failure> {
    let mut archive = Archive::new(store, catalog.clone());
    archive.workspace = Workspace::new(temp_dir.to_owned(), &archive.stored);
    let verdict = match catalog.plans(base.revision).find(|plan| plan.base < base) {
        Some(plan) => compare(&archive, &plan, base),
        None => archive.stored.base(base).and_then(BaseRecords::check).map(|()| Verdict::Readable),
    };
    match verdict {
        Ok(verdict) => Ok(verdict),
        Err(ReadError::Damaged { problem, .. }) => Ok(Verdict::Failed(problem)),
        Err(ReadError::Other(failure)) => Err(failure),
    }
}

fn compare(archive: &Archive, plan: &Plan, base: Base) -> Result<Verdict, ReadError> {
    let stored = &archive.stored;
    let mut fold = Fold::start(stored, plan, &archive.workspace, None)?;
    let (mut records, mut excluded) = (stored.base(base)?, fold.excluded.clone());
    excluded.0.extend(records.excluded.iter().cloned());
    let gaps = fold.logs_with_gaps().cloned().collect();
    let mut folded = Comparable::new(|| fold.next(), &excluded, &gaps);
    let mut saved = Comparable::new(|| records.next(), &excluded, &gaps);
    let (record, problem) = loop {
        match (folded.next()?, saved.next()?) {
            (None, None) => return Ok(Verdict::Equal { previous: plan.base }),
            (Some(ours), Some(theirs)) if ours == theirs => {
                if folded.lacks_lease_of(&ours) || saved.lacks_lease_of(&ours) {
                    break (ours, "has a lease without a record");
                }
            }
            (Some(ours), Some(theirs)) if ours.position() == theirs.position() => {
                break (ours, "differs");
            }
            (Some(ours), Some(theirs)) if ours.position() < theirs.position() => {
                break (ours, "is only in the fold");
            }
            (Some(ours), None) => break (ours, "is only in the fold"),
            (_, Some(theirs)) => break (theirs, "is only in the base"),
        }
    };
    Ok(Verdict::Failed(format!(
        "{}: the base differs from the fold of the base at revision {} and the changes since: {} \
         {problem}",
        stored.store.url(&base.name(stored.cluster)),
        plan.base.revision,
        describe(&record),
    )))
}

impl<'a, F: FnMut() -> Result<Option<Record>, ReadError>> Comparable<'a, F> {
    fn new(next: F, excluded: &'a Excluded, gaps: &'a BTreeSet<Bytes>) -> Comparable<'a, F> {
        Comparable { next, excluded, gaps, leases: BTreeSet::new() }
    }

    fn next(&mut self) -> Result<Option<Record>, ReadError> {
        while let Some(record) = (self.next)()? {
            if let Record::Lease(lease) = record {
                self.leases.insert(lease.id);
            } else if !self.excluded.covers(&record) && !self.has_gap_in(&record) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    fn has_gap_in(&self, record: &Record) -> bool {
        let Record::Key(record) = record else { return false };
        LogRecord::log_of(&record.key).is_some_and(|log| self.gaps.contains(log))
    }

    fn lacks_lease_of(&self, record: &Record) -> bool {
        matches!(record, Record::Key(key) if key.lease != 0 && !self.leases.contains(&key.lease))
    }
}

fn describe(record: &Record) -> String {
    match record {
        Record::Lease(lease) => format!("lease {:x}", lease.id),
        Record::Key(record) => match LogRecord::decode(&record.key, &record.value) {
            Some((log, _)) => format!("a record of log `{}`", escaped(log)),
            None => format!("key `{}`", escaped(&record.key)),
        },
        Record::Acl(acl) => format!("ACL {}", acl.id),
        Record::Znode(znode) => format!("znode `{}`", escaped(&znode.path)),
    }
}
