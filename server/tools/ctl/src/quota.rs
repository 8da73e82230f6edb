//! `holdfast quota`: sets, lists and removes the limits on keys and bytes under a prefix or a znode.

use std::ffi::OsString;

use client::{BulkClient, Quota, QuotaScope, QuotaStatus};
use serde_json::{Map, Value, json};
use support::json::{insert_bytes, quota_json};
use support::units::{format_bytes, parse_bytes};

use crate::connect::{ConnectArgs, block_on, bytes_of};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, ListFormat, ListOutputArgs, Output, OutputArgs, notice};
use crate::table::{Table, cell};

const LONG_ABOUT: &str = "\
Limits the number and the size of the keys under a prefix, or of a znode and its descendants. \
Only an administrator can manage quotas.

A write that would exceed a quota is rejected, through every API. Deletes and writes that do not \
grow the usage always succeed. Keys count with their names and values, and znodes with their data.";

const AFTER_HELP: &str = "\
Examples:
  holdfast quota set --prefix tenant-a/ --keys 100000 --bytes 1GiB
  holdfast quota set --znode /kafka --bytes 256MiB
  holdfast quota set --prefix tenant-a/ --keys none   remove one limit, and keep the other
  holdfast quota list                                 show the limits and the usage
  holdfast quota remove --prefix tenant-a/";

const HEADINGS: [&str; 6] = ["SCOPE", "NAME", "KEYS", "BYTES", "USED", "ID"];

/// Limit the keys and bytes under a prefix or a znode
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a quota, or change the given limits of one
    Set(SetArgs),
    /// List the quotas with their usage
    List(ListArgs),
    /// Remove a quota, and keep its data
    Remove(RemoveArgs),
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct ScopeArgs {
    /// The key prefix; an empty prefix covers all keys
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// The path of a znode, which need not exist
    #[arg(long, value_name = "PATH")]
    znode: Option<OsString>,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct LimitArgs {
    /// The maximum number of keys or znodes; `none` removes the limit [default: unchanged]
    #[arg(long, value_name = "N", value_parser = keys_arg)]
    keys: Option<Limit>,
    /// The maximum size, such as 512MiB; `none` removes the limit [default: unchanged]
    #[arg(long, value_name = "SIZE", value_parser = size_arg)]
    bytes: Option<Limit>,
}

/// The value of a flag for one limit; `None` is unlimited.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

#[derive(Debug, clap::Args)]
struct SetArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

#[derive(Debug, clap::Args)]
struct RemoveArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast quota`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    block_on(async {
        match &args.command {
            Command::Set(args) => set(args).await,
            Command::List(args) => list(args).await,
            Command::Remove(args) => remove(args).await,
        }
    })?;
    Ok(Exit::Done)
}

/// Renders quotas and their usage as a table.
pub(crate) fn table<'a>(quotas: impl IntoIterator<Item = &'a QuotaStatus>) -> String {
    let row = |status: &QuotaStatus| {
        let of = |used, max: Option<u64>, format: fn(u64) -> String| match max {
            Some(max) => format!("{} of {}", format(used), format(max)),
            None => format(used),
        };
        let Quota { scope, keys_max, bytes_max } = &status.quota;
        let percent = format!("{}%", status.percent_used());
        vec![
            scope.kind().to_owned(),
            if scope.name().is_empty() { "(all keys)".to_owned() } else { cell(scope.name()) },
            of(status.keys, *keys_max, |keys| keys.to_string()),
            of(status.bytes, *bytes_max, format_bytes),
            if status.is_counting { "counting".to_owned() } else { percent },
            status.label(),
        ]
    };
    Table::new(&HEADINGS).lines(quotas.into_iter().map(row).collect())
}

async fn set(args: &SetArgs) -> Result<(), Failure> {
    let (scope, mut client) = (args.scope.to_scope()?, connect(&args.connect)?);
    let current = find(&mut client, &scope).await?.map(|status| status.quota);
    let (keys, bytes) = current.map_or((None, None), |it| (it.keys_max, it.bytes_max));
    let keys = args.limits.keys.map_or(keys, |limit| limit.0);
    let bytes = args.limits.bytes.map_or(bytes, |limit| limit.0);
    if keys.is_none() && bytes.is_none() {
        return Err(Failure::usage(format!("the quota on {scope} would have no limit"))
            .hint("`holdfast quota remove` removes a quota"));
    }
    client.set_quota(Quota { scope: scope.clone(), keys_max: keys, bytes_max: bytes }).await?;
    crate::steps::record(format!("the quota on {scope} was set"));
    let Some(status) = find(&mut client, &scope).await? else {
        return Err(Failure::failed(format!("another client has removed the quota on {scope}")));
    };
    if keys.is_some_and(|max| status.keys > max) || bytes.is_some_and(|max| status.bytes > max) {
        notice("warning: the data already exceeds the quota; it stays, but cannot grow");
    }
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.write(table([&status]).as_bytes())?,
        Format::Json => output.json(&quota_json(&status))?,
    };
    Ok(())
}

async fn list(args: &ListArgs) -> Result<(), Failure> {
    let (quotas, mut output) = (connect(&args.connect)?.quotas().await?, Output::stdout());
    match args.output.format {
        ListFormat::Plain | ListFormat::Table => output.write(table(&quotas).as_bytes())?,
        ListFormat::Json => {
            output.json(&json!({ "quotas": quotas.iter().map(quota_json).collect::<Value>() }))?
        }
    };
    Ok(())
}

async fn remove(args: &RemoveArgs) -> Result<(), Failure> {
    let (scope, mut client) = (args.scope.to_scope()?, connect(&args.connect)?);
    if find(&mut client, &scope).await?.is_none() {
        let failure = Failure::new(Exit::NotFound, format!("{scope} has no quota"));
        return Err(failure.hint("`holdfast quota list` shows the quotas"));
    }
    client.remove_quota(scope.clone()).await?;
    if args.output.format == Format::Json {
        let mut object = Map::new();
        insert_bytes(&mut object, scope.kind(), scope.name());
        object.insert("removed".to_owned(), true.into());
        Output::stdout().json(&object.into())?;
    }
    Ok(())
}

fn connect(args: &ConnectArgs) -> Result<BulkClient, Failure> {
    Ok(args.target()?.bulk_client(args.timeout))
}

async fn find(client: &mut BulkClient, scope: &QuotaScope) -> Result<Option<QuotaStatus>, Failure> {
    Ok(client.quotas().await?.into_iter().find(|status| status.quota.scope == *scope))
}

impl ScopeArgs {
    fn to_scope(&self) -> Result<QuotaScope, Failure> {
        let scope = match &self.znode {
            Some(path) => QuotaScope::Znode(bytes_of(path.clone())),
            None => QuotaScope::Prefix(bytes_of(self.prefix.clone().unwrap_or_default())),
        };
        state::quota_scope_problem(&scope).map_or(Ok(scope), |it| Err(Failure::usage(it)))
    }
}

fn keys_arg(text: &str) -> Result<Limit, String> {
    limit_arg(text, |text| text.parse().map_err(|_| "a number of keys".to_owned()))
}

fn size_arg(text: &str) -> Result<Limit, String> {
    limit_arg(text, parse_bytes)
}

fn limit_arg(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Limit, String> {
    let max = (text != "none").then(|| parse(text)).transpose();
    max.map(Limit).map_err(|allowed| format!("expected `none` or {allowed}"))
}
