//! Opens the records and the history on disk that releases from 0.1.5 (commit 09089c1c) on have
//! written, and checks them against `tests/golden/COMMIT/logs/contents.json`.

use std::collections::BTreeMap;

use client::{Client, Consistency, ErrorCode, KeyRange, Scan};
use data_encoding::HEXLOWER;
use kit::cluster::Cluster;
use protocol::{Event, Request, Response, Watch, numbered_key};
use serde::Deserialize;
use tests::cluster::{Observe, WAIT_TIMEOUT, until};

use super::contents::{Key, keys, short_digest};
use super::set::{BACKUPS, Set};
use crate::processes::run;

/// A change: its revision, time in milliseconds and key, and for a put the value's digest, the
/// create revision and the version.
type Change = (u64, u64, String, Option<String>, Option<u64>, Option<u64>);

/// The expected contents of one cluster.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sample {
    /// The first revision whose changes a watch can replay.
    feed_from: u64,
    /// The changes below this revision are only in runs.
    window_from: u64,
    past_revision: u64,
    revision: u64,
    /// The highest position that was assigned. Its record has been deleted.
    last_position: u64,
    state: State,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct State {
    /// The position and the value's digest of each record, by prefix.
    records: BTreeMap<String, Vec<(u64, String)>>,
    /// The consumer offsets, by name.
    readers: BTreeMap<String, u64>,
    /// The expiry times of the records of `alerts/`, in seconds since 1970.
    expiries: Vec<f64>,
    /// The name, the value's digest and the mod revision of each key of `config/`.
    keys_at_past_revision: Vec<(String, String, u64)>,
    feed: Vec<Change>,
}

#[test]
fn data_directories_of_09089c1c_keep_records_and_the_feed() {
    check_data_directories("09089c1c");
}

#[test]
fn data_directories_of_ae369e1f_keep_records_and_the_feed() {
    check_data_directories("ae369e1f");
}

#[test]
fn encrypted_directory_of_09089c1c_keeps_records_and_the_feed() {
    check_encrypted_directory("09089c1c");
}

#[test]
fn encrypted_directory_of_ae369e1f_keeps_records_and_the_feed() {
    check_encrypted_directory("ae369e1f");
}

#[test]
fn backup_and_archive_of_09089c1c_restore_records() {
    check_backup_and_archive("09089c1c");
}

#[test]
fn backup_and_archive_of_ae369e1f_restore_records() {
    check_backup_and_archive("ae369e1f");
}

fn check_data_directories(commit: &str) {
    let Some(set) = Set::<Sample>::unpack(&format!("{commit}/logs")) else { return };
    run(async {
        let (cluster, sample) = set.start_plain().await;
        sample.check_nodes(&cluster).await;
    });
}

fn check_encrypted_directory(commit: &str) {
    let Some(set) = Set::<Sample>::unpack(&format!("{commit}/logs")) else { return };
    run(async {
        let (cluster, sample) = set.start_encrypted().await;
        sample.check_nodes(&cluster).await;
    });
}

fn check_backup_and_archive(commit: &str) {
    let Some(set) = Set::<Sample>::unpack(&format!("{commit}/logs")) else { return };
    run(async {
        for source in BACKUPS {
            let (cluster, plain) = set.restore(source).await;
            let client = cluster.client();
            let restored = keys(&client, &cluster.endpoint(1), 0).await;
            plain.check_records(&restored);
            for (found, expected) in with_prefix(&restored, "alerts/").zip(&plain.state.expiries) {
                // A restore sends the remaining TTL, so the expiry time can shift.
                let delay = found.5.unwrap() - expected;
                assert!((-1.0..WAIT_TIMEOUT.as_secs_f64()).contains(&delay), "{source}: {delay} s");
            }
            plain.check_next_position(&client).await;
        }
    });
}

impl Sample {
    /// Checks each node's own state.
    async fn check_nodes(&self, cluster: &Cluster) {
        let client = cluster.client();
        assert_eq!(client.count(0, KeyRange::all()).await.unwrap().revision, self.revision);
        let readers = client.readers().await.unwrap();
        let readers = readers.iter().map(|reader| (text(&reader.name), reader.revision));
        assert_eq!(readers.collect::<BTreeMap<_, _>>(), self.state.readers);
        for endpoint in cluster.endpoints() {
            let status = async || client.status(&endpoint).await;
            let is_current = async || status().await.is_ok_and(|it| it.revision == self.revision);
            until("the node has caught up", is_current).await;
            let current = keys(&client, &endpoint, 0).await;
            self.check_records(&current);
            let expiries: Vec<f64> = current.iter().filter_map(|key| key.5).collect();
            assert_eq!(expiries, self.state.expiries);
            self.check_window(&client, &endpoint).await;
            self.check_feed(&client, &endpoint).await;
        }
        self.check_next_position(&client).await;
    }

    fn check_records(&self, keys: &[Key]) {
        for (prefix, records) in &self.state.records {
            let name = |position| HEXLOWER.encode(&numbered_key(prefix.as_bytes(), position));
            let expected: Vec<_> = records.iter().map(|it| (name(it.0), &it.1)).collect();
            let found: Vec<_> = with_prefix(keys, prefix).map(|it| (it.0.clone(), &it.1)).collect();
            assert_eq!(found, expected, "records of {prefix}");
        }
    }

    async fn check_window(&self, client: &Client, endpoint: &str) {
        let past = keys(client, endpoint, self.past_revision).await;
        let name = |key: &Key| text(&HEXLOWER.decode(key.0.as_bytes()).unwrap());
        let past = with_prefix(&past, "config/").map(|key| (name(key), key.1.clone(), key.3));
        assert_eq!(past.collect::<Vec<_>>(), self.state.keys_at_past_revision);
        // The window lacks the older changes, so the feed must read them from runs.
        let (consistency, revision) = (Consistency::Stale, self.window_from - 2);
        let scan = Request::Scan(Scan { consistency, revision, ..Scan::new(KeyRange::all()) });
        let error = client.call_endpoint(endpoint, scan).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::Compacted);
    }

    async fn check_feed(&self, client: &Client, endpoint: &str) {
        let mut watch = Watch::after(KeyRange::all(), self.feed_from - 1);
        let mut feed = Vec::new();
        while watch.after != Some(self.revision.into()) {
            match client.call_endpoint(endpoint, Request::Watch(watch.clone())).await {
                Ok(Response::Events { upto, events, .. }) => {
                    feed.extend(events.iter().map(describe));
                    watch.after = Some(upto);
                }
                other => panic!("{endpoint}, after {:?}: {other:?}", watch.after),
            }
        }
        assert_eq!(feed, self.state.feed, "feed of {endpoint}");
        let earlier = Request::Watch(Watch::after(KeyRange::all(), self.feed_from - 2));
        let error = client.call_endpoint(endpoint, earlier).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::Compacted);
    }

    /// Appends to the log without records, where only the counter can prevent a reused position.
    async fn check_next_position(&self, client: &Client) {
        let position = client.put_numbered("emptied/", "new").await.unwrap();
        assert!(position > self.last_position, "position {position} is reused");
    }
}

fn with_prefix<'a>(keys: &'a [Key], prefix: &str) -> impl Iterator<Item = &'a Key> {
    let prefix = HEXLOWER.encode(prefix.as_bytes());
    keys.iter().filter(move |key| key.0.starts_with(&prefix))
}

fn describe(event: &Event) -> Change {
    let item = event.item.as_ref();
    let value = item.map(|item| short_digest(&item.value));
    let (created, version) = item.map(|item| (item.create_revision, item.version)).unzip();
    (event.revision, event.time_ms, text(&event.key), value, created, version)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
