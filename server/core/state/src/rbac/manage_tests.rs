//! The `manage` verb: which operations on logs need it, and from which feature level.

use bytes::{Bytes, BytesMut};
use protocol::{
    BatchBuilder, CursorKind, ImportChange, ImportStep, LogAction, LogRetention, LogWrite,
    Operation,
};

use super::*;
use crate::fuzzing::harness::Node;
use crate::{
    Command, EntryBuilder, LOG_LEVEL, Origin, Outcome, RELEASE_0_2_LEVEL, encode_command,
    encode_import_changes, encode_log_write, encode_operations, set_principal,
};

fn grant_key(verbs: &[Verb]) -> Bytes {
    let verbs = Verbs::of(verbs.iter().copied());
    let grant = Grant { verbs, over: ResourceKind::Keys, start: b"log", end: Some(b"log\0") };
    Record::Grant { role: "r", grant }.to_key().into()
}

/// Applies `action` at `level`, for a user who has `verbs` on the log `log`.
fn denial(level: u16, verbs: &[Verb], log: &'static str, action: &LogAction) -> Option<Denial> {
    let mut node = Node::new();
    node.raise(level);
    let [member, user] = [Record::Member { user: "u", role: "r" }, Record::User("u")];
    for key in [grant_key(verbs), member.to_key().into(), user.to_key().into()] {
        node.outcome(Origin::NONE, Command::Put { key, value: Bytes::new() });
    }
    let operations = encode_log_write(&LogWrite::new(log, [action.clone()]));
    let (mut command, mut entry, mut out) = (BytesMut::new(), EntryBuilder::new(), Vec::new());
    encode_command(Origin::NONE, &Command::Transaction { operations }, &mut command);
    let user = node.state.access_control().user_id("u").unwrap();
    set_principal(user, Credential::CERTIFICATE, &mut command);
    entry.begin(1_000);
    entry.push(&command);
    entry.assign_positions(node.state.grants());
    node.apply_payload(node.state.applied_index() + 1, &entry.finish(), &mut out).unwrap();
    if let Outcome::Forbidden(denial) = out[0].outcome { Some(denial) } else { None }
}

fn batch() -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.push(b"message");
    builder.finish().unwrap()
}

fn discards() -> [LogAction; 3] {
    let retention = LogRetention { age_ms: 1, bytes: 0 };
    [LogAction::Trim { before: 1 }, LogAction::Retain(retention), LogAction::Delete]
}

fn restores() -> [LogAction; 4] {
    let (kind, name) = (CursorKind::Consumer, "c".into());
    [
        LogAction::BeginRestore { replace: true },
        LogAction::RestoreBatch { id: 1, position: 1, time_ms: 1, batch: batch() },
        LogAction::RestoreCursor { id: 1, kind, name, progress: 1 },
        LogAction::FinishRestore { id: 1, deleted: 0, floor: 0 },
    ]
}

/// Regression: `write`, which every producer has, also allowed it to destroy its log.
#[test]
fn writer_appends_but_cannot_discard_messages() {
    let as_writer = |action| denial(RELEASE_0_2_LEVEL, &[Verb::Read, Verb::Write], "log", &action);
    for action in discards().into_iter().chain(restores()) {
        assert_eq!(as_writer(action.clone()), Some(Denial::Keys(Verb::Manage)), "{action:?}");
    }
    assert_eq!(as_writer(LogAction::Append { batch: batch(), last: None }), None);
    for kind in [CursorKind::Producer, CursorKind::Consumer] {
        assert_eq!(as_writer(LogAction::Open { kind, name: "c".into() }), None);
        assert_eq!(as_writer(LogAction::Forget { kind, name: "c".into(), epoch: 0 }), None);
    }
}

#[test]
fn manage_covers_only_its_logs_and_writes_no_messages() {
    let as_manager = |log, action| denial(RELEASE_0_2_LEVEL, &[Verb::Manage], log, &action);
    for action in discards() {
        assert_eq!(as_manager("log", action.clone()), None);
        assert_eq!(as_manager("log2", action), Some(Denial::Keys(Verb::Manage)));
    }
    let append = LogAction::Append { batch: batch(), last: None };
    for action in restores().into_iter().chain([append]) {
        assert_eq!(denial(RELEASE_0_2_LEVEL, &[Verb::Write, Verb::Manage], "log", &action), None);
        assert_eq!(as_manager("log", action), Some(Denial::Keys(Verb::Write)));
    }
}

#[test]
fn entries_of_earlier_levels_need_only_write() {
    for action in discards().into_iter().chain(restores()) {
        assert_eq!(denial(LOG_LEVEL, &[Verb::Write], "log", &action), None);
        let without_write = denial(LOG_LEVEL, &[Verb::Manage], "log", &action);
        assert_eq!(without_write, Some(Denial::Keys(Verb::Write)));
    }
}

#[test]
fn grant_of_manage_and_scram_verifier_are_proposed_only_at_their_level() {
    for (key, needs_level) in [
        (grant_key(&[Verb::Write]), false),
        (grant_key(&[Verb::Manage]), true),
        (Bytes::from(Record::Scram { part: 0, user: "u" }.to_key()), true),
    ] {
        let value = Bytes::new();
        let operations = encode_operations(&[Operation::put(key.clone(), "")]);
        let changes = encode_import_changes(&[ImportChange::Put {
            key: key.clone(),
            value: value.clone(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
        }]);
        let import = Command::Import { import: 1, sequence: 1, step: ImportStep::Begin, changes };
        for command in [Command::Put { key, value }, Command::Transaction { operations }, import] {
            assert_eq!(command.to_ref().level() == RELEASE_0_2_LEVEL, needs_level, "{command:?}");
        }
    }
}
