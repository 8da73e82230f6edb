//! `holdfast status --ready`: checks whether the cluster can commit writes.
//!
//! The test write opens a session and closes it again. Opening a session needs no permission and
//! changes no key. Like any other write, it must be committed. The leader knows its label, and
//! rejects it whenever it rejects new data. An unauthenticated client cannot open a session. Such a
//! client sends the readiness request of [`probe`] instead, which needs no login.

use std::time::Duration;

use client::{Client, Error};
use protocol::{ErrorCode, SESSION_TTL_MS_MIN};
use support::availability::Availability;
use support::json::availability_of;
use support::readiness_probe as probe;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connect::ConnectArgs;
use crate::outcome::{Exit, Failure};
use crate::timing::{POLL_INTERVAL, RESPONSE_TIMEOUT};

/// The minimum duration of a write attempt whose timeout shows that the cluster is unavailable. The
/// last attempt before `--timeout` expires can get less time than this. If such an attempt times
/// out after a disk-full error, the command still reports the full disk.
const ATTEMPT_MIN: Duration = Duration::from_secs(2);

/// Waits until the cluster commits a write, for at most `--timeout`. Unless `allows_restoring` is
/// set, also waits for the end of a restore or import.
pub(super) async fn wait(connect: &ConnectArgs, allows_restoring: bool) -> Result<Exit, Failure> {
    let cluster = connect.cluster()?;
    let (mut client, endpoints) = (cluster.client, cluster.endpoints);
    let mut is_probe = false;
    let deadline = Instant::now() + connect.timeout;
    let mut was_full = false;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let attempt = client.with_timeout(left);
        let written = if is_probe {
            attempt.call(probe::request()).await.map(drop)
        } else {
            write(&attempt, deadline).await
        };
        let Err(error) = written else {
            if allows_restoring || is_probe || !is_restoring(&client, &endpoints).await {
                return Ok(Exit::Done);
            }
            sleep(POLL_INTERVAL).await;
            if Instant::now() + ATTEMPT_MIN >= deadline {
                let reason = Availability::Restoring.description();
                let message = format!("the cluster is not ready: {reason}");
                return Err(Failure::new(Exit::Unavailable, message));
            }
            continue;
        };
        if error.code() == ErrorCode::Unauthenticated && !is_probe {
            client = connect.target()?.connect_as(probe::CLIENT_NAME, connect.timeout)?.client;
            is_probe = true;
            continue;
        }
        let is_full = error.code() == ErrorCode::ResourceExhausted;
        let message = format!("the cluster is not ready: {error}");
        let failure = Failure::from(error);
        if !is_full && failure.exit != Exit::Unavailable {
            return Err(failure);
        }
        was_full = is_full || (was_full && left < ATTEMPT_MIN);
        if Instant::now() >= deadline {
            return Err(if was_full { disk_full() } else { unavailable(message) });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the first node that is serving or restoring reports an unfinished restore or import.
async fn is_restoring(client: &Client, endpoints: &[String]) -> bool {
    let mut requests = JoinSet::new();
    for address in endpoints {
        let (client, address) = (client.with_timeout(RESPONSE_TIMEOUT), address.clone());
        requests.spawn(async move { client.figures(&address).await });
    }
    while let Some(response) = requests.join_next().await {
        let Ok(Ok(stats)) = response else { continue };
        let availability = availability_of(&stats).unwrap_or(Availability::Serving);
        if matches!(availability, Availability::Serving | Availability::Restoring) {
            return availability == Availability::Restoring;
        }
    }
    false
}

async fn write(client: &Client, deadline: Instant) -> Result<(), Error> {
    let ttl = Duration::from_millis(SESSION_TTL_MS_MIN);
    let session = client.session(ttl, probe::SESSION_LABEL).await?;
    // The test write is already committed. If the close fails, the session simply expires.
    timeout_at(deadline, session.close()).await.ok();
    Ok(())
}

fn unavailable(message: String) -> Failure {
    Failure::new(Exit::Unavailable, message)
        .hint("`holdfast status` shows which nodes are reachable")
}

fn disk_full() -> Failure {
    let message = "the cluster rejects writes: the disk is full on the leader or on a \
                   majority of the nodes, or a member is out of memory (resource_exhausted)";
    Failure::new(Exit::Unavailable, message)
        .hint("free disk space, raise --space-max or --memory-max, trim logs or delete keys; reads, deletes and locks still work")
}
