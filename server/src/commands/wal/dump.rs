//! `holdfast wal dump`: prints the checkpoints and log segments of a data directory. For each
//! segment, it prints the frames (one per durable write) and the records in each frame.

use std::ops::ControlFlow;

use ctl::outcome::{Exit, Failure};
use ctl::output::{Format, Output};
use engine::{
    Dumped, FrameView, HardState, HoleView, Position, RecordView, SegmentKind, SegmentView,
};
use replica::log_store::kind_of;
use serde_json::{Map, Value, json};
use state::{CommandRef, EntryReader, LeaseCommand};
use support::json::insert_bytes;

use super::{CommonArgs, InspectedDir, State, kind_name, operations, unreadable};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Also print the commands in each entry, with their keys but without values
    #[arg(long)]
    commands: bool,
}

/// Output is flushed once this many bytes are buffered.
const WRITE_BYTES: usize = 64 << 10;

pub(super) fn run(args: &Args) -> Result<Exit, Failure> {
    let CommonArgs { dir, key, output } = &args.common;
    let inspected = InspectedDir::open(dir, key)?;
    let mut lines = Lines {
        format: output.format,
        commands: args.commands,
        buffer: String::new(),
        output: Output::stdout(),
        result: Ok(true),
    };
    // Ignore the read progress. No progress bar is needed, because the output itself shows
    // progress.
    let disk = inspected.disk(|_| {})?;
    let keyring = inspected.keyring.as_deref();
    let dumped = engine::dump_with(disk, dir, keyring, &mut |dumped| lines.show(&dumped));
    lines.flush();
    if !lines.result? {
        return Ok(Exit::Done);
    }
    match dumped {
        Ok(()) => Ok(State::of(&inspected.verify()?).exit()),
        Err(error) if State::of_error(&error) == State::Unreadable => Err(unreadable(&error)),
        Err(error) => Err(Failure::new(State::of_error(&error).exit(), error.to_string())),
    }
}

/// Formats and buffers the dump, one line per item.
struct Lines {
    format: Format,
    commands: bool,
    buffer: String,
    output: Output,
    /// The result of the last write; `Ok(false)` means that the reader closed stdout.
    result: Result<bool, Failure>,
}

impl Lines {
    fn show(&mut self, dumped: &Dumped<'_>) -> ControlFlow<()> {
        match self.format {
            Format::Plain => self.buffer.push_str(&line(dumped)),
            Format::Json => self.buffer.push_str(&object(dumped).to_string()),
        }
        self.buffer.push('\n');
        if let (true, Dumped::Record(record)) = (self.commands, dumped) {
            self.show_commands(record);
        }
        if self.buffer.len() >= WRITE_BYTES {
            self.flush();
        }
        match self.result {
            Ok(true) => ControlFlow::Continue(()),
            Ok(false) | Err(_) => ControlFlow::Break(()),
        }
    }

    fn show_commands(&mut self, record: &RecordView<'_>) {
        let is_ours =
            record.kind == "entry" && kind_of(record.entry_kind) == Some(raft::Kind::Normal);
        let Some(Ok(entry)) = is_ours.then(|| EntryReader::open(record.payload)) else { return };
        for decoded in entry.commands() {
            let at = record.offset + decoded.key_offset as u64;
            let summary = Summary::of(&decoded.command);
            let operations = decoded.operations();
            let mut lines = Vec::new();
            match self.format {
                Format::Plain => {
                    lines.push(summary.line(at));
                    operations::lines(operations, record.offset, 1, &mut lines);
                }
                Format::Json => {
                    let mut object = summary.object(at);
                    if let CommandRef::Transaction { .. } = decoded.command {
                        let operations = operations::objects(operations, record.offset);
                        object.insert("operations".to_owned(), operations);
                    }
                    lines.push(Value::from(object).to_string());
                }
            }
            for line in lines {
                self.buffer.push_str(&line);
                self.buffer.push('\n');
            }
        }
    }

    fn flush(&mut self) {
        if self.result == Ok(true) {
            self.result = self.output.write(self.buffer.as_bytes());
        }
        self.buffer.clear();
    }
}

/// A summary of a logged command: its name, its key, and the size of its value.
struct Summary<'a> {
    name: &'static str,
    key: &'a [u8],
    value_bytes: Option<usize>,
}

impl<'a> Summary<'a> {
    fn of(command: &CommandRef<'a>) -> Summary<'a> {
        let (name, key, value) = match *command {
            CommandRef::Put { key, value } => ("put", key, Some(value)),
            CommandRef::Delete { key } => ("delete", key, None),
            CommandRef::DeleteRange { start, .. } => ("delete range from", start, None),
            CommandRef::CompareAndSet { key, value, .. } => ("compare and set", key, value),
            CommandRef::Transaction { .. } => ("transaction", &[][..], None),
            CommandRef::Compact { .. } | CommandRef::CompactPart { .. } => {
                ("compact", &[][..], None)
            }
            CommandRef::HideHistory { .. } => ("hide history", &[][..], None),
            CommandRef::Expire => ("expire", &[][..], None),
            CommandRef::ExpireBatch { .. } => ("expire batch", &[][..], None),
            CommandRef::JumpAhead { .. } => ("jump ahead", &[][..], None),
            CommandRef::Import { .. } => ("import", &[][..], None),
            CommandRef::KeepPlace { reader, .. } => ("keep place of", reader, None),
            CommandRef::SessionOpen { label, .. } => ("open session", label, None),
            CommandRef::SessionClose { .. } => ("close session", &[][..], None),
            CommandRef::SessionExpire { .. } => ("expire session", &[][..], None),
            CommandRef::Lease(LeaseCommand::Grant { .. }) => ("grant lease", &[][..], None),
            CommandRef::Lease(LeaseCommand::Revoke { .. }) => ("revoke lease", &[][..], None),
            CommandRef::Lease(LeaseCommand::Renew { .. }) => ("renew lease", &[][..], None),
            CommandRef::Lease(LeaseCommand::Expire { .. }) => ("expire lease", &[][..], None),
            CommandRef::Tree { .. } => return Summary::of_tree(command),
            CommandRef::LockAcquire { name, .. } => ("acquire lock", name, None),
            CommandRef::LockRelease { name, .. } => ("release lock", name, None),
            CommandRef::SetMetadata { .. } => ("set metadata", &[][..], None),
            CommandRef::LockRevoke { name, .. } => ("revoke lock", name, None),
            CommandRef::LockCancel { name, .. } => ("cancel lock", name, None),
        };
        Summary { name, key, value_bytes: value.map(<[u8]>::len) }
    }

    /// Summarizes a command of the znode tree by its first operation.
    fn of_tree(command: &CommandRef<'a>) -> Summary<'a> {
        use znode::{Command, Write};
        let tree = command.to_tree();
        let first = tree.and_then(|tree| tree.operations().next());
        let (name, key, value) = match (tree, first.map(|operation| operation.write)) {
            (Some(Command::Open { label, .. }), _) => ("open session", label, None),
            (Some(Command::Resume { .. }), _) => ("resume session", &[][..], None),
            (Some(Command::Import(_)), _) => ("import znodes", &[][..], None),
            (_, Some(Write::Create { path, data, .. })) => ("create znode", path, data),
            (_, Some(Write::Delete { path, .. })) => ("delete znode", path, None),
            (_, Some(Write::SetData { path, data, .. })) => ("set znode", path, data),
            (_, Some(Write::SetAcl { path, .. })) => ("set ACL of znode", path, None),
            (_, Some(Write::Check { path, .. })) => ("check znode", path, None),
            _ => ("write znodes", &[][..], None),
        };
        Summary { name, key, value_bytes: value.map(<[u8]>::len) }
    }

    fn line(&self, at: u64) -> String {
        let Summary { name, key, value_bytes } = self;
        let value = value_bytes.map_or_else(String::new, |bytes| format!(", {bytes}-byte value"));
        format!("      {at:>10}  {name} {}{value}", key.escape_ascii())
    }

    fn object(&self, at: u64) -> Map<String, Value> {
        let mut object = Map::new();
        object.insert("command".to_owned(), self.name.into());
        object.insert("offset".to_owned(), at.into());
        insert_bytes(&mut object, "key", self.key);
        object.insert("value_bytes".to_owned(), self.value_bytes.into());
        object
    }
}

fn line(dumped: &Dumped<'_>) -> String {
    match dumped {
        Dumped::Meta(meta) => {
            format!(
                "META: node {}, log ID {:032x}, log file size {} bytes",
                meta.node, meta.log_id, meta.slot_bytes
            )
        }
        Dumped::Checkpoint(path, Ok(info)) => {
            format!(
                "{path}: entry {}, {} bytes, durable up to frame {}, retains the log after entry {}",
                info.at, info.body_bytes, info.durable_seq, info.keeps_after
            )
        }
        Dumped::Checkpoint(path, Err(check)) => format!("{path}: fails its {check} check"),
        Dumped::NoSegment(slot, None) => format!("seg/{slot:08x}.seg: never used"),
        Dumped::NoSegment(slot, Some(check)) => {
            format!("seg/{slot:08x}.seg: invalid segment, the header fails the {check} check")
        }
        Dumped::Segment(segment) => segment_line(segment),
        Dumped::Frame(frame) => frame_line(frame),
        Dumped::Record(record) => {
            let RecordView { kind, entry_kind, at, offset, payload } = record;
            format!("    {offset:>10}  {kind} {at}, kind {entry_kind}, {} bytes", payload.len())
        }
        Dumped::Hole(hole) => hole_line(hole),
        Dumped::End { offset, check: Some(check), .. } => {
            format!("  {offset:>10}  end: the remaining data fails the {check} check")
        }
        Dumped::End { offset, check: None, .. } => format!("  {offset:>10}  end of file"),
    }
}

fn segment_line(segment: &SegmentView) -> String {
    let SegmentView { slot, kind, number, salt, epoch, first_seq, log_start, last, hard_state } =
        segment;
    let HardState { term, vote } = hard_state;
    let kind_name = kind_name(*kind).to_ascii_uppercase();
    let log = match kind {
        SegmentKind::Log => {
            format!(
                "; log starts after entry {log_start}, last entry {last}, term {term}, vote {vote}"
            )
        }
        SegmentKind::Values => String::new(),
    };
    format!(
        "seg/{slot:08x}.seg: {kind_name} segment {number}, epoch {epoch}, salt {salt:016x}, first frame {first_seq}{log}"
    )
}

fn frame_line(frame: &FrameView) -> String {
    let FrameView { offset, bytes, seq, durable_seq, is_note, hard_state, last, records, .. } =
        frame;
    let kind = if *is_note { "note" } else { "frame" };
    let HardState { term, vote } = hard_state;
    let records = support::text::counted(*records, "record");
    format!(
        "  {offset:>10}  {kind} {seq}, {bytes} bytes, {records}, last entry {last}, term {term}, vote {vote}, durable up to frame {durable_seq}"
    )
}

fn hole_line(hole: &HoleView) -> String {
    let HoleView { offset, end, first_seq, last_seq, check, indices, .. } = hole;
    let held = match indices {
        (0, 0) => "no entries".to_owned(),
        (first, last) => format!("entries {first} to {last}"),
    };
    format!(
        "  {offset:>10}  hole: frames {first_seq} to {last_seq}, {} bytes, lost {held}; fails the {check} check",
        end - offset
    )
}

fn position(at: &Position) -> Value {
    json!({ "index": at.index, "term": at.term })
}

fn object(dumped: &Dumped<'_>) -> Value {
    match dumped {
        Dumped::Meta(meta) => json!({
            "what": "meta", "node": meta.node, "log": format!("{:032x}", meta.log_id), "slot_bytes": meta.slot_bytes,
        }),
        Dumped::Checkpoint(path, Ok(info)) => json!({
            "what": "checkpoint", "path": path, "at": position(&info.at), "bytes": info.body_bytes,
            "durable_seq": info.durable_seq, "installed": info.installed, "keeps_after": position(&info.keeps_after),
        }),
        Dumped::Checkpoint(path, Err(check)) => {
            json!({ "what": "checkpoint", "path": path, "check": check.to_string() })
        }
        Dumped::NoSegment(slot, check) => {
            json!({ "what": "slot", "slot": slot, "check": check.map(|check| check.to_string()) })
        }
        Dumped::Segment(segment) => json!({
            "what": "segment", "slot": segment.slot, "kind": kind_name(segment.kind), "number": segment.number,
            "epoch": segment.epoch, "salt": format!("{:016x}", segment.salt), "first_seq": segment.first_seq,
            "log_start": position(&segment.log_start), "last": position(&segment.last),
            "term": segment.hard_state.term, "vote": segment.hard_state.vote,
        }),
        Dumped::Frame(frame) => json!({
            "what": if frame.is_note { "note" } else { "frame" }, "offset": frame.offset, "bytes": frame.bytes,
            "seq": frame.seq, "durable_seq": frame.durable_seq, "first_index": frame.first_index,
            "last": position(&frame.last), "term": frame.hard_state.term, "vote": frame.hard_state.vote,
            "records": frame.records,
        }),
        Dumped::Record(record) => json!({
            "what": record.kind, "kind": record.entry_kind, "at": position(&record.at), "offset": record.offset,
            "bytes": record.payload.len(),
        }),
        Dumped::Hole(hole) => json!({
            "what": "hole", "slot": hole.slot, "offset": hole.offset, "bytes": hole.end - hole.offset,
            "first_seq": hole.first_seq, "last_seq": hole.last_seq, "indices": [hole.indices.0, hole.indices.1],
            "check": hole.check.to_string(),
        }),
        Dumped::End { slot, offset, check } => json!({
            "what": "end", "slot": slot, "offset": offset, "check": check.map(|check| check.to_string()),
        }),
    }
}
