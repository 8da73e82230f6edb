//! Opens the etcd keys, znodes, quotas and priorities that releases from 0.1.3 (commit 2b420b19) on
//! have written to data directories, backups and encrypted archives. Checks them against the
//! `contents.json` in `tests/golden/COMMIT/apis` and `tests/golden/COMMIT/settings`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use base64ct::{Base64, Encoding};
use client::{Client, ClientOptions, Expiry, KeyRange, RangeItem};
use kit::cluster::{Layout, Port};
use kit::{Capability, require, wait};
use serde_json::{Value, json};
use znode::codes::Code;

use crate::support::http::post;
use crate::support::{Cluster, Dir, block_on, holdfast, layout, run, run_with_input, words};
use crate::znodes::session::{SEQUENTIAL, Seen, Session};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden");
/// The login for the protected znodes, if `contents.json` names none.
const DIGEST_LOGIN: &str = "app:test";

/// Unpacks the golden files in the directory `set`, and returns them with their expected contents.
/// Returns `None` if the test must be skipped.
fn unpack(set: &str) -> Option<(Dir, Value)> {
    ["tar", "xz"].map(Capability::Program).into_iter().all(require).then_some(())?;
    let (dir, mut tar) = (Dir::new(), Command::new("tar"));
    run(tar.args(["-xJf", &format!("{GOLDEN}/{set}/data.tar.xz"), "-C"]).arg(dir.root()))
        .expect(0, &[]);
    let contents = fs::read(format!("{GOLDEN}/{set}/contents.json")).unwrap();
    Some((dir, serde_json::from_slice(&contents).unwrap()))
}

/// Returns 16 digits of the value's SHA-256. Most values recur, and each digest costs a process.
fn digest(value: &[u8]) -> String {
    static KNOWN: Mutex<BTreeMap<Vec<u8>, String>> = Mutex::new(BTreeMap::new());
    let sum = || run_with_input(&mut Command::new("sha256sum"), value).expect(0, &[]);
    let mut known = KNOWN.lock().unwrap();
    known.entry(value.to_vec()).or_insert_with(|| sum().text()[..16].to_owned()).clone()
}

/// Compares the keys. A restore keeps the revisions only of keys that have a lease.
fn check_keys(cluster: &Cluster, expected: &Value, is_restored: bool) {
    let expected = expected["keys"].as_array().unwrap();
    let count = cluster.run(1, &["count", "--timeout", "60s"]).expect(0, &[]);
    assert_eq!(count.text().trim(), expected.len().to_string());
    let mut options = ClientOptions::default();
    options.timeout = wait::TIMEOUT;
    let all =
        async { Client::connect(&[cluster.endpoint(1)], options)?.range(KeyRange::all(), 0).await };
    let found = block_on(all).unwrap().items;
    assert_eq!(found.len(), expected.len());
    for (RangeItem { key: name, item }, key) in found.iter().zip(expected) {
        assert_eq!(Base64::encode_string(name), key["key"], "{name:?}");
        assert_eq!(digest(&item.value), key["value"], "{name:?}");
        assert_eq!(matches!(item.end(), Expiry::Session(_)), key["lease"].is_string(), "{name:?}");
        if !is_restored || key["lease"].is_string() {
            assert_eq!(item.create_revision.to_string(), key["create_revision"], "{name:?}");
            assert_eq!(item.mod_revision.to_string(), key["mod_revision"], "{name:?}");
            assert_eq!(item.version.to_string(), key["version"], "{name:?}");
        }
    }
}

fn check_znodes(address: &str, contents: &Value, state: &str) -> Session {
    let mut session = Session::open(address, 0);
    session.add_digest(contents["digest_login"].as_str().unwrap_or(DIGEST_LOGIN));
    let describe = |(path, data, it, acl): Seen| {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let acl = acl.iter().map(|it| json!([it.permissions, text(&it.scheme), text(&it.id)]));
        let stat = json!([
            it.czxid,
            it.mzxid,
            it.ctime,
            it.mtime,
            it.version,
            it.cversion,
            it.aversion,
            it.ephemeral_owner,
            it.data_length,
            it.num_children,
            it.pzxid
        ]);
        json!([path, digest(&data.unwrap_or_default()), stat, acl.collect::<Value>()])
    };
    let mut found = session.tree("/app");
    found.sort_by(|a, b| a.0.cmp(&b.0));
    assert!(found.into_iter().map(describe).collect::<Value>() == contents[state]["znodes"]);
    session
}

fn check_next_sequence(session: &mut Session, contents: &Value) {
    let expected = format!("/app/queue/item-{:010}", contents["next_sequence"].as_u64().unwrap());
    assert_eq!(session.create("/app/queue/item-", None, SEQUENTIAL), expected);
}

/// Compares what etcd's JSON gateway returns at `revision` (0 is the newest) with `expected`.
fn check_etcd_keys(address: &str, revision: &Value, expected: &Value) {
    let range = json!({ "key": "AA==", "range_end": "AA==", "revision": revision });
    let mut keys = call_etcd(address, "kv/range", &range)["kvs"].take();
    for key in keys.as_array_mut().unwrap() {
        let value = Base64::decode_vec(key["value"].as_str().unwrap_or_default()).unwrap();
        key["value"] = digest(&value).into();
    }
    assert!(keys == *expected, "at revision {revision}: {keys}");
}

/// Checks the TTL of the one lease that the keys of `state` have, and returns the lease's ID.
fn check_lease(address: &str, state: &Value) -> u64 {
    let id = state["keys"].as_array().unwrap().iter().find_map(|key| key["lease"].as_str());
    let lease = call_etcd(address, "lease/timetolive", &json!({ "ID": id }));
    assert_eq!(lease["grantedTTL"], state["granted_ttl"]);
    id.unwrap().parse().unwrap()
}

fn call_etcd(address: &str, method: &str, request: &Value) -> Value {
    let (status, reply) = post(address, &format!("/v3/{method}"), &request.to_string());
    assert_eq!(status, 200, "{reply}");
    serde_json::from_str(&reply).unwrap()
}

/// The settings of `count` nodes with all three APIs.
fn all_apis(count: u64) -> Layout {
    layout(count).listen(Port::Etcd).listen(Port::Zookeeper)
}

/// Creates a stopped cluster from the data directories in `from`, with the flags of `contents`.
fn cluster_of(from: &Path, count: u64, contents: &Value) -> Cluster {
    let flags = contents["flags"].as_array().unwrap().iter().map(|flag| flag.as_str().unwrap());
    let cluster = Cluster::new(all_apis(count).flags(flags));
    for id in 1..=count {
        let directories = [from.join(id.to_string()), cluster.data(id)];
        run(Command::new("cp").arg("-aT").args(directories)).expect(0, &[]);
    }
    cluster
}

fn start_all(cluster: &mut Cluster, flags: &[&str]) {
    cluster.ids().into_iter().for_each(|id| cluster.start_with(id, flags));
    cluster.ids().into_iter().for_each(|id| cluster.wait_until_serving(id));
}

/// Starts a new node, and restores `source` to it.
fn restored(source: &[&str]) -> Cluster {
    let cluster = Cluster::start(all_apis(1));
    // The files were written on a machine whose clock may have been later than this one's.
    let restore = ["backup", "restore", "--skip-clock-check"];
    run(cluster.client(1, &restore).args(source)).expect(0, &[]);
    cluster
}

fn address(cluster: &Cluster, id: u64, port: Port) -> String {
    cluster.address(id, port).to_string()
}

fn check_data_directories(commit: &str) {
    let Some((dir, contents)) = unpack(&format!("{commit}/apis")) else { return };
    let mut cluster = cluster_of(dir.root(), 3, &contents);
    start_all(&mut cluster, &[]);
    let etcd = address(&cluster, 1, Port::Etcd);
    check_keys(&cluster, &contents["now"], false);
    check_etcd_keys(&etcd, &json!(0), &contents["now"]["keys"]);
    check_etcd_keys(&etcd, &contents["past_revision"], &contents["then"]["keys"]);
    assert_eq!(check_lease(&etcd, &contents["now"]), contents["lease"]);
    let mut session = check_znodes(&address(&cluster, 1, Port::Zookeeper), &contents, "now");
    check_next_sequence(&mut session, &contents);
}

fn check_backup_and_archive(commit: &str) {
    let Some((dir, contents)) = unpack(&format!("{commit}/apis")) else { return };
    let (backup, archive) = (dir.path("backup.hfb"), dir.path("archive"));
    let key = dir.write("key", contents["archive_test_key"].as_str().unwrap());
    run(&mut holdfast(&["backup", "verify", "--deep", &archive, "--key-file", &key]))
        .expect(0, &[]);
    let past = contents["past_revision"].to_string();
    for (source, state) in [
        (&[&*backup][..], "now"),
        (&[&archive, "--key-file", &key], "now"),
        (&[&archive, "--key-file", &key, "--revision", &past], "then"),
    ] {
        let node = restored(source);
        check_keys(&node, &contents[state], true);
        check_lease(&address(&node, 1, Port::Etcd), &contents[state]);
        let mut session = check_znodes(&address(&node, 1, Port::Zookeeper), &contents, state);
        if state == "now" {
            check_next_sequence(&mut session, &contents);
        }
    }
}

/// Checks the limits and the usage of each quota, and that the two exhausted ones reject new data.
fn check_quotas(cluster: &Cluster, state: &Value) {
    let quotas = wait::until_some("the quotas are counted", || {
        let listed = cluster.run(1, &words("quota list -o json")).expect(0, &[]).json();
        let quotas = listed["quotas"].as_array().unwrap().clone();
        quotas.iter().all(|quota| quota["counting"] == false).then_some(quotas)
    });
    let expected = state["quotas"].as_array().unwrap();
    assert_eq!(quotas.len(), expected.len());
    for (found, expected) in quotas.iter().zip(expected) {
        let mut fields = expected.as_object().unwrap().iter();
        assert!(fields.all(|(name, value)| found[name] == *value), "{found}, not {expected}");
    }
    cluster.run(1, &words("put /full/two 2")).expect(1, &["quota"]);
    let mut session = Session::open(&address(cluster, 1, Port::Zookeeper), 0);
    assert_eq!(session.try_create("/app/full/two"), Code::QuotaExceeded as i32);
}

/// Checks every node of a cluster against one of the two sections of `settings/contents.json`.
fn check_settings(cluster: &Cluster, contents: &Value) {
    let state = &contents["state"];
    for id in cluster.ids() {
        let etcd = address(cluster, id, Port::Etcd);
        check_etcd_keys(&etcd, &json!(0), &state["keys"]);
        check_etcd_keys(&etcd, &contents["past_revision"], &state["keys_then"]);
        check_lease(&etcd, state);
        check_znodes(&address(cluster, id, Port::Zookeeper), contents, "state");
    }
    let listed = cluster.run(1, &words("member list -o json")).expect(0, &[]).json();
    let priority = |member: &Value| (member["node"].to_string(), member["priority"].clone());
    let priorities = listed["members"].as_array().unwrap().iter().map(priority).collect();
    assert_eq!(Value::Object(priorities), state["priorities"]);
    check_quotas(cluster, state);
}

fn check_plain_settings(commit: &str) {
    let Some((dir, contents)) = unpack(&format!("{commit}/settings")) else { return };
    let mut cluster = cluster_of(&dir.root().join("plain"), 3, &contents["plain"]);
    start_all(&mut cluster, &[]);
    check_settings(&cluster, &contents["plain"]);
}

fn check_encrypted_settings(commit: &str) {
    let Some((dir, contents)) = unpack(&format!("{commit}/settings")) else { return };
    let mut node = cluster_of(&dir.root().join("encrypted"), 1, &contents["encrypted"]);
    let refused = run(&mut node.serve(1, &[]));
    assert!(refused.code != Some(0) && refused.stderr.contains("encrypted"), "{}", refused.stderr);
    let key = dir.write("key", contents["data_test_key"].as_str().unwrap());
    start_all(&mut node, &["--data-key-file", &key]);
    check_settings(&node, &contents["encrypted"]);
}

fn check_restored_settings(commit: &str) {
    let Some((dir, contents)) = unpack(&format!("{commit}/settings")) else { return };
    let (node, contents) = (restored(&[&dir.path("plain/backup.hfb")]), &contents["plain"]);
    // The key `/after` was written after the backup.
    let mut state = contents["state"].clone();
    let after = Base64::encode_string(b"/after");
    state["keys"].as_array_mut().unwrap().retain(|key| key["key"] != after);
    check_keys(&node, &state, true);
    check_lease(&address(&node, 1, Port::Etcd), &state);
    check_znodes(&address(&node, 1, Port::Zookeeper), contents, "state");
    check_quotas(&node, &state);
}

#[test]
fn data_directories_of_2b420b19_keep_etcd_keys_leases_and_znodes() {
    check_data_directories("2b420b19");
}

#[test]
fn data_directories_of_da75c5be_keep_etcd_keys_leases_and_znodes() {
    check_data_directories("da75c5be");
}

#[test]
fn data_directories_of_09089c1c_keep_etcd_keys_leases_and_znodes() {
    check_data_directories("09089c1c");
}

#[test]
fn data_directories_of_ae369e1f_keep_etcd_keys_leases_and_znodes() {
    check_data_directories("ae369e1f");
}

#[test]
fn backup_and_encrypted_archive_of_2b420b19_restore_etcd_keys_leases_and_znodes() {
    check_backup_and_archive("2b420b19");
}

#[test]
fn backup_and_encrypted_archive_of_da75c5be_restore_etcd_keys_leases_and_znodes() {
    check_backup_and_archive("da75c5be");
}

#[test]
fn backup_and_encrypted_archive_of_09089c1c_restore_etcd_keys_leases_and_znodes() {
    check_backup_and_archive("09089c1c");
}

#[test]
fn backup_and_encrypted_archive_of_ae369e1f_restore_etcd_keys_leases_and_znodes() {
    check_backup_and_archive("ae369e1f");
}

#[test]
fn data_directories_of_da75c5be_keep_quotas_and_priorities() {
    check_plain_settings("da75c5be");
}

#[test]
fn data_directories_of_09089c1c_keep_quotas_and_priorities() {
    check_plain_settings("09089c1c");
}

#[test]
fn data_directories_of_ae369e1f_keep_quotas_and_priorities() {
    check_plain_settings("ae369e1f");
}

#[test]
fn encrypted_directory_of_da75c5be_opens_only_with_its_key() {
    check_encrypted_settings("da75c5be");
}

#[test]
fn encrypted_directory_of_09089c1c_opens_only_with_its_key() {
    check_encrypted_settings("09089c1c");
}

#[test]
fn encrypted_directory_of_ae369e1f_opens_only_with_its_key() {
    check_encrypted_settings("ae369e1f");
}

#[test]
fn backup_of_da75c5be_restores_quotas() {
    check_restored_settings("da75c5be");
}

#[test]
fn backup_of_09089c1c_restores_quotas() {
    check_restored_settings("09089c1c");
}

#[test]
fn backup_of_ae369e1f_restores_quotas() {
    check_restored_settings("ae369e1f");
}
