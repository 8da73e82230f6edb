//! Opens the data directories and the backups written by releases from 0.1.1 (commit 9c3d1a1) on,
//! and checks them against `tests/golden/COMMIT/contents.json`.

use std::fs;

use aws_lc_rs::digest::{SHA256, digest};
use client::{
    Client, ClientOptions, Consistency, ErrorCode, Expiry, KeyRange, Login, RangeItem, Scan, Wait,
};
use data_encoding::HEXLOWER;
use kit::cluster::Cluster;
use protocol::{Request, Response};
use serde::Deserialize;
use tests::cluster::{Observe, WAIT_TIMEOUT, until};

use super::{golden, unpacked};
use crate::processes::{STABLE, nodes, run};

/// An expected key. The fields are:
///
/// 1. the name, in hexadecimal;
/// 2. the first 16 hexadecimal digits of the value's SHA-256;
/// 3. the create revision, the mod revision and the version;
/// 4. the expiry time, in seconds since 1970.
pub(super) type Key = (String, String, u64, u64, u64, Option<f64>);

/// An expected lock: its name in hexadecimal, the numbers of holders and waiters, and the holders'
/// fencing tokens.
type Lock = (String, u32, u32, Vec<u64>);

/// The expected contents of the old release's data, parsed from `contents.json`. Unknown fields are
/// errors, so that nothing in the file goes unchecked.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents {
    /// A description for readers of the file.
    #[serde(default, rename = "about")]
    _about: String,
    flags: Vec<String>,
    #[serde(rename = "password of root and app")]
    password: String,
    keys: Vec<Key>,
    past_revision: u64,
    /// The keys at `past_revision`.
    keys_then: Vec<Key>,
    locks: Vec<Lock>,
    /// The words that `user list` prints.
    users: Vec<String>,
    /// The words that `role show app` printed. The command's JSON output still uses the words of
    /// release 0.1.1, and its plain output those of later releases.
    role: Vec<String>,
    /// Whether the data contains a consumer offset saved by `tail --as`.
    reader: bool,
}

#[test]
fn data_directories_of_9c3d1a1_open_with_all_their_contents() {
    check_data_directories("9c3d1a1");
}

#[test]
fn data_directories_of_2b420b19_open_with_all_their_contents() {
    check_data_directories("2b420b19");
}

#[test]
fn data_directories_of_da75c5be_open_with_all_their_contents() {
    check_data_directories("da75c5be");
}

#[test]
fn data_directories_of_09089c1c_open_with_all_their_contents() {
    check_data_directories("09089c1c");
}

#[test]
fn data_directories_of_ae369e1f_open_with_all_their_contents() {
    check_data_directories("ae369e1f");
}

#[test]
fn backup_of_9c3d1a1_restores_keys_expiry_times_and_users() {
    check_backup("9c3d1a1");
}

#[test]
fn backup_of_2b420b19_restores_keys_expiry_times_and_users() {
    check_backup("2b420b19");
}

#[test]
fn backup_of_da75c5be_restores_keys_expiry_times_and_users() {
    check_backup("da75c5be");
}

#[test]
fn backup_of_09089c1c_restores_keys_expiry_times_and_users() {
    check_backup("09089c1c");
}

#[test]
fn backup_of_ae369e1f_restores_keys_expiry_times_and_users() {
    check_backup("ae369e1f");
}

fn check_data_directories(commit: &str) {
    run(async {
        let contents = Contents::read(commit);
        let layout = nodes(3).flags(&contents.flags).flags(STABLE);
        let Some(cluster) = unpacked(&golden(commit).join("data.tar.xz"), layout) else { return };
        let root = contents.log_in(&cluster, "root");

        assert_eq!(locks(&root).await, contents.locks);
        assert_eq!(!root.readers().await.unwrap().is_empty(), contents.reader);
        let revision = root.count(0, KeyRange::all()).await.unwrap().revision;
        for endpoint in cluster.endpoints() {
            let status = async || root.status(&endpoint).await;
            let is_current = async || status().await.is_ok_and(|it| it.revision >= revision);
            until("the node has caught up", is_current).await;
            assert!(keys(&root, &endpoint, 0).await == contents.keys, "keys of {endpoint}");
            let past = keys(&root, &endpoint, contents.past_revision).await;
            assert!(past == contents.keys_then, "history of {endpoint}");
        }
        let ephemeral = root.get("ephemeral").await.unwrap().item.unwrap();
        assert!(matches!(ephemeral.end(), Expiry::Session(_)));
        contents.check_users(&cluster).await;
        contents.check_next_fencing_token(&root).await;
    });
}

/// A backup holds no history, consumer offsets or sessions, and a restore assigns new revisions.
fn check_backup(commit: &str) {
    run(async {
        let contents = Contents::read(commit);
        let cluster = Cluster::start(nodes(1).flags(&contents.flags));
        cluster.leader().await;
        let (backup, endpoint) = (golden(commit).join("backup.hfb"), cluster.endpoint(1));
        let backup = backup.to_str().unwrap();
        stdout(&cluster, &["backup", "verify", backup]);
        // The backup was saved on a machine whose clock may have been later than this one's.
        stdout(&cluster, &["backup", "restore", backup, "--skip-clock-check"]);
        let root = contents.log_in(&cluster, "root");

        let restored = keys(&root, &endpoint, 0).await;
        let expected: Vec<&Key> =
            contents.keys.iter().filter(|key| key.0 != HEXLOWER.encode(b"ephemeral")).collect();
        assert_eq!(restored.len(), expected.len());
        let revision_max = contents.keys.iter().map(|key| key.3).max().unwrap();
        for (found, (key, digest, .., expiry)) in restored.iter().zip(expected) {
            assert_eq!((&found.0, &found.1, found.5.is_some()), (key, digest, expiry.is_some()));
            assert!(found.2 > revision_max, "{key} reuses revision {}", found.2);
            // How far the restore has moved the key's expiry time. The time can shift, because the
            // restore sends the remaining TTL and the cluster's clock ticks every 100 ms.
            let delay = found.5.unwrap_or_default() - expiry.unwrap_or_default();
            assert!(
                (-1.0..WAIT_TIMEOUT.as_secs_f64()).contains(&delay),
                "{key} moved by {delay} s"
            );
        }
        assert_eq!(locks(&root).await, []);
        let readers = root.readers().await.unwrap();
        assert_eq!(readers.iter().map(|it| &it.name).collect::<Vec<_>>(), ["holdfast/restored"]);
        contents.check_users(&cluster).await;
        contents.check_next_fencing_token(&root).await;
    });
}

impl Contents {
    fn read(commit: &str) -> Contents {
        let json = fs::read(golden(commit).join("contents.json")).expect("the file is committed");
        serde_json::from_slice(&json).expect("the file has the expected fields")
    }

    fn log_in(&self, cluster: &Cluster, user: &str) -> Client {
        let login = Login::Password { user: user.to_owned(), password: self.password.clone() };
        let mut options = ClientOptions::default();
        options.login = Some(login);
        options.timeout = WAIT_TIMEOUT;
        Client::connect(&cluster.endpoints(), options).expect("the endpoints are valid")
    }

    /// Checks that users and roles are listed as in the old release, and that their permissions are
    /// enforced.
    async fn check_users(&self, cluster: &Cluster) {
        let file = cluster.dir().join("password");
        fs::write(&file, &self.password).expect("the directory is writable");
        let file = format!("--password-file={}", file.display());
        let words = |command: &[&str]| -> Vec<String> {
            let arguments = [command, &["--user=root", &file, "--timeout=30s"]].concat();
            stdout(cluster, &arguments).split_whitespace().map(str::to_owned).collect()
        };
        assert_eq!(words(&["user", "list"]), self.users);
        let role = words(&["role", "show", "app", "--output=json"]).join(" ");
        let role: serde_json::Value = serde_json::from_str(&role).expect("it is JSON");
        let rights = role["rights"].as_array().expect("it lists the permissions");
        let rights = rights.iter().filter_map(serde_json::Value::as_str);
        let rights: Vec<_> = rights.flat_map(str::split_whitespace).collect();
        assert!(rights == self.role || words(&["role", "show", "app"]) == self.role, "{rights:?}");

        let app = self.log_in(cluster, "app");
        app.put("k/new", "1").await.expect("the role allows writes below k/");
        let denied = app.get("counter").await.expect_err("the role allows no other key");
        assert_eq!(denied.code(), ErrorCode::PermissionDenied);
        cluster.client().get("k/new").await.expect_err("a login is required");
    }

    async fn check_next_fencing_token(&self, client: &Client) {
        let session =
            client.session(WAIT_TIMEOUT, "golden").await.expect("the cluster is available");
        let guard = session.lock("new", Wait::Millis(0)).await.expect("the cluster is available");
        let token = guard.expect("the lock is free").token();
        let mut issued = self.locks.iter().flat_map(|(.., tokens)| tokens);
        assert!(issued.all(|old| token > *old), "fencing token {token} is reused");
    }
}

/// The keys in one node's own state at a revision; 0 is the newest.
pub(super) async fn keys(client: &Client, endpoint: &str, revision: u64) -> Vec<Key> {
    let consistency = Consistency::Stale;
    let mut scan = Scan { consistency, revision, ..Scan::new(KeyRange::all()) };
    let mut keys = Vec::new();
    loop {
        let page = client.call_endpoint(endpoint, Request::Scan(scan.clone())).await;
        let Ok(Response::Range { revision, items, more }) = page else { panic!("{page:?}") };
        keys.extend(items.iter().map(describe));
        match items.last() {
            Some(last) if more => scan = scan.after_page(revision, &last.key),
            _ => return keys,
        }
    }
}

fn describe(RangeItem { key, item }: &RangeItem) -> Key {
    #[expect(clippy::cast_precision_loss, reason = "milliseconds since 1970 are below 2^53")]
    let expiry = if let Expiry::Time(ms) = item.end() { Some(ms as f64 / 1e3) } else { None };
    let digest = short_digest(&item.value);
    (HEXLOWER.encode(key), digest, item.create_revision, item.mod_revision, item.version, expiry)
}

/// The first 16 hexadecimal digits of the value's SHA-256.
pub(super) fn short_digest(value: &[u8]) -> String {
    HEXLOWER.encode(&digest(&SHA256, value).as_ref()[..8])
}

async fn locks(client: &Client) -> Vec<Lock> {
    let page = client.locks(KeyRange::all(), 0).await.expect("the cluster is available");
    let locks = page.locks.into_iter().map(|lock| {
        let tokens = lock.claims.iter().map(|claim| claim.token).collect();
        (HEXLOWER.encode(&lock.name), lock.holders, lock.waiters, tokens)
    });
    locks.collect()
}

pub(super) fn stdout(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.run(arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
