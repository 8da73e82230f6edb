//! Splits a PEM file into sections, and reports certificate fragments outside any section.
//!
//! Bundles are built by concatenation and from templates, so a section may be indented, follow a
//! byte-order mark, or start on the line where the previous section ends.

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

/// Decodes a file as UTF-8, or as UTF-16 if it starts like that and has no section in UTF-8.
/// Invalid characters are replaced, because the text around the sections may have any encoding.
#[expect(clippy::big_endian_bytes, reason = "a text file may be in UTF-16BE")]
pub(crate) fn decode(bytes: &[u8]) -> String {
    let utf8 = String::from_utf8_lossy(bytes).into_owned();
    let unit: fn([u8; 2]) -> u16 = match bytes {
        _ if utf8.contains(BEGIN) => return utf8,
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => u16::from_be_bytes,
        _ => return utf8,
    };
    let units: Vec<_> = bytes.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
    String::from_utf16_lossy(&units)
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
