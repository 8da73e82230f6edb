//! `holdfast user`: manages users, passwords and tokens.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{Client, Condition, ErrorCode, KeyRange, Lifetime, Operation, Property, Relation};
use protocol::{Request, Response};
use serde_json::{Value, json};
use state::{ADMIN_ROLE, RELEASE_0_2_LEVEL, Record};
use support::password::{PasswordHash, scram_verifier, token_hash};
use support::random::random;

use super::admins::{LastAdminArgs, Removal};
use super::{
    Records, Token, change, check_name, concurrent_change_failure, confirm, not_found, permissions,
    token_id, warn,
};
use crate::connect::{ConnectArgs, block_on, duration_arg, non_empty_arg};
use crate::date::utc;
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};
use crate::secret;
use crate::shell::word;

const LONG_ABOUT: &str = "\
Manage users, passwords and tokens for authentication.

Authentication is disabled until a user has the role `admin`. Without such a user, every client \
that can connect has full access; with mTLS, that is every client with a valid certificate. Add \
the other users first, so that applications already have their credentials.

Once authentication is enabled, each client must log in with a password or a token, or present a \
certificate that names a user. The client then has the permissions of that user's roles (see \
`holdfast role`).

The certificate from `holdfast cert user admin` always has full access. Use it to recover from \
lost passwords.";

const AUTH_ENABLED_NOTE: &str = "\
authentication is now enabled; unauthenticated clients are disconnected, and their sessions \
expire";
const AUTH_DISABLED_NOTE: &str = "\
authentication is still disabled, and every client has full access until a user has the role \
admin";
const NO_SCRAM_NOTE: &str = "\
the cluster is below feature level 13, so this password does not work with SCRAM; for Kafka \
clients that use SCRAM, set it again once all members are upgraded";

const AFTER_HELP: &str = "\
Examples:
  holdfast user add root --role admin          enable authentication; prompts for a password
  holdfast user add app --role app --new-password-file app.password
  holdfast user token app --ttl 90d            create a token for --token-file
  holdfast user token app --revoke - <leaked   revoke the token in this file
  holdfast user grant app reports              grant the role reports to the user app
  holdfast user show app                       show the user's roles and permissions
  holdfast user remove app                     remove the user and revoke its access
  holdfast status --user root                  log in as root";

/// Manage users, passwords and tokens for authentication
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Add a user
    Add {
        #[command(flatten)]
        named: NameArgs,
        /// Grant this role to the new user; can be repeated
        #[arg(long, value_name = "ROLE")]
        role: Vec<String>,
        #[command(flatten)]
        password: PasswordArgs,
        /// Set no password; the user authenticates with a certificate or a token
        #[arg(long, conflicts_with = "new_password_file")]
        no_password: bool,
        /// If the user exists, change nothing and succeed
        #[arg(long)]
        if_absent: bool,
    },
    /// Change a user's password
    #[command(alias = "passwd")]
    Password {
        #[command(flatten)]
        named: NameArgs,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Create or revoke an authentication token
    Token {
        #[command(flatten)]
        named: NameArgs,
        /// The token's lifetime, for example 90d [default: no expiry]
        #[arg(long, value_name = "TIME", value_parser = duration_arg)]
        ttl: Option<Duration>,
        /// Revoke a token instead: its id from `user show`, the token itself, or `-` to read
        /// either from standard input
        #[arg(long, value_name = "TOKEN", conflicts_with = "ttl", value_parser = non_empty_arg)]
        revoke: Option<String>,
    },
    /// Grant a role to a user
    #[command(alias = "grant-role")]
    Grant(UserRoleArgs),
    /// Revoke a role from a user
    #[command(alias = "revoke-role")]
    Revoke {
        #[command(flatten)]
        role_of: UserRoleArgs,
        #[command(flatten)]
        last_admin: LastAdminArgs,
    },
    /// Remove a user and its tokens
    #[command(alias = "delete")]
    Remove {
        #[command(flatten)]
        named: NameArgs,
        #[command(flatten)]
        last_admin: LastAdminArgs,
    },
    /// List all users and their roles
    List {
        #[command(flatten)]
        connect: ConnectArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a user's roles, permissions and tokens
    #[command(alias = "get")]
    Show(NameArgs),
}

#[derive(Debug, clap::Args)]
struct NameArgs {
    /// The user name
    #[arg(value_name = "NAME", value_parser = non_empty_arg)]
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct UserRoleArgs {
    #[command(flatten)]
    named: NameArgs,
    /// The role name
    #[arg(value_name = "ROLE", value_parser = non_empty_arg)]
    role: String,
}

#[derive(Debug, clap::Args)]
struct PasswordArgs {
    /// Read the new password from the first line of FILE; `-` is stdin [default: prompt]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

/// The stored forms of a new password.
struct HashedPassword {
    hash: Vec<u8>,
    scram_verifier: Vec<u8>,
}

impl PasswordArgs {
    fn hash(&self) -> Result<HashedPassword, Failure> {
        let password = if let Some(path) = &self.new_password_file {
            secret::from_file(path)?
        } else {
            let first = secret::prompt_password("New password")?;
            if first != secret::prompt_password("Repeat the new password")? {
                return Err(Failure::usage("the passwords do not match"));
            }
            first
        };
        // Control characters suggest that the password file is UTF-16 without a byte order mark.
        if password.contains(char::is_control) {
            warn("the new password contains control characters; check its encoding");
        } else if password.trim() != password {
            warn("the new password starts or ends with whitespace, which is part of the password");
        }
        let salt = random().map_err(|error| Failure::failed(error.to_string()))?;
        let hash = PasswordHash::new(&password, salt).to_bytes();
        Ok(HashedPassword { scram_verifier: scram_verifier(&password, &hash), hash })
    }
}

impl HashedPassword {
    /// Returns the operations that store the password. They omit the SCRAM verifier while the
    /// cluster can roll back to a release without SCRAM.
    async fn operations(self, client: &Client, user: &str) -> Result<Vec<Operation>, Failure> {
        let mut operations = vec![Operation::put(Record::User(user).to_key(), self.hash)];
        let level = if let Response::Figures(figures) = client.call(Request::Figures).await? {
            figures.iter().find(|it| it.name == "feature_level").map(|it| it.value)
        } else {
            None
        };
        if level >= Some(RELEASE_0_2_LEVEL.into()) {
            let parts = Record::scram_parts(user, &self.scram_verifier);
            operations.extend(parts.map(|(key, part)| Operation::put(key, part)));
        } else {
            note(NO_SCRAM_NOTE);
        }
        Ok(operations)
    }
}

/// Runs `holdfast user`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    match args.command {
        Command::Add { named, role, password, no_password, if_absent } => {
            add(&named, &role, (!no_password).then_some(&password), if_absent)
        }
        Command::Password { named, password } => {
            let hashed = password.hash()?;
            update_user_with(&named, async |client| hashed.operations(client, &named.name).await)?;
            confirm(named.output, &json!({ "user": named.name, "password_changed": true }))
        }
        Command::Token { named, revoke: Some(given), .. } => revoke_token(&named, &given),
        Command::Token { named, ttl, revoke: None } => token(&named, ttl),
        Command::Grant(UserRoleArgs { named, role }) => {
            check_name("role", &role)?;
            let read = async { Records::read(&named.connect.cluster()?.client).await };
            let records = block_on(read)?;
            let begins = records.is_auth_disabled() && role == ADMIN_ROLE;
            let member = Record::Member { user: &named.name, role: &role };
            let mut changes = auth_switch_operations(begins, true, &records);
            changes.push(Operation::put(member.to_key(), ""));
            update_user(&named, changes)?;
            if begins {
                note(AUTH_ENABLED_NOTE);
            }
            note_missing_role(&records, &role);
            confirm(named.output, &json!({ "user": named.name, "role": role, "granted": true }))
        }
        Command::Revoke { role_of, last_admin } => revoke(&role_of, last_admin),
        Command::Remove { named, last_admin } => remove(&named, last_admin),
        Command::List { connect, output } => list(&connect, output.format),
        Command::Show(named) => show(&named),
    }
}

fn add(
    NameArgs { name, connect, output }: &NameArgs,
    roles: &[String],
    password: Option<&PasswordArgs>,
    if_absent: bool,
) -> Result<Exit, Failure> {
    check_name("user", name)?;
    if password.is_some_and(|password| password.new_password_file.is_none()) {
        secret::warn_if_password_in_name(name, "--new-password-file");
    }
    roles.iter().try_for_each(|role| check_name("role", role))?;
    block_on(async {
        let client = connect.cluster()?.client;
        let records = Records::read(&client).await?;
        if records.users().any(|user| user == name) {
            if if_absent {
                note(&format!("user {name} already exists and was not changed"));
                return confirm(*output, &json!({ "user": name, "existed": true }));
            }
            return Err(Failure::failed(format!("user {name} already exists")));
        }
        let is_admin = roles.iter().any(|role| role == ADMIN_ROLE);
        let is_auth_disabled = records.is_auth_disabled();
        let user = Record::User(name);
        let puts = match password {
            Some(password) => password.hash()?.operations(&client, name).await?,
            None => vec![Operation::put(user.to_key(), "")],
        };
        let members = roles.iter().map(|role| Record::Member { user: name, role }.to_key());
        let operations = records
            .keys_of_user(name)
            .into_iter()
            .map(Operation::delete)
            .chain(puts)
            .chain(members.map(|member| Operation::put(member, "")));
        let operations = auth_switch_operations(is_auth_disabled, is_admin, &records)
            .into_iter()
            .chain(operations);
        change(&client, user, false, operations).await.map_err(concurrent_change_failure)?;
        if is_auth_disabled {
            note(if is_admin { AUTH_ENABLED_NOTE } else { AUTH_DISABLED_NOTE });
        }
        for role in roles {
            note_missing_role(&records, role);
        }
        confirm(*output, &json!({ "user": name, "roles": roles }))
    })
}

/// Returns the extra transaction operations that control when authentication is enabled.
/// Authentication stays disabled while ordinary users are added, and the first administrator
/// enables it. Enforcing permissions without an administrator would lock out all users.
fn auth_switch_operations(
    is_auth_disabled: bool,
    is_admin: bool,
    records: &Records,
) -> Vec<Operation> {
    let key = Record::Preparation.to_key();
    if !is_auth_disabled {
        return Vec::new();
    }
    if is_admin {
        return vec![Operation::delete(key)];
    }
    // If users already exist, only the marker `key` keeps authentication disabled. Require that the
    // marker still exists, because another client may concurrently add the first administrator,
    // which deletes the marker.
    if records.users().next().is_some() {
        return vec![Operation::Require(Condition::exists(key))];
    }
    let users = KeyRange::prefix(Record::users());
    let no_users = Condition::every(users, Property::Version, Relation::Equal, 0);
    vec![Operation::Require(no_users), Operation::put(key, "")]
}

fn note(text: &str) {
    // A failed write to stderr cannot be reported anywhere.
    writeln!(std::io::stderr().lock(), "note: {text}").ok();
}

/// Returns whether the cluster enforces permissions. Requires the `backup` permission if it does.
pub(crate) async fn is_authentication_enabled(client: &Client) -> Result<bool, Failure> {
    Ok(!Records::read(client).await?.is_auth_disabled())
}

/// Prints a note if `role` does not exist. Granting a role before creating it is allowed, but the
/// name may be misspelled.
fn note_missing_role(records: &Records, role: &str) {
    if !records.roles().contains(&role) {
        note(&format!(
            "role {role} does not exist yet; create it with `holdfast role grant {} VERBS --prefix PREFIX`",
            word(role)
        ));
    }
}

/// Applies `changes` in one transaction that fails if the user does not exist.
fn update_user(
    named: &NameArgs,
    changes: impl IntoIterator<Item = Operation>,
) -> Result<Exit, Failure> {
    update_user_with(named, async |_| Ok(changes.into_iter().collect()))
}

/// Like [`update_user`], with changes that depend on the cluster.
fn update_user_with(
    NameArgs { name, connect, .. }: &NameArgs,
    changes: impl AsyncFnOnce(&Client) -> Result<Vec<Operation>, Failure>,
) -> Result<Exit, Failure> {
    check_name("user", name)?;
    block_on(async {
        let client = connect.cluster()?.client;
        let changes = changes(&client).await?;
        match change(&client, Record::User(name), true, changes).await {
            Err(failure) if failure.exit == Exit::ConditionFalse => Err(not_found("user", name)),
            done => done.map(|()| Exit::Done),
        }
    })
}

fn revoke(
    UserRoleArgs { named, role }: &UserRoleArgs,
    last_admin: LastAdminArgs,
) -> Result<Exit, Failure> {
    let NameArgs { name, connect, output } = named;
    check_name("user", name)?;
    block_on(async {
        let client = connect.cluster()?.client;
        let records = Records::read(&client).await?;
        if !records.users().any(|user| user == name) {
            return Err(not_found("user", name));
        }
        if !records.roles_of(name).contains(&role.as_str()) {
            return Err(Failure::new(Exit::NotFound, format!("{name} has no role {role}")));
        }
        let deleted = vec![Record::Member { user: name, role }.to_key().into()];
        Removal { deleted, added: Vec::new() }.apply(&client, &records, last_admin).await?;
        confirm(*output, &json!({ "user": name, "role": role, "revoked": true }))
    })
}

fn token(named: &NameArgs, ttl: Option<Duration>) -> Result<Exit, Failure> {
    let half = || random().map(u128::from_le_bytes);
    let halves = half().and_then(|one| Ok([one, half()?]));
    let [one, other] = halves.map_err(|error| Failure::failed(error.to_string()))?;
    let token = format!("{one:032x}{other:032x}");
    let hash = token_hash(&token);
    let record = Record::Token { hash, user: &named.name };
    let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    let life = ttl_ms.map_or(Lifetime::Endless, Lifetime::Millis);
    let done = update_user(named, [Operation::put_for(life, record.to_key(), "")])?;
    match named.output.format {
        Format::Plain => Output::stdout().line(&token)?,
        Format::Json => Output::stdout().json(
            &json!({ "user": named.name, "token": token, "id": token_id(hash), "ttl_ms": ttl_ms }),
        )?,
    };
    Ok(done)
}

/// Revokes a token. `given` is the token's id, the token itself, or `-` to read either from stdin.
/// Messages show only the id, never the secret token.
fn revoke_token(
    NameArgs { name, connect, output }: &NameArgs,
    given: &str,
) -> Result<Exit, Failure> {
    // Read this command's own password or token first. If both that secret and the token to revoke
    // come from standard input, the secret is the first line.
    connect.target()?;
    let given = match given {
        secret::STDIN => secret::token_from_file(Path::new(given))?,
        _ => given.trim().to_owned(),
    };
    let hash = token_hash(&given);
    let key = Record::Token { hash, user: name }.to_key();
    let is_id = given.len() <= token_id(hash).len();
    let id = if is_id { given } else { token_id(hash) };
    block_on(async {
        let client = connect.cluster()?.client;
        let records = Records::read(&client).await?;
        let is_wanted = |token: &Token| if is_id { token.id == id } else { token.key == key };
        if let Some(token) = records.tokens_of(name).into_iter().find(is_wanted) {
            return Ok(client.delete(token.key).await?);
        }
        let owner = records.iter().find_map(|record| {
            let Record::Token { hash, user } = record else { return None };
            (token_id(hash) == id).then_some(user)
        });
        let hint = match owner {
            Some(user) => {
                let command = format!("holdfast user token {} --revoke {id}", word(user));
                format!("the token belongs to {user}: `{command}`")
            }
            None => format!("`holdfast user show {}` lists the tokens of this user", word(name)),
        };
        Err(Failure::new(Exit::NotFound, format!("{name} has no token {id}")).hint(hint))
    })?;
    confirm(*output, &json!({ "user": name, "id": id, "revoked": true }))
}

fn remove(
    NameArgs { name, connect, output }: &NameArgs,
    last_admin: LastAdminArgs,
) -> Result<Exit, Failure> {
    block_on(async {
        let client = connect.cluster()?.client;
        let records = Records::read(&client).await?;
        if !records.users().any(|user| user == name) {
            return Err(not_found("user", name));
        }
        let deleted = records.keys_of_user(name);
        Removal { deleted, added: Vec::new() }.apply(&client, &records, last_admin).await?;
        confirm(*output, &json!({ "user": name, "removed": true }))
    })
}

fn list(connect: &ConnectArgs, format: Format) -> Result<Exit, Failure> {
    let records = block_on(async { Records::read(&connect.cluster()?.client).await })?;
    let mut output = Output::stdout();
    if format == Format::Json {
        let users =
            records.users().map(|user| json!({ "user": user, "roles": records.roles_of(user) }));
        output.json(&json!({ "users": users.collect::<Vec<Value>>() }))?;
        return Ok(Exit::Done);
    }
    for user in records.users() {
        let roles = records.roles_of(user).join(",");
        output.line(format!("{user} {roles}").trim_end())?;
    }
    Ok(Exit::Done)
}

fn show(
    NameArgs { name, connect, output: OutputArgs { format } }: &NameArgs,
) -> Result<Exit, Failure> {
    let records = block_on(async {
        let client = connect.cluster()?.client;
        Records::read(&client).await
    });
    let records = records.map_err(|failure| {
        let hint = format!("{name} can check its own permissions with `holdfast can-i`");
        failure.hint_if(ErrorCode::PermissionDenied, hint)
    })?;
    if !records.users().any(|user| user == name) {
        return Err(not_found("user", name));
    }
    let roles = records.roles_of(name);
    let rights = roles.iter().flat_map(|role| permissions(&records, role, *format));
    let (rights, tokens): (Vec<String>, _) = (rights.collect(), records.tokens_of(name));
    let mut output = Output::stdout();
    if *format == Format::Json {
        let tokens = tokens.iter().map(|it| json!({ "token": it.id, "ends_ms": it.expires_ms }));
        let tokens = tokens.collect::<Vec<Value>>();
        output
            .json(&json!({ "user": name, "roles": roles, "rights": rights, "tokens": tokens }))?;
        return Ok(Exit::Done);
    }
    output.line(format!("roles {}", roles.join(",")).trim_end())?;
    let tokens = tokens.iter().map(|Token { id, expires_ms, .. }| match expires_ms {
        Some(ms) => format!("token {id}, expires {}", utc(*ms)),
        None => format!("token {id}"),
    });
    rights.into_iter().chain(tokens).try_for_each(|line| output.line(&line).map(|_| ()))?;
    Ok(Exit::Done)
}
