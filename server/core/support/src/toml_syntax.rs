//! Explains TOML syntax errors to users who do not know TOML.

use toml::de::Error;

/// The number of the line that contains byte offset `at`, starting at 1.
pub fn line_at(text: &str, at: usize) -> usize {
    text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
}

/// Returns at most one error per line: the line number, and a message with a suggested fix.
pub fn explain_errors(text: &str, errors: &[Error]) -> Vec<(usize, String)> {
    let mut explained: Vec<(usize, String)> = Vec::new();
    for error in errors {
        let line = line_at(text, error.span().map_or(0, |span| span.start));
        // Further errors on the same line are usually consequences of the first.
        if explained.iter().all(|(known, _)| *known != line) {
            let shown = text.lines().nth(line - 1).unwrap_or("").trim();
            explained.push((
                line,
                format!("`{}`: {}", crate::text::visible(shown), advice(shown, error)),
            ));
        }
    }
    explained.sort();
    explained
}

/// Suggests a fix for a common mistake, or falls back to the parser's message.
fn advice(line: &str, error: &Error) -> String {
    let value = line.split_once('=').map_or("", |(_, value)| value.trim());
    let is_unicode_space = |letter: char| letter.is_whitespace() && !letter.is_ascii();
    let is_bare = value
        .starts_with(|first: char| first.is_ascii_alphanumeric() || "/.~$*".contains(first))
        && !value.contains(['"', '\'']);
    if line.contains(is_unicode_space) {
        "the line contains a no-break space, probably copied from a web page; replace it with a \
         regular space"
            .to_owned()
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        "the line contains typographic quotes; replace them with \" or '".to_owned()
    } else if line.starts_with("```") {
        "remove this line: it is a Markdown code fence".to_owned()
    } else if line.ends_with('=') {
        "a value is missing after =".to_owned()
    } else if is_bare {
        format!("strings must be in quotes, as in \"{value}\"")
    } else {
        error.message().replace('\n', ", ")
    }
}
