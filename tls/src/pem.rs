//! Splits a PEM file into sections, and reports certificate fragments outside any section.
//!
//! Bundles are built by concatenation and from templates, so a section may be indented, follow a
//! byte-order mark, or start on the line where the previous section ends.

use encoding_rs::UTF_8;
use rustls::pki_types::pem::PemObject;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
/// The word `BEGIN` encoded as UTF-16, in either byte order.
const BEGIN_UTF16: &str = "B\0E\0G\0I\0N";

/// One `-----BEGIN LABEL-----` block.
pub(crate) struct Section {
    /// The line of the `BEGIN` marker, counted from 1.
    pub(crate) line: usize,
    /// Whether the `BEGIN` marker is at the start of its line.
    pub(crate) starts_line: bool,
    pub(crate) label: String,
    /// The section's base64 text; `None` if the matching `END` marker is missing.
    body: Option<String>,
}

/// A parsed PEM file.
#[derive(Default)]
pub(crate) struct Document {
    pub(crate) sections: Vec<Section>,
    /// Lines outside any section that look like part of a certificate, each with a description.
    pub(crate) strays: Vec<(usize, &'static str)>,
    /// The text around the sections, without comments. Each part has the number of its first line.
    pub(crate) outside: Vec<(usize, String)>,
}

impl Section {
    /// Returns whether the section has its `END` marker.
    pub(crate) fn is_complete(&self) -> bool {
        self.body.is_some()
    }

    /// Decodes the section. Returns `None` if it is malformed or holds another type of object.
    pub(crate) fn decode<T: PemObject>(&self) -> Option<T> {
        let (label, body) = (&self.label, self.body.as_ref()?);
        let text = format!("{BEGIN}{label}{DASHES}\n{body}\n-----END {label}{DASHES}\n");
        T::from_pem_slice(text.as_bytes()).ok()
    }
}

impl Document {
    pub(crate) fn parse(text: &str) -> Document {
        let text = without_comments(text);
        let mut document = Document::default();
        let (mut rest, mut line) = (text.as_str(), 1);
        loop {
            let (outside, inside) = rest.split_at(rest.find(BEGIN).unwrap_or(rest.len()));
            document.find_strays(outside, line);
            document.outside.push((line, outside.to_owned()));
            line += newlines(outside);
            let Some(inside) = inside.strip_prefix(BEGIN) else { return document };
            let first_line = inside.lines().next().unwrap_or("");
            let label = first_line.split(DASHES).next().unwrap_or("").trim_end_matches('-');
            let content = inside[label.len()..].trim_start_matches('-');
            let (body, tail) = content.split_at(content.find(DASHES).unwrap_or(content.len()));
            let after = tail.strip_prefix(&format!("-----END {label}{DASHES}"));
            document.sections.push(Section {
                line,
                starts_line: rest.len() == text.len() && outside.is_empty()
                    || outside.ends_with(['\n', '\r']),
                label: label.to_owned(),
                body: after.map(|_| body.to_owned()),
            });
            line += newlines(body);
            rest = after.unwrap_or(tail);
        }
    }

    fn find_strays(&mut self, outside: &str, line: usize) {
        for (marker, what) in [
            ("END CERTIFICATE-----", "a certificate without a `-----BEGIN CERTIFICATE-----` line"),
            (BEGIN_UTF16, "a section that is encoded as UTF-16"),
        ] {
            if let Some(at) = outside.find(marker) {
                self.strays.push((line + newlines(&outside[..at]), what));
            }
        }
    }
}

/// Decodes a file as UTF-8, or as UTF-16 if it has that byte order mark and no section in UTF-8.
/// Invalid characters are replaced, because the text around the sections may have any encoding.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let utf8 = String::from_utf8_lossy(bytes);
    if utf8.contains(BEGIN) {
        return Ok(utf8.into_owned());
    }
    // A byte order mark overrides the given encoding.
    let (text, ..) = UTF_8.decode(bytes);
    if text.contains(BEGIN_UTF16) {
        return Err("the file is UTF-16 without a byte order mark; save it as UTF-8");
    }
    Ok(text.into_owned())
}

/// Blanks comment lines, so that a certificate that was commented out stays untrusted.
fn without_comments(text: &str) -> String {
    let lines = text.trim_start_matches('\u{feff}').split_inclusive(['\n', '\r']);
    let is_comment =
        |line: &str| ["#", ";", "// "].iter().any(|mark| line.trim_start().starts_with(mark));
    lines
        .map(|line| match line {
            line if !is_comment(line) => line,
            line if line.ends_with('\n') => "\n",
            _ => "\r",
        })
        .collect()
}

fn newlines(text: &str) -> usize {
    text.matches('\n').count()
}
