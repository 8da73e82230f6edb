//! Splits a file into the DER encodings of its revocation lists.
//!
//! A file is PEM, DER or bare base64, and is used whole or refused: a part that was skipped could
//! hold a revocation. PEM may also contain certificates, keys and explanatory text.

use base64ct::{Base64, Encoding};
use rustls::pki_types::CertificateRevocationListDer;

use crate::der::{SEQUENCE, consumed, take};
use crate::pem::{Document, decode};

pub(crate) const MALFORMED: &str = "is malformed or incomplete";
const NO_LIST: &str = "no revocation list found; expected PEM with the line \
                       `-----BEGIN X509 CRL-----`, DER or base64";
const CONVERT: &str = "give all lists as PEM in one text encoding, for example with \
                       `openssl crl -inform der`";

/// The base64 of a DER sequence of more than 127 bytes, such as a list, starts with these letters.
const BASE64_START: &str = "MI";
/// A word of this length or more that starts with [`BASE64_START`] is assumed to be a list.
const BASE64_WORD_BYTES_MIN: usize = 32;

/// Calls `parse` with each list of a file. Its error is a phrase that follows "the list".
pub(crate) fn split<T>(
    bytes: &[u8],
    parse: impl Fn(&[u8]) -> Result<T, &'static str>,
) -> Result<Vec<T>, String> {
    let text = decode(bytes)?;
    let document = Document::parse(&text);
    let lists = if !document.sections.is_empty() {
        // In UTF-16, which has zero bytes, binary data decodes to letters instead of controls.
        let is_utf16 = bytes.contains(&0);
        let is_binary = |it: char| {
            it.is_control() && !it.is_whitespace() || is_utf16 && !it.is_ascii() && it != '\u{feff}'
        };
        if text.contains(is_binary) {
            return Err(format!("the file mixes PEM with binary data; {CONVERT}"));
        }
        split_pem(&document, parse)?
    } else if bytes.first() == Some(&SEQUENCE) {
        split_der(bytes, parse)?
    } else {
        split_der(&decode_base64(&text).ok_or(NO_LIST)?, parse)?
    };
    if lists.is_empty() { Err(NO_LIST.to_owned()) } else { Ok(lists) }
}

fn split_pem<T>(
    document: &Document,
    parse: impl Fn(&[u8]) -> Result<T, &'static str>,
) -> Result<Vec<T>, String> {
    let mut lists = Vec::new();
    for section in &document.sections {
        let (line, label) = (section.line, &section.label);
        if label == "X509 CRL" || !section.is_complete() {
            let der = section.decode::<CertificateRevocationListDer<'_>>().ok_or(MALFORMED);
            let list = der.and_then(|der| parse(&der));
            lists.push(list.map_err(|why| format!("line {line}: the list {why}"))?);
        } else if !label.ends_with("CERTIFICATE") && !label.ends_with(" KEY") {
            let label = label.escape_debug();
            return Err(format!("line {line}: cannot use a `{label}` section; {CONVERT}"));
        }
    }
    for (first, text) in &document.outside {
        if let Some(at) = text.lines().position(is_part_of_list) {
            let line = first + at;
            return Err(format!("line {line}: a list lacks its BEGIN line; {CONVERT}"));
        }
    }
    Ok(lists)
}

fn split_der<T>(
    mut rest: &[u8],
    parse: impl Fn(&[u8]) -> Result<T, &'static str>,
) -> Result<Vec<T>, String> {
    let mut lists = Vec::new();
    while !rest.is_empty() {
        let start = rest;
        let der = take(SEQUENCE, &mut rest).map(|_| consumed(start, rest));
        let list = der.ok_or(MALFORMED).and_then(&parse);
        lists.push(list.map_err(|why| format!("list {} {why}", lists.len() + 1))?);
    }
    Ok(lists)
}

fn is_part_of_list(line: &str) -> bool {
    let mut words = line.split(|it: char| !it.is_ascii_alphanumeric() && !"+/".contains(it));
    line.contains("X509 CRL--")
        || words.any(|word| word.starts_with(BASE64_START) && word.len() >= BASE64_WORD_BYTES_MIN)
}

/// Decodes each group of four letters separately, because every list may end with padding.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let letters: String = text.trim_start_matches('\u{feff}').split_whitespace().collect();
    let mut bytes = Vec::new();
    for group in letters.as_bytes().chunks(4) {
        bytes.extend_from_slice(Base64::decode(group, &mut [0; 3]).ok()?);
    }
    letters.starts_with(BASE64_START).then_some(bytes)
}
