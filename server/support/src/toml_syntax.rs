//! What is wrong with a file that is not TOML, for people who have never heard of that.

use toml::de::Error;

/// The number of the line, from 1 on, that has this byte.
pub fn line_at(text: &str, at: usize) -> usize {
    text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
}

/// One mistake a line, with the line and what would be right.
pub fn mistakes(text: &str, errors: &[Error]) -> Vec<(usize, String)> {
    let mut mistakes: Vec<(usize, String)> = Vec::new();
    for error in errors {
        let line = line_at(text, error.span().map_or(0, |span| span.start));
        // What follows on the same line is most often only bewilderment about the first.
        if mistakes.iter().all(|(known, _)| *known != line) {
            let shown = text.lines().nth(line - 1).unwrap_or("").trim();
            mistakes.push((
                line,
                format!("`{}`: {}", crate::text::visible(shown), advice(shown, error)),
            ));
        }
    }
    mistakes.sort();
    mistakes
}

/// What is most likely meant, or else the words of the parser.
fn advice(line: &str, error: &Error) -> String {
    let value = line.split_once('=').map_or("", |(_, value)| value.trim());
    let is_foreign_space = |letter: char| letter.is_whitespace() && !letter.is_ascii();
    let is_bare = value
        .starts_with(|first: char| first.is_ascii_alphanumeric() || "/.~$*".contains(first))
        && !value.contains(['"', '\'']);
    if line.contains(is_foreign_space) {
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
