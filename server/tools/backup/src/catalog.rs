//! The contents of an archive, as derived from the names of its objects.
//!
//! An archive has no manifest: its listing is the catalog. This module does no I/O, and trusts the
//! names. The code that reads an object checks the object's header against its name.
//!
//! A revision is restorable if a base precedes or equals it, and change files cover every revision
//! between the two. Change files may overlap, because two agents write the same facts.

use std::fmt;

use crate::format::changes::LogGap;
use crate::offsets::OffsetChange;
use crate::point::format_time;

/// The retention period of an archive from which nothing is deleted.
pub(crate) const FOREVER_MS: u64 = u64::MAX;

/// What follows the name of a base in the name of its exclusions.
const EXCLUSIONS_SUFFIX: &str = ".excluded";

/// A complete backup at one revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Base {
    pub(crate) revision: u64,
    /// When the backup started, in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    /// The size of the stored object.
    pub(crate) bytes: u64,
}

/// A file with all changes of the revisions `first..=last`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ChangeFile {
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// The cluster's time at revision `last`, in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    /// The size of the stored object.
    pub(crate) bytes: u64,
}

/// A revision, and a time at which it was the current one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Point {
    pub(crate) revision: u64,
    pub(crate) time_ms: u64,
}

/// A maximal range of restorable revisions. It starts at a base.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub(crate) first: Point,
    pub(crate) last: Point,
}

/// Revisions that are not restorable, although the archive has later ones. Either an object was
/// lost, or the cluster compacted its history before the agent had read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Gap {
    /// The last restorable point before the gap.
    pub(crate) after: Point,
    /// The base that ends the gap, or `None` if only change files follow.
    pub(crate) before: Option<Point>,
    /// The end of the first range of revisions that no change file covers.
    last_missing: u64,
}

/// Revisions of which one log lacks batches. The change files have the details, and the log's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct GapNote {
    /// The [identifier](state::log_name_id) of the log's name, as a number.
    pub(crate) log: u64,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// The objects from which one revision can be restored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    pub(crate) base: Base,
    /// The files that cover the revisions after the base, in order.
    pub(crate) changes: Vec<ChangeFile>,
    pub(crate) revision: u64,
}

/// The objects of one cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Catalog {
    cluster: u128,
    /// Sorted.
    bases: Vec<Base>,
    /// The bases of which only the exclusions are listed, because their upload or their deletion
    /// has not finished.
    orphans: Vec<Base>,
    /// Sorted.
    changes: Vec<ChangeFile>,
    /// Sorted.
    offsets: Vec<OffsetChange>,
    retention: Option<Retention>,
    /// Sorted.
    log_gaps: Vec<GapNote>,
}

/// How far back the agents keep every revision restorable. The greatest record applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Retention {
    pub(crate) sequence: u64,
    pub(crate) keep_ms: u64,
}

/// An empty object whose name records a fact about the archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Note {
    Offset(OffsetChange),
    Retention(Retention),
    LogGap(GapNote),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Object {
    Base(Base),
    Changes(ChangeFile),
}

/// Returns the name of the folder that holds a cluster's objects.
pub(crate) fn folder(cluster: u128) -> String {
    format!("{cluster:032x}")
}

impl Base {
    /// Returns the name of the object, relative to the archive's URL.
    pub(crate) fn name(&self, cluster: u128) -> String {
        format!("{}/base/{:020}-{:015}.hfb", folder(cluster), self.revision, self.time_ms)
    }

    /// Returns the name of the object that lists the key prefixes which the base omits. A base that
    /// omits none has no such object.
    pub(crate) fn exclusions_name(&self, cluster: u128) -> String {
        format!("{}{EXCLUSIONS_SUFFIX}", self.name(cluster))
    }

    pub(crate) fn point(&self) -> Point {
        Point { revision: self.revision, time_ms: self.time_ms }
    }
}

impl ChangeFile {
    /// Returns the name of the object, relative to the archive's URL.
    pub(crate) fn name(&self, cluster: u128) -> String {
        let ChangeFile { first, last, time_ms, .. } = self;
        format!("{}/changes/{first:020}-{last:020}-{time_ms:015}.hfc", folder(cluster))
    }
}

impl Object {
    /// Returns the name of the object, relative to the archive's URL.
    pub(crate) fn name(&self, cluster: u128) -> String {
        match self {
            Object::Base(base) => base.name(cluster),
            Object::Changes(file) => file.name(cluster),
        }
    }
}

impl Note {
    /// Returns the name of the object, relative to the archive's URL.
    pub(crate) fn name(&self, cluster: u128) -> String {
        let folder = folder(cluster);
        match self {
            Note::Offset(OffsetChange { time_ms, since_ms, local_ms }) => {
                format!("{folder}/clock/{time_ms:015}-{since_ms:015}-{local_ms:015}.v1")
            }
            Note::Retention(Retention { sequence, keep_ms }) => {
                format!("{folder}/retention/{sequence:010}-{keep_ms:020}.v1")
            }
            Note::LogGap(GapNote { log, first, last }) => {
                format!("{folder}/log-gap/{first:020}-{last:020}-{log:015}.v1")
            }
        }
    }
}

impl GapNote {
    pub(crate) fn of(gap: &LogGap) -> GapNote {
        let log = u64::from_str_radix(&state::log_name_id(&gap.log), 16);
        GapNote { log: log.expect("the identifier is a number"), first: gap.first, last: gap.last }
    }

    /// Returns the identifier of the log's name, as `holdfast log list -o json` shows it.
    pub(crate) fn log_id(&self) -> String {
        format!("{:012x}", self.log)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, format_time(self.time_ms))
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = (self.after.revision + 1, self.last_missing);
        write!(f, "the changes of revisions {first} to {last} are missing")
    }
}

impl Catalog {
    pub(crate) fn new(cluster: u128) -> Catalog {
        let (bases, orphans, changes, offsets, retention, log_gaps) = Default::default();
        Catalog { cluster, bases, orphans, changes, offsets, retention, log_gaps }
    }

    /// Returns the catalog of `cluster`, given the name and the size of each object. Ignores all
    /// other objects.
    pub(crate) fn from_listing(
        cluster: u128,
        listing: impl IntoIterator<Item = (impl AsRef<str>, u64)>,
    ) -> Catalog {
        let mut catalog = Catalog::new(cluster);
        for (name, bytes) in listing {
            if let Some(base_name) = name.as_ref().strip_suffix(EXCLUSIONS_SUFFIX)
                && let Some(Object::Base(base)) = parse(cluster, base_name, 0)
            {
                catalog.orphans.push(base);
            }
            match parse(cluster, name.as_ref(), bytes) {
                Some(Object::Base(base)) => catalog.bases.push(base),
                Some(Object::Changes(file)) => catalog.changes.push(file),
                None => match parse_note(cluster, name.as_ref()) {
                    Some(Note::Offset(change)) => catalog.offsets.push(change),
                    Some(Note::Retention(it)) => {
                        catalog.retention = catalog.retention.max(Some(it));
                    }
                    Some(Note::LogGap(gap)) => catalog.log_gaps.push(gap),
                    None => {}
                },
            }
        }
        catalog.orphans.retain(|it| !catalog.bases.iter().any(|base| base.point() == it.point()));
        catalog.offsets.sort_unstable();
        catalog.log_gaps.sort_unstable();
        catalog.bases.sort_unstable();
        catalog.changes.sort_unstable();
        catalog
    }

    pub(crate) fn cluster(&self) -> u128 {
        self.cluster
    }

    /// The bases, oldest first.
    pub(crate) fn bases(&self) -> &[Base] {
        &self.bases
    }

    /// The bases of which only the exclusions are listed. They restore nothing.
    pub(crate) fn orphans(&self) -> &[Base] {
        &self.orphans
    }

    /// The change files, in the order of their first revisions.
    pub(crate) fn changes(&self) -> &[ChangeFile] {
        &self.changes
    }

    /// The changes of the offset between the cluster time and the agent's clock, oldest first.
    pub(crate) fn offsets(&self) -> &[OffsetChange] {
        &self.offsets
    }

    /// The recorded retention. Agents of earlier releases record none.
    pub(crate) fn retention(&self) -> Option<Retention> {
        self.retention
    }

    /// Returns the gaps in logs that a restore can meet, sorted by log. Adjacent gaps are joined.
    pub(crate) fn log_gaps(&self) -> Vec<GapNote> {
        let mut gaps = self.log_gaps.clone();
        gaps.retain(|gap| !self.precedes_bases(gap.last));
        gaps.dedup_by(|next, gap| {
            let is_adjacent = next.log == gap.log && next.first <= gap.last.saturating_add(1);
            if is_adjacent {
                gap.last = gap.last.max(next.last);
            }
            is_adjacent
        });
        gaps
    }

    /// Returns the note of a gap that no restore can meet.
    pub(crate) fn expired_log_gap(&self) -> Option<GapNote> {
        self.log_gaps.iter().copied().find(|gap| self.precedes_bases(gap.last))
    }

    pub(crate) fn remove_log_gap(&mut self, gap: GapNote) {
        self.log_gaps.retain(|other| *other != gap);
    }

    /// Returns whether every base includes `revision`.
    pub(crate) fn precedes_bases(&self, revision: u64) -> bool {
        self.bases.first().is_some_and(|oldest| revision <= oldest.revision)
    }

    /// Returns the newest cluster time of any base or change, or 0 if there is none.
    pub(crate) fn newest_ms(&self) -> u64 {
        let bases = self.bases.iter().map(|base| base.time_ms);
        bases.chain(self.changes.iter().map(|file| file.time_ms)).max().unwrap_or(0)
    }

    pub(crate) fn add_base(&mut self, base: Base) {
        if let Err(index) = self.bases.binary_search(&base) {
            self.bases.insert(index, base);
        }
    }

    pub(crate) fn add_changes(&mut self, file: ChangeFile) {
        if let Err(index) = self.changes.binary_search(&file) {
            self.changes.insert(index, file);
        }
    }

    pub(crate) fn remove_base(&mut self, base: &Base) {
        self.bases.retain(|other| other != base);
        self.orphans.retain(|other| other != base);
    }

    pub(crate) fn remove_changes(&mut self, file: &ChangeFile) {
        if let Ok(index) = self.changes.binary_search(file) {
            self.changes.remove(index);
        }
    }

    pub(crate) fn remove(&mut self, object: &Object) {
        match object {
            Object::Base(base) => self.remove_base(base),
            Object::Changes(file) => self.remove_changes(file),
        }
    }

    /// Returns the highest revision in any object, whether or not it is restorable.
    pub(crate) fn highest_revision(&self) -> Option<u64> {
        let bases = self.bases.iter().map(|base| base.revision);
        bases.chain(self.changes.iter().map(|file| file.last)).max()
    }

    /// Returns the gaps, oldest first. The gap with index `i` follows the span with that index.
    pub(crate) fn gaps(&self) -> Vec<Gap> {
        let spans = self.spans();
        let gap = |(index, span): (usize, &Span)| {
            let (after, before) = (span.last, spans.get(index + 1).map(|next| next.first));
            let next_file = self.changes.iter().find(|file| file.last > after.revision);
            let ends = [next_file.map(|file| file.first - 1), before.map(|base| base.revision)];
            Some(Gap { after, before, last_missing: ends.into_iter().flatten().min()? })
        };
        spans.iter().enumerate().filter_map(gap).collect()
    }

    /// Returns the restorable spans, oldest first. A gap separates each span from the next.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let (mut spans, mut files) = (Vec::<Span>::new(), self.changes.iter().peekable());
        for base in &self.bases {
            if let Some(Span { last, .. }) = spans.last_mut()
                && base.revision <= last.revision
            {
                if base.revision == last.revision {
                    last.time_ms = last.time_ms.max(base.time_ms);
                }
                continue;
            }
            let mut last = base.point();
            while let Some(file) = files.next_if(|file| file.first - 1 <= last.revision) {
                if file.last > last.revision {
                    last = Point { revision: file.last, time_ms: file.time_ms.max(base.time_ms) };
                }
            }
            spans.push(Span { first: base.point(), last });
        }
        spans
    }

    /// Returns the newest restorable point.
    pub(crate) fn latest(&self) -> Option<Point> {
        self.spans().last().map(|span| span.last)
    }

    /// Returns the fewest files that cover the revisions `after + 1..=through`, in order. Returns
    /// `None` if one of these revisions is missing.
    pub(crate) fn chain(&self, after: u64, through: u64) -> Option<Vec<ChangeFile>> {
        let (mut chain, mut reached) = (Vec::new(), after);
        let mut files = self.changes.iter().peekable();
        while reached < through {
            let candidates = std::iter::from_fn(|| files.next_if(|file| file.first - 1 <= reached));
            let file = candidates.max_by_key(|file| file.last).filter(|it| it.last > reached)?;
            reached = file.last;
            chain.push(*file);
        }
        Some(chain)
    }

    /// Returns the ways to restore `revision`, starting with the one that has the newest base.
    pub(crate) fn plans(&self, revision: u64) -> impl Iterator<Item = Plan> {
        let bases = self.bases.iter().rev().filter(move |base| base.revision <= revision);
        bases.map_while(move |&base| {
            Some(Plan { base, changes: self.chain(base.revision, revision)?, revision })
        })
    }
}

/// Parses the name of an object. Accepts only the exact form that the `name` methods produce.
fn parse(cluster: u128, name: &str, bytes: u64) -> Option<Object> {
    let object = match numbers(name)?[..] {
        [revision, time_ms] => Object::Base(Base { revision, time_ms, bytes }),
        [first, last, time_ms] if (1..=last).contains(&first) => {
            Object::Changes(ChangeFile { first, last, time_ms, bytes })
        }
        _ => return None,
    };
    (object.name(cluster) == name).then_some(object)
}

fn parse_note(cluster: u128, name: &str) -> Option<Note> {
    let note = match numbers(name)?[..] {
        [first, last, log] if name.contains("/log-gap/") => {
            Note::LogGap(GapNote { log, first, last })
        }
        [time_ms, since_ms, local_ms] => Note::Offset(OffsetChange { time_ms, since_ms, local_ms }),
        [sequence, keep_ms] => Note::Retention(Retention { sequence, keep_ms }),
        _ => return None,
    };
    (note.name(cluster) == name).then_some(note)
}

fn numbers(name: &str) -> Option<Vec<u64>> {
    let (stem, _) = name.rsplit_once('/')?.1.split_once('.')?;
    stem.split('-').map(|it| it.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a catalog in which revision `r` has the time `10 * r`.
    fn catalog(bases: &[u64], changes: &[(u64, u64)]) -> Catalog {
        let mut catalog = Catalog::new(7);
        for &revision in bases {
            catalog.add_base(Base { revision, time_ms: 10 * revision, bytes: 1 });
        }
        for &(first, last) in changes {
            catalog.add_changes(ChangeFile { first, last, time_ms: 10 * last, bytes: 1 });
        }
        catalog
    }

    fn spans(catalog: &Catalog) -> Vec<(u64, u64)> {
        catalog.spans().iter().map(|span| (span.first.revision, span.last.revision)).collect()
    }

    #[test]
    fn foreign_names_and_other_clusters_are_ignored() {
        let expected = catalog(&[5], &[(6, 9)]);
        let (base, file) = (expected.bases[0].name(7), expected.changes[0].name(7));
        let folder = "00000000000000000000000000000007";
        assert_eq!(base, format!("{folder}/base/00000000000000000005-000000000000050.hfb"));
        assert_eq!(
            file,
            format!(
                "{folder}/changes/00000000000000000006-00000000000000000009-000000000000090.hfc"
            )
        );
        let names = [
            file.clone(),
            base.clone(),
            expected.bases[0].name(8),
            format!("{base}.tmp"),
            format!("old/{base}"),
            base.replace("base", "changes"),
            format!("{folder}/base/5-50.hfb"),
            ChangeFile { first: 0, ..expected.changes[0] }.name(7),
            ChangeFile { first: 10, ..expected.changes[0] }.name(7),
        ];
        assert_eq!(Catalog::from_listing(7, names.iter().map(|name| (name, 1))), expected);
    }

    #[test]
    fn notes_have_their_golden_names() {
        let golden = include_str!("../tests/golden_backup/notes.txt");
        let catalog = Catalog::from_listing(7, golden.lines().map(|name| (name, 0)));
        let change = OffsetChange {
            time_ms: 1_700_003_601_000,
            since_ms: 1_700_000_000_000,
            local_ms: 1_700_000_001_000,
        };
        let forever = Retention { sequence: 1, keep_ms: FOREVER_MS };
        let week = Retention { sequence: 2, keep_ms: 604_800_000 };
        assert_eq!((catalog.offsets(), catalog.retention()), (&[change][..], Some(week)));
        assert_eq!(catalog.highest_revision(), None);
        let notes = [Note::Offset(change), Note::Retention(forever), Note::Retention(week)];
        assert!(golden.lines().eq(notes.map(|note| note.name(7))));
    }

    #[test]
    fn span_starts_at_a_base_and_ends_at_the_first_missing_revision() {
        assert_eq!(spans(&catalog(&[], &[(1, 9)])), []);
        assert_eq!(spans(&catalog(&[5, 8], &[(1, 3), (4, 7), (6, 6), (8, 12)])), [(5, 12)]);
        let broken = catalog(&[5, 20, 40], &[(6, 9), (11, 25), (26, 30)]);
        assert_eq!(spans(&broken), [(5, 9), (20, 30), (40, 40)]);
        let gaps = |catalog: &Catalog| -> Vec<_> {
            let ends = |gap: Gap| (gap.last_missing, gap.before.map(|base| base.revision));
            catalog.gaps().into_iter().map(ends).collect()
        };
        assert_eq!(gaps(&broken), [(10, Some(20)), (40, Some(40))]);
        assert_eq!(gaps(&catalog(&[5], &[(6, 9), (21, 25)])), [(20, None)]);
    }

    #[test]
    fn chain_skips_files_that_others_cover() {
        let catalog = catalog(&[0], &[(1, 4), (1, 6), (3, 5), (5, 9), (7, 8), (10, 12)]);
        let lasts = catalog.chain(0, 10).unwrap().into_iter().map(|file| file.last);
        assert_eq!(lasts.collect::<Vec<_>>(), [6, 9, 12]);
        assert_eq!(catalog.chain(0, 13), None);
    }

    proptest::proptest! {
        #[test]
        fn revision_has_a_plan_exactly_if_a_span_contains_it(
            bases in proptest::collection::vec(0..40_u64, 0..4),
            files in proptest::collection::vec((1..40_u64, 0..6_u64), 0..14),
        ) {
            let files: Vec<_> = files.iter().map(|&(first, more)| (first, first + more)).collect();
            let catalog = catalog(&bases, &files);
            let is_covered = |r| files.iter().any(|&(first, last)| (first..=last).contains(&r));
            for r in 0..50 {
                let mut usable = bases.clone();
                usable.retain(|&base| base <= r && (base + 1..=r).all(is_covered));
                usable.sort_unstable_by(|a, b| b.cmp(a));
                usable.dedup();
                let planned: Vec<_> = catalog.plans(r).map(|plan| plan.base.revision).collect();
                assert_eq!(planned, usable);
                let is_in_span = spans(&catalog).iter().any(|&(a, b)| (a..=b).contains(&r));
                assert_eq!(is_in_span, !usable.is_empty());
            }
        }
    }
}
