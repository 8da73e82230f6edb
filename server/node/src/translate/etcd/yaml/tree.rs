//! Assembles the events of the YAML parser into trees whose scalars are all strings.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, ScalarStyle};
use serde_json::Value;

const DEPTH_MAX: usize = 32;
/// The limit on the size of all trees, which aliases could otherwise grow exponentially.
const BYTES_MAX: usize = 16 << 20;

/// A sequence or mapping that has not ended yet. The items of a mapping are keys and values in turn.
#[derive(Default)]
struct Open {
    anchor: usize,
    items: Vec<Value>,
}

/// Parses all documents in `text`.
pub(super) fn documents(text: &str) -> Result<Vec<Value>, String> {
    let (mut outer, mut current) = (Vec::new(), Open::default());
    let (mut anchors, mut copied_bytes) = (BTreeMap::<usize, Value>::new(), 0);
    for event in Parser::new_from_str(text) {
        let (event, _) = event.map_err(|error| error.to_string())?;
        let is_mapping = matches!(event, Event::MappingEnd);
        let (anchor, value) = match event {
            Event::Scalar(text, style, anchor, _) => {
                let is_null = style == ScalarStyle::Plain && ["", "~", "null"].contains(&&*text);
                (anchor, if is_null { Value::Null } else { Value::String(text.into_owned()) })
            }
            Event::Alias(anchor) => {
                let value = anchors.get(&anchor).ok_or("an alias refers to itself")?.clone();
                copied_bytes += value.to_string().len();
                (0, value)
            }
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                outer.push(std::mem::replace(&mut current, Open { anchor, items: Vec::new() }));
                if outer.len() > DEPTH_MAX {
                    return Err(format!("values nest more than {DEPTH_MAX} deep"));
                }
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let parent = outer.pop().expect("the parser ends only what it has started");
                let Open { anchor, items } = std::mem::replace(&mut current, parent);
                (anchor, if is_mapping { mapping(items) } else { Value::Array(items) })
            }
            Event::Nothing
            | Event::StreamStart
            | Event::StreamEnd
            | Event::DocumentStart(_)
            | Event::DocumentEnd => continue,
        };
        if copied_bytes > BYTES_MAX {
            return Err("its aliases expand to more than 16 MiB".to_owned());
        }
        if anchor > 0 {
            anchors.insert(anchor, value.clone());
        }
        current.items.push(value);
    }
    Ok(current.items)
}

fn mapping(items: Vec<Value>) -> Value {
    let mut items = items.into_iter();
    let pairs = std::iter::from_fn(|| Some((items.next()?, items.next()?)));
    pairs.map(|(key, value)| (key.as_str().unwrap_or_default().to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn aliases_and_nulls_are_resolved() {
        let parsed = documents("a: &x [1, 'null']\nb: *x\nc:\n---\nd");
        let first = json!({ "a": ["1", "null"], "b": ["1", "null"], "c": null });
        assert_eq!(parsed, Ok(vec![first, json!("d")]));
    }

    #[test]
    fn unbounded_documents_are_rejected() {
        let levels = (0..30).map(|n| format!("- &a{} [*a{n}, *a{n}]\n", n + 1));
        let doubling =
            format!("- &a0 {}\n{}", "x".repeat(1 << 16), levels.collect::<Vec<_>>().concat());
        assert!(documents(&doubling).unwrap_err().contains("16 MiB"));
        assert!(documents(&"- ".repeat(100)).unwrap_err().contains("deep"));
    }
}
