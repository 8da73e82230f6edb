//! Histories of client requests and responses, stored as one JSON object per line.
//!
//! `holdfast-bench --history`, the simulator and the process tests write histories, and the
//! checkers of this crate verify them. A line has `client` (one request at a time), `seq`,
//! `op`, `key`, `args`, `call_ns`, `return_ns` (one monotonic clock for all clients; absent when
//! unknown), `outcome` (`ok`; `fail`: certainly not executed; `unknown`), `result`, `revision`,
//! `node` and `error`. Values are unique strings, so a value identifies the operation that wrote
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read, Write};

use protocol::LockMode;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

/// Maximum line length in bytes. The largest value is 8 MiB, and escaping expands a byte to at most
/// six.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// One operation of one client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Line", into = "Line")]
pub struct Record {
    /// The client id. A client has at most one request in flight.
    pub client: u64,
    /// The client's sequence number for this request.
    pub seq: u64,
    /// The key, or the name of the lock.
    pub key: String,
    /// The requested operation.
    pub op: Op,
    /// When the request was sent, in nanoseconds on the history's clock.
    pub call_ns: u64,
    /// The outcome of the request.
    pub outcome: Outcome,
    /// The revision in the response: the one that a write created or a read observed.
    pub revision: Option<u64>,
    /// The node that responded.
    pub node: Option<u64>,
    /// The error code and message, for diagnostics only.
    pub error: Option<String>,
}

/// A requested operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Set the key to `value`.
    Put {
        /// The new value.
        value: String,
    },
    /// Read the key.
    Get,
    /// Delete the key.
    Del,
    /// Set the key to `value` if it now holds `expect` (`None`: if it is absent).
    Cas {
        /// The value that the key must hold, or `None` if the key must be absent.
        expect: Option<String>,
        /// The new value.
        value: String,
    },
    /// Acquire the lock in the given mode.
    Lock(LockMode),
    /// Release the lock.
    Unlock {
        /// The fencing token of the grant, if the client knew it.
        token: Option<u64>,
    },
    /// Read and write several keys atomically. The record's `key` is unused.
    Txn {
        /// The keys to read.
        reads: Vec<String>,
        /// The keys to write, with their new values.
        writes: BTreeMap<String, String>,
    },
}

/// The outcome of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The operation succeeded.
    Ok {
        /// When the response arrived.
        return_ns: u64,
        /// The response.
        reply: Reply,
    },
    /// The operation certainly did not take effect.
    Fail {
        /// When the client learned of the failure.
        return_ns: Option<u64>,
    },
    /// The operation may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// The response to a successful operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The put set the key's value.
    Put,
    /// The key was read.
    Get {
        /// The value, or `None` if the key was absent.
        value: Option<String>,
    },
    /// The delete succeeded, so the key is now absent.
    Del {
        /// Number of keys deleted: 0 or 1.
        deleted: u64,
    },
    /// The key was covered by a range delete, which does not report whether the key existed.
    Cleared,
    /// The compare-and-swap was executed.
    Cas {
        /// Whether the comparison succeeded and the value was set.
        swapped: bool,
    },
    /// The lock was granted.
    Lock {
        /// The fencing token of the grant.
        token: u64,
    },
    /// The lock was released.
    Unlock {
        /// The fencing token of the released grant.
        token: u64,
    },
    /// The transaction was committed.
    Txn {
        /// The value of each key that was read.
        reads: BTreeMap<String, Option<String>>,
    },
}

/// An error while reading a history.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryError {
    /// The file could not be read.
    #[error("history line {line}: cannot be read: {source}")]
    Read {
        /// Line number, from 1.
        line: usize,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A line is not a record.
    #[error("history line {line}: {reason}")]
    BadLine {
        /// Line number, from 1.
        line: usize,
        /// Why the line is invalid.
        reason: String,
    },
}

impl Record {
    /// The record of a request that was just sent, whose outcome is still unknown.
    pub fn called(client: u64, seq: u64, key: String, op: Op, call_ns: u64) -> Record {
        let (outcome, revision, node, error) = (Outcome::Unknown, None, None, None);
        Record { client, seq, key, op, call_ns, outcome, revision, node, error }
    }

    /// When the response arrived, or `None` if there was no response.
    pub fn return_ns(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Ok { return_ns, .. } => Some(return_ns),
            Outcome::Fail { return_ns } => return_ns,
            Outcome::Unknown => None,
        }
    }

    /// The response, if the operation succeeded.
    pub fn reply(&self) -> Option<&Reply> {
        match &self.outcome {
            Outcome::Ok { reply, .. } => Some(reply),
            Outcome::Fail { .. } | Outcome::Unknown => None,
        }
    }

    /// Writes this record as one line.
    pub fn write_line(&self, out: &mut impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut *out, self).map_err(io::Error::from)?;
        out.write_all(b"\n")
    }
}

/// Reads a whole history, skipping empty lines.
///
/// # Errors
/// Fails with the line number if a line is not a valid record or repeats a client's sequence
/// number.
pub fn read(mut input: impl BufRead) -> Result<Vec<Record>, HistoryError> {
    let mut records = Vec::new();
    let mut seen = BTreeSet::new();
    let mut text = Vec::new();
    for line in 1.. {
        text.clear();
        let mut limited = input.by_ref().take(LINE_BYTES_MAX);
        let bytes = limited
            .read_until(b'\n', &mut text)
            .map_err(|source| HistoryError::Read { line, source })?;
        if bytes == 0 {
            break;
        }
        if text.iter().all(u8::is_ascii_whitespace) {
            continue;
        }
        let bad = |reason: String| HistoryError::BadLine { line, reason };
        let record: Record =
            serde_json::from_slice(&text).map_err(|error| bad(error.to_string()))?;
        if !seen.insert((record.client, record.seq)) {
            return Err(bad(format!("client {} already used seq {}", record.client, record.seq)));
        }
        records.push(record);
    }
    Ok(records)
}

/// The names of operations in a history file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Name {
    Put,
    Get,
    Del,
    Cas,
    Lock,
    Unlock,
    Txn,
}

/// The names of outcomes in a history file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OutcomeName {
    Ok,
    Fail,
    Unknown,
}

/// The serialized form of a record.
#[derive(Serialize, Deserialize)]
struct Line {
    client: u64,
    seq: u64,
    op: Name,
    key: String,
    #[serde(default, skip_serializing_if = "Json::is_null")]
    args: Json,
    call_ns: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    return_ns: Option<u64>,
    outcome: OutcomeName,
    #[serde(default, skip_serializing_if = "Json::is_null")]
    result: Json,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// The `args` field of a `put` line in a history file.
#[derive(Deserialize)]
struct PutArgs {
    value: String,
}

/// The `args` field of a `cas` line in a history file. `expect` must be present even if null, so
/// that a misspelled field is not read as "key absent".
#[derive(Deserialize)]
struct CasArgs {
    #[serde(deserialize_with = "Option::deserialize")]
    expect: Option<String>,
    value: String,
}

/// The `args` field of a history line for a non-exclusive `lock`: either shared, or a semaphore
/// with `limit` holders.
#[derive(Deserialize)]
#[serde(default)]
struct LockArgs {
    shared: bool,
    limit: u32,
}

impl Default for LockArgs {
    fn default() -> LockArgs {
        LockArgs { shared: false, limit: 1 }
    }
}

/// The `args` field of an `unlock` line in a history file.
#[derive(Deserialize, Default)]
struct UnlockArgs {
    token: Option<u64>,
}

/// The `args` field of a `txn` line in a history file.
#[derive(Deserialize)]
struct TxnArgs {
    reads: Vec<String>,
    writes: BTreeMap<String, String>,
}

/// The `result` field of a `get` line in a history file.
#[derive(Deserialize)]
struct GetResult {
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<String>,
}

/// The `result` field of a `del` line in a history file.
#[derive(Deserialize)]
struct DelResult {
    deleted: u64,
}

/// The `result` field of a `cas` line in a history file.
#[derive(Deserialize)]
struct CasResult {
    swapped: bool,
}

/// The `result` field of a `lock` or `unlock` line in a history file.
#[derive(Deserialize)]
struct TokenResult {
    token: u64,
}

/// The `result` field of a `txn` line in a history file.
#[derive(Deserialize)]
struct TxnResult {
    reads: BTreeMap<String, Option<String>>,
}

impl TryFrom<Line> for Record {
    type Error = String;

    fn try_from(line: Line) -> Result<Record, String> {
        if line.return_ns.is_some_and(|at| at < line.call_ns) {
            return Err("return_ns is before call_ns".to_owned());
        }
        let op = op_from(line.op, line.args)?;
        let outcome = match (line.outcome, line.return_ns) {
            (OutcomeName::Ok, None) => return Err("outcome ok needs a return_ns".to_owned()),
            (OutcomeName::Ok, Some(return_ns)) => {
                Outcome::Ok { return_ns, reply: reply_from(line.op, line.result)? }
            }
            (OutcomeName::Fail, return_ns) => Outcome::Fail { return_ns },
            (OutcomeName::Unknown, _) => Outcome::Unknown,
        };
        Ok(Record {
            client: line.client,
            seq: line.seq,
            key: line.key,
            op,
            call_ns: line.call_ns,
            outcome,
            revision: line.revision,
            node: line.node,
            error: line.error,
        })
    }
}

impl From<Record> for Line {
    fn from(record: Record) -> Line {
        let (op, args) = op_into(record.op);
        let return_ns = match record.outcome {
            Outcome::Ok { return_ns, .. } => Some(return_ns),
            Outcome::Fail { return_ns } => return_ns,
            Outcome::Unknown => None,
        };
        let (outcome, result) = match record.outcome {
            Outcome::Ok { reply, .. } => (OutcomeName::Ok, reply_into(reply)),
            Outcome::Fail { .. } => (OutcomeName::Fail, Json::Null),
            Outcome::Unknown => (OutcomeName::Unknown, Json::Null),
        };
        Line {
            client: record.client,
            seq: record.seq,
            op,
            key: record.key,
            args,
            call_ns: record.call_ns,
            return_ns,
            outcome,
            result,
            revision: record.revision,
            node: record.node,
            error: record.error,
        }
    }
}

/// Parses an operation from its name and `args`.
fn op_from(name: Name, args: Json) -> Result<Op, String> {
    Ok(match name {
        Name::Put => {
            let PutArgs { value } = fields("args", args)?;
            Op::Put { value }
        }
        Name::Get => Op::Get,
        Name::Del => Op::Del,
        Name::Cas => {
            let CasArgs { expect, value } = fields("args", args)?;
            Op::Cas { expect, value }
        }
        Name::Lock if args.is_null() => Op::Lock(LockMode::Exclusive),
        Name::Lock => {
            let LockArgs { shared, limit } = fields("args", args)?;
            let mode = if shared { LockMode::Shared } else { LockMode::limited(limit) };
            if !mode.is_valid() {
                return Err(format!(
                    "args: a lock with a limit of {limit} holders cannot be acquired"
                ));
            }
            Op::Lock(mode)
        }
        Name::Unlock if args.is_null() => Op::Unlock { token: None },
        Name::Unlock => {
            let UnlockArgs { token } = fields("args", args)?;
            Op::Unlock { token }
        }
        Name::Txn => {
            let TxnArgs { reads, writes } = fields("args", args)?;
            Op::Txn { reads, writes }
        }
    })
}

/// Parses a reply from the operation's name and `result`.
fn reply_from(name: Name, result: Json) -> Result<Reply, String> {
    Ok(match name {
        Name::Put => Reply::Put,
        Name::Get => Reply::Get { value: fields::<GetResult>("result", result)?.value },
        Name::Del if result.is_null() => Reply::Cleared,
        Name::Del => Reply::Del { deleted: fields::<DelResult>("result", result)?.deleted },
        Name::Cas => Reply::Cas { swapped: fields::<CasResult>("result", result)?.swapped },
        Name::Lock => Reply::Lock { token: fields::<TokenResult>("result", result)?.token },
        Name::Unlock => Reply::Unlock { token: fields::<TokenResult>("result", result)?.token },
        Name::Txn => Reply::Txn { reads: fields::<TxnResult>("result", result)?.reads },
    })
}

/// Serializes an operation as the `op` and `args` fields of a history line.
fn op_into(op: Op) -> (Name, Json) {
    match op {
        Op::Put { value } => (Name::Put, json!({ "value": value })),
        Op::Get => (Name::Get, Json::Null),
        Op::Del => (Name::Del, Json::Null),
        Op::Cas { expect, value } => (Name::Cas, json!({ "expect": expect, "value": value })),
        Op::Lock(LockMode::Exclusive) => (Name::Lock, Json::Null),
        Op::Lock(LockMode::Shared) => (Name::Lock, json!({ "shared": true })),
        Op::Lock(LockMode::Limited(holders)) => (Name::Lock, json!({ "limit": holders })),
        Op::Unlock { token: None } => (Name::Unlock, Json::Null),
        Op::Unlock { token } => (Name::Unlock, json!({ "token": token })),
        Op::Txn { reads, writes } => (Name::Txn, json!({ "reads": reads, "writes": writes })),
    }
}

/// Serializes a reply as the `result` field.
fn reply_into(reply: Reply) -> Json {
    match reply {
        Reply::Put | Reply::Cleared => Json::Null,
        Reply::Get { value } => json!({ "value": value }),
        Reply::Del { deleted } => json!({ "deleted": deleted }),
        Reply::Cas { swapped } => json!({ "swapped": swapped }),
        Reply::Lock { token } | Reply::Unlock { token } => json!({ "token": token }),
        Reply::Txn { reads } => json!({ "reads": reads }),
    }
}

/// Deserializes the `args` or `result` object of a line. `name` prefixes the error.
fn fields<T: for<'de> Deserialize<'de>>(name: &str, object: Json) -> Result<T, String> {
    serde_json::from_value(object).map_err(|error| format!("{name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ok(op: Op, reply: Reply) -> Record {
        Record {
            client: 3,
            seq: 9,
            key: "k".to_owned(),
            op,
            call_ns: 10,
            outcome: Outcome::Ok { return_ns: 20, reply },
            revision: Some(7),
            node: Some(1),
            error: None,
        }
    }

    fn line_of(record: &Record) -> String {
        let mut out = Vec::new();
        record.write_line(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    fn reason(text: &str) -> String {
        read(text.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn a_line_has_the_documented_fields() {
        let record =
            ok(Op::Cas { expect: None, value: "b".to_owned() }, Reply::Cas { swapped: true });
        assert_eq!(
            line_of(&record),
            "{\"client\":3,\"seq\":9,\"op\":\"cas\",\"key\":\"k\",\"args\":{\"expect\":null,\"value\":\"b\"},\
             \"call_ns\":10,\"return_ns\":20,\"outcome\":\"ok\",\"result\":{\"swapped\":true},\
             \"revision\":7,\"node\":1}\n"
        );
    }

    #[test]
    fn an_unknown_outcome_has_no_return_and_no_result() {
        let mut record = ok(Op::Put { value: "b".to_owned() }, Reply::Put);
        record.outcome = Outcome::Unknown;
        record.revision = None;
        record.node = None;
        assert_eq!(
            line_of(&record),
            "{\"client\":3,\"seq\":9,\"op\":\"put\",\"key\":\"k\",\"args\":{\"value\":\"b\"},\
             \"call_ns\":10,\"outcome\":\"unknown\"}\n"
        );
    }

    #[test]
    fn every_operation_reads_back_as_written() {
        let a = || "a".to_owned();
        let mut records = vec![
            ok(Op::Put { value: a() }, Reply::Put),
            ok(Op::Get, Reply::Get { value: Some(a()) }),
            ok(Op::Get, Reply::Get { value: None }),
            ok(Op::Del, Reply::Del { deleted: 1 }),
            ok(Op::Cas { expect: Some(a()), value: a() }, Reply::Cas { swapped: false }),
            ok(Op::Lock(LockMode::Exclusive), Reply::Lock { token: 5 }),
            ok(Op::Lock(LockMode::Shared), Reply::Lock { token: 5 }),
            ok(Op::Lock(LockMode::Limited(3)), Reply::Lock { token: 5 }),
            ok(Op::Unlock { token: Some(5) }, Reply::Unlock { token: 5 }),
            ok(Op::Unlock { token: None }, Reply::Unlock { token: 5 }),
            ok(
                Op::Txn { reads: vec![a()], writes: BTreeMap::from([(a(), a())]) },
                Reply::Txn { reads: BTreeMap::from([(a(), None)]) },
            ),
        ];
        records[1].outcome = Outcome::Fail { return_ns: Some(30) };
        let mut text = Vec::new();
        for (seq, record) in records.iter_mut().enumerate() {
            record.seq = seq as u64;
            record.write_line(&mut text).unwrap();
        }
        assert_eq!(read(text.as_slice()).unwrap(), records);
    }

    #[test]
    fn bad_line_is_reported_with_its_number() {
        let good = line_of(&ok(Op::Get, Reply::Get { value: None }));
        assert_eq!(reason(&format!("{good}\n{{}}\n")).split(": ").next(), Some("history line 3"));
        assert!(reason(&format!("{good}{good}")).ends_with("line 2: client 3 already used seq 9"));
        assert!(reason(good.trim_end_matches("}\n")).starts_with("history line 1: EOF"));
    }

    #[test]
    fn read_result_without_a_value_field_is_rejected() {
        let line = line_of(&ok(Op::Get, Reply::Get { value: None }));
        let text = line.replace("{\"value\":null}", "{}");
        assert!(reason(&text).contains("result: missing field `value`"), "{}", reason(&text));
    }

    #[test]
    fn lock_mode_defaults_to_exclusive() {
        let line = line_of(&ok(Op::Lock(LockMode::Shared), Reply::Lock { token: 5 }));
        let with = |args| line.replace("{\"shared\":true}", args);
        let read = read(with("{}").as_bytes()).unwrap();
        assert_eq!(read[0].op, Op::Lock(LockMode::Exclusive));
        assert!(reason(&with("{\"limit\":0}")).contains("0 holders"));
    }

    #[test]
    fn return_before_call_and_ok_without_return_are_rejected() {
        let line = line_of(&ok(Op::Get, Reply::Get { value: None }));
        assert!(reason(&line.replace(":20,", ":9,")).contains("before call_ns"));
        assert!(reason(&line.replace("\"return_ns\":20,", "")).contains("needs a return_ns"));
    }
}
