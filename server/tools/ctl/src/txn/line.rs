//! Splits a line of a transaction script into words. Quoting and escapes follow etcdctl, which uses
//! Go's string syntax.

use std::str::FromStr;

use super::super::connect::escaped;

/// Typographic quotes, which word processors substitute for straight quotes.
const TYPOGRAPHIC_QUOTES: [char; 5] = ['“', '”', '„', '‘', '’'];

/// Describes the valid backslash escapes in error messages.
const ESCAPES: &str = r#"an escape such as \\, \", \n, \t, \xff or \u00fc"#;

/// A syntax error: its column, the input found there, and what was expected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SyntaxError {
    /// The column in characters, starting at 1.
    pub(super) column: usize,
    pub(super) found: String,
    pub(super) expectation: String,
}

/// A cursor over one line of input.
#[derive(Clone, Debug)]
pub(super) struct Line<'a> {
    /// The part of the line that has not been parsed yet. Whitespace between tokens is consumed
    /// together with the preceding token.
    rest: &'a str,
    /// The column at which `rest` starts.
    column: usize,
}

/// One word of a line, with its position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Word {
    column: usize,
    /// The contents of the word, with quotes removed and escapes resolved.
    pub(super) bytes: Vec<u8>,
}

impl<'a> Line<'a> {
    pub(super) fn new(text: &'a str) -> Line<'a> {
        let mut line = Line { rest: text.trim_end(), column: 1 };
        line.skip_spaces();
        line
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// Builds a syntax error at the current position.
    pub(super) fn expected(&self, expectation: &str) -> SyntaxError {
        let found = if self.is_at_end() {
            "the end of the line".to_owned()
        } else {
            // Quote the input verbatim, except for control characters, which could disturb a
            // terminal.
            format!("`{}`", self.rest.replace(char::is_control, "\u{fffd}"))
        };
        SyntaxError { column: self.column, found, expectation: expectation.to_owned() }
    }

    /// Fails unless the whole line has been consumed.
    pub(super) fn end(&self) -> Result<(), SyntaxError> {
        if self.is_at_end() { Ok(()) } else { Err(self.expected("the end of the line")) }
    }

    /// Consumes the characters that match the predicate, and any whitespace after them.
    pub(super) fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|letter| !is_wanted(letter)).unwrap_or(self.rest.len());
        let taken = self.skip(end);
        self.skip_spaces();
        taken
    }

    pub(super) fn symbol(&mut self, symbol: char) -> Result<(), SyntaxError> {
        if !self.rest.starts_with(symbol) {
            return Err(self.expected(&format!("`{symbol}`")));
        }
        self.skip(symbol.len_utf8());
        self.skip_spaces();
        Ok(())
    }

    /// Consumes the next word if it is an unquoted option. A value after `=` becomes the following
    /// word.
    pub(super) fn option(&mut self) -> Option<Word> {
        // An option starts with a dash that is followed by a non-space character. A lone dash is an
        // ordinary word.
        self.rest.strip_prefix('-')?.chars().next().filter(|letter| !letter.is_whitespace())?;
        let column = self.column;
        let bytes = self.take_while(|letter| letter != '=' && !letter.is_whitespace()).into();
        if self.rest.starts_with('=') {
            self.skip(1);
        }
        Some(Word { column, bytes })
    }

    /// Consumes the next word, quoted or unquoted. Returns `None` at the end of the line.
    pub(super) fn word(&mut self) -> Result<Option<Word>, SyntaxError> {
        let Some(first) = self.rest.chars().next() else { return Ok(None) };
        if TYPOGRAPHIC_QUOTES.contains(&first) {
            return Err(self.expected("straight quotes (\" or ') or an unquoted argument"));
        }
        let column = self.column;
        if !matches!(first, '"' | '\'') {
            let bytes = self.take_while(|letter| !letter.is_whitespace()).into();
            return Ok(Some(Word { column, bytes }));
        }
        let word = self.between_quotes()?;
        if !self.is_at_end() && !self.rest.starts_with(char::is_whitespace) {
            return Err(self.expected("a space after the closing quote"));
        }
        self.skip_spaces();
        Ok(Some(word))
    }

    /// Consumes the value on the right side of a comparison. The value is a word, or a string in
    /// backquotes.
    pub(super) fn operand(&mut self) -> Result<Option<Word>, SyntaxError> {
        if self.rest.starts_with('`') { self.quoted().map(Some) } else { self.word() }
    }

    pub(super) fn quoted(&mut self) -> Result<Word, SyntaxError> {
        let word = self.between_quotes()?;
        self.skip_spaces();
        Ok(word)
    }

    /// Consumes a quoted string. A backslash starts an escape only inside double quotes.
    fn between_quotes(&mut self) -> Result<Word, SyntaxError> {
        let (column, open) = (self.column, self.clone());
        let quote = self.letter().filter(|letter| matches!(letter, '"' | '\'' | '`'));
        let quote = quote.ok_or_else(|| open.expected("a quoted string"))?;
        let mut bytes = Vec::new();
        loop {
            let here = self.clone();
            match self.letter() {
                None => return Err(open.expected(&format!("a closing {quote}"))),
                Some(letter) if letter == quote => return Ok(Word { column, bytes }),
                Some('\\') if quote == '"' => {
                    self.unescape(&mut bytes).ok_or_else(|| here.expected(ESCAPES))?;
                }
                Some(letter) => push(letter, &mut bytes),
            }
        }
    }

    /// Decodes the escape sequence after a backslash into `bytes`. Returns `None` if it is invalid.
    fn unescape(&mut self, bytes: &mut Vec<u8>) -> Option<()> {
        let byte = match self.letter()? {
            'a' => 7,
            'b' => 8,
            't' => b'\t',
            'n' => b'\n',
            'v' => 11,
            'f' => 12,
            'r' => b'\r',
            quoted @ ('\\' | '"' | '\'') => u8::try_from(quoted).ok()?,
            'x' => self.number(2, 16)?.try_into().ok()?,
            high @ '0'..='3' => u8::try_from(high.to_digit(8)? << 6 | self.number(2, 8)?).ok()?,
            long @ ('u' | 'U') => {
                let digits = if long == 'u' { 4 } else { 8 };
                push(char::from_u32(self.number(digits, 16)?)?, bytes);
                return Some(());
            }
            _ => return None,
        };
        bytes.push(byte);
        Some(())
    }

    /// Consumes a number of exactly `digits` digits.
    fn number(&mut self, digits: usize, radix: u32) -> Option<u32> {
        (0..digits).try_fold(0, |number, _| Some(number * radix + self.letter()?.to_digit(radix)?))
    }

    fn letter(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.skip(letter.len_utf8());
        Some(letter)
    }

    fn skip_spaces(&mut self) {
        self.skip(self.rest.len() - self.rest.trim_start().len());
    }

    fn skip(&mut self, bytes: usize) -> &'a str {
        let (skipped, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        self.column += skipped.chars().count();
        skipped
    }
}

fn push(letter: char, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
}

impl Word {
    /// The word as text, or an empty string if it is not UTF-8.
    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(&self.bytes).unwrap_or_default()
    }

    /// Builds a syntax error at this word.
    pub(super) fn expected(&self, expectation: &str) -> SyntaxError {
        let found = match &self.bytes[..] {
            [] => "an empty string".to_owned(),
            bytes => format!("`{}`", escaped(bytes)),
        };
        SyntaxError { column: self.column, found, expectation: expectation.to_owned() }
    }

    /// Returns the word as a key. An empty key is rejected: it usually comes from an unset
    /// variable, and could select every key.
    pub(super) fn key(&self) -> Result<Vec<u8>, SyntaxError> {
        if self.bytes.is_empty() {
            return Err(self.expected("a key of at least one byte (is a variable not set?)"));
        }
        Ok(self.bytes.clone())
    }

    pub(super) fn number<T: FromStr>(&self) -> Result<T, SyntaxError> {
        self.text().parse().map_err(|_| self.expected("a non-negative integer"))
    }
}
