//! Assembles the events of the YAML parser into trees whose scalars are all strings.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, ScalarStyle};
use serde_json::Value;
use support::text::FILE_MIB_MAX;

const DEPTH_MAX: usize = 32;

/// A sequence or mapping that has not ended yet. The items of a mapping are keys and values in
/// turn.
#[derive(Default)]
struct Open {
    anchor: usize,
    items: Vec<Value>,
}

/// The documents of a YAML file.
#[derive(Debug)]
pub(super) struct Documents {
    pub(super) roots: Vec<Value>,
    /// The line of each key in the first document, by its section and its name. The section of a
    /// key at the top level is empty.
    lines: BTreeMap<(String, String), usize>,
}

impl Documents {
    /// The line of a key in the first document, or else that of its section.
    pub(super) fn line(&self, section: &str, key: &str) -> usize {
        let line = |section: &str, key: &str| self.lines.get(&(section.to_owned(), key.to_owned()));
        line(section, key).or_else(|| line("", section)).copied().unwrap_or(1)
    }
}

/// Parses all documents in `text`. Syntax that Go's parser reads differently is an error.
pub(super) fn documents(text: &str) -> Result<Documents, String> {
    if let Some(at) = text.find(['\u{85}', '\u{2028}', '\u{2029}']) {
        let line = text[..at].split('\n').count();
        return Err(format!("line {line} has a Unicode line separator"));
    }
    let (mut outer, mut current) = (Vec::<Open>::new(), Open::default());
    let (mut anchors, mut copied_bytes) = (BTreeMap::<usize, Value>::new(), 0);
    let mut lines = BTreeMap::new();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| error.to_string())?;
        let (is_mapping, line) = (matches!(event, Event::MappingEnd), span.start.line());
        let (anchor, value) = match event {
            Event::Scalar(.., Some(_))
            | Event::SequenceStart(_, Some(_))
            | Event::MappingStart(_, Some(_)) => {
                return Err(format!("line {line} has a tag; write the value without it"));
            }
            Event::Scalar(text, style, anchor, None) => {
                let is_plain = style == ScalarStyle::Plain;
                if is_plain && text == "<<" {
                    return Err(format!("line {line} has a merge key; write the keys out"));
                }
                if let Some(section) =
                    section(&outer).filter(|_| current.items.len().is_multiple_of(2))
                {
                    lines.insert((section.to_owned(), text.to_string()), line);
                }
                let is_null = is_plain && ["", "~", "null", "Null", "NULL"].contains(&&*text);
                (anchor, if is_null { Value::Null } else { Value::String(text.into_owned()) })
            }
            Event::Alias(anchor) => {
                let value = anchors.get(&anchor).ok_or("an alias refers to itself")?.clone();
                copied_bytes += value.to_string().len();
                (0, value)
            }
            Event::SequenceStart(anchor, None) | Event::MappingStart(anchor, None) => {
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
        // Aliases can grow exponentially, so the file's size limit applies to their expansion too.
        if copied_bytes > (FILE_MIB_MAX as usize) << 20 {
            return Err(format!("its aliases expand to more than {FILE_MIB_MAX} MiB"));
        }
        if anchor > 0 {
            anchors.insert(anchor, value.clone());
        }
        current.items.push(value);
    }
    Ok(Documents { roots: current.items, lines })
}

/// The section of the first document that is open below `outer`, if there is one.
fn section(outer: &[Open]) -> Option<&str> {
    match outer {
        [stream] if stream.items.is_empty() => Some(""),
        [stream, root] if stream.items.is_empty() => root.items.last()?.as_str(),
        _ => None,
    }
}

fn mapping(items: Vec<Value>) -> Value {
    let mut items = items.into_iter();
    let pairs = std::iter::from_fn(|| Some((items.next()?, items.next()?)));
    pairs.map(|(key, value)| (key.as_str().unwrap_or_default().to_owned(), value)).collect()
}

/// Converts a value to flag syntax.
pub(super) fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(scalar).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        Value::Object(_) | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// Whether `text` is a spelling of `true` in YAML 1.1.
pub(super) fn is_true(text: &str) -> bool {
    ["true", "yes", "on", "y"].iter().any(|it| it.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn aliases_and_nulls_are_resolved() {
        let parsed = documents("a: &x [1, 'null']\nb: *x\nc:\n---\nd");
        let first = json!({ "a": ["1", "null"], "b": ["1", "null"], "c": null });
        assert_eq!(parsed.unwrap().roots, [first, json!("d")]);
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
