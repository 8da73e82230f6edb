//! Parses Java's properties files.

use std::path::Path;

use support::text;

use crate::translate::error::{TranslateError, invalid};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];
/// The byte order mark of UTF-8, read as Latin-1.
const BYTE_ORDER_MARK: &str = "\u{ef}\u{bb}\u{bf}";

/// One setting of a server.
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) value: String,
    /// The file and line, or another description of where the setting is.
    pub(super) origin: String,
}

/// Reads a file without decoding it, because neither Java nor a shell repairs its encoding or its
/// line endings.
pub(super) fn read_bytes(path: &Path) -> Result<Vec<u8>, TranslateError> {
    let failed = |source| TranslateError::Read { path: path.to_owned(), source };
    text::read_bytes(path, text::FILE_MIB_MAX).map_err(failed)
}

/// Reads a properties file, which is Latin-1. Values are trimmed, as ZooKeeper trims them.
pub(super) fn read_properties(path: &Path) -> Result<Vec<Entry>, TranslateError> {
    let text: String = read_bytes(path)?.into_iter().map(char::from).collect();
    properties(&text, &path.display().to_string())
}

fn properties(text: &str, file: &str) -> Result<Vec<Entry>, TranslateError> {
    let text = text.replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).map(|it| it.trim_start_matches(BLANKS)).zip(1_u32..);
    let mut entries = Vec::new();
    while let Some((first, number)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let (mut line, origin) = (first.to_owned(), format!("{file}:{number}"));
        while line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            line.pop();
            line.push_str(lines.next().map_or("", |(next, _)| next));
        }
        let end = find_unescaped(&line, |it| it == '=' || it == ':' || BLANKS.contains(&it));
        let (name, rest) = line.split_at(end.unwrap_or(line.len()));
        let value = rest.trim_start_matches(BLANKS).strip_prefix(['=', ':']).unwrap_or(rest);
        let (Some(name), Some(value)) = (unescape(name), unescape(value)) else {
            return Err(invalid(origin, "\\u needs the four hexadecimal digits of a character"));
        };
        if let Some(marked) = name.strip_prefix(BYTE_ORDER_MARK) {
            if marked.is_empty() && value.is_empty() || marked.starts_with(['#', '!']) {
                continue;
            }
            let problem = "ZooKeeper ignores this line because of a byte order mark; remove either";
            return Err(invalid(origin, problem));
        }
        // Versions of Java disagree on what follows a lone backslash, and of two names that differ
        // in spaces, ZooKeeper takes either.
        if first == "\\" || name.contains(|it| it <= ' ') {
            let problem = "the name is missing, or has a space or a control character";
            return Err(invalid(origin, problem));
        }
        entries.push(Entry { name, value: value.trim_matches(|it| it <= ' ').to_owned(), origin });
    }
    Ok(entries)
}

/// Finds the first matching character that does not follow a backslash.
pub(super) fn find_unescaped(text: &str, matches: impl Fn(char) -> bool) -> Option<usize> {
    let mut is_escaped = false;
    text.find(|letter: char| {
        let is_match = !is_escaped && matches(letter);
        is_escaped = letter == '\\' && !is_escaped;
        is_match
    })
}

fn unescape(text: &str) -> Option<String> {
    let (mut plain, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        plain.push(match letter {
            '\\' => match letters.next()? {
                'u' => {
                    let digit = |code: u32, _| Some(code * 16 + letters.next()?.to_digit(16)?);
                    char::from_u32((0..4_u8).try_fold(0, digit)?)?
                }
                'f' => '\x0c',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            },
            letter => letter,
        });
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_have_three_separators_escapes_and_continuations() {
        let text = "# c\\\n a = 1 \r! c\rb:2\r\nc 3\nserver.1=h\\:1\\:2\nd=x,\\\n   y\ne\n\
            \\u0066\\==\\u00e4\\\\\n";
        let entries = properties(text, "f").unwrap();
        let found: Vec<_> = entries.iter().map(|it| format!("{}|{}", it.name, it.value)).collect();
        assert_eq!(found, ["a|1", "b|2", "c|3", "server.1|h:1:2", "d|x,y", "e|", "f=|ä\\"]);
        assert_eq!(entries[6].origin, "f:10");
    }
}
