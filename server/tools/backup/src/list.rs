//! `holdfast backup list`: shows what an archive can restore. It reads only the listing.

use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs};
use indicatif::HumanBytes;
use objects::Location;
use serde_json::{Value, json};
use support::text::counted;

use crate::archive::ClusterArgs;
use crate::catalog::{Catalog, Gap, GapNote, Point, Span, folder};
use crate::point::format_time;
use crate::store::StoreArgs;

const LONG_ABOUT: &str = "\
List the restorable revisions and times of an archive, and its gaps.

The command reads only the names of the objects, so it needs no encryption key. `holdfast backup \
verify` reads the objects.";

const AFTER_HELP: &str = "\
Examples:
  holdfast backup list s3://backups/prod
  holdfast backup list /mnt/backups -o json";

/// List the restorable revisions and times of an archive
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// The archive that `holdfast backup follow` writes: a URL or a directory
    #[arg(value_name = "URL")]
    archive: Location,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    store: StoreArgs,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let archives = args.cluster.open_all(&args.store.open(&args.archive)?)?;
    let catalogs = archives.iter().map(|archive| &archive.catalog);
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.line(&catalogs.flat_map(lines).collect::<Vec<_>>().join("\n"))?,
        Format::Json => {
            output.json(&json!({ "clusters": catalogs.map(to_json).collect::<Vec<_>>() }))?
        }
    };
    Ok(Exit::Done)
}

/// Describes a catalog: a summary, then its spans and gaps from oldest to newest.
pub(crate) fn lines(catalog: &Catalog) -> Vec<String> {
    let mut lines = vec![format!(
        "cluster {}: {}, {}, {}",
        folder(catalog.cluster()),
        counted(catalog.bases().len() as u64, "base"),
        counted(catalog.changes().len() as u64, "change file"),
        HumanBytes(stored_bytes(catalog)),
    )];
    let (spans, mut gaps) = (catalog.spans(), catalog.gaps().into_iter());
    for span in &spans {
        lines.push(format!("  restorable  {} to {}", span.first, span.last));
        lines.extend(gaps.next().map(|gap| format!("  gap         {gap}")));
    }
    if spans.is_empty() {
        lines.push("  nothing is restorable, because there is no base".to_owned());
    }
    lines.extend(catalog.log_gaps().iter().map(|gap| {
        let (log, GapNote { first, last, .. }) = (gap.log_id(), gap);
        format!("  log gap     the log with ID {log} lacks messages of revisions {first} to {last}")
    }));
    if let Some(change) = catalog.offsets().last() {
        let (offset, time) = (change.offset(), format_time(change.time_ms));
        lines.push(format!("  clock       from {time} on, {offset} the backup agent's clock"));
    }
    lines
}

pub(crate) fn to_json(catalog: &Catalog) -> Value {
    let point = |Point { revision, time_ms }| json!({ "revision": revision, "time_ms": time_ms });
    let gap = |gap: &Gap| json!({ "after": point(gap.after), "before": gap.before.map(point) });
    let span = |span: &Span| json!({ "first": point(span.first), "last": point(span.last) });
    let bases = catalog.bases().iter().map(
        |base| json!({ "revision": base.revision, "time_ms": base.time_ms, "bytes": base.bytes }),
    );
    let offsets = catalog.offsets().iter();
    let offsets = offsets.map(|it| json!({ "time_ms": it.time_ms, "offset_ms": it.offset().0 }));
    let log_gap = |it: &GapNote| json!({ "id": it.log_id(), "first": it.first, "last": it.last });
    json!({
        "cluster": folder(catalog.cluster()),
        "spans": catalog.spans().iter().map(span).collect::<Vec<_>>(),
        "gaps": catalog.gaps().iter().map(gap).collect::<Vec<_>>(),
        "log_gaps": catalog.log_gaps().iter().map(log_gap).collect::<Vec<_>>(),
        "bases": bases.collect::<Vec<_>>(),
        "change_files": catalog.changes().len(),
        "bytes": stored_bytes(catalog),
        "clock_offsets": offsets.collect::<Vec<_>>(),
    })
}

fn stored_bytes(catalog: &Catalog) -> u64 {
    let bases = catalog.bases().iter().map(|base| base.bytes);
    bases.chain(catalog.changes().iter().map(|file| file.bytes)).sum()
}
