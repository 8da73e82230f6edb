//! Encodes the headers of requests, and decodes the headers and trailers of responses.

use std::io;

use bytes::{BufMut, BytesMut};
use etcd_api::Code;
use etcd_api::client::Error;
use etcd_api::client::method::Method;
use http2::Field;
use http2::hpack::{Decoder, Encoder};
use percent_encoding::percent_decode;

use crate::targets::malformed;

const REQUEST_FIELDS: usize = 6;

/// Encodes the header blocks of one connection's requests.
pub(super) struct RequestHeaders {
    authority: String,
    encoder: Encoder,
    /// The blocks that have one index per field. They stay valid until the table changes.
    blocks: Vec<(Method, [u8; REQUEST_FIELDS])>,
}

/// The fields of a response's headers or trailers that decide the result of a call.
#[derive(Default)]
pub(super) struct ResponseHeaders {
    /// `:status`, unless it is 200.
    http_error: Option<String>,
    code: Option<Code>,
    message: String,
}

impl RequestHeaders {
    pub(super) fn new(authority: &str) -> RequestHeaders {
        let authority = authority.to_owned();
        RequestHeaders { authority, encoder: Encoder::default(), blocks: Vec::new() }
    }

    /// Applies the server's limit on the compression table.
    pub(super) fn set_table_bytes_max(&mut self, bytes: u32) {
        self.encoder.set_table_bytes_max(bytes);
        self.blocks.clear();
    }

    /// Appends the header block of a call. Requires: the blocks are sent in this order.
    pub(super) fn put(&mut self, method: Method, out: &mut BytesMut) {
        if let Some((_, block)) = self.blocks.iter().find(|(known, _)| *known == method) {
            return out.put_slice(block);
        }
        let fields: [Field<'_>; REQUEST_FIELDS] = [
            Field::indexed(b":method", b"POST"),
            Field::indexed(b":scheme", b"http"),
            Field::indexed(b":path", method.as_str().as_bytes()),
            Field::indexed(b":authority", self.authority.as_bytes()),
            Field::indexed(b"content-type", b"application/grpc"),
            Field::indexed(b"te", b"trailers"),
        ];
        let start = out.len();
        self.encoder.encode(&fields, out);
        match out[start..].try_into() {
            Ok(block) => self.blocks.push((method, block)),
            // A longer block may have added a field to the table, which shifts all indexes.
            Err(_) => self.blocks.clear(),
        }
    }
}

impl ResponseHeaders {
    pub(super) fn decode(decoder: &mut Decoder, block: &[u8]) -> io::Result<ResponseHeaders> {
        let mut headers = ResponseHeaders::default();
        let result = decoder.decode(block, |name, value| match (name, value) {
            (b":status", b"200") | (b"grpc-message", b"") => {}
            (b":status", _) => headers.http_error = Some(String::from_utf8_lossy(value).into()),
            (b"grpc-status", _) => {
                let number = str::from_utf8(value).ok().and_then(|text| text.parse::<usize>().ok());
                let code = number.and_then(|number| Code::ALL.get(number).copied());
                headers.code = Some(code.unwrap_or(Code::Unknown));
            }
            (b"grpc-message", _) => {
                headers.message = percent_decode(value).decode_utf8_lossy().into();
            }
            _ => {}
        });
        result.map_err(|error| malformed(&format!("header block: {error}")))?;
        Ok(headers)
    }

    /// Returns the call's status, or `None` if the call continues. `is_end` says whether the block
    /// ends the response.
    pub(super) fn status(self, is_end: bool) -> Option<Result<(), Error>> {
        Some(match (self.code, self.http_error) {
            (Some(Code::Ok), None) if is_end => Ok(()),
            (Some(code), _) if code != Code::Ok => {
                Err(Error::Status { code, message: self.message })
            }
            (_, Some(status)) => Err(Error::Malformed(format!("HTTP status {status}"))),
            _ if is_end => Err(Error::Truncated),
            _ => return None,
        })
    }
}
