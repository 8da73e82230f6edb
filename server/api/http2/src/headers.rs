//! The header list of a request, and the rules that make it malformed (RFC 9113, section 8).
//!
//! The values of `:authority`, `:scheme` and `:path` are not parsed. gRPC clients send authorities
//! that are no valid part of a URI, such as a list of endpoints.

use std::ops::Range;

use crate::error::Violation;
use crate::hpack::{self, Decoder, field_bytes};

/// The fields of one request. The next request reuses the memory.
#[derive(Debug, Default)]
pub struct Headers {
    /// The values of the pseudo-headers, and then the names and values of the regular fields.
    text: Vec<u8>,
    method: Option<Range<usize>>,
    scheme: Option<Range<usize>>,
    authority: Option<Range<usize>>,
    path: Option<Range<usize>>,
    /// For each regular field, where its name starts, where its value starts, and where it ends.
    fields: Vec<[usize; 3]>,
    content_length: Option<u64>,
    is_oversized: bool,
    /// The first rule that a field breaks.
    defect: Option<&'static str>,
}

impl Headers {
    /// The value of `:method`.
    pub fn method(&self) -> &[u8] {
        self.pseudo(self.method.as_ref())
    }

    /// The value of `:path`, with the query. It is empty for CONNECT.
    pub fn path(&self) -> &[u8] {
        self.pseudo(self.path.as_ref())
    }

    /// The value of `:authority`, which is empty if the request has none.
    pub fn authority(&self) -> &[u8] {
        self.pseudo(self.authority.as_ref())
    }

    /// The names and values of the regular fields, in order. A name is a token in lower case, and a
    /// value has no control characters except tabs.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        let split = |&[name, value, end]: &[usize; 3]| self.text[name..end].split_at(value - name);
        self.fields.iter().map(split)
    }

    /// The value of the first regular field with this name.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|field| field.0 == name).map(|field| field.1)
    }

    /// Whether the list exceeds [`Limits::header_list_bytes_max`](crate::Limits). Any field may
    /// then be missing, and the caller should answer with status 431.
    pub fn is_oversized(&self) -> bool {
        self.is_oversized
    }

    /// Replaces the fields with those of `block`. Decodes all of a malformed or oversized block,
    /// because it may change the decoder's table.
    pub(crate) fn decode(
        &mut self,
        decoder: &mut Decoder,
        block: &[u8],
        list_bytes_max: usize,
    ) -> Result<(), hpack::Error> {
        let (mut text, mut fields) =
            (std::mem::take(&mut self.text), std::mem::take(&mut self.fields));
        text.clear();
        fields.clear();
        *self = Headers { text, fields, ..Headers::default() };
        let mut list_bytes = 0;
        decoder.decode(block, |name, value| {
            list_bytes += field_bytes(name, value);
            self.is_oversized = list_bytes > list_bytes_max;
            if !self.is_oversized && self.defect.is_none() {
                self.defect = self.push(name, value).err();
            }
        })
    }

    /// Checks the fields as those of a request, and returns the declared length of its body.
    pub(crate) fn check_request(&self, is_end: bool) -> Result<Option<u64>, Violation> {
        let defect = if let Some(defect) = self.defect {
            defect
        } else if self.is_oversized {
            return Ok(None);
        } else if self.method() == b"CONNECT" {
            if self.scheme.is_none() && self.path.is_none() && !self.authority().is_empty() {
                return Ok(None);
            }
            "CONNECT needs :authority, and neither :scheme nor :path"
        } else if self.method().is_empty() {
            "no :method"
        } else if self.pseudo(self.scheme.as_ref()).is_empty() {
            "no :scheme"
        } else if self.path().is_empty() {
            "no :path"
        } else if is_end && self.content_length.is_some_and(|bytes| bytes > 0) {
            "content-length without a body"
        } else {
            return Ok(self.content_length);
        };
        Err(Violation::Malformed(defect))
    }

    /// Checks the fields as the trailers of a request.
    pub(crate) fn check_trailers(&self) -> Result<(), Violation> {
        let pseudo = [&self.method, &self.scheme, &self.authority, &self.path];
        if pseudo.iter().any(|value| value.is_some()) {
            return Err(Violation::Malformed("pseudo-header in trailers"));
        }
        self.defect.map_or(Ok(()), |defect| Err(Violation::Malformed(defect)))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.text.capacity() + self.fields.capacity() * size_of::<[usize; 3]>()
    }

    #[inline]
    fn pseudo(&self, value: Option<&Range<usize>>) -> &[u8] {
        value.map_or(&[], |range| &self.text[range.clone()])
    }

    fn push(&mut self, name: &[u8], value: &[u8]) -> Result<(), &'static str> {
        // Without an early exit, the compiler checks many bytes per instruction.
        let is_control = |byte: u8| byte.is_ascii_control() && byte != b'\t';
        if value.iter().fold(false, |found, byte| found | is_control(*byte)) {
            return Err("control character in a field value");
        }
        if name.first() == Some(&b':') {
            self.push_pseudo(name, value)
        } else {
            self.push_regular(name, value)
        }
    }

    fn push_pseudo(&mut self, name: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let slot = match name {
            _ if !self.fields.is_empty() => return Err("pseudo-header after a regular field"),
            b":method" => &mut self.method,
            b":scheme" => &mut self.scheme,
            b":authority" => &mut self.authority,
            b":path" => &mut self.path,
            _ => return Err("unknown pseudo-header"),
        };
        if slot.replace(self.text.len()..self.text.len() + value.len()).is_some() {
            return Err("duplicate pseudo-header");
        }
        self.text.extend_from_slice(value);
        Ok(())
    }

    fn push_regular(&mut self, name: &[u8], value: &[u8]) -> Result<(), &'static str> {
        if name.is_empty() || !name.iter().all(|byte| IS_NAME_BYTE[usize::from(*byte)]) {
            return Err("field name is not a token in lower case");
        }
        match name {
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding"
            | b"upgrade" => return Err("connection-specific field"),
            b"te" if !value.is_empty() && !value.eq_ignore_ascii_case(b"trailers") => {
                return Err("te is not \"trailers\"");
            }
            b"content-length" => {
                let bytes = parse_decimal(value).ok_or("content-length is not a number")?;
                if self.content_length.replace(bytes).is_some_and(|earlier| earlier != bytes) {
                    return Err("conflicting values of content-length");
                }
            }
            _ => {}
        }
        let start = self.text.len();
        self.text.extend_from_slice(name);
        self.text.extend_from_slice(value);
        self.fields.push([start, start + name.len(), self.text.len()]);
        Ok(())
    }
}

/// The token characters of RFC 9110, section 5.6.2, without the upper case letters.
static IS_NAME_BYTE: [bool; 256] = {
    let allowed = b"abcdefghijklmnopqrstuvwxyz0123456789!#$%&'*+-.^_`|~";
    let (mut table, mut index) = ([false; 256], 0);
    while index < allowed.len() {
        table[allowed[index] as usize] = true;
        index += 1;
    }
    table
};

fn parse_decimal(text: &[u8]) -> Option<u64> {
    // `parse` alone would accept a sign.
    text.first().filter(|first| first.is_ascii_digit())?;
    str::from_utf8(text).ok()?.parse().ok()
}
