//! A minimal Rust lexer that produces token trees. It drops comments and literals, and assumes
//! that the source compiles.

/// A token, or a bracketed group of tokens.
#[derive(Debug)]
pub(super) struct Token<'a> {
    /// A word, `::`, `->`, one punctuation character, or the opening bracket of a group.
    pub(super) text: &'a str,
    /// The tokens between the brackets, if this token is a bracketed group.
    pub(super) inner: Vec<Token<'a>>,
    /// The line on which the token starts.
    pub(super) first_line: usize,
    /// The line on which the token ends.
    pub(super) last_line: usize,
}

impl Token<'_> {
    /// Returns whether the token is an identifier or a keyword.
    pub(super) fn is_word(&self) -> bool {
        self.text.starts_with(|c: char| c.is_alphabetic() || c == '_')
    }
}

pub(super) fn tokenize(source: &str) -> Vec<Token<'_>> {
    Lexer { rest: source, line: 1 }.group()
}

/// Returns the text of the token at `index`, or an empty string past the end.
pub(super) fn text_at<'a>(tokens: &[Token<'a>], index: usize) -> &'a str {
    tokens.get(index).map_or("", |token| token.text)
}

struct Lexer<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Lexer<'a> {
    /// Reads tokens up to and including a closing bracket, or to the end of the source.
    fn group(&mut self) -> Vec<Token<'a>> {
        let mut tokens = Vec::new();
        while !self.rest.is_empty() {
            if let Some(bytes) = ignored_bytes(self.rest) {
                self.advance(bytes);
                continue;
            }
            let first_line = self.line;
            let text = self.advance(token_bytes(self.rest));
            let inner = match text {
                "(" | "[" | "{" => self.group(),
                ")" | "]" | "}" => break,
                _ => Vec::new(),
            };
            tokens.push(Token { text, inner, first_line, last_line: self.line });
        }
        tokens
    }

    fn advance(&mut self, bytes: usize) -> &'a str {
        let (text, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        self.line += text.matches('\n').count();
        text
    }
}

/// Returns the length of the token at the start of `text`.
fn token_bytes(text: &str) -> usize {
    if text.starts_with("::") || text.starts_with("->") {
        return 2;
    }
    text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()).max(1)
}

/// Returns the length of the whitespace, comment, literal or lifetime at the start of `text`.
fn ignored_bytes(text: &str) -> Option<usize> {
    let through = |start: usize, end: &str| Some(start + text[start..].find(end)? + end.len());
    let raw = ["r", "br", "cr"].iter().find_map(|prefix| text.strip_prefix(prefix));
    if let Some(raw) = raw
        && let Some(body) = raw.trim_start_matches('#').strip_prefix('"')
    {
        let hashes = &raw[..raw.len() - body.len() - 1];
        return through(text.len() - body.len(), &format!("\"{hashes}"));
    }
    let mut chars = text.char_indices();
    match (chars.next()?.1, chars.clone().next().map(|(_, second)| second)) {
        ('/', Some('/')) => text.find('\n').or(Some(text.len())),
        ('/', Some('*')) => through(2, "*/"),
        ('"', _) => loop {
            match chars.next()? {
                (_, '\\') => _ = chars.next(),
                (at, '"') => return Some(at + 1),
                _ => {}
            }
        },
        ('\'', Some('\\')) => through(3, "'"),
        ('\'', _) => match chars.nth(1)? {
            (at, '\'') => Some(at + 1),
            _ => Some(1 + token_bytes(&text[1..])),
        },
        (first, _) => first.is_whitespace().then(|| first.len_utf8()),
    }
}

#[test]
fn comments_and_literals_produce_no_tokens() {
    let source = r##"a::b /* { */ "\"}" r#"" // "# '{' '\'' &'c µs // }
        { d }"##;
    let tokens = tokenize(source);
    let texts: Vec<&str> = tokens.iter().map(|token| token.text).collect();
    assert_eq!(texts, ["a", "::", "b", "&", "µs", "{"]);
    assert_eq!((tokens[5].first_line, tokens[5].inner[0].text), (2, "d"));
}
