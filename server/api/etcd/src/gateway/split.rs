//! Splits a request body into JSON objects, because a streaming call sends several in one body.
//!
//! The splitter only finds where an object ends; the parser validates the object afterwards. Each
//! byte is scanned once, however the body is chunked.

use bytes::{Buf, Bytes, BytesMut};

/// The body contains something other than a JSON object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NotAnObject;

/// Buffers the bytes of a body, and yields its objects.
#[derive(Default)]
pub(super) struct Splitter {
    buffer: BytesMut,
    /// The number of bytes of `buffer` that have been scanned.
    scanned: usize,
    /// The number of objects that are open after the scanned bytes.
    depth: usize,
    is_in_string: bool,
    follows_backslash: bool,
}

impl Splitter {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The number of buffered bytes. After [`Splitter::next`] has returned `None`, this is the size
    /// of the incomplete object.
    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Takes the next object, if it is complete.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, NotAnObject> {
        if self.scanned == 0 {
            self.buffer.advance(self.buffer.len() - self.buffer.trim_ascii_start().len());
            if self.buffer.first().is_some_and(|first| *first != b'{') {
                return Err(NotAnObject);
            }
        }
        while let Some(byte) = self.next_byte() {
            self.scanned += 1;
            match byte {
                _ if self.follows_backslash => self.follows_backslash = false,
                b'\\' => self.follows_backslash = self.is_in_string,
                b'"' => self.is_in_string = !self.is_in_string,
                b'{' if !self.is_in_string => self.depth += 1,
                b'}' if !self.is_in_string => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                let object = self.buffer.split_to(std::mem::take(&mut self.scanned)).freeze();
                if self.buffer.is_empty() {
                    // Free the allocation, because a stream may now be idle for a long time.
                    self.buffer = BytesMut::new();
                }
                return Ok(Some(object));
            }
        }
        Ok(None)
    }

    /// Skips the ordinary characters of a string, and returns the first byte that is not scanned.
    fn next_byte(&mut self) -> Option<u8> {
        if self.is_in_string && !self.follows_backslash {
            let rest = &self.buffer[self.scanned..];
            self.scanned += memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
        }
        self.buffer.get(self.scanned).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_found_however_the_body_is_chunked() {
        let objects = [r#"{"a":"}\"{"}"#, r#"{"b":{"c":"\\"}}"#, "{}"];
        let body = format!(" {}\n{}{} ", objects[0], objects[1], objects[2]);
        for chunk_bytes in 1..=body.len() {
            let (mut splitter, mut found) = (Splitter::default(), Vec::new());
            for chunk in body.as_bytes().chunks(chunk_bytes) {
                splitter.push(chunk);
                found.extend(std::iter::from_fn(|| splitter.next().unwrap()));
            }
            assert_eq!(found, objects, "{chunk_bytes}");
            assert_eq!(splitter.len(), 0);
        }
    }

    #[test]
    fn text_outside_an_object_is_rejected() {
        let mut splitter = Splitter::default();
        splitter.push(b"{} }");
        assert_eq!(splitter.next(), Ok(Some("{}".into())));
        assert_eq!(splitter.next(), Err(NotAnObject));
    }
}
