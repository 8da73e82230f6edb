//! `holdfast role`: manages roles and their permissions.

use std::io::Write;

use clap::ValueEnum;
use client::Operation;
use serde_json::{Value, json};
use state::{
    ADMIN_ROLE, Grant, RELEASE_0_2_LEVEL, RESERVED_KEYS, Record, ResourceKind, Verb, Verbs,
    prefix_end,
};

use super::admins::{LastAdminArgs, Removal};
use super::{Records, check_name, confirm, describe_grant, not_found, permissions};
use crate::connect::{Cluster, ConnectArgs, block_on, non_empty_arg};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};
use crate::shell::word;
use crate::status::survey;

const LONG_ABOUT: &str = "\
Manage roles and their permissions, for role-based access control (RBAC).

A user has the permissions of all of its roles, and no others. A permission has one of these \
verbs:

  read     get, range, count, history and transaction conditions; inspect locks; read logs
  write    put, del and all other changes to keys; acquire locks; append to logs
  manage   trim, retain and delete logs; with `write`, restore them
  watch    watch keys for changes
  tail     store a change feed cursor in the cluster; reading the changes also needs `watch`
  backup   read all data, including users and roles
  admin    all operations

The verbs read, write, manage and watch apply to the selected names. A log has the permissions \
of the key with its name. The other verbs apply to the whole cluster.

The built-in role `admin` has all permissions and cannot be removed.";

const AFTER_HELP: &str = "\
Examples:
  holdfast role grant app read,write,watch --prefix app/
  holdfast role grant app read,write --locks --prefix app/
  holdfast role grant reports read --all                  read access to all keys
  holdfast role grant janitor read,manage --name orders   trim or delete one log
  holdfast role grant nightly backup
  holdfast role revoke app watch --prefix app/
  holdfast role show app
  holdfast role remove reports";

/// Manage roles and their permissions (RBAC)
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Grant permissions to a role, and create the role if necessary
    Grant(Change),
    /// Revoke a role's permissions on one range; exit with 4 if a wider grant still covers it
    Revoke {
        #[command(flatten)]
        change: Change,
        #[command(flatten)]
        last_admin: LastAdminArgs,
    },
    /// Remove a role, and revoke it from all users
    #[command(alias = "delete")]
    Remove {
        #[command(flatten)]
        named: NameArgs,
        #[command(flatten)]
        last_admin: LastAdminArgs,
    },
    /// List all roles
    List {
        #[command(flatten)]
        connect: ConnectArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show the permissions of a role
    #[command(alias = "get")]
    Show(NameArgs),
}

#[derive(Debug, clap::Args)]
struct NameArgs {
    /// The role name
    #[arg(value_name = "ROLE", value_parser = non_empty_arg)]
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct Change {
    #[command(flatten)]
    named: NameArgs,
    /// The permissions, separated by commas
    #[arg(value_name = "VERB,…", value_delimiter = ',', required = true)]
    verbs: Vec<VerbArg>,
    #[command(flatten)]
    names: SelectionArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum VerbArg {
    Read,
    Write,
    Watch,
    Tail,
    Backup,
    Admin,
    Manage,
}

impl VerbArg {
    pub(super) fn verb(self) -> Verb {
        match self {
            VerbArg::Read => Verb::Read,
            VerbArg::Write => Verb::Write,
            VerbArg::Watch => Verb::Watch,
            VerbArg::Tail => Verb::Tail,
            VerbArg::Backup => Verb::Backup,
            VerbArg::Admin => Verb::Admin,
            VerbArg::Manage => Verb::Manage,
        }
    }
}

/// The flags that select the keys or locks to which a permission applies.
#[derive(Debug, clap::Args)]
pub(super) struct SelectionArgs {
    /// Select one key or lock
    #[arg(long = "name", value_name = "NAME", group = "names")]
    one: Option<String>,
    /// Select all keys or locks with this prefix
    #[arg(long, value_name = "TEXT", group = "names")]
    prefix: Option<String>,
    /// The inclusive start of a range; requires --to
    // The conflicts are listed explicitly, because clap waives `requires` if the required flag
    // conflicts with another flag that is given.
    #[arg(long, value_name = "NAME", requires = "to")]
    #[arg(conflicts_with_all = ["one", "prefix", "all"])]
    from: Option<String>,
    /// The exclusive end of a range; without --from, the range starts at the first name
    #[arg(long, value_name = "NAME", group = "names")]
    to: Option<String>,
    /// Select all keys or locks
    #[arg(long, group = "names")]
    all: bool,
    /// Select locks instead of keys
    #[arg(long)]
    pub(super) locks: bool,
}

/// An inclusive start and an exclusive end. An end of `None` is unbounded.
type Range = (Vec<u8>, Option<Vec<u8>>);

impl SelectionArgs {
    /// Whether `--name` selects a single key or lock.
    pub(super) fn is_single_name(&self) -> bool {
        self.one.is_some()
    }

    /// Returns the range of key or lock names for the permissions `verbs`. A cluster-wide
    /// permission, such as `backup`, gets the unbounded range and cannot be combined with flags
    /// that select names.
    pub(super) fn range_of(&self, verbs: &[Verb]) -> Result<Range, Failure> {
        let Some(whole) = verbs.iter().find(|verb| !verb.is_scoped()) else { return self.range() };
        let is_named = self.one.is_some() || self.prefix.is_some() || self.to.is_some();
        if self.locks || is_named || verbs.iter().any(|verb| verb.is_scoped() && !self.all) {
            let message = format!(
                "the {} permission applies to the whole cluster, not to selected keys or locks",
                whole.name()
            );
            return Err(Failure::usage(message).hint(
                "use this verb in a separate command, without --name, --prefix, --from, --to \
                 or --locks",
            ));
        }
        Ok((Vec::new(), None))
    }

    /// Rejects the verbs that do not apply to locks, if locks are selected.
    pub(super) fn check_lock_verbs(&self, verbs: &[Verb]) -> Result<(), Failure> {
        let is_foreign = |verb: &&Verb| self.locks && matches!(verb, Verb::Watch | Verb::Manage);
        let Some(verb) = verbs.iter().find(is_foreign) else { return Ok(()) };
        Err(Failure::usage(format!("the {} permission does not apply to locks", verb.name()))
            .hint("with --locks, use read or write"))
    }

    /// Validates the selection flags and converts them to a range.
    pub(super) fn range(&self) -> Result<Range, Failure> {
        self.reject_empty()?;
        let bytes = |text: &String| text.clone().into_bytes();
        let range = match (&self.one, &self.prefix, &self.from, &self.to) {
            (Some(name), ..) => (bytes(name), Some([name.as_bytes(), &[0]].concat())),
            (_, Some(prefix), ..) => (bytes(prefix), prefix_end(prefix.as_bytes())),
            (_, _, from, Some(to)) => (from.as_ref().map_or_else(Vec::new, bytes), Some(bytes(to))),
            _ if self.all => (Vec::new(), None),
            _ => {
                return Err(Failure::usage("no keys or locks are selected")
                    .hint("pass --name NAME, --prefix TEXT, --from A --to B, or --all"));
            }
        };
        if let (start, Some(end)) = &range
            && start >= end
        {
            let (from, to) = (self.from.as_deref().unwrap_or(""), self.to.as_deref().unwrap_or(""));
            return Err(Failure::usage(format!("the range from `{from}` to `{to}` is empty"))
                .hint("--to is the exclusive end of the range, and must sort after --from"));
        }
        if range.0.len() + range.1.as_ref().map_or(0, Vec::len) > 3_500 {
            return Err(Failure::usage(
                "the range is too long for a permission: its start and end can have at \
                 most 3,500 bytes in total",
            ));
        }
        Ok(range)
    }

    /// Rejects empty flag values. An empty argument usually comes from an unset shell variable, and
    /// could select every name.
    fn reject_empty(&self) -> Result<(), Failure> {
        let all = format!("use --all for all {}", if self.locks { "locks" } else { "keys" });
        let from_start = format!("omit --from to start at the first name, or {all}");
        for (flag, value, hint) in [
            ("--name", &self.one, &all),
            ("--prefix", &self.prefix, &all),
            ("--to", &self.to, &all),
            ("--from", &self.from, &from_start),
        ] {
            if value.as_deref() == Some("") {
                return Err(
                    Failure::usage(format!("{flag} is empty; is a variable not set?")).hint(hint)
                );
            }
        }
        Ok(())
    }
}

/// Runs `holdfast role`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    match args.command {
        Command::Grant(change) => grant(&change),
        Command::Revoke { change, last_admin } => revoke(&change, last_admin),
        Command::Remove { named, last_admin } => remove(&named, last_admin),
        Command::List { connect, output } => list(&connect, output.format),
        Command::Show(named) => show(&named),
    }
}

fn grant(
    Change { named: NameArgs { name, connect, output }, verbs, names }: &Change,
) -> Result<Exit, Failure> {
    check_name("role", name)?;
    let verbs: Vec<Verb> = verbs.iter().map(|verb| verb.verb()).collect();
    let (start, end) = names.range_of(&verbs)?;
    names.check_lock_verbs(&verbs)?;
    let over = if names.locks { ResourceKind::Locks } else { ResourceKind::Keys };
    let verbs = Verbs::of(verbs);
    let grant = Grant { verbs, over, start: &start, end: end.as_deref() };
    let keys = [Record::Role(name).to_key(), Record::Grant { role: name, grant }.to_key()];
    block_on(async {
        let cluster = connect.cluster()?;
        if verbs.has(Verb::Manage) {
            check_members_know_manage(&cluster).await?;
        }
        cluster.client.transaction(keys.map(|key| Operation::put(key, ""))).await?;
        Ok(Exit::Done)
    })?;
    if [&names.one, &names.prefix].into_iter().flatten().any(|name| name.contains('*')) {
        // A failed write to stderr cannot be reported anywhere.
        writeln!(
            std::io::stderr().lock(),
            "note: * is a literal character, not a wildcard; use --prefix app/ to select \
             all names that start with app/"
        )
        .ok();
    }
    confirm(*output, &json!({ "role": name, "verbs": verb_names(verbs), "granted": true }))
}

/// Fails if a member runs a release without the verb `manage`. A leader of such a release would
/// store the grant, whereas later releases check the feature level themselves.
async fn check_members_know_manage(cluster: &Cluster) -> Result<(), Failure> {
    for node in survey(&cluster.client, &cluster.endpoints).await {
        let level_max = node.figures.get("feature_level_max");
        if level_max.is_some_and(|level| *level < RELEASE_0_2_LEVEL.into()) {
            let message = format!("the node at {} does not support the verb manage", node.address);
            return Err(Failure::failed(message)
                .hint("upgrade all members first; until then, `write` includes `manage`"));
        }
    }
    Ok(())
}

/// Runs `holdfast role revoke`: removes the given operations (verbs) from the role's grants. A
/// grant is affected only if its range equals the selected range.
fn revoke(
    Change { named: NameArgs { name, connect, output }, verbs, names }: &Change,
    last_admin: LastAdminArgs,
) -> Result<Exit, Failure> {
    let verbs: Vec<Verb> = verbs.iter().map(|verb| verb.verb()).collect();
    let (start, end) = names.range_of(&verbs)?;
    let over = if names.locks { ResourceKind::Locks } else { ResourceKind::Keys };
    let taken = Verbs::of(verbs);
    block_on(async {
        let client = connect.cluster()?.client;
        let records = Records::read(&client).await?;
        let mut removal = Removal::default();
        for grant in records.grants_of(name) {
            let is_same = (grant.over, grant.start, grant.end) == (over, &start, end.as_deref());
            if !is_same || !grant.verbs.iter().any(|verb| taken.has(verb)) {
                continue;
            }
            removal.deleted.push(Record::Grant { role: name, grant }.to_key().into());
            let left = Verbs::of(grant.verbs.iter().filter(|verb| !taken.has(*verb)));
            if left != Verbs::default() {
                let grant = Grant { verbs: left, ..grant };
                removal.added.push(Record::Grant { role: name, grant }.to_key().into());
            }
        }
        if removal.deleted.is_empty() {
            return Err(Failure::new(
                Exit::NotFound,
                format!("role {name} has no such permission"),
            )
            .hint(format!("`holdfast role show {}` lists its permissions", word(name))));
        }
        removal.apply(&client, &records, last_admin).await?;
        let revoked = Grant { verbs: taken, over, start: &start, end: end.as_deref() };
        if let Some(wider) = records.grants_of(name).iter().find(|it| is_wider(it, &revoked)) {
            let wider = describe_grant(wider, Format::Plain);
            let message =
                format!("the grant was revoked, but role {name} keeps access through `{wider}`");
            return Err(Failure::new(Exit::ConditionFalse, message)
                .hint("revoke that grant too, and grant the ranges that the role still needs"));
        }
        confirm(*output, &json!({ "role": name, "verbs": verb_names(taken), "revoked": true }))
    })
}

/// Returns whether `grant` has a verb of `other`, on a larger range that contains that of `other`.
fn is_wider(grant: &Grant<'_>, other: &Grant<'_>) -> bool {
    grant.over == other.over
        && grant.verbs.iter().any(|verb| other.verbs.has(verb))
        && (grant.start, grant.end) != (other.start, other.end)
        && grant.start <= other.start
        && grant.end.is_none_or(|end| other.end.is_some_and(|other| other <= end))
}

fn verb_names(verbs: Verbs) -> Vec<&'static str> {
    verbs.iter().map(Verb::name).collect()
}

fn remove(
    NameArgs { name, connect, output }: &NameArgs,
    last_admin: LastAdminArgs,
) -> Result<Exit, Failure> {
    if name == ADMIN_ROLE {
        return Err(Failure::usage("the built-in role admin cannot be removed"));
    }
    block_on(async {
        let client = connect.cluster()?.client;
        let records = Records::read(&client).await?;
        let deleted = records.keys_of(|record| match record {
            Record::Role(role) | Record::Member { role, .. } | Record::Grant { role, .. } => {
                role == name
            }
            Record::Preparation
            | Record::User(_)
            | Record::Scram { .. }
            | Record::Token { .. }
            | Record::AuthRevision
            | Record::Import
            | Record::Quota { .. }
            | Record::TokenEpoch => false,
        });
        if deleted.is_empty() {
            return Err(not_found("role", name));
        }
        Removal { deleted, added: Vec::new() }.apply(&client, &records, last_admin).await?;
        confirm(*output, &json!({ "role": name, "removed": true }))
    })
}

fn list(connect: &ConnectArgs, format: Format) -> Result<Exit, Failure> {
    let records = block_on(async { Records::read(&connect.cluster()?.client).await })?;
    let mut output = Output::stdout();
    if format == Format::Json {
        output.json(&json!({ "roles": records.roles() }))?;
    } else {
        records.roles().iter().try_for_each(|role| output.line(role).map(|_| ()))?;
    }
    Ok(Exit::Done)
}

fn show(
    NameArgs { name, connect, output: OutputArgs { format } }: &NameArgs,
) -> Result<Exit, Failure> {
    let records = block_on(async { Records::read(&connect.cluster()?.client).await })?;
    if !records.roles().contains(&name.as_str()) {
        return Err(not_found("role", name));
    }
    let rights = permissions(&records, name, *format);
    let users: Vec<Value> = records
        .users()
        .filter(|user| records.roles_of(user).contains(&name.as_str()))
        .map(Value::from)
        .collect();
    let mut output = Output::stdout();
    if *format == Format::Json {
        output.json(&json!({ "role": name, "rights": rights, "users": users }))?;
    } else {
        rights.iter().try_for_each(|right| output.line(right).map(|_| ()))?;
    }
    Ok(Exit::Done)
}

const _: () = assert!(RESERVED_KEYS.len() + 3_500 + 255 + 8 <= state::KEY_BYTES_MAX);
