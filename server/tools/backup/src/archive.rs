//! Opens an archive, finds the revision that the user wants, and folds it into a backup.
//!
//! If an object turns out to be damaged, the archive forgets it and plans again. An older base or
//! an overlapping change file then takes its place, or the error lists what is still restorable.

use std::env;

use bytes::Bytes;
use ctl::outcome::Failure;
use ctl::output::notice;
use objects::Store;
use state::{CLOCK_TOLERANCE_MS, CounterSource, RESERVED_KEYS};

use crate::catalog::{Catalog, ChangeFile, Plan, Point, Span, folder};
use crate::fold::{Fold, Workspace};
use crate::format::changes::Entry;
use crate::format::{Header, Omissions, Record, Totals, Writer};
use crate::offsets::{Offset, cluster_times};
use crate::point::{WallTime, Wanted, format_time};
use crate::progress::Progress;
use crate::scratch::ScratchFile;
use crate::store::store_failure;
use crate::stored::{ReadError, Stored};

/// The number of records between two updates of the progress line.
const PROGRESS_RECORDS: u64 = 10_000;

const CLUSTER_TIME_HINT: &str = "pass a --revision, or pass --clock cluster with a cluster time, \
    as `holdfast backup list` shows them";

/// The `--cluster` flag.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ClusterArgs {
    /// The ID of the cluster, or a unique prefix of it, if the archive holds several clusters
    #[arg(long, value_name = "ID", value_parser = cluster_arg)]
    cluster: Option<String>,
}

/// The archive of one cluster.
pub(crate) struct Archive {
    pub(crate) stored: Stored,
    /// The listed objects, without those that were found to be damaged.
    pub(crate) catalog: Catalog,
    pub(crate) workspace: Workspace,
    /// The problems of the damaged objects.
    damage: Vec<String>,
}

/// A complete backup in a scratch file.
pub(crate) struct Folded {
    pub(crate) file: ScratchFile,
    pub(crate) header: Header,
    pub(crate) totals: Totals,
    /// How many of the keys store users and roles.
    pub(crate) reserved_keys: u64,
    pub(crate) omissions: Omissions,
    /// The logs that lack messages, because the revision is in one of their gaps.
    pub(crate) incomplete_logs: Vec<Bytes>,
    /// How far the cluster is known to have come, which may be after the backup.
    pub(crate) reached: CounterSource,
}

/// Lists the objects of one cluster.
pub(crate) fn list(store: &Store, cluster: u128) -> Result<Catalog, objects::Error> {
    let entries = store.list(&folder(cluster))?;
    Ok(Catalog::from_listing(cluster, entries.into_iter().map(|it| (it.name, it.bytes))))
}

impl ClusterArgs {
    pub(crate) fn is_set(&self) -> bool {
        self.cluster.is_some()
    }

    /// Opens the archives of the selected clusters. There is at least one.
    pub(crate) fn open_all(&self, store: &Store) -> Result<Vec<Archive>, Failure> {
        let (prefix, mut archives) = (self.cluster.as_deref().unwrap_or_default(), Vec::new());
        let mut folders = store.folders("").map_err(store_failure)?;
        let is_cluster_folder = folders.iter().any(|name| name == "base");
        folders.retain(|name| name.starts_with(prefix));
        for name in folders {
            let id = u128::from_str_radix(&name, 16).ok().filter(|id| folder(*id) == name);
            let Some(id) = id else { continue };
            let catalog = list(store, id).map_err(store_failure)?;
            if catalog.highest_revision().is_some() {
                archives.push(Archive::new(store, catalog));
            }
        }
        if !archives.is_empty() {
            return Ok(archives);
        }
        let (what, hint) = if is_cluster_folder {
            (String::new(), "this is the folder of one cluster; pass the URL above it")
        } else if self.is_set() {
            (format!(" of cluster {prefix}"), "`holdfast backup list URL` shows the clusters")
        } else {
            (String::new(), "pass the URL that `holdfast backup follow` writes to")
        };
        Err(Failure::failed(format!("{} holds no archive{what}", store.url(""))).hint(hint))
    }

    /// Opens the archive of the one selected cluster.
    pub(crate) fn open(&self, store: &Store) -> Result<Archive, Failure> {
        let archives = match <[Archive; 1]>::try_from(self.open_all(store)?) {
            Ok([archive]) => return Ok(archive),
            Err(archives) => archives,
        };
        let describe = |Archive { catalog, .. }: &Archive| match catalog.latest() {
            Some(latest) => format!("\n  {}, restorable up to {latest}", folder(catalog.cluster())),
            None => format!("\n  {}, not restorable", folder(catalog.cluster())),
        };
        let clusters: String = archives.iter().map(describe).collect();
        let message = format!("{} holds {} clusters:{clusters}", store.url(""), archives.len());
        Err(Failure::usage(message).hint("choose one with --cluster ID"))
    }
}

impl Archive {
    pub(crate) fn new(store: &Store, catalog: Catalog) -> Archive {
        let stored = Stored { store: store.clone(), cluster: catalog.cluster() };
        let workspace = Workspace::new(env::temp_dir(), &stored);
        Archive { stored, catalog, workspace, damage: Vec::new() }
    }

    /// Folds the wanted state, and tells the user which revision it is.
    pub(crate) fn fold_and_report(&mut self, wanted: Wanted) -> Result<Folded, Failure> {
        let folded = self.fold(wanted, Some(&Progress::new("read", None)))?;
        for problem in &self.damage {
            notice(&format!("warning: {problem}; used other objects with the same data instead"));
        }
        let point = Point { revision: folded.header.revision, time_ms: folded.header.created_ms };
        notice(&format!("using {point} of cluster {}", folder(self.stored.cluster)));
        Ok(folded)
    }

    /// Folds the wanted state. Succeeds only after it has validated every object that it used.
    pub(crate) fn fold(
        &mut self,
        wanted: Wanted,
        progress: Option<&Progress>,
    ) -> Result<Folded, Failure> {
        let revision = match wanted {
            Wanted::Revision(revision) => revision,
            // Do not settle for the latest restorable revision: that would hide lost objects.
            Wanted::Latest => self.catalog.highest_revision().unwrap_or_default(),
            Wanted::Time(time_ms) => self.retry(|archive| archive.revision_at(time_ms))?,
            Wanted::WallTime(time) => self.retry(|archive| archive.revision_at_wall_time(time))?,
        };
        self.retry(|archive| {
            let plan = archive.catalog.plans(revision).next();
            let plan = plan.ok_or_else(|| archive.unrestorable(Wanted::Revision(revision)))?;
            archive.write(&plan, progress)
        })
    }

    /// Repeats `attempt` without each damaged object that it finds.
    fn retry<T>(
        &mut self,
        attempt: impl Fn(&Archive) -> Result<T, ReadError>,
    ) -> Result<T, Failure> {
        loop {
            match attempt(self) {
                Ok(result) => return Ok(result),
                Err(ReadError::Other(failure)) => return Err(failure),
                Err(ReadError::Damaged { object, problem }) => {
                    self.catalog.remove(&object);
                    self.damage.push(problem);
                }
            }
        }
    }

    /// Returns the revision at a wall clock time, if all clocks that may have been right agree on it.
    fn revision_at_wall_time(&self, wanted: WallTime) -> Result<u64, ReadError> {
        let WallTime { time_ms, trusts_agent, now_ms } = wanted;
        let (offsets, time) = (self.catalog.offsets(), format_time(time_ms));
        let recorded_ms = Offset::after(offsets).0.max(0);
        let newest_ms = self.catalog.newest_ms();
        if newest_ms.saturating_sub_signed(recorded_ms) > now_ms + CLOCK_TOLERANCE_MS {
            let offset = Offset::between(newest_ms, now_ms);
            let message = format!(
                "cannot tell the state at {time}: the archive ends {offset} this machine's clock, \
                 so one of the clocks is wrong"
            );
            return Err(Failure::failed(message).hint(CLUSTER_TIME_HINT).into());
        }
        let times @ [earliest_ms, latest_ms] = cluster_times(offsets, time_ms);
        if earliest_ms == latest_ms && (trusts_agent || latest_ms == time_ms) {
            return self.revision_at(latest_ms);
        }
        let at = |ms| self.span_at(ms).map(|_| self.revision_at(ms)).transpose();
        let (earliest, latest, by_cluster) = (at(earliest_ms)?, at(latest_ms)?, at(time_ms)?);
        let is_certain = earliest == latest && (trusts_agent || latest == by_cluster);
        if let Some(revision) = latest.filter(|_| is_certain) {
            return Ok(revision);
        }
        let name = |revision: Option<u64>| {
            revision
                .map_or("outside the restorable spans".to_owned(), |it| format!("revision {it}"))
        };
        let (by_agent, hint) = if earliest == latest {
            (name(latest), "pass --clock agent or --clock cluster, whichever clock was right")
        } else {
            (format!("between {} and {}", name(earliest), name(latest)), CLUSTER_TIME_HINT)
        };
        let offsets = times.map(|ms| Offset::between(ms, time_ms));
        let offset = std::cmp::max_by_key(offsets[0], offsets[1], |it| it.0.unsigned_abs());
        let message = format!(
            "cannot tell the state at {time}: the cluster time was {offset} the backup agent's \
             clock; that time is {by_agent} by the agent's clock, and {} by the cluster's",
            name(by_cluster)
        );
        Err(Failure::failed(message).hint(hint).into())
    }

    fn span_at(&self, time_ms: u64) -> Option<Span> {
        let contains = |span: &Span| (span.first.time_ms..=span.last.time_ms).contains(&time_ms);
        self.catalog.spans().into_iter().rfind(contains)
    }

    /// Returns the last revision whose time is at most `time_ms`.
    fn revision_at(&self, time_ms: u64) -> Result<u64, ReadError> {
        let span = self.span_at(time_ms);
        let Span { first, last } = span.ok_or_else(|| self.unrestorable(Wanted::Time(time_ms)))?;
        let chain = self.catalog.chain(first.revision, last.revision).unwrap_or_default();
        match chain.into_iter().find(|file| file.time_ms > time_ms) {
            Some(file) => Ok(self.search(file, time_ms)?.max(first.revision)),
            None => Ok(last.revision),
        }
    }

    fn search(&self, file: ChangeFile, time_ms: u64) -> Result<u64, ReadError> {
        let mut revision = file.first - 1;
        for file in self.stored.changes(vec![file]) {
            let mut file = file?;
            while let Some(entries) = file.next()? {
                for entry in entries {
                    if let Entry::Revision(stamp) = entry
                        && stamp.time_ms <= time_ms
                    {
                        revision = stamp.revision;
                    }
                }
            }
        }
        Ok(revision)
    }

    fn write(&self, plan: &Plan, progress: Option<&Progress>) -> Result<Folded, ReadError> {
        let scratch = &self.workspace.scratch;
        let cannot_write = |error| scratch.failure(&error);
        let mut fold = Fold::start(&self.stored, plan, &self.workspace, progress)?;
        let mut file = scratch.create().map_err(cannot_write)?;
        let omissions = Omissions { is_partial: false, excluded: fold.excluded.clone() };
        let mut writer =
            Writer::begin(&mut file, &fold.header, &omissions).map_err(cannot_write)?;
        let mut reserved_keys = 0;
        while let Some(record) = fold.next()? {
            reserved_keys +=
                u64::from(matches!(&record, Record::Key(it) if it.key >= RESERVED_KEYS));
            writer.push(&record).map_err(cannot_write)?;
            let done = writer.totals();
            if let Some(progress) = progress
                && (done.keys + done.znodes).is_multiple_of(PROGRESS_RECORDS)
            {
                progress.show(done);
            }
        }
        let totals = writer.finish().map_err(cannot_write)?;
        let file = file.finish().map_err(cannot_write)?;
        let header = fold.header;
        let highest = self.catalog.highest_revision().unwrap_or(0).max(header.token);
        let reached = CounterSource { highest, time_ms: self.catalog.newest_ms() };
        let incomplete_logs = fold.incomplete_logs().to_vec();
        Ok(Folded { file, header, totals, reserved_keys, omissions, incomplete_logs, reached })
    }

    /// Explains why no span contains the wanted point, and names the nearest restorable points.
    fn unrestorable(&self, wanted: Wanted) -> Failure {
        let spans = self.catalog.spans();
        let (what, before) = match wanted {
            Wanted::Time(ms) | Wanted::WallTime(WallTime { time_ms: ms, .. }) => {
                (format_time(ms), spans.partition_point(|it| it.last.time_ms < ms))
            }
            Wanted::Revision(revision) => {
                let before = spans.partition_point(|span| span.last.revision < revision);
                (format!("revision {revision}"), before)
            }
            Wanted::Latest => ("the latest revision".to_owned(), spans.len()),
        };
        let gap = before.checked_sub(1).and_then(|index| self.catalog.gaps().get(index).copied());
        let (before, after) = (spans[..before].last(), spans.get(before));
        let cause = match (before, gap) {
            _ if !self.damage.is_empty() => self.damage.join("; "),
            _ if spans.is_empty() => "the archive has no base".to_owned(),
            (None, _) => "it precedes the oldest base".to_owned(),
            (Some(_), Some(gap)) => format!("the archive has a gap: {gap}"),
            (Some(_), None) => "the archive ends earlier, because the cluster has not changed \
                since, the changes are not uploaded yet, or the backup agent has stopped"
                .to_owned(),
        };
        let failure =
            Failure::failed(format!("cannot restore {what} from {}: {cause}", self.stored.url()));
        match (before.map(|span| span.last), after.map(|span| span.first)) {
            (Some(before), Some(after)) => failure.hint(format!(
                "the nearest restorable points are {before} and {after}; pass one with --revision"
            )),
            (Some(point), None) | (None, Some(point)) => failure.hint(format!(
                "the nearest restorable point is {point}; pass --revision {}",
                point.revision
            )),
            (None, None) => failure.hint("no revision of this archive is restorable"),
        }
    }
}

fn cluster_arg(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=32).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_hexdigit());
    let id = is_valid.then(|| text.to_ascii_lowercase());
    id.ok_or("expected up to 32 hexadecimal digits, as `holdfast backup list` shows them")
}

#[cfg(test)]
mod tests;
