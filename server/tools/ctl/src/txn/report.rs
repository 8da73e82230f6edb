//! Prints the results of a transaction as text or JSON.

use client::{Error, TransactionReply};
use protocol::{Operation, OperationResult, RANGE_PAGE_BYTES_MAX, RangeItem, Scan};
use serde_json::{Map, Value, json};
use support::json::Values;
use support::json::insert_bytes;
use support::json::item_json;

use super::super::outcome::{Exit, Failure};
use super::super::output::{Escaping, Format, Output};

/// Prints the result of each operation, and returns the exit code.
pub(super) fn write(
    operations: &[Operation],
    reply: &TransactionReply,
    format: Format,
) -> Result<Exit, Failure> {
    let TransactionReply { revision, results } = reply;
    let mut output = Output::stdout();
    match format {
        Format::Plain => {
            let mut parts = Vec::new();
            render(operations, results, *revision, &mut parts)?;
            output.write(&parts.join(&b'\n'))?
        }
        Format::Json => {
            let results = objects(operations, results)?;
            output.json(&json!({ "results": results, "revision": revision }))?
        }
    };
    if is_truncated(operations, results, format) {
        let message = format!(
            "the transaction succeeded at revision {revision}, but the output omits keys: its gets \
             may return {RANGE_PAGE_BYTES_MAX} bytes in all"
        );
        return Err(Failure::failed(message).hint(format!(
            "`holdfast range --revision {revision}` reads a range of any size; to read a part, \
             give the get a limit, and check `more` in the output of `-o json`"
        )));
    }
    let failed =
        |result: &OperationResult| matches!(result, OperationResult::If { held: false, .. });
    Ok(if results.iter().any(failed) { Exit::ConditionFalse } else { Exit::Done })
}

/// Returns whether the size of the reply has cut a read short. JSON output may report that in `more`
/// for a read with a limit.
fn is_truncated(operations: &[Operation], results: &[OperationResult], format: Format) -> bool {
    operations.iter().zip(results).any(|pair| match pair {
        (Operation::If { then, otherwise, .. }, OperationResult::If { held, results }) => {
            is_truncated(if *held { then } else { otherwise }, results, format)
        }
        (Operation::Read(scan), OperationResult::Read { items, more: true }) => {
            scan.limit == 0 || format == Format::Plain && items.len() < scan.limit as usize
        }
        _ => false,
    })
}

/// Appends the text output of each operation to `parts`. An operation prints as the `holdfast`
/// command of the same name does. The caller separates the parts with empty lines, because a `get`
/// that finds nothing prints no line.
fn render(
    operations: &[Operation],
    results: &[OperationResult],
    revision: u64,
    parts: &mut Vec<Vec<u8>>,
) -> Result<(), Failure> {
    let escaping = Escaping::for_stdout();
    for pair in operations.iter().zip(results) {
        let part = match pair {
            // A `require` operation prints nothing. Its condition held, because a failed `require`
            // aborts the transaction without results.
            (Operation::Require(_), _) => continue,
            (Operation::If { then, otherwise, .. }, OperationResult::If { held, results }) => {
                let (word, chosen) =
                    if *held { ("SUCCESS\n", then) } else { ("FAILURE\n", otherwise) };
                parts.push(word.into());
                render(chosen, results, revision, parts)?;
                continue;
            }
            (Operation::Read(scan), OperationResult::Read { items, .. }) => {
                items.iter().flat_map(|item| line(item, values_of(scan), escaping)).collect()
            }
            (
                Operation::PutSequential { .. } | Operation::PutNumbered { .. },
                OperationResult::Created(key),
            ) => [&escaping.field(key), &b"\n"[..]].concat(),
            (Operation::Put { .. } | Operation::Advance { .. }, OperationResult::Done) => {
                format!("revision {revision}\n").into()
            }
            (Operation::Delete(_), OperationResult::Deleted(count)) => {
                format!("deleted {count}\n").into()
            }
            (Operation::Add { .. }, OperationResult::Added(number)) => format!("{number}\n").into(),
            (Operation::LogAppend { .. }, OperationResult::Appended { first, last }) => {
                (*first..=*last).flat_map(|position| format!("{position}\n").into_bytes()).collect()
            }
            (_, result) => return Err(unexpected(result)),
        };
        parts.push(part);
    }
    Ok(())
}

/// Converts the results to a JSON array with one object per operation.
fn objects(operations: &[Operation], results: &[OperationResult]) -> Result<Value, Failure> {
    let object = |pair: (&Operation, &OperationResult)| match pair {
        (
            Operation::Require(_) | Operation::Put { .. } | Operation::Advance { .. },
            OperationResult::Done,
        ) => Ok(json!({})),
        (
            Operation::PutSequential { .. } | Operation::PutNumbered { .. },
            OperationResult::Created(key),
        ) => {
            let mut created = Map::new();
            insert_bytes(&mut created, "key", key);
            Ok(created.into())
        }
        (Operation::If { then, otherwise, .. }, OperationResult::If { held, results }) => {
            let results = objects(if *held { then } else { otherwise }, results)?;
            Ok(json!({ "held": held, "results": results }))
        }
        (Operation::Read(scan), OperationResult::Read { items, more }) => {
            let item = |RangeItem { key, item }: &RangeItem| item_json(key, item, values_of(scan));
            Ok(json!({ "items": items.iter().map(item).collect::<Vec<_>>(), "more": more }))
        }
        (Operation::Delete(_), OperationResult::Deleted(count)) => Ok(json!({ "deleted": count })),
        (Operation::Add { .. }, OperationResult::Added(number)) => Ok(json!({ "number": number })),
        (Operation::LogAppend { .. }, OperationResult::Appended { first, last }) => {
            Ok(json!({ "first": first, "last": last }))
        }
        (_, result) => Err(unexpected(result)),
    };
    operations.iter().zip(results).map(object).collect()
}

fn values_of(scan: &Scan) -> Values {
    if scan.keys_only { Values::Left } else { Values::Shown }
}

fn line(RangeItem { key, item }: &RangeItem, values: Values, escaping: Escaping) -> Vec<u8> {
    let key = escaping.field(key);
    match values {
        Values::Shown => [&key, &b"\t"[..], &escaping.field(&item.value), b"\n"].concat(),
        Values::Left => [&key, &b"\n"[..]].concat(),
    }
}

/// The failure for a result whose type does not match its operation.
fn unexpected(result: &OperationResult) -> Failure {
    Failure::from(Error::UnexpectedReply { problem: format!("{result:?}") })
}
