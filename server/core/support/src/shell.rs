//! Shell quoting for commands that are printed for the user to paste.

use std::fmt::Display;

/// Quotes `text` as one shell word if necessary. An unquoted path with a space would be split into
/// two paths.
pub fn word(text: impl Display) -> String {
    let text = text.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@%+,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Regression test: the unquoted hint `rm -r data 1/before-rebuild-1` removed the directory
    /// `data` when pasted.
    #[test]
    fn quoted_words_round_trip_through_a_shell() {
        assert_eq!(word("/var/lib/holdfast-1"), "/var/lib/holdfast-1");
        for text in ["data 1", "it's", "", "$HOME;ls", "a\\b", "ü", "line\nbreak"] {
            let command = format!("printf %s {}", word(text));
            let output = Command::new("sh").args(["-c", &command]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), text);
        }
    }
}
