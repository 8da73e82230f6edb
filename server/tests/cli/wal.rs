//! Tests of `holdfast wal` on the data directories of stopped nodes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use engine::disk::open::{AnyDisk, Backend, open_disk};
use engine::{
    Append, CheckpointOrigin, Engine, Entry, Event, HardState, Identity, OnDamage, Opened, Options,
    Position, ValueBatch,
};

use crate::support::{Node, Run, holdfast, run};

fn wal(arguments: &[&str], dir: &Path) -> Run {
    run(holdfast(&["wal"]).args(arguments).arg(dir))
}

/// Returns a stopped node with three keys.
fn stopped() -> Node {
    let mut node = Node::start();
    for key in ["one", "two", "three"] {
        node.put(key, "some value");
    }
    node.stop();
    node
}

fn slot(node: &Node) -> PathBuf {
    node.directory().join("seg/00000000.seg")
}

fn flip_byte(path: &Path, at: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

/// The file offsets of all frames (one per durable write) in a node's log, according to `wal dump`.
fn frames(node: &Node) -> Vec<u64> {
    let lines = wal(&["dump", "-o", "json"], &node.directory()).json_lines();
    let frames = lines.iter().filter(|line| line["what"] == "frame" || line["what"] == "note");
    frames.map(|frame| frame["offset"].as_u64().unwrap()).collect()
}

#[test]
fn stopped_node_verifies_and_is_not_modified() {
    let node = stopped();
    let before = fs::read(slot(&node)).unwrap();
    let found = wal(&["verify", "-o", "json"], &node.directory()).expect(0, &[]).json();
    assert_eq!((&found["state"], &found["node"]), (&"sound".into(), &1.into()));
    assert!(found["last_index"].as_u64() >= Some(4), "{found}");
    let text = wal(&["verify"], &node.directory()).expect(0, &[]);
    assert!(text.text().ends_with("\nsound\n"), "{text:?}");
    assert!(fs::read(slot(&node)).unwrap() == before);
}

#[test]
fn directory_of_a_running_node_is_rejected() {
    let node = Node::start();
    for action in ["verify", "dump"] {
        wal(&[action], &node.directory()).expect(66, &["in use", "pid "]);
    }
}

#[test]
fn corruption_in_a_durable_frame_is_reported_with_its_offset() {
    let node = stopped();
    let second = frames(&node)[1];
    flip_byte(&slot(&node), second + 140);
    let found = wal(&["verify", "-o", "json"], &node.directory()).expect(2, &[]).json();
    assert_eq!(found["state"], "damaged");
    assert_eq!(found["rotten"][0]["offset"], second);
    let text = wal(&["verify"], &node.directory()).expect(2, &[]);
    assert!(text.text().contains(&format!("seg/00000000.seg at byte {second}")), "{text:?}");
    wal(&["dump"], &node.directory()).expect(2, &[]);
}

/// Opens a stopped node's log directly, in the mode that hands corrupt entries to the caller.
fn open_log(node: &Node, seed: u64) -> Opened<AnyDisk> {
    let (disk, _) = open_disk(&node.directory(), Backend::Syscall).unwrap();
    let slot_bytes = fs::metadata(slot(node)).unwrap().len();
    let on_damage = OnDamage::HandUp;
    let options = Options { slot_bytes, on_damage, seed: [seed, 1], ..Options::default() };
    let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
    engine::open(disk, &node.directory(), options, identity).unwrap()
}

/// Drives the engine until `wanted` accepts an event.
fn wait_for<T>(engine: &mut Engine<AnyDisk>, mut wanted: impl FnMut(Event) -> Option<T>) -> T {
    let mut events = Vec::new();
    loop {
        engine.turn(0, &mut events).unwrap();
        if let Some(found) = events.drain(..).find_map(&mut wanted) {
            return found;
        }
        engine.wait(None);
    }
}

#[test]
fn repaired_corruption_is_reported_and_passes_verification() {
    let node = stopped();
    let Opened { mut engine, recovered } = open_log(&node, 1);
    let (first, last) = (recovered.log_start.index + 1, recovered.last.index);
    engine.read_entries(1, first, last, 1 << 20);
    let entries = wait_for(&mut engine, |event| {
        if let Event::Entries { result, .. } = event { result.ok() } else { None }
    });
    engine.close();

    // Corrupt a value, which the log stores verbatim.
    let file = fs::read(slot(&node)).unwrap();
    let at = file.windows(10).position(|window| window == b"some value").unwrap();
    flip_byte(&slot(&node), at as u64);
    wal(&["verify"], &node.directory()).expect(2, &[]);
    let dumped = wal(&["dump"], &node.directory()).expect(2, &[]);
    assert!(dumped.text().contains("hole: frames "), "{dumped:?}");

    let Opened { mut engine, recovered } = open_log(&node, 2);
    let [faulty] = &recovered.faulty[..] else { panic!("{:?}", recovered.faulty) };
    let is_faulty = |entry: &Entry| (faulty.first..=faulty.last).contains(&entry.index);
    let repairs = entries.into_iter().filter(is_faulty).collect();
    engine.append(Append { write: 1, repairs, ..Append::default() });
    wait_for(&mut engine, |event| matches!(event, Event::Repaired { faulty: 0 }).then_some(()));
    engine.close();

    let found = wal(&["verify", "-o", "json"], &node.directory()).expect(0, &[]).json();
    assert_eq!(found["state"], "sound");
    let hole = &found["holes"][0];
    assert_eq!(hole["indices"], serde_json::json!([faulty.first, faulty.last]));
    let text = wal(&["verify"], &node.directory()).expect(0, &[]);
    assert!(
        text.text().contains("repaired: later frames contain copies of its entries"),
        "{text:?}"
    );
    let dumped = wal(&["dump"], &node.directory()).expect(0, &[]);
    assert!(dumped.text().contains(&format!("repair {}", faulty.after)), "{dumped:?}");
}

/// Writes two batches of values to a value segment (a log file that holds only values), then writes
/// a checkpoint that references the segment. Returns the segment's file number.
fn write_values(engine: &mut Engine<AnyDisk>, at: Position) -> u32 {
    let mut placed = || {
        let mut batch = ValueBatch::default();
        batch.push(b"key", &[7; 300], 0);
        let appended = engine.append_values(batch);
        wait_for(engine, |event| {
            if let Event::ValuesPlaced { id, location } = event {
                (id == appended).then_some(location.slot())
            } else {
                None
            }
        })
    };
    let slot = placed();
    assert_eq!(placed(), slot);
    let origin = CheckpointOrigin::Local;
    let slots = engine.value_slots(vec![slot]);
    engine.checkpoint_begin(at, origin, 4, slots).unwrap();
    engine.checkpoint_push(origin, b"body");
    engine.checkpoint_finish(origin);
    wait_for(engine, |event| matches!(event, Event::CheckpointDurable { .. }).then_some(()));
    slot
}

#[test]
fn value_segments_are_labeled_and_listed_after_log_segments() {
    let node = stopped();
    let Opened { mut engine, recovered } = open_log(&node, 1);
    let values = write_values(&mut engine, recovered.last);
    let hard_state = HardState { term: recovered.hard_state.term + 1, vote: 1 };
    engine.append(Append { write: 1, hard_state: Some(hard_state), ..Append::default() });
    wait_for(&mut engine, |event| matches!(event, Event::Durable { write: 1 }).then_some(()));
    engine.close();

    let lines = wal(&["dump", "-o", "json"], &node.directory()).expect(0, &[]).json_lines();
    let segments = lines.iter().filter(|line| line["what"] == "segment");
    let named: Vec<_> =
        segments.map(|line| (line["kind"].clone(), line["number"].clone())).collect();
    assert_eq!(named, [("log".into(), 1.into()), ("val".into(), 1.into())]);
    let text = wal(&["dump"], &node.directory()).expect(0, &[]);
    let places = ["LOG segment 1,", "VAL segment 1,"].map(|name| text.text().find(name));
    assert!(places.is_sorted() && places[0].is_some(), "{text:?}");
    let found = wal(&["verify", "-o", "json"], &node.directory()).expect(0, &[]).json();
    assert_eq!(found["held"], serde_json::json!([{ "slot": values, "kind": "val", "number": 1 }]));
    let text = wal(&["verify"], &node.directory()).expect(0, &[]);
    assert!(
        text.text().contains("0 LOG and 1 VAL segments retained only for checkpoints"),
        "{text:?}"
    );

    // Corrupt the first write in the log file that holds only values. The second write records the
    // first as durable, so this is corruption and not a torn tail.
    flip_byte(&node.directory().join(format!("seg/{values:08x}.seg")), 4_096 + 200);
    let found = wal(&["verify", "-o", "json"], &node.directory()).expect(2, &[]).json();
    assert_eq!(
        (&found["rotten"][0]["kind"], &found["rotten"][0]["offset"]),
        (&"val".into(), &4_096.into())
    );
    let text = wal(&["verify"], &node.directory()).expect(2, &[]);
    assert!(text.text().contains("VAL segment 1: frame 1 in seg/"), "{text:?}");
}

#[test]
fn corrupt_last_frame_is_a_torn_tail() {
    let node = stopped();
    // No time passes, so no NOTE confirms this frame.
    let Opened { mut engine, recovered } = open_log(&node, 1);
    let (Position { index, term }, payload) = (recovered.last, vec![7; 3_000].into());
    let entries = vec![Entry { index: index + 1, term, kind: 1, payload }];
    engine.append(Append { write: 1, entries, ..Append::default() });
    wait_for(&mut engine, |event| matches!(event, Event::Durable { .. }).then_some(()));
    engine.close();
    let last = *frames(&node).last().unwrap();
    flip_byte(&slot(&node), last + 1_000);
    let found = wal(&["verify", "-o", "json"], &node.directory()).expect(1, &[]).json();
    assert_eq!((&found["state"], &found["torn"]["offset"]), (&"torn tail".into(), &last.into()));
    let text = wal(&["verify"], &node.directory()).expect(1, &[]);
    assert!(text.text().ends_with("\ntorn tail\n"), "{text:?}");
}

#[test]
fn dump_shows_the_commands_in_entries() {
    let node = stopped();
    let plain = wal(&["dump"], &node.directory()).expect(0, &[]);
    assert!(plain.text().contains("LOG segment 1,") && !plain.text().contains("put one"));
    let commands = wal(&["dump", "--commands"], &node.directory()).expect(0, &[]);
    assert!(commands.text().contains("put one, 10-byte value"), "{commands:?}");
    let json = wal(&["dump", "--commands", "-o", "json"], &node.directory()).expect(0, &[]);
    assert!(json.text().contains(r#""key":"three""#), "{json:?}");
}

#[test]
fn invalid_directory_exits_with_66_and_bad_usage_with_64() {
    let empty = tempfile::tempdir().unwrap();
    wal(&["verify"], empty.path()).expect(66, &["no META"]);
    wal(&["dump"], &empty.path().join("absent")).expect(66, &["absent"]);
    assert!(fs::read_dir(empty.path()).unwrap().next().is_none());
    run(&mut holdfast(&["wal", "verify"])).expect(64, &["DIR"]);
    run(&mut holdfast(&["wal", "verify", "--what"])).expect(64, &["--what"]);
    run(&mut holdfast(&["wal", "verify", "--help"])).expect(0, &[]);
}
