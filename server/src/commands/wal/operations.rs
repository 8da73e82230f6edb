//! Formats the operations of a logged transaction for `holdfast wal dump`.

use protocol::{Condition, Lifetime, Subject};
use serde_json::{Map, Value};
use state::{ConditionRef, LocatedOperation, Operation, Operations};
use support::json::insert_bytes;

/// A summary of one operation of a logged transaction. Values are shown only by their length.
struct Summary<'a> {
    name: &'static str,
    key: &'a [u8],
    value_bytes: Option<usize>,
    /// Extra information, such as a condition, a TTL or a range end.
    detail: Option<String>,
}

impl<'a> Summary<'a> {
    fn of(operation: &Operation<'a>) -> Summary<'a> {
        let (name, key, value, detail) = match *operation {
            Operation::If { .. } => ("if", &[][..], None, None),
            Operation::Condition(condition) => {
                ("condition", key_of(&condition), None, Some(describe_condition(&condition)))
            }
            Operation::Require { condition, .. } => {
                ("require", key_of(&condition), None, Some(describe_condition(&condition)))
            }
            Operation::Put { key, value, life, .. } => {
                ("put", key, Some(value), describe_lifetime(life))
            }
            Operation::Delete { start, end } | Operation::DeleteUnlimited { start, end } => {
                ("delete", start, None, describe_range_end(start, end))
            }
            Operation::Add { key, amount, .. } => ("add", key, None, Some(amount.to_string())),
            Operation::PutSequential { prefix, value, life, .. } => {
                ("put sequential", prefix, Some(value), describe_lifetime(life))
            }
            Operation::Append { key, value, life, .. } => {
                ("put numbered", key, Some(value), describe_lifetime(life))
            }
            Operation::Log(operation) => {
                let batch = Some(operation.value).filter(|value| !value.is_empty());
                let [first, second, third] = operation.arguments;
                let arguments = format!("arguments {first} {second} {third}");
                (operation.opcode.name(), operation.name(), batch, Some(arguments))
            }
            Operation::Advance { key, token, .. } => {
                ("advance", key, None, Some(format!("to token {token}")))
            }
            Operation::LeaseCondition { start, end, relation, lease } => {
                let detail = format!("{}lease {} {lease:x}", within(start, end), relation.sign());
                ("condition", start, None, Some(detail))
            }
            Operation::PutWithLease { key, value, lease, .. } => {
                let name = if value.is_some() { "put" } else { "put same value" };
                (name, key, value, describe_lease(lease))
            }
            Operation::CheckRead { start, end, revision, .. } => {
                ("read", start, None, Some(format!("{}revision {revision}", within(start, end))))
            }
        };
        Summary { name, key, value_bytes: value.map(<[u8]>::len), detail }
    }
}

fn key_of<'a>(condition: &ConditionRef<'a>) -> &'a [u8] {
    let (Subject::Key(key) | Subject::Range(key, _) | Subject::Lock(key)) = condition.subject();
    key
}

/// Describes the end of a range as a prefix for further details. Empty for a single key.
fn within(start: &[u8], end: Option<&[u8]>) -> String {
    describe_range_end(start, end).map_or_else(String::new, |description| description + ", ")
}

/// Describes the lease that a put names, or returns `None` if the put detaches the key.
fn describe_lease(lease: Option<i64>) -> Option<String> {
    match lease {
        None => Some("keeps its lease".to_owned()),
        Some(0) => None,
        Some(lease) => Some(format!("with lease {lease:x}")),
    }
}

fn describe_condition(condition: &ConditionRef<'_>) -> String {
    match *condition {
        Condition::Value { relation, value, .. } => {
            format!("value {} {} bytes", relation.sign(), value.len())
        }
        Condition::Values { start, end, relation, value } => {
            format!("{}value {} {} bytes", within(start, end), relation.sign(), value.len())
        }
        Condition::Number { start, end, property, relation, number } => {
            format!("{}{} {} {number}", within(start, end), property.name(), relation.sign())
        }
        Condition::Holds { token, .. } => format!("held under token {token}"),
        Condition::Counter { relation, number, .. } => {
            format!("counter {} {number}", relation.sign())
        }
    }
}

/// Describes a key's lifetime, or returns `None` if the key never expires.
fn describe_lifetime(life: Lifetime) -> Option<String> {
    match life {
        Lifetime::Endless => None,
        Lifetime::Session(session) => Some(format!("until session {session} ends")),
        Lifetime::Millis(ms) => Some(format!("for {ms} ms")),
    }
}

/// Describes the end of a range, or returns `None` for a single key.
fn describe_range_end(start: &[u8], end: Option<&[u8]>) -> Option<String> {
    match end {
        Some(end) if end.split_last() == Some((&0, start)) => None,
        Some(end) => Some(format!("up to {}", end.escape_ascii())),
        None => Some("and all after it".to_owned()),
    }
}

/// Returns the nested lists of an `if` operation: its conditions, its `then` branch and its `else`
/// branch. Omits empty lists. Returns nothing for other operations.
fn lists<'a>(operation: &Operation<'a>) -> impl Iterator<Item = (&'static str, Operations<'a>)> {
    let lists = match *operation {
        Operation::If { conditions, then, otherwise } => {
            [("conditions", conditions), ("then", then), ("else", otherwise)].into()
        }
        Operation::Condition(_)
        | Operation::Require { .. }
        | Operation::Put { .. }
        | Operation::Delete { .. }
        | Operation::Add { .. }
        | Operation::PutSequential { .. }
        | Operation::Append { .. }
        | Operation::Log(_)
        | Operation::LeaseCondition { .. }
        | Operation::PutWithLease { .. }
        | Operation::CheckRead { .. }
        | Operation::DeleteUnlimited { .. }
        | Operation::Advance { .. } => Vec::new(),
    };
    lists.into_iter().filter(|(_, list)| !list.as_bytes().is_empty())
}

/// Appends one line per operation to `out`. The conditions and branches of an `if` are indented
/// below it. `base` is the file offset of the log entry that contains the transaction.
pub(super) fn lines(operations: Operations<'_>, base: u64, depth: usize, out: &mut Vec<String>) {
    for LocatedOperation { operation, key_offset, .. } in operations.iter() {
        let Summary { name, key, value_bytes, detail } = Summary::of(&operation);
        let (at, indent) = (base + key_offset as u64, 2 * depth);
        let value = value_bytes.map_or_else(String::new, |bytes| format!(", {bytes}-byte value"));
        let detail = detail.map_or_else(String::new, |detail| format!(": {detail}"));
        let key = key.escape_ascii();
        out.push(format!("      {at:>10}  {:indent$}{name} {key}{value}{detail}", ""));
        for (list, operations) in lists(&operation) {
            out.push(format!("      {:>10}  {:indent$}  {list}", "", ""));
            lines(operations, base, depth + 2, out);
        }
    }
}

/// Converts the operations to a JSON array. `base` is the file offset of the log entry that
/// contains the transaction.
pub(super) fn objects(operations: Operations<'_>, base: u64) -> Value {
    let object = |placed: LocatedOperation<'_>| {
        let Summary { name, key, value_bytes, detail } = Summary::of(&placed.operation);
        let mut object = Map::new();
        object.insert("operation".to_owned(), name.into());
        object.insert("offset".to_owned(), (base + placed.key_offset as u64).into());
        insert_bytes(&mut object, "key", key);
        object.insert("value_bytes".to_owned(), value_bytes.into());
        object.insert("detail".to_owned(), detail.into());
        for (list, operations) in lists(&placed.operation) {
            object.insert(list.to_owned(), objects(operations, base));
        }
        Value::from(object)
    };
    operations.iter().map(object).collect()
}
