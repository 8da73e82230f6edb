//! Golden files of the commands, keys and records of the znode tree.

use std::fmt::Write as _;

use bytes::Bytes;
use state::fuzzing::harness::*;
use state::{Command, EntryError, EntryReader, Origin, Outcome, TREE_LEVEL, TreeOutcome};
use znode::{AclEntry, Mode, Permissions, Record, Scheme, Ticket, Write, Writer, encode_acl, keys};

use crate::golden::{check, hex};
use crate::shorthands::node_at;
use crate::tree::{open_session, tree_command, write_as};

const NOW_MS: u64 = 1_700_000_000_000;

fn create(path: &str, data: Option<&[u8]>, mode: Mode, is_sequential: bool) -> Write {
    let (path, data) = (bytes(path), data.map(Bytes::copy_from_slice));
    Write::Create { path, data, acl: Bytes::new(), mode, is_sequential }
}

/// Returns a history with every command, operation, mode, form of data and ACL scheme.
pub(crate) fn tree_commands() -> Vec<(Origin, Command)> {
    let schemes = [
        (Scheme::World, "anyone"),
        (Scheme::Ip, "10.0.0.0/8"),
        (Scheme::Digest, "ann:hash"),
        (Scheme::X509, "CN=ann"),
        (Scheme::Sasl, "ann"),
    ];
    let grant =
        |(scheme, id): (_, &str)| AclEntry { permissions: Permissions(7), scheme, id: id.into() };
    let acl = encode_acl(&schemes.map(grant)).unwrap();
    let counters = Record { czxid: 1, mzxid: 2, pzxid: 3, ctime: 4, mtime: 5, ..Record::default() };
    let record = Record { version: 6, aversion: 7, creates: 8, ..counters };
    let import = |path| Write::Put {
        path: bytes(path),
        data: Some(vec![1; 65].into()),
        acl: acl.clone(),
        record,
    };
    let imports = [
        import("/imported"),
        import("/removed"),
        Write::Remove { path: bytes("/removed") },
        Write::SetMode { path: bytes("/imported"), mode: Mode::Container { grace_ms: 60_000 } },
    ];
    let writes = [
        create("/a", None, Mode::Persistent, false),
        create("/a/b", Some(b"short"), Mode::Ttl { ttl_ms: 5_000 }, false),
        create("/a/n-", Some(&[2; 65]), Mode::Ephemeral, true),
        create("/c", Some(b""), Mode::Container { grace_ms: 60_000 }, false),
        create("/c/gone", None, Mode::Persistent, false),
        Write::Delete { path: bytes("/c/gone"), version: 0 },
        Write::SetData { path: bytes("/c"), data: Some(vec![3; 70].into()), version: -1 },
        Write::SetAcl { path: bytes("/c"), acl: acl.clone(), version: 0 },
        Write::Check { path: bytes("/c"), version: 1 },
    ];
    let ticket = |sequence| Ticket { session: 1, generation: 2, sequence };
    let anonymous = Writer { ticket: ticket(2), identities: &[], is_anonymous: true };
    let commands = [
        tree_command(znode::Command::Import(&imports)),
        open_session(0x0102_0304),
        tree_command(znode::Command::Resume {
            session: 1,
            password: 0x0102_0304,
            timeout_ms: 4_000,
        }),
        write_as("ann", ticket(1), &writes),
        tree_command(znode::Command::Write(anonymous, &[Write::Fail])),
        tree_command(znode::Command::Import(&[Write::Require {
            key: bytes("k"),
            value: bytes("v"),
        }])),
    ];
    commands.into_iter().map(|command| (Origin::NONE, command)).collect()
}

#[test]
fn tree_keeps_its_bytes_in_an_entry_and_in_a_snapshot() {
    check("entry_tree.bin", &entry(NOW_MS, &tree_commands()));
    let mut node = node_at(TREE_LEVEL);
    let applied = node.apply_at(NOW_MS, &tree_commands());
    assert_eq!(applied[3].outcome, Outcome::Tree(TreeOutcome::Done { revision: 4 }));
    check("snapshot_tree.bin", &snapshot(&node));
    assert_eq!(restore(&snapshot(&node)).state.hash(), node.state.hash());
}

#[test]
fn the_document_shows_one_create_with_its_keys_and_its_record() {
    let (ticket, mut node) =
        (Ticket { session: 1, generation: 1, sequence: 1 }, node_at(TREE_LEVEL));
    let parent = write_as("ann", ticket, &[create("/a", None, Mode::Persistent, false)]);
    let writes = [create("/a/b", Some(b"hi"), Mode::Ttl { ttl_ms: 5_000 }, false)];
    let child = write_as("ann", Ticket { sequence: 2, ..ticket }, &writes);
    node.apply_at(NOW_MS, &[open_session(1), parent, child.clone()].map(|it| (Origin::NONE, it)));
    let Command::Tree { command } = child else { unreachable!() };
    let mut dump = format!("command\n{}", hex(&command));
    for key in [keys::data(b"/a/b"), keys::node(b"/a/b")] {
        let (suffix, value) = (key[33..].escape_ascii(), node.value_of(&key).unwrap());
        write!(dump, "\nkey ff × 33, {suffix}\n{}", hex(&value)).unwrap();
    }
    let document = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/internals/znode-format.md");
    let document = std::fs::read_to_string(document).unwrap();
    assert!(document.contains(&dump), "the worked example should read\n{dump}");
}

#[test]
fn command_with_one_changed_or_missing_byte_is_rejected_or_applied_consistently() {
    let (mut node, mut rejected) = (node_at(TREE_LEVEL), 0);
    for (origin, command) in tree_commands() {
        let Command::Tree { command: encoded } = &command else { unreachable!() };
        for position in 0..encoded.len() {
            let mut changed = encoded.to_vec();
            changed[position] ^= [0x01, 0x02, 0x80][position % 3];
            for command in [changed.into(), encoded.slice(..position)] {
                let commands = [(origin, Command::Tree { command })];
                if let Err(error) = EntryReader::open(&entry(NOW_MS, &commands)) {
                    assert!(matches!(error, EntryError::Form { kind: 64, .. }), "{error}");
                    rejected += 1;
                } else {
                    let mut node = node.clone();
                    node.apply_at(NOW_MS, &commands);
                    assert_eq!(restore(&snapshot(&node)).state.hash(), node.state.hash());
                }
            }
        }
        node.apply_at(NOW_MS, &[(origin, command)]);
    }
    assert!(rejected > 1_000, "{rejected}");
}
