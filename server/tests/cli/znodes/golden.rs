//! Opens the etcd keys and znodes that release 2b420b19 has written to data directories, a backup
//! and an encrypted archive, and checks them against `tests/golden/2b420b19/apis/contents.json`.

use std::fs;
use std::process::Command;

use base64ct::{Base64, Encoding};
use kit::cluster::Port;
use kit::{Capability, require};
use serde_json::{Value, json};

use super::start;
use crate::support::{Cluster, Dir, Run, holdfast, layout, run, run_with_input};
use crate::znodes::session::{SEQUENTIAL, Seen, Session};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/2b420b19/apis");

/// Unpacks the golden files, and returns them with their expected contents. Returns `None` if the
/// test must be skipped.
fn unpack() -> Option<(Dir, Value)> {
    ["tar", "xz"].map(Capability::Program).into_iter().all(require).then_some(())?;
    let (dir, mut tar) = (Dir::new(), Command::new("tar"));
    run(tar.args(["-xJf", &format!("{GOLDEN}/data.tar.xz"), "-C"]).arg(dir.root())).expect(0, &[]);
    let contents = fs::read(format!("{GOLDEN}/contents.json")).unwrap();
    Some((dir, serde_json::from_slice(&contents).unwrap()))
}

fn digest(value: &[u8]) -> String {
    run_with_input(&mut Command::new("sha256sum"), value).expect(0, &[]).text()[..16].to_owned()
}

/// Compares the keys. A restore keeps the revisions only of keys that have a lease.
fn check_keys(client: impl Fn(&[&str]) -> Run, expected: &Value, is_restored: bool) {
    let expected = expected["keys"].as_array().unwrap();
    let count = client(&["count", "--timeout", "60s"]).expect(0, &[]);
    assert_eq!(count.text().trim(), expected.len().to_string());
    for key in expected {
        let name = Base64::decode_vec(key["key"].as_str().unwrap()).unwrap();
        let name = String::from_utf8(name).unwrap();
        assert_eq!(digest(&client(&["get", &name, "--raw"]).stdout), key["value"], "{name}");
        let found = client(&["get", &name, "-o", "json"]).json();
        assert_eq!(found["session"].is_u64(), key["lease"].is_string(), "{name}");
        if !is_restored || key["lease"].is_string() {
            for field in ["create_revision", "mod_revision", "version"] {
                assert_eq!(found[field].to_string(), key[field].as_str().unwrap(), "{name}");
            }
        }
    }
}

fn check_znodes(address: &str, contents: &Value, state: &str) -> Session {
    let mut session = Session::open(address, 0);
    session.add_digest(contents["digest_login"].as_str().unwrap());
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

#[test]
fn data_directories_of_2b420b19_keep_etcd_keys_leases_and_znodes() {
    let Some((dir, contents)) = unpack() else { return };
    let flags = contents["flags"].as_array().unwrap().iter().map(|flag| flag.as_str().unwrap());
    let mut cluster = Cluster::new(layout(3).listen(Port::Zookeeper).flags(flags));
    for id in 1..=3 {
        let from = dir.path(&id.to_string());
        run(Command::new("cp").args(["-aT", &from]).arg(cluster.data(id))).expect(0, &[]);
        cluster.start_node(id);
    }
    let address = cluster.address(1, Port::Zookeeper).to_string();
    check_keys(|arguments| cluster.run(1, arguments), &contents["now"], false);
    check_next_sequence(&mut check_znodes(&address, &contents, "now"), &contents);
}

#[test]
fn backup_and_encrypted_archive_of_2b420b19_restore_etcd_keys_leases_and_znodes() {
    let Some((dir, contents)) = unpack() else { return };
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
        let (node, address) = start(&[]);
        // The files were written on a machine whose clock may have been later than this one's.
        run(node.client(&["backup", "restore", "--skip-clock-check"]).args(source)).expect(0, &[]);
        check_keys(|arguments| node.run(arguments), &contents[state], true);
        let mut session = check_znodes(&address, &contents, state);
        if state == "now" {
            check_next_sequence(&mut session, &contents);
        }
    }
}
