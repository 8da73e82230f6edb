//! Prints the results of a transaction as text or JSON.

use std::io::Write;

use client::{Error, TransactionReply};
use protocol::{Operation, OperationResult, RangeItem, Scan};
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
    let failed =
        |result: &OperationResult| matches!(result, OperationResult::If { held: false, .. });
    Ok(if results.iter().any(failed) { Exit::ConditionFalse } else { Exit::Done })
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
            (Operation::Read(scan), OperationResult::Read { items, more }) => {
                if *more && items.len() as u64 != u64::from(scan.limit) {
                    // Warn that the response size limit, not the requested limit, cut the result
                    // short. A failed write to stderr is ignored, because it cannot be reported
                    // anywhere.
                    let warning = "warning: the result of a get exceeds the response size limit \
                        and was truncated";
                    writeln!(std::io::stderr(), "{warning}").ok();
                }
                items.iter().flat_map(|item| line(item, values_of(scan), escaping)).collect()
            }
            (Operation::PutSequential { .. }, OperationResult::Created(key)) => {
                [&escaping.field(key), &b"\n"[..]].concat()
            }
            (Operation::Put { .. } | Operation::Advance { .. }, OperationResult::Done) => {
                format!("revision {revision}\n").into()
            }
            (Operation::Delete(_), OperationResult::Deleted(count)) => {
                format!("deleted {count}\n").into()
            }
            (Operation::Add { .. }, OperationResult::Added(number)) => format!("{number}\n").into(),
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
        (Operation::PutSequential { .. }, OperationResult::Created(key)) => {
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
