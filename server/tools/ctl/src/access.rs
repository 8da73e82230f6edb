//! Code shared by `holdfast user`, `holdfast role` and `holdfast can-i`. Reads and describes the
//! reserved keys, in which the cluster stores users, roles and tokens.

mod admins;
pub mod can_i;
pub mod role;
pub mod user;

use std::io::Write;

use bytes::Bytes;
use client::{Client, Condition, ErrorCode, Expiry, KeyRange, Operation, RangeItem, Scan};
use serde_json::Value;
use state::{ADMIN_ROLE, Grant, RESERVED_KEYS, Record, ResourceKind, Verb, is_valid_name};

pub use self::admins::ReservedKeys;
use crate::connect::escaped;
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};

const READ_PERMISSION_HINT: &str = "\
reading users and roles requires the `admin` or `backup` permission; `holdfast can-i` checks your \
permissions";

/// All reserved keys of the cluster: the records of its users, roles, permissions and tokens.
struct Records(Vec<RangeItem>);

/// The metadata of an authentication token. The cluster stores only a hash of the token itself.
struct Token {
    /// The public id: a prefix of the token's hash.
    id: String,
    /// The expiry time, in milliseconds since the Unix epoch.
    expires_ms: Option<u64>,
    key: Bytes,
}

impl Records {
    async fn read(client: &Client) -> Result<Records, Failure> {
        let scan = Scan { keys_only: true, ..Scan::new(KeyRange::from(RESERVED_KEYS)) };
        let (mut pages, mut items) = (client.pages(scan), Vec::new());
        let failure =
            |error| Failure::from(error).hint_if(ErrorCode::PermissionDenied, READ_PERMISSION_HINT);
        while let Some(page) = pages.next().await.map_err(failure)? {
            items.extend(page.items);
        }
        Ok(Records(items))
    }

    fn iter(&self) -> impl Iterator<Item = Record<'_>> {
        self.0.iter().filter_map(|item| Record::of(&item.key))
    }

    fn users(&self) -> impl Iterator<Item = &str> {
        self.iter()
            .filter_map(|record| if let Record::User(name) = record { Some(name) } else { None })
    }

    /// Whether authentication is disabled, so that every client has full access.
    fn is_auth_disabled(&self) -> bool {
        let is_prepared = self.iter().any(|record| record == Record::Preparation);
        let has_admin = self.users().any(|user| self.roles_of(user).contains(&ADMIN_ROLE));
        self.users().next().is_none() || is_prepared && !has_admin
    }

    fn roles_of(&self, wanted: &str) -> Vec<&str> {
        let members = self.iter().filter_map(|record| {
            let Record::Member { user, role } = record else { return None };
            (user == wanted).then_some(role)
        });
        members.collect()
    }

    /// The names of all roles. The built-in role `admin` is always included.
    fn roles(&self) -> Vec<&str> {
        let named = self.iter().filter_map(|record| {
            let Record::Role(name) = record else { return None };
            (name != ADMIN_ROLE).then_some(name)
        });
        std::iter::once(ADMIN_ROLE).chain(named).collect()
    }

    fn grants_of(&self, wanted: &str) -> Vec<Grant<'_>> {
        let grants = self.iter().filter_map(|record| {
            let Record::Grant { role, grant } = record else { return None };
            (role == wanted).then_some(grant)
        });
        grants.collect()
    }

    fn tokens_of(&self, name: &str) -> Vec<Token> {
        let tokens = self.0.iter().filter_map(|RangeItem { key, item }| {
            let Some(Record::Token { hash, user }) = Record::of(key) else { return None };
            let expires_ms = if let Expiry::Time(ms) = item.end() { Some(ms) } else { None };
            (user == name).then(|| Token { id: token_id(hash), expires_ms, key: key.clone() })
        });
        tokens.collect()
    }

    /// Returns the keys that store a user, its SCRAM verifier, its role memberships and its tokens.
    ///
    /// Both `user remove` and `user add` delete these keys. `user add` does so because a token can
    /// outlive its user if it was created while the user was being removed. Such a token must not
    /// become valid for a new user of the same name.
    fn keys_of_user(&self, name: &str) -> Vec<Bytes> {
        self.keys_of(|record| match record {
            Record::User(user)
            | Record::Scram { user, .. }
            | Record::Member { user, .. }
            | Record::Token { user, .. } => *user == name,
            Record::Preparation
            | Record::Role(_)
            | Record::Grant { .. }
            | Record::AuthRevision
            | Record::Import
            | Record::Quota { .. }
            | Record::TokenEpoch => false,
        })
    }

    /// The keys of the records that match a predicate.
    fn keys_of(&self, is_wanted: impl Fn(&Record<'_>) -> bool) -> Vec<Bytes> {
        let wanted =
            self.0.iter().filter(|item| Record::of(&item.key).is_some_and(|it| is_wanted(&it)));
        wanted.map(|item| item.key.clone()).collect()
    }
}

/// The public name of a token, derived from its hash.
fn token_id([a, b, c, d, ..]: [u8; 32]) -> String {
    format!("{:08x}", u32::from_le_bytes([a, b, c, d]))
}

/// Prints the JSON confirmation `change` if the output format is JSON. Plain output prints nothing
/// on success.
fn confirm(output: OutputArgs, change: &Value) -> Result<Exit, Failure> {
    if output.format == Format::Json {
        Output::stdout().json(change)?;
    }
    Ok(Exit::Done)
}

fn warn(text: &str) {
    // A closed stderr cannot be reported anywhere.
    writeln!(std::io::stderr().lock(), "warning: {text}").ok();
}

/// Rejects an invalid user or role name.
fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(Failure::usage(format!("`{}` is not a valid {what} name", escaped(name.as_bytes())))
        .hint("a name has 1 to 255 bytes and no whitespace"))
}

/// Applies `changes` in one transaction, conditional on `record`. If `must_exist` is true, the
/// record must exist. Otherwise the record must be absent.
async fn change(
    client: &Client,
    record: Record<'_>,
    must_exist: bool,
    changes: impl IntoIterator<Item = Operation>,
) -> Result<(), Failure> {
    let key = record.to_key();
    let condition = if must_exist { Condition::exists(key) } else { Condition::absent(key) };
    let operations = [Operation::Require(condition)].into_iter().chain(changes);
    client.transaction(operations).await?;
    Ok(())
}

/// Turns a failed transaction condition into an error about a concurrent change. Other failures
/// pass through.
fn concurrent_change_failure(failure: Failure) -> Failure {
    if failure.exit != Exit::ConditionFalse {
        return failure;
    }
    Failure::failed(
        "another client changed users or roles concurrently; this command changed nothing",
    )
    .hint("run the command again")
}

fn not_found(what: &str, name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("{what} {name} does not exist"))
}

/// Describes each permission of a role in words. Scripts may rely on the wording for JSON output,
/// so it must not change.
fn permissions(records: &Records, role: &str, format: Format) -> Vec<String> {
    let all = if format == Format::Json { "everything" } else { "all permissions" };
    let all = (role == ADMIN_ROLE).then(|| all.to_owned());
    let grants = records.grants_of(role);
    all.into_iter().chain(grants.iter().map(|grant| describe_grant(grant, format))).collect()
}

/// Describes one permission, such as `read,write keys with prefix app/`.
fn describe_grant(grant: &Grant<'_>, format: Format) -> String {
    let is_json = format == Format::Json;
    let verbs: Vec<&str> = grant.verbs.iter().map(Verb::name).collect();
    let over = match grant.over {
        ResourceKind::Keys => "keys",
        ResourceKind::Locks => "locks",
    };
    let verbs = verbs.join(",");
    let prefix_end = state::prefix_end(grant.start);
    match grant.end {
        None if grant.start.is_empty() => format!("{verbs} all {over}"),
        None => format!("{verbs} {over} from {}", escaped(grant.start)),
        Some(end) if end.strip_suffix(&[0]) == Some(grant.start) => {
            format!("{verbs} {} {}", over.trim_end_matches('s'), escaped(grant.start))
        }
        Some(end) if prefix_end.as_deref() == Some(end) => {
            let with_prefix = if is_json { "that begin with" } else { "with prefix" };
            format!("{verbs} {over} {with_prefix} {}", escaped(grant.start))
        }
        Some(end) if is_json => {
            format!("{verbs} {over} from {} on, before {}", escaped(grant.start), escaped(end))
        }
        Some(end) => {
            format!("{verbs} {over} in range [{}, {})", escaped(grant.start), escaped(end))
        }
    }
}
