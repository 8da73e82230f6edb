//! A message as a line of JSON, which `log read` writes and `log append` reads.

use std::io::Write;

use bytes::Bytes;
use client::Message;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::Deserialize;

use crate::output::{Escaping, escape_json_for_terminal};

/// The fields that hold the bytes. A line may have others.
#[derive(Deserialize)]
struct Fields {
    value: Option<String>,
    value_hex: Option<String>,
}

/// Returns the size of the longest line that `log read` writes for a message of this size.
pub(super) fn line_bytes_max(message_bytes: usize) -> usize {
    // A control character takes six bytes.
    6 * message_bytes + 128
}

pub(super) fn write(text: &mut Vec<u8>, message: &Message, escaping: Escaping) {
    let Message { position, time_ms, value, .. } = message;
    write!(text, "{{\"position\":{position},\"time_ms\":{time_ms},")
        .expect("writing to memory succeeds");
    let Ok(value) = str::from_utf8(value) else {
        let digits = HEXLOWER.encode(value);
        return text.extend([&b"\"value_hex\":\""[..], digits.as_bytes(), b"\"}"].concat());
    };
    text.extend_from_slice(b"\"value\":");
    match escaping {
        Escaping::Pipe => json_escape_simd::escape_into(value, text),
        Escaping::Terminal => {
            text.extend(escape_json_for_terminal(&json_escape_simd::escape(value)).into_bytes());
        }
    }
    text.push(b'}');
}

/// Returns the message in a line, or says what is wrong with the line.
pub(super) fn parse(line: &[u8]) -> Result<Bytes, String> {
    let is_object = line.trim_ascii_start().starts_with(b"{");
    let fields =
        is_object.then(|| serde_json::from_slice(line)).ok_or("it is not a JSON object")?;
    match fields.map_err(|error| error.to_string().replace(" at line 1 column", " at column"))? {
        Fields { value: Some(value), value_hex: None } => Ok(value.into()),
        Fields { value: None, value_hex: Some(digits) } => {
            let value = HEXLOWER_PERMISSIVE.decode(digits.as_bytes());
            value
                .map(Bytes::from)
                .map_err(|error| format!("`value_hex` is not hexadecimal: {error}"))
        }
        Fields { .. } => Err("it must have either `value` or `value_hex`".to_owned()),
    }
}
