//! A running etcd cluster as the source of an import: a paged copy at one revision, and then a
//! watch from the next revision until the operator requests the switchover. The import never writes
//! to etcd.

use std::collections::{BTreeSet, VecDeque};
use std::io::{IsTerminal, stderr};
use std::time::Duration;

use backup::{Importer, Interrupts, LeaseRecord, Progress};
use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use ctl::output::notice;
use ctl::timing::PROGRESS_INTERVAL;
use etcd_api::event::EventType;
use etcd_api::{KeyValue, LeaseTimeToLiveResponse, RangeRequest, WatchResponse};
use etcd_snapshot::Change;
use support::text::counted;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep_until};

use super::screen::Screen;
use super::users::Users;
use crate::etcd_client::{Channel, EtcdClient, EtcdError, Watch, all_keys};
use crate::timing::{FOLLOW_INTERVAL, QUIET_PERIOD};

/// The intended size of a page, in bytes. etcd limits pages only by key count, so the import adapts
/// the count to reach this size.
const PAGE_BYTES: usize = 16 << 20;
const FIRST_PAGE_KEYS: usize = 64;
const PAGE_KEYS_MAX: usize = 10_000;

/// How long a lagging watch may go without an event before the import requests a progress report.
/// If the source is holdfast's own etcd port, some revisions have no event.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// The number of concurrent requests for the TTLs of leases.
const LEASES_PER_CALL: usize = 64;

pub(super) struct LiveCluster {
    client: EtcdClient,
    /// The revision of etcd up to which all changes were passed to the importer.
    revision: u64,
    /// When the import last saw a client write to etcd. The delete of a key with a lease does not
    /// count, because the lease may have expired.
    written_at: Instant,
}

/// The position of a paged scan of all keys at one revision.
struct Pages {
    /// The request for the next page, or `None` after the last one.
    next: Option<RangeRequest>,
    keys: u64,
    bytes: u64,
}

/// Tracks how far the import lags behind etcd while it follows etcd's changes.
struct Lag {
    progress: Progress,
    logged_at: Option<Instant>,
    advanced_at: Instant,
    /// The revision of etcd when the operator requested the switchover from etcd to holdfast. The
    /// import stops following at this revision.
    last_revision: Option<u64>,
}

impl LiveCluster {
    pub(super) fn new(client: EtcdClient) -> LiveCluster {
        LiveCluster { client, revision: 0, written_at: Instant::now() }
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns why etcd's data may need authentication, or `None` if anyone can read it.
    pub(super) async fn protection(&mut self, has_credentials: bool) -> Option<String> {
        match self.client.call(Channel::auth_status).await {
            Ok(status) => status.enabled.then(|| "etcd requires authentication".to_owned()),
            // etcd 3.4 does not implement the call, and later releases can deny it. An anonymous
            // import shows by reading the keys that they are open.
            Err(Failure { message, .. }) => has_credentials.then(|| {
                format!("etcd does not report whether it requires authentication ({message})")
            }),
        }
    }

    /// Fails unless etcd confirms that its users and roles are still `users`. Importing an outdated
    /// snapshot could restore a revoked permission. With `may_skip`, etcd need not answer.
    pub(super) async fn check_users(
        &mut self,
        users: &Users,
        may_skip: bool,
    ) -> Result<(), Failure> {
        match self.client.call(Channel::auth_status).await {
            Ok(status)
                if status.auth_revision.max(1) == users.auth_revision().max(1)
                    && status.enabled == users.enables_authentication() =>
            {
                Ok(())
            }
            Ok(_) => {
                Err(Failure::failed("etcd's users or roles differ from those in the snapshot")
                    .hint("save a new snapshot for --users-from"))
            }
            Err(_) if may_skip => Ok(()),
            Err(Failure { message, .. }) => {
                Err(Failure::failed(format!("cannot check that the users are current: {message}"))
                    .hint("if they are unchanged since the snapshot, pass --skip-users-check"))
            }
        }
    }

    /// Reads all keys without copying anything, and returns the revision at which the keys were
    /// read.
    pub(super) async fn check(&mut self, screen: &mut Screen) -> Result<u64, Failure> {
        let (mut pages, progress) = self.begin_scan("checked").await?;
        while let Some(records) = pages.next(&mut self.client, &progress).await? {
            for record in records {
                screen.check(&Change::Put(record));
            }
        }
        Ok(self.revision)
    }

    /// Imports all keys at the current revision.
    pub(super) async fn copy(
        &mut self,
        screen: &mut Screen,
        importer: &mut Importer,
    ) -> Result<(), Failure> {
        let (mut pages, progress) = self.begin_scan("copied").await?;
        while let Some(records) = pages.next(&mut self.client, &progress).await? {
            for record in records {
                screen.import(Change::Put(record), importer).await?;
            }
            screen.require_fit()?;
        }
        importer.flush().await
    }

    /// Imports the changes after the copy until a signal requests the switch and the clients of etcd have
    /// stopped writing. Verifies the keys, and returns the leases with their remaining TTLs.
    pub(super) async fn follow_and_finish(
        &mut self,
        screen: &mut Screen,
        importer: &mut Importer,
        interrupts: &Interrupts,
    ) -> Result<Vec<LeaseRecord>, Failure> {
        notice(&format!(
            "copied revision {} and following etcd; to switch, stop its clients, then press Ctrl-C \
             or send SIGUSR1",
            self.revision
        ));
        self.written_at = Instant::now();
        self.follow(screen, importer, interrupts).await?;
        loop {
            let written_at = self.written_at;
            if written_at.elapsed() < QUIET_PERIOD {
                let seconds = QUIET_PERIOD.as_secs();
                notice(&format!("waiting until etcd has had no writes for {seconds} s"));
                sleep_until(written_at + QUIET_PERIOD).await;
                self.follow(screen, importer, interrupts).await?;
                continue;
            }
            self.verify(screen, importer).await?;
            let leases = self.leases(importer.lease_ids()).await?;
            self.follow(screen, importer, interrupts).await?;
            if self.written_at == written_at {
                return Ok(leases);
            }
        }
    }

    /// Verifies the keys of a copy without later changes, and returns the leases with their
    /// remaining TTLs.
    pub(super) async fn finish_once(
        &mut self,
        screen: &Screen,
        importer: &mut Importer,
    ) -> Result<Vec<LeaseRecord>, Failure> {
        self.verify(screen, importer).await?;
        let leases = self.leases(importer.lease_ids()).await?;
        let (revision, newest) = (self.revision, self.client.call(Channel::revision).await?);
        if newest > revision {
            notice(&format!(
                "warning: etcd is now at revision {newest}; its changes after revision {revision} \
                 are not imported, except for expired leases"
            ));
            // Advance the target past etcd's later revisions. Clients may have seen those
            // revisions, so the target must not reuse them.
            importer.advance(newest).await?;
        }
        Ok(leases)
    }

    /// Imports etcd's changes. Once the switch is requested, catches up with etcd and returns.
    async fn follow(
        &mut self,
        screen: &mut Screen,
        importer: &mut Importer,
        interrupts: &Interrupts,
    ) -> Result<(), Failure> {
        let mut lag = Lag::new();
        let mut ticks = interval(FOLLOW_INTERVAL);
        let mut watch = self.watch().await?;
        while lag.last_revision.is_none_or(|last| self.revision < last) {
            let result = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    screen.require_fit()?;
                    importer.flush().await?;
                    let measured = lag.measure(&mut watch, self.revision, interrupts.is_switching()).await;
                    // Restart the timer, so that a whole interval is left for receiving events,
                    // however long this tick took.
                    ticks.reset();
                    measured
                }
                response = watch.events.next() => match response.map_err(EtcdError::from) {
                    Ok(response) => {
                        self.import_events(response, screen, importer).await?;
                        lag.advanced_at = Instant::now();
                        Ok(())
                    }
                    Err(error) => Err(error),
                },
            };
            if let Err(error) = result {
                self.client.recover(error).await?;
                watch = self.watch().await?;
            }
        }
        importer.flush().await
    }

    /// Checks that the target has the same keys as etcd, with the same mod revisions. This detects
    /// a missed change, and a client that writes to the target.
    async fn verify(&mut self, screen: &Screen, importer: &Importer) -> Result<(), Failure> {
        notice(&format!("comparing the keys with revision {} of etcd", self.revision));
        let request = RangeRequest { keys_only: true, ..all_keys(self.revision) };
        let (mut pages, progress) = self.scan("verified", request).await?;
        let (mut target, mut found) = (importer.target().list_keys(), VecDeque::new());
        let mut next_found = async || -> Result<_, Failure> {
            while found.is_empty()
                && let Some(page) = target.next().await?
            {
                found.extend(page.items.into_iter().map(|it| (it.key, it.item.mod_revision)));
            }
            Ok(found.pop_front())
        };
        while let Some(records) = pages.next(&mut self.client, &progress).await? {
            for record in records.into_iter().filter(|record| !screen.is_rejected(&record.key)) {
                let expected = (record.key, record.mod_revision.cast_unsigned());
                match next_found().await? {
                    Some(found) if found == expected => {}
                    Some((key, _)) => return Err(self.mismatch(&key.min(expected.0))),
                    None => return Err(self.mismatch(&expected.0)),
                }
            }
        }
        next_found().await?.map_or(Ok(()), |(key, _)| Err(self.mismatch(&key)))
    }

    fn mismatch(&self, key: &[u8]) -> Failure {
        let (key, revision) = (escaped(key), self.revision);
        Failure::failed(format!("key `{key}` differs from revision {revision} of etcd"))
            .hint("no client may write to the cluster during an import")
    }

    /// Starts a scan at the current revision, which becomes the revision of the import.
    async fn begin_scan(&mut self, verb: &'static str) -> Result<(Pages, Progress), Failure> {
        self.revision = self.client.call(Channel::revision).await?;
        self.scan(verb, all_keys(self.revision)).await
    }

    async fn scan(
        &mut self,
        verb: &'static str,
        request: RangeRequest,
    ) -> Result<(Pages, Progress), Failure> {
        let count = RangeRequest { count_only: true, ..request.clone() };
        let keys = self.client.call(|channel| channel.range(count.clone())).await?.count;
        let first = RangeRequest { limit: to_i64(FIRST_PAGE_KEYS), ..request };
        let progress = Progress::new(verb, Some(keys.cast_unsigned()));
        Ok((Pages { next: Some(first), keys: 0, bytes: 0 }, progress))
    }

    async fn watch(&mut self) -> Result<Watch, Failure> {
        self.client.call(|channel| channel.watch(self.revision + 1)).await
    }

    async fn import_events(
        &mut self,
        response: WatchResponse,
        screen: &mut Screen,
        importer: &mut Importer,
    ) -> Result<(), Failure> {
        if response.events.is_empty() {
            // This is a progress report: etcd has sent all events up to the header's revision.
            let revision = response.header.map_or(0, |header| header.revision.cast_unsigned());
            self.revision = self.revision.max(revision);
        }
        // Advance the resume position with each event. This is safe because a response holds only
        // whole revisions.
        for event in response.events {
            let is_delete = event.r#type() == EventType::Delete;
            let record = event.kv.unwrap_or_default();
            self.revision = self.revision.max(record.mod_revision.cast_unsigned());
            if !(is_delete && importer.has_lease(&record.key)) {
                self.written_at = Instant::now();
            }
            let change = if is_delete { Change::Delete(record.key) } else { Change::Put(record) };
            screen.import(change, importer).await?;
        }
        Ok(())
    }

    /// Reads all live leases. Queries the leases in `ids` in addition to the leases that etcd
    /// lists, because an etcd member lists only the leases that it has applied.
    async fn leases(&mut self, mut ids: BTreeSet<i64>) -> Result<Vec<LeaseRecord>, Failure> {
        ids.extend(self.client.call(Channel::lease_ids).await?);
        let mut leases = Vec::new();
        for ids in Vec::from_iter(ids).chunks(LEASES_PER_CALL) {
            let responses = self.client.call(|channel| times_to_live(channel, ids)).await?;
            leases.extend(responses.iter().filter_map(to_lease));
        }
        Ok(leases)
    }
}

impl Pages {
    async fn next(
        &mut self,
        client: &mut EtcdClient,
        progress: &Progress,
    ) -> Result<Option<Vec<KeyValue>>, Failure> {
        progress.show_keys(self.keys, self.bytes);
        let Some(request) = self.next.take() else { return Ok(None) };
        let page = client.call(|channel| channel.range(request.clone())).await?;
        let bytes: usize = page.kvs.iter().map(|it| it.key.len() + it.value.len()).sum();
        self.keys += page.kvs.len() as u64;
        self.bytes += bytes as u64;
        self.next = page.kvs.last().filter(|_| page.more).map(|last| {
            let fitting = page.kvs.len() * PAGE_BYTES / bytes.max(1);
            let limit = to_i64(fitting.clamp(1, PAGE_KEYS_MAX.min(4 * page.kvs.len())));
            RangeRequest { key: Bytes::from([&last.key[..], b"\0"].concat()), limit, ..request }
        });
        Ok(Some(page.kvs))
    }
}

impl Lag {
    fn new() -> Lag {
        let progress = Progress::new("following", None);
        Lag { progress, logged_at: None, advanced_at: Instant::now(), last_revision: None }
    }

    /// Compares `revision`, up to which the target has the changes, with the revision of etcd. The
    /// request uses the connection of the watch, so it also detects a stalled connection.
    async fn measure(
        &mut self,
        watch: &mut Watch,
        revision: u64,
        is_switching: bool,
    ) -> Result<(), EtcdError> {
        let newest = watch.channel.clone().revision().await?;
        if is_switching {
            self.last_revision.get_or_insert(newest);
        }
        if newest <= revision {
            self.advanced_at = Instant::now();
        } else if self.advanced_at.elapsed() > IDLE_MAX {
            self.advanced_at = Instant::now();
            watch.events.request_progress()?;
        }
        let lag = newest.saturating_sub(revision);
        let text = format!("etcd at revision {revision}, lag {}", counted(lag, "revision"));
        self.progress.show_text(&text);
        if !stderr().is_terminal()
            && self.logged_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL)
        {
            self.logged_at = Some(Instant::now());
            notice(&format!("following {text}"));
        }
        Ok(())
    }
}

async fn times_to_live(
    channel: Channel,
    ids: &[i64],
) -> Result<Vec<LeaseTimeToLiveResponse>, EtcdError> {
    let requests: JoinSet<_> = ids.iter().map(|id| channel.clone().time_to_live(*id)).collect();
    requests.join_all().await.into_iter().collect()
}

/// Converts etcd's report on a lease to a record. Returns `None` if the lease does not exist.
fn to_lease(response: &LeaseTimeToLiveResponse) -> Option<LeaseRecord> {
    let ttl_s = u64::try_from(response.granted_ttl).ok().filter(|ttl_s| *ttl_s > 0)?;
    // Add one second, because etcd rounds the remaining time down to whole seconds and no lease may
    // expire early.
    let remaining_s = ttl_s.min(response.ttl.max(0).cast_unsigned() + 1);
    Some(LeaseRecord { id: response.id, ttl_s, remaining_ms: remaining_s.saturating_mul(1_000) })
}

fn to_i64(keys: usize) -> i64 {
    i64::try_from(keys).expect("a page has at most 10,000 keys")
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use tokio::net::TcpListener;

    use super::*;
    use crate::etcd_client::EtcdArgs;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        etcd: EtcdArgs,
    }

    /// Serves one connection, and fails every call with gRPC's status `UNIMPLEMENTED`.
    async fn serve_unimplemented(listener: TcpListener) {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(stream).await.unwrap();
        // Keep the requests, because dropping one resets its stream.
        let mut requests = Vec::new();
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            let head = http::Response::builder().header("grpc-status", 12);
            let head = head.header("grpc-message", "unknown method AuthStatus");
            respond.send_response(head.body(()).unwrap(), true).unwrap();
            requests.push(request);
        }
    }

    /// Regression: after a failed `AuthStatus` call, the import only warned that it might omit the
    /// users, or import outdated ones.
    #[tokio::test]
    async fn failed_auth_status_counts_as_protection_and_as_outdated_users() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(serve_unimplemented(listener));
        let Command { etcd } = Command::parse_from(["import", "--from", &url]);
        let mut cluster =
            LiveCluster::new(EtcdClient::new(&etcd, Duration::from_secs(10)).unwrap());
        let reason = cluster.protection(true).await.unwrap();
        assert!(reason.contains("unknown method AuthStatus"), "{reason}");
        assert_eq!(cluster.protection(false).await, None);

        let users = Users::none();
        let hint = cluster.check_users(&users, false).await.unwrap_err().hint.unwrap();
        assert!(hint.contains("--skip-users-check"), "{hint}");
        cluster.check_users(&users, true).await.unwrap();
    }
}
