//! `holdfast log append --follow`: appends the lines of a file, across its rotations and across
//! restarts of the command.
//!
//! Each message carries a [bookmark](bookmark::Bookmark), which the cluster stores atomically with
//! it. A restart continues at the bookmark of the last stored message, so the command keeps no local
//! state.

use std::cell::RefCell;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use client::{Log, Producer, ProducerOptions};
use protocol::LogAction;
use support::clock::Clock;
use support::text::counted;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use self::bookmark::{Bookmark, Start};
use self::files::{Files, Pattern};
use self::follower::Follower;
use super::producing::{MessageArgs, failure_of, value_of};
use super::target::{LogArgs, find_producer};
use crate::events::wait_if_unavailable;
use crate::outcome::{Exit, Failure};
use crate::output::notice;
use crate::signals::{Signals, exit_of};
use crate::timing::{CLEANUP_TIMEOUT, POLL_INTERVAL, PROGRESS_INTERVAL};

mod bookmark;
mod files;
mod follower;
mod reader;
#[cfg(test)]
mod tests;

/// The producer's timeout, which no outage reaches.
const FOREVER: Duration = Duration::from_hours(10 * 365 * 24);

/// The arguments of `--follow`.
#[derive(Debug, clap::Args)]
pub(super) struct FollowArgs {
    /// Append each line of FILE, and wait for more, across rotations and restarts
    #[arg(long, value_name = "FILE", requires = "producer", group = "by_line")]
    #[arg(conflicts_with_all = ["value", "after", "complete"])]
    follow: Option<PathBuf>,
    /// The paths of the rotated files, such as 'old/app-*.log' or app.old; * matches only a number
    /// or a date [default: FILE.*, FILE-* and FILE_*]
    #[arg(long, value_name = "PATTERN", requires = "follow", value_parser = Pattern::parse)]
    rotated: Option<Pattern>,
    /// Continue with the next file if unread lines may have been deleted or compressed
    #[arg(long, requires = "follow")]
    skip_missed: bool,
}

impl FollowArgs {
    /// Returns the files to follow, or `None` without `--follow`.
    pub(super) fn files(&self) -> Option<Files> {
        Some(Files::new(self.follow.clone()?, self.rotated.clone()))
    }
}

/// Runs until a signal or an error.
pub(super) async fn run(
    args: &FollowArgs,
    files: Files,
    messages: &MessageArgs,
    target: &LogArgs,
    name: &str,
) -> Result<Exit, Failure> {
    target.connect.target()?;
    let mut signals = Signals::catch()?;
    let follower = RefCell::new(Follower::new(files, args.skip_missed)?);
    let producer = tokio::select! {
        signal = signals.next() => return Ok(exit_of(signal.as_raw())),
        Err(failure) = hold_new_files(&follower) => return Err(failure),
        producer = open_producer(target, name, &follower) => producer?,
    };
    let result = tokio::select! {
        signal = signals.next() => Ok(exit_of(signal.as_raw())),
        Err(failure) = hold_new_files(&follower) => Err(failure),
        Err(failure) = ship(&follower, &producer, messages) => Err(failure),
    };
    // The next run sends the lines again if this wait is too short.
    let limit = if result.is_ok() { CLEANUP_TIMEOUT } else { target.connect.timeout_max() };
    tokio::select! {
        _ = signals.next() => {}
        _ = timeout(limit, producer.flush()) => {}
    }
    result
}

async fn open_producer(
    target: &LogArgs,
    name: &str,
    follower: &RefCell<Follower>,
) -> Result<Producer, Failure> {
    let log = target.log()?;
    loop {
        match resume(&log, name, follower).await {
            Ok(producer) => return Ok(producer),
            Err(failure) => wait_if_unavailable(failure).await?,
        }
    }
}

/// Opens the producer, and moves the follower to where the producer has stopped.
async fn resume(log: &Log, name: &str, follower: &RefCell<Follower>) -> Result<Producer, Failure> {
    let bookmark_of = |count, source: &[u8]| {
        Bookmark::decode(source).ok_or_else(|| {
            let stored = counted(count, "message");
            Failure::failed(format!("producer `{name}` has stored {stored}, but not with --follow"))
                .hint("pass another name to --as, which starts at the beginning of the file")
        })
    };
    // This check precedes the open, which would fence a running producer of another input.
    let own =
        find_producer(log, name).await?.map(|it| (it.count, it.fingerprint.unwrap_or_default()));
    if let Some((count @ 1.., fingerprint)) = &own {
        bookmark_of(*count, &fingerprint.source)?;
    }
    let options = ProducerOptions::new().named(name).timeout(FOREVER);
    let producer = log.producer(options).await.map_err(failure_of)?;
    if producer.resumed_count() > 0 {
        let bookmark = bookmark_of(producer.resumed_count(), producer.resumed_source())?;
        follower.borrow_mut().resume(bookmark);
        return Ok(producer);
    }
    // Without a stored start, the next run would omit a file that is rotated before the first line
    // is stored.
    if let Some(start) = own.and_then(|(_, fingerprint)| Start::decode(&fingerprint.source)) {
        follower.borrow_mut().start_again(start);
    } else {
        let (name, source) = (name.to_owned().into(), follower.borrow().start().encode().into());
        let save = LogAction::SaveFingerprint { name, count: 0, checksum: 0, source };
        log.write(vec![save]).await.map_err(failure_of)?;
    }
    Ok(producer)
}

/// Opens each new file soon after its creation, also while an outage blocks the shipping.
async fn hold_new_files(follower: &RefCell<Follower>) -> Result<Infallible, Failure> {
    loop {
        sleep(POLL_INTERVAL).await;
        follower.borrow_mut().hold_new_file()?;
    }
}

async fn ship(
    follower: &RefCell<Follower>,
    producer: &Producer,
    args: &MessageArgs,
) -> Result<Infallible, Failure> {
    let (clock, limit) = (Clock::start(), args.limit(producer));
    loop {
        let now = Duration::from_millis(clock.wall_ms());
        let lines = follower.borrow_mut().poll(limit, now)?;
        let Some(lines) = lines else {
            warn_if_slow(producer.flush()).await?;
            sleep(POLL_INTERVAL).await;
            continue;
        };
        warn_if_slow(async {
            for (line, bookmark) in lines {
                let name = || format!("a line of {}", follower.borrow().name());
                if let Some(value) = value_of(line, limit, Some(name)) {
                    producer.send_from(args.message(value), &bookmark.encode()).await?;
                }
            }
            Ok(())
        })
        .await?;
        yield_now().await;
    }
}

async fn warn_if_slow(sending: impl Future<Output = client::Result<()>>) -> Result<(), Failure> {
    let mut sending = std::pin::pin!(sending);
    if let Ok(sent) = timeout(PROGRESS_INTERVAL, &mut sending).await {
        return sent.map_err(failure_of);
    }
    notice("warning: the cluster is unavailable or full; still waiting");
    sending.await.map_err(failure_of)?;
    notice("the cluster stores lines again");
    Ok(())
}
