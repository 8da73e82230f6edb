//! Shows arbitrary bytes safely in a terminal.

/// Formats bytes for display on one line, escaping control characters and invalid UTF-8.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '"' | '\'' => text.push(letter),
                _ => text.extend(letter.escape_debug()),
            }
        }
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
