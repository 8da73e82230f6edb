//! Tests of `--data-key-file`: what an encrypted directory reveals, wrong keys, the offline
//! commands, and the conversion and key rotation of a running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use base64ct::{Base64, Encoding};
use client::{Client, ClientOptions};
use engine::format::{SEGMENT_KIND_VALUES, SEGMENT_MAGIC, slot_path};
use kit::cluster::Port;
use kit::wait;
use node::encryption::{keyring_for, peek_meta};
use serde_json::json;
use znode::client::flags::PERSISTENT;

use crate::support::{
    Cluster, Dir, Node, assert_contains, assert_line, block_on, holdfast, http, layout, run, words,
};
use crate::znodes::session::Session;

const PLAINTEXT_METRIC: &str = r#"holdfast_data_encrypted{key_id=""} 0"#;

/// A key file that `backup keygen` has created.
struct KeyFile {
    path: String,
    id: String,
    /// The key in hexadecimal.
    secret: String,
    _dir: Dir,
}

impl KeyFile {
    fn new() -> KeyFile {
        let dir = Dir::new();
        dir.run(&["backup", "keygen", "data.key"]).expect(0, &[]);
        let text = dir.read("data.key");
        let line = text.lines().find(|line| !line.starts_with('#')).unwrap();
        let (secret, id) = line.split_once(" # key ID ").unwrap();
        let (id, secret) = (id.to_owned(), secret.to_owned());
        KeyFile { path: dir.path("data.key"), id, secret, _dir: dir }
    }

    fn flags(&self) -> [&str; 2] {
        ["--data-key-file", &self.path]
    }

    fn metric(&self) -> String {
        format!("holdfast_data_encrypted{{key_id=\"{}\"}} 1", self.id)
    }
}

/// The content of every file below `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

/// Returns those of `words` that occur in a file below `dir`.
fn words_in<'a>(dir: &Path, words: &[&'a str]) -> BTreeSet<&'a str> {
    // The standard library searches text, which is fast even in an unoptimized test.
    let mut text = String::new();
    for content in files(dir).values() {
        let written = content.chunks(4096).filter(|block| *block != [0; 4096]);
        written.for_each(|block| text.push_str(&String::from_utf8_lossy(block)));
    }
    words.iter().copied().filter(|word| text.contains(word)).collect()
}

/// Whether a running node has a value segment. Without a snapshot, only garbage collection writes
/// one.
fn has_value_segment(dir: &Path, key: &KeyFile) -> bool {
    let keyring = keyring_for(dir, Some(key.path.as_ref())).unwrap().unwrap();
    let mut cipher = keyring.unlock(&peek_meta(dir).unwrap().data_key.unwrap()).unwrap().cipher;
    let mut slots =
        (0..).map_while(|slot| Some((slot, File::open(dir.join(slot_path(slot))).ok()?)));
    slots.any(|(slot, mut file)| {
        let mut header = [0; 48];
        file.read_exact(&mut header).unwrap();
        cipher.decrypt(u128::from(slot) << 64, &mut header);
        header.starts_with(&SEGMENT_MAGIC) && header[36] == SEGMENT_KIND_VALUES
    })
}

fn connect(cluster: &Cluster) -> impl FnOnce() -> Client + use<> {
    let endpoints: Vec<String> = cluster.ids().into_iter().map(|id| cluster.endpoint(id)).collect();
    let mut options = ClientOptions::default();
    options.timeout = wait::TIMEOUT;
    move || Client::connect(&endpoints, options).unwrap()
}

/// Nodes 1 and 3 are encrypted. Node 2 has the same data in plaintext, which shows that the search
/// works.
#[test]
fn no_key_value_or_user_name_occurs_in_an_encrypted_directory() {
    let key = KeyFile::new();
    let small = "--slot-bytes 1MiB --value-bytes-max 128KiB --checkpoint-interval-bytes 1MiB \
                 --history-bytes-max 128KiB";
    let layout = layout(3).listen(Port::Etcd).listen(Port::Zookeeper).flags(words(small));
    let mut cluster = Cluster::new(layout);
    cluster.start_with(1, &key.flags());
    cluster.start_node(2);
    cluster.start_with(3, &key.flags());
    (1..=3).for_each(|id| cluster.wait_until_serving(id));
    cluster.wait_for_metric(1, &key.metric());
    cluster.wait_for_metric(2, PLAINTEXT_METRIC);
    assert!(cluster.stop(3).success());

    // Checkpoints hold small values, and only refer to large ones.
    let value = |word: &str| word.repeat(20);
    let put = |key, value: &str| cluster.run(1, &["put", key, value, "--timeout", "60s"]);
    put("native-key", &value("native-value")).expect(0, &[]);
    put("small", "small-value").expect(0, &[]);
    let encode = |text: &str| Base64::encode_string(text.as_bytes());
    let body = json!({ "key": encode("etcd-key"), "value": encode(&value("etcd-value")) });
    let etcd = cluster.address(1, Port::Etcd).to_string();
    assert_eq!(http::post(&etcd, "/v3/kv/put", &body.to_string()).0, 200);
    let mut session = Session::open(&cluster.address(1, Port::Zookeeper).to_string(), 0);
    session.create("/znode-path", Some(value("znode-data").as_bytes()), PERSISTENT);

    block_on(async {
        let client = connect(&cluster)();
        for round in 0..1_000 {
            if round >= 60 && has_value_segment(&cluster.data(1), &key) {
                return;
            }
            client.put("filler", "filler-value".repeat(8_000)).await.unwrap();
        }
        panic!("the garbage collector has moved no value");
    });
    cluster.start_with(3, &key.flags());
    cluster.wait_for_log(3, "snapshot installed");
    let read = cluster.run(3, &["get", "etcd-key", "--raw", "--timeout", "60s"]).expect(0, &[]);
    assert_eq!(read.text(), value("etcd-value"));
    let add = "user add user-name --role admin --new-password-file password --timeout 60s";
    cluster.run(1, &words(add)).expect(0, &[]);
    let get = words("get small --user user-name --password-file password --timeout 60s");
    for id in 1..=3 {
        wait::until("the node knows the user", || cluster.run(id, &get).code == Some(0));
    }
    (1..=3).for_each(|id| assert!(cluster.stop(id).success()));

    let known = "native-key native-value small-value etcd-key etcd-value znode-path znode-data \
                 filler-value user-name";
    let known = words(known);
    assert_eq!(words_in(&cluster.data(2), &known), known.iter().copied().collect());
    for id in [1, 3] {
        let data = cluster.data(id);
        assert!(files(&data).keys().any(|path| path.extension() == Some("ckpt".as_ref())));
        assert_eq!(words_in(&data, &[&known[..], &[&key.secret]].concat()), BTreeSet::new());
        assert!(!cluster.log(id).contains(&key.secret));
    }
}

#[test]
fn bad_key_stops_every_command_and_changes_no_file() {
    let (key, other, dir) = (KeyFile::new(), KeyFile::new(), Dir::new());
    let mut cluster = Cluster::new(layout(1));
    cluster.start_with(1, &key.flags());
    cluster.wait_until_serving(1);
    cluster.run(1, &["put", "key", "value"]).expect(0, &[]);
    cluster.kill(1);
    let (data, before) = (cluster.data(1), files(&cluster.data(1)));

    let wrong =
        format!("encrypted with key {}, but the key file has only key {}", key.id, other.id);
    let cases = [
        (None, "but no key file was given"),
        (Some(other.path.clone()), &wrong),
        (Some(dir.path("absent")), "No such file"),
        (Some(dir.path("")), "Is a directory"),
        (Some(dir.write("empty", "# no key\n")), "contains no key"),
        (Some(dir.write("short", &key.secret[1..])), "line 1 is not a key"),
        (Some(dir.write("binary", [0xC3; 32])), "not UTF-8 text"),
        (Some(key.secret.clone()), "a key was given in place of the path"),
    ];
    for (file, cause) in &cases {
        let flags: Vec<&str> = file.iter().flat_map(|file| ["--data-key-file", file]).collect();
        let ended = run(&mut cluster.serve(1, &flags)).expect(2, &[cause, "hint: "]);
        assert!(!ended.stderr.contains(&key.secret[1..]), "{ended:?}");
    }
    for (file, cause) in &cases[..3] {
        for (line, code) in [
            ("wal verify", 66),
            ("wal dump", 66),
            ("member rebuild --yes --force", 2),
            ("member force-vote", 2),
            ("member force-new-cluster --yes", 2),
            ("config check --data", 2),
        ] {
            let mut command = holdfast(&words(line));
            command.arg(&data).args(file.iter().flat_map(|file| ["--data-key-file", file]));
            run(&mut command).expect(code, &[cause]);
        }
    }
    assert!(files(&data) == before);

    cluster.start_with(1, &key.flags());
    assert_eq!(cluster.run(1, &words("get key --timeout 60s")).expect(0, &[]).text(), "value\n");
}

#[test]
fn key_for_a_plaintext_directory_is_rejected_and_a_bad_key_creates_no_directory() {
    let (key, mut node) = (KeyFile::new(), Node::start());
    node.kill();
    let before = files(&node.directory());
    run(&mut node.cluster.serve(1, &key.flags())).expect(2, &["is not encrypted", "in place"]);
    assert!(files(&node.directory()) == before);

    node.cluster.wipe(1);
    let absent = node.files().path("absent");
    run(&mut node.cluster.serve(1, &["--data-key-file", &absent])).expect(2, &["backup keygen"]);
    assert!(!node.directory().exists());
}

#[test]
fn offline_commands_work_with_the_key_and_never_show_it() {
    let key = KeyFile::new();
    let mut node = Node::start_with(&key.flags());
    node.put("city", "Bonn");
    node.stop();
    let data = node.directory();
    let offline = |line: &str| {
        let ended = run(node.client(&words(line)).arg(&data).args(key.flags()));
        let output = String::from_utf8_lossy(&ended.stdout).into_owned() + &ended.stderr;
        assert!(!output.contains(&key.secret), "{output}");
        (ended.code, output)
    };
    let encrypted = format!("encrypted with key {}", key.id);
    assert_line(&offline("doctor --timeout 100ms --data").1, &["ok ", "encryption", &encrypted]);
    for (line, parts) in [
        ("wal verify", &[&encrypted, "sound"][..]),
        ("wal verify -o json", &["\"key_id\"", &key.id]),
        ("wal dump --commands", &["city"]),
        ("config print --data", &[&key.path]),
        ("debug bundle - --timeout 100ms --data", &[&encrypted, "\"state\": \"sound\""]),
        ("member force-vote", &["can already vote"]),
        ("member force-new-cluster --yes", &["with 1 key"]),
    ] {
        let (code, output) = offline(line);
        assert_eq!(code, Some(0), "{line}: {output}");
        assert_contains(&output, parts);
    }
    node.start_again();
    assert_eq!(node.text(&["get", "city"]), "Bonn\n");
    node.stop();

    // The old log and the new one are both encrypted.
    let rebuild = ["member", "rebuild", "--yes", "--force"];
    run(holdfast(&rebuild).arg(&data).args(key.flags())).expect(0, &[]);
    for dir in [data.join("before-rebuild-1"), data.clone()] {
        let verified = run(holdfast(&["wal", "verify"]).arg(dir).args(key.flags()));
        assert_contains(verified.expect(0, &[]).text(), &[&encrypted]);
    }
    assert_eq!(words_in(&data, &["city", "Bonn"]), BTreeSet::new());
}

#[test]
fn config_print_does_not_show_a_key_that_was_given_as_the_path() {
    let key = KeyFile::new();
    let ended = run(&mut holdfast(&["config", "print", "--data-key-file", &key.secret]));
    assert_contains(&ended.stderr, &["a key was given in place of the path"]);
    assert!(ended.stdout.is_empty() && !ended.stderr.contains(&key.secret));
}

/// Regression test: for a node whose key was only in its unit's environment, `doctor` printed both
/// `ok encryption` and `bad encryption`, and no hint named the cause.
#[test]
fn checks_without_the_key_give_one_verdict_and_a_hint() {
    let key = KeyFile::new();
    let mut node = Node::start_with(&key.flags());
    node.stop();
    let check = |line: &str| run(holdfast(&words(line)).arg("--data").arg(node.directory()));
    check("config check").expect(2, &["no key file was given", "LoadCredential="]);
    let doctor = check("doctor --timeout 100ms").expect(1, &[]);
    let is_verdict = |line: &&str| line.split_whitespace().nth(1) == Some("encryption");
    let verdicts: Vec<&str> = doctor.text().lines().filter(is_verdict).collect();
    assert!(matches!(verdicts[..], [only] if only.starts_with("bad")), "{verdicts:?}");
    assert_contains(doctor.text(), &["LoadCredential="]);
}

#[test]
fn doctor_warns_if_it_cannot_check_the_key() {
    let (key, data) = (KeyFile::new(), Dir::new());
    std::fs::write(data.path("META"), "corrupt").unwrap();
    let doctor = ["doctor", "--timeout", "100ms", "--data", &data.path("")];
    let ended = run(holdfast(&doctor).args(key.flags()));
    assert_contains(&String::from_utf8_lossy(&ended.stdout), &["the key was not checked"]);
}

/// A client that writes keys and reads them back, and panics if a request fails.
struct Load {
    written: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(cluster: &Cluster) -> Load {
        let (written, connect) = (Arc::new(AtomicU64::new(0)), connect(cluster));
        let count = Arc::clone(&written);
        let work = async move {
            let client = connect();
            while Arc::strong_count(&count) > 1 {
                let number = count.load(Ordering::Relaxed);
                let value = |number| format!("value {number} ").repeat(20);
                client.put(format!("key-{number}"), value(number)).await.unwrap();
                let found = client.get(format!("key-{}", number / 2)).await.unwrap();
                assert_eq!(found.item.unwrap().value, value(number / 2));
                count.fetch_add(1, Ordering::Relaxed);
            }
        };
        Load { written, thread: thread::spawn(move || block_on(work)) }
    }

    fn wait_for_progress(&self) {
        let goal = self.written.load(Ordering::Relaxed) + 10;
        wait::until("the load makes progress", || {
            assert!(!self.thread.is_finished(), "a request has failed");
            self.written.load(Ordering::Relaxed) >= goal
        });
    }

    fn finish(self) {
        drop(self.written);
        self.thread.join().unwrap();
    }
}

#[test]
fn cluster_is_converted_and_its_key_is_rotated_without_a_failed_request() {
    let (old, new) = (KeyFile::new(), KeyFile::new());
    let mut cluster = Cluster::start(layout(3));
    let load = Load::start(&cluster);
    for id in 1..=3 {
        load.wait_for_progress();
        assert!(cluster.stop(id).success());
        cluster.wipe(id);
        cluster.start_with(id, &[&old.flags()[..], &["--join"]].concat());
        let replace = ["member", "replace", &id.to_string(), "--timeout", "60s"];
        wait::until("the member is replaced", || cluster.run(id % 3 + 1, &replace).code == Some(0));
        cluster.wait_until_ready(id);
        cluster.wait_for_metric(id, &old.metric());
    }
    let both = cluster.files.write("both.key", format!("{}\n{}\n", new.secret, old.secret));
    for file in [&both, &new.path] {
        for id in 1..=3 {
            load.wait_for_progress();
            assert!(cluster.stop(id).success());
            cluster.start_with(id, &["--data-key-file", file]);
            cluster.wait_until_ready(id);
            cluster.wait_for_metric(id, &new.metric());
        }
    }
    load.wait_for_progress();
    load.finish();
    cluster.kill(1);
    run(&mut cluster.serve(1, &old.flags())).expect(2, &[&new.id]);
}

/// Regression test: a replacement that lacked `--data-key-file` stored all data in plaintext.
#[test]
fn node_without_a_key_joins_an_encrypted_cluster_only_by_choice() {
    let key = KeyFile::new();
    let mut cluster = Cluster::new(layout(3));
    (1..=3).for_each(|id| cluster.start_with(id, &key.flags()));
    (1..=3).for_each(|id| cluster.wait_until_serving(id));
    cluster.rejoin(3);
    assert!(!cluster.wait_for_exit(3).success());
    cluster.wait_for_log(3, "would store that data in plaintext");
    cluster.start_with(3, &["--join", "--join-unencrypted"]);
    cluster.change_members(&["member", "replace", "3"]);
    cluster.wait_for_metric(3, PLAINTEXT_METRIC);
}

/// Regression test: with a misspelled variable, a new node only warned, and stored plaintext.
#[test]
fn misspelled_key_variable_stops_a_new_node() {
    let (key, cluster) = (KeyFile::new(), Cluster::new(layout(1)));
    let mut check = holdfast(&["config", "check", "--data"]);
    for command in [check.arg(cluster.data(1)), &mut cluster.serve(1, &[])] {
        run(command.env("HOLDFAST_DATA_KEYFILE", &key.path))
            .expect(2, &["did you mean HOLDFAST_DATA_KEY_FILE?"]);
    }
    assert!(!cluster.data(1).join("META").exists());
}

#[test]
fn node_without_its_key_is_not_replaced_automatically() {
    let key = KeyFile::new();
    let mut cluster = Cluster::new(layout(3).flags(["--replace-wiped-after", "1s"]));
    (1..=3).for_each(|id| cluster.start_with(id, &key.flags()));
    (1..=3).for_each(|id| cluster.wait_until_serving(id));
    cluster.kill(3);
    let before = files(&cluster.data(3));
    for flags in [&[][..], &["--join"]] {
        run(&mut cluster.serve(3, flags)).expect(2, &["no key file was given"]);
    }
    assert!(files(&cluster.data(3)) == before);
    cluster.start_with(3, &key.flags());
    cluster.wait_until_ready(3);
    let replacements = || -> f64 {
        let of_node = |id| cluster.metric(id, "holdfast_member_replacements_total");
        (1..=3).filter_map(of_node).sum()
    };
    assert!(replacements() < 1.0);
}
