//! `holdfast backup verify` for an archive: reads every object, and reports what is restorable.

use std::collections::BTreeMap;
use std::env;

use ctl::connect::escaped;
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output};
use objects::Store;
use serde_json::json;
use support::text::counted;

use crate::archive::{self, Archive, ClusterArgs};
use crate::deep::{Verdict, verify_base};
use crate::format::changes::LogGap;
use crate::list;
use crate::progress::Progress;
use crate::store::store_failure;
use crate::stored::{BaseRecords, ChangeEntries, ReadError, Stored};

/// The flags of `verify` that apply only to an archive.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct AuditArgs {
    /// Also apply the changes to each base of an archive, and compare the result with the next base
    #[arg(long)]
    pub(crate) deep: bool,
    /// Accept a gap in a log, and any gap that a later base ends, for example after a known outage
    #[arg(long)]
    pub(crate) allow_gaps: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The findings for one cluster.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) problems: Vec<String>,
    /// The number of bases that equal the fold of their predecessor.
    pub(crate) bases_compared: usize,
}

pub(crate) fn run(store: &Store, args: &AuditArgs, format: Format) -> Result<Exit, Failure> {
    let (mut lines, mut objects, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    for mut archive in args.cluster.open_all(store)? {
        let report = audit(&mut archive, args)?;
        lines.extend(list::lines(&archive.catalog));
        if args.deep {
            let compared = counted(report.bases_compared as u64, "base");
            lines.push(format!("  compared    {compared} with the preceding base and changes"));
        }
        let mut object = list::to_json(&archive.catalog);
        object["bases_compared"] = report.bases_compared.into();
        object["problems"] = json!(report.problems);
        objects.push(object);
        problems.extend(report.problems);
    }
    let mut output = Output::stdout();
    match format {
        Format::Plain => output.line(&lines.join("\n"))?,
        Format::Json => output.json(&json!({ "clusters": objects }))?,
    };
    if problems.is_empty() {
        return Ok(Exit::Done);
    }
    Err(Failure::failed(format!(
        "the archive is damaged or incomplete:\n  {}",
        problems.join("\n  ")
    ))
    .hint(
        "the listed spans use only intact objects; recover the others from a copy of the store, \
         or accept the gap of an outage with --allow-gaps",
    ))
}

/// Checks the archive, and removes the damaged objects from its catalog.
pub(crate) fn audit(archive: &mut Archive, args: &AuditArgs) -> Result<Report, Failure> {
    loop {
        let oldest = archive.catalog.bases().first().copied();
        let report = check_objects(archive, args)?;
        if report.problems.is_empty() {
            return Ok(report);
        }
        // Start again if the agent's retention has deleted objects since they were listed.
        let Stored { store, cluster } = &archive.stored;
        let catalog = archive::list(store, *cluster).map_err(store_failure)?;
        if catalog.bases().first().copied() <= oldest {
            return Ok(report);
        }
        archive.catalog = catalog;
    }
}

fn check_objects(archive: &mut Archive, args: &AuditArgs) -> Result<Report, Failure> {
    let Archive { stored, catalog, .. } = archive;
    let mut report = Report::default();
    let gaps = catalog.gaps().into_iter().filter(|gap| !(args.allow_gaps && gap.before.is_some()));
    let no_base = catalog.bases().is_empty().then(|| "there is no base".to_owned());
    let missing = gaps.map(|gap| gap.to_string()).chain(no_base);
    report.problems.extend(missing.map(|problem| format!("{}: {problem}", stored.url())));

    let (bases, mut files) = (catalog.bases().to_vec(), catalog.changes().to_vec());
    // No restore needs the files before the oldest base, and retention may be deleting them.
    files.retain(|file| bases.first().is_none_or(|oldest| file.last > oldest.revision));
    let (progress, count) = (Progress::new("checked", None), bases.len() + files.len());
    let bases = bases.into_iter().map(|base| stored.base(base).and_then(BaseRecords::check));
    let bases = bases.map(|checked| checked.map(|()| Vec::new()));
    let files = stored.changes(files).map(|file| file.and_then(ChangeEntries::check));
    let mut log_gaps = BTreeMap::new();
    for (done, checked) in (1..).zip(bases.chain(files)) {
        progress.show_text(&format!("{done} of {count} objects"));
        match checked {
            Ok(gaps) => {
                for LogGap { log, first, last, .. } in gaps {
                    let known = log_gaps.entry(log).or_insert((first, last));
                    *known = (first.min(known.0), last.max(known.1));
                }
            }
            Err(ReadError::Other(failure)) => return Err(failure),
            Err(ReadError::Damaged { object, problem }) => {
                catalog.remove(&object);
                report.problems.push(problem);
            }
        }
    }

    log_gaps.retain(|_, (_, last)| !args.allow_gaps && !catalog.precedes_bases(*last));
    report.problems.extend(log_gaps.iter().map(|(log, (first, last))| {
        let (url, log) = (stored.url(), escaped(log));
        format!("{url}: log `{log}` lacks messages of revisions {first} to {last}")
    }));

    let bases = if args.deep { catalog.bases() } else { &[] };
    for (done, base) in bases.iter().enumerate().skip(1) {
        progress.show_text(&format!("all objects; comparing base {done} of {}", bases.len() - 1));
        match verify_base(&stored.store, catalog, *base, &env::temp_dir())? {
            Verdict::Equal { .. } => report.bases_compared += 1,
            Verdict::Readable => {}
            Verdict::Failed(problem) => report.problems.push(problem),
        }
    }
    Ok(report)
}
