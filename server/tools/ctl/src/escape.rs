//! Shows arbitrary bytes safely in a terminal.

/// Formats bytes for display on one line, escaping control characters and invalid UTF-8.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some(end) = rest.bytes().position(|it| it == b'\\' || !matches!(it, b' '..=b'~'))
        {
            let mut letters = rest[end..].chars();
            text.push_str(&rest[..end]);
            text.extend(letters.next().into_iter().flat_map(char::escape_debug));
            rest = letters.as_str();
        }
        text.push_str(rest);
        for byte in chunk.invalid() {
            text.extend(byte.escape_ascii().map(char::from));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_and_invalid_utf8_are_escaped() {
        assert_eq!(escaped(b"a\x1b[2J\n"), "a\\u{1b}[2J\\n");
        assert_eq!(escaped("größe".as_bytes()), "größe");
        assert_eq!(escaped(b"{\"a\": '\xff\\'}"), r#"{"a": '\xff\\'}"#);
    }
}
