//! `holdfast backup verify`: checks a backup or an archive for corruption, and prints a summary.

use ctl::date;
use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output, OutputArgs};
use support::text::counted;

use crate::audit::{self, AuditArgs};
use crate::progress::Progress;
use crate::source::{Place, Source};
use crate::store::StoreArgs;
use crate::{needs_archive, summary_json};

const LONG_ABOUT: &str = "\
Check a backup or an archive for corruption.

For a backup, the command shows its size, its revision and what it omits. For an archive, it reads every object, and \
lists what the intact objects can restore. It exits with code 1 if anything is corrupt or missing.";

const AFTER_HELP: &str = "\
Examples:
  holdfast backup verify monday.hfb
  holdfast backup verify s3://backups/prod --deep";

/// Check a backup or an archive for corruption
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// The backup or the archive: a path, a URL, or `-` for stdin
    #[arg(value_name = "FILE")]
    place: Place,
    #[command(flatten)]
    audit: AuditArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    store: StoreArgs,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    if let Place::Archive(location) = &args.place {
        let store = args.store.open(location)?;
        return audit::run(&store, &args.audit, args.output.format);
    }
    let source = Source::open(&args.place, &args.store)?;
    if args.audit.deep || args.audit.cluster.is_set() {
        return Err(needs_archive("--deep and --cluster", &args.place));
    }
    let mut reader = source.reader()?;
    let progress = Progress::new("read", None);
    let totals = reader.read_all(|done| progress.show(done));
    let totals = totals.map_err(|error| source.failure(&error))?;
    drop(progress);
    let header = reader.header();
    let znodes =
        if header.has_tree { counted(totals.znodes, "znode") + ", " } else { String::new() };
    let logs = if totals.logs > 0 { counted(totals.logs, "log") + ", " } else { String::new() };
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.line(&format!(
            "{}, {}, {logs}{znodes}revision {}, cluster {:032x}, saved at {}",
            counted(totals.keys - totals.log_keys, "key"),
            counted(totals.bytes, "byte"),
            header.revision,
            header.cluster,
            date::utc(header.created_ms)
        ))?,
        Format::Json => output.json(&summary_json(header, reader.omissions(), totals))?,
    };
    if args.output.format == Format::Plain {
        for omission in reader.omissions().describe() {
            output.line(&omission)?;
        }
    }
    if totals.logs_with_gaps > 0 && !args.audit.allow_gaps {
        let message =
            format!("the backup lacks messages of {}", counted(totals.logs_with_gaps, "log"));
        return Err(Failure::failed(message).hint("pass --allow-gaps to accept that"));
    }
    Ok(Exit::Done)
}
