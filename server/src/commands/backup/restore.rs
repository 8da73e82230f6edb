//! `holdfast backup restore`.

use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::time::Duration;

use client::{Client, Condition, Error, Expect, Lifetime, Operation, Session};
use protocol::{ErrorCode, KEY_TTL_MS_MAX, KEY_TTL_MS_MIN};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::format::{BackupError, Header, Reader, Record, Totals};
use super::progress::Progress;
use super::{FileArgs, PATIENCE, Source, counted};
use crate::clock::Clock;
use crate::commands::access::ReservedKeys;
use crate::commands::connect::{ConnectArgs, block_on, shown};
use crate::commands::outcome::{Exit, Failure};
use crate::commands::output::{Format, Output, OutputArgs};
use crate::state_machine::{OWN_KEYS, Record as OwnKey, ahead_of};

/// Of requests on their way: a session may have twice as many.
const REQUESTS_MAX: usize = 512;
const REQUESTS_BYTES_MAX: usize = 8 << 20;
/// Blocks that are read ahead.
const BLOCKS_AHEAD: usize = 2;

/// Rights, roles and tokens in one request: the smallest that a cluster can be told to take has room for them.
const OWN_KEYS_AT_ONCE: usize = 10;

/// Before a cluster that has just begun is asked again.
const PAUSE: Duration = Duration::from_millis(100);

const LEFT_OVER: &str =
    "if an interrupted restore left these keys, run `holdfast del --all` and restore again";
const START_AGAIN: &str =
    "the backup is partially restored; run `holdfast del --all` and restore again";

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    file: FileArgs,
    /// Do not restore users, roles and tokens
    #[arg(long)]
    without_users: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(args: &Args) -> Result<Exit, Failure> {
    let source = Source::open(&args.file.file)?;
    let failure = |error: BackupError| source.failure(&error);
    let start = start_of(&source.file).map_err(failure)?;
    let mut reader = source.reader()?;
    let restored = block_on(async {
        let client = args.connect.cluster()?.client;
        let revision = go_on_behind(reader.header(), &client).await?;
        let mut keys = None;
        if let Some(start) = start {
            // A file is read twice, so that no key comes out of one that is damaged.
            let progress = Progress::new("checked", None);
            keys = Some(reader.read_all(|done| progress.show(done)).map_err(failure)?.keys);
            (&source.file).seek(SeekFrom::Start(start)).map_err(|error| failure(error.into()))?;
            reader = source.reader()?;
        }
        let mut puts = Puts::begin(&client, revision).await?;
        puts.leaves_own = args.without_users;
        let put_all = put_all(&source, reader, &mut puts, &Progress::new("restored", keys)).await;
        put_all.map_err(|failure| cut_off(puts.done, failure))?;
        Ok(puts.finish().await)
    })?;
    let Restored { totals, own_keys, users_note, revision } = restored;
    if let Some(note) = users_note {
        // Nowhere is left to say that stderr is closed.
        writeln!(std::io::stderr().lock(), "note: {note}").ok();
    }
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => {
            let keys = counted(totals.keys - own_keys, own_keys);
            output.line(&format!("restored {keys}"))?
        }
        Format::Json => output
            .json(&json!({ "keys": totals.keys, "bytes": totals.bytes, "revision": revision }))?,
    };
    Ok(Exit::Done)
}

/// Where a file begins, which may be redirected and partly read; a stream can be read only once.
fn start_of(mut file: &File) -> Result<Option<u64>, BackupError> {
    let is_file = file.metadata()?.is_file();
    Ok(if is_file { Some(file.stream_position()?) } else { None })
}

/// Lets revisions and tokens go on behind all that the other cluster can have given out after the backup. Answers
/// the revision.
async fn go_on_behind(header: &Header, client: &Client) -> Result<u64, Failure> {
    let number = ahead_of(header.revision.max(header.token), Clock::start().wall_ms() / 1_000);
    let begun = Instant::now();
    let error = loop {
        match client.jump_ahead(number).await {
            Ok(revision) => return Ok(revision),
            // The members of a cluster that has just begun have not all met.
            Err(error) if is_young(&error) && begun.elapsed() < client.timeout() => {
                sleep(PAUSE).await;
            }
            Err(error) => break error,
        }
    };
    if let Error::Refused(refusal) = &error
        && refusal.code == ErrorCode::NotEmpty
    {
        let message =
            format!("{}; a backup can be restored only into an empty cluster", refusal.message);
        return Err(Failure::new(Exit::ConditionFalse, message).hint(LEFT_OVER));
    }
    Err(error.into())
}

fn is_young(error: &Error) -> bool {
    error.code() == ErrorCode::UpgradePending
}

async fn put_all(
    source: &Source,
    reader: Reader<File>,
    puts: &mut Puts,
    progress: &Progress,
) -> Result<(), Failure> {
    let (mut blocks, mut own) = (read_ahead(reader), Vec::new());
    while let Some(block) = blocks.recv().await {
        let block = match block {
            Ok(block) => block,
            Err(error) => {
                // What has come before it is put, so that the next restore finds the cluster as this one has said.
                puts.settle().await?;
                return Err(source.failure(&error));
            }
        };
        for record in block {
            if *record.key < *OWN_KEYS {
                puts.put(record).await?;
            } else if !puts.leaves_own {
                own.push(record);
            }
        }
        progress.show(puts.done);
    }
    puts.settle().await?;
    puts.put_own(own).await
}

/// Reads on a thread of its own: a slow stream must not keep the session from being kept alive.
fn read_ahead(mut reader: Reader<File>) -> mpsc::Receiver<Result<Vec<Record>, BackupError>> {
    let (blocks, ahead) = mpsc::channel(BLOCKS_AHEAD);
    std::thread::spawn(move || {
        while let Some(block) = reader.next().transpose() {
            let is_last = block.is_err();
            if blocks.blocking_send(block).is_err() || is_last {
                break;
            }
        }
    });
    ahead
}

/// Keys on their way into the cluster. In a session each is put once, also if the leader changes.
struct Puts {
    session: Session,
    under_way: JoinSet<Result<Put, Failure>>,
    bytes: usize,
    done: Totals,
    own_keys: u64,
    /// Whether users and roles are left out.
    leaves_own: bool,
    /// Describes the cluster's users once those of the backup are restored.
    users_note: Option<String>,
    /// The store's, as far as known.
    revision: u64,
}

struct Put {
    bytes: usize,
    revision: u64,
}

struct Restored {
    totals: Totals,
    /// Those among them that are for users and roles.
    own_keys: u64,
    users_note: Option<String>,
    revision: u64,
}

impl Puts {
    async fn begin(client: &Client, revision: u64) -> Result<Puts, Failure> {
        let client = client.with_timeout(client.timeout().max(PATIENCE));
        let session = client.session(PATIENCE, "backup restore").await?;
        let (under_way, done) = (JoinSet::new(), Totals::default());
        Ok(Puts {
            session,
            under_way,
            bytes: 0,
            done,
            own_keys: 0,
            leaves_own: false,
            users_note: None,
            revision,
        })
    }

    async fn put(&mut self, record: Record) -> Result<(), Failure> {
        let bytes = record.bytes();
        while self.under_way.len() >= REQUESTS_MAX
            || self.bytes > 0 && self.bytes + bytes > REQUESTS_BYTES_MAX
        {
            self.take_answer().await?;
        }
        self.bytes += bytes;
        self.done.add(&record);
        let session = self.session.clone();
        self.under_way.spawn(async move {
            let Record { key, value, expires_ms } = record;
            let revision = if expires_ms == 0 {
                let put = session.compare_and_set(key.clone(), Expect::Absent, Some(value)).await?;
                put.swapped.then_some(put.revision)
            } else {
                let absent = Operation::Require(Condition::absent(key.clone()));
                let put = Operation::put_for(life_until(expires_ms), key.clone(), value);
                match session.transaction([absent, put]).await {
                    Err(error) if error.code() == ErrorCode::ConditionFailed => None,
                    put => Some(put?.revision),
                }
            };
            revision.map(|revision| Put { bytes, revision }).ok_or_else(|| {
                let message =
                    format!("another client wrote key `{}` during the restore", shown(&key));
                Failure::new(Exit::ConditionFalse, message)
            })
        });
        Ok(())
    }

    /// Users and roles, which come last and together: from the first user on, whoever is none may do nothing more. Users that the
    /// cluster has already stay, those of the same name with what the backup says.
    async fn put_own(&mut self, records: Vec<Record>) -> Result<(), Failure> {
        self.own_keys = records.len() as u64;
        if records.is_empty() {
            return Ok(());
        }
        // Read first: the restore may enable authentication or replace this client's password.
        let existing = ReservedKeys::read(self.session.client()).await?;
        self.users_note = Some(users_note(existing, &records));
        // They come behind all others.
        let users = records.partition_point(|record| !record.key.starts_with(&OwnKey::users()));
        let (others, users) = records.split_at(users);
        for records in others.chunks(OWN_KEYS_AT_ONCE).chain([users]) {
            for record in records {
                self.done.add(record);
            }
            let puts = records.iter().map(|Record { key, value, expires_ms }| {
                let (key, value) = (key.clone(), value.clone());
                match expires_ms {
                    0 => Operation::put(key, value),
                    _ => Operation::put_for(life_until(*expires_ms), key, value),
                }
            });
            if !records.is_empty() {
                self.revision = self.session.transaction(puts).await?.revision;
            }
        }
        Ok(())
    }

    async fn take_answer(&mut self) -> Result<(), Failure> {
        if let Some(put) = self.under_way.join_next().await {
            let put = put.map_err(|error| Failure::failed(error.to_string()))??;
            self.bytes -= put.bytes;
            self.revision = self.revision.max(put.revision);
        }
        Ok(())
    }

    /// Waits for what is on its way.
    async fn settle(&mut self) -> Result<(), Failure> {
        while !self.under_way.is_empty() {
            self.take_answer().await?;
        }
        Ok(())
    }

    async fn finish(self) -> Restored {
        // All keys are there; without an answer the session ends by itself.
        self.session.close().await.ok();
        let Puts { done: totals, own_keys, users_note, revision, .. } = self;
        Restored { totals, own_keys, users_note, revision }
    }
}

/// Describes the result of adding the users and roles of a backup to those of the cluster.
fn users_note(mut keys: ReservedKeys, restored: &[Record]) -> String {
    let outcome = if keys.is_empty() {
        "the cluster now has the users, passwords and tokens of the backup"
    } else {
        "the users, roles and tokens of the backup were merged with those of the cluster, and \
         users that exist in both now have the password from the backup"
    };
    keys.extend(restored.iter().map(|record| record.key.clone()));
    match keys.administrators().join(", ").as_str() {
        "" => format!("{outcome}; administrators: none"),
        names => format!("{outcome}; administrators: {names}"),
    }
}

/// One whose time is over goes a moment later.
fn life_until(expires_ms: u64) -> Lifetime {
    let left_ms = expires_ms.saturating_sub(Clock::start().wall_ms());
    Lifetime::Millis(left_ms.clamp(KEY_TTL_MS_MIN, KEY_TTL_MS_MAX))
}

fn cut_off(done: Totals, failure: Failure) -> Failure {
    let message = format!("the restore failed after about {} keys: {}", done.keys, failure.message);
    let hint = match &failure.hint {
        Some(hint) => format!("{hint}; {START_AGAIN}"),
        None => START_AGAIN.to_owned(),
    };
    Failure { message, ..failure }.hint(hint)
}
