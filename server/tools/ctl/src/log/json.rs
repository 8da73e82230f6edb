//! A message as a line of JSON, which `log read` writes and `log append` reads.

use std::io::Write;

use client::{Message, NewMessage};
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use protocol::LOG_NAME_BYTES_MAX;
use serde::Deserialize;

use crate::output::{Escaping, escape_json_for_terminal};

/// The fields that make up a message. A line may have others.
#[derive(Deserialize)]
struct Fields {
    key: Option<String>,
    key_hex: Option<String>,
    headers: Option<Vec<Header>>,
    value: Option<String>,
    value_hex: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a header with `name` and `value`")]
struct Header {
    name: String,
    value: Option<String>,
    value_hex: Option<String>,
}

/// Returns the size of the longest line that `log read` writes for a message of this size.
pub(super) fn line_bytes_max(message_bytes: usize) -> usize {
    // An empty header grows most, from 2 bytes to 23.
    12 * (message_bytes + LOG_NAME_BYTES_MAX)
}

pub(super) fn write(text: &mut Vec<u8>, message: &Message, escaping: Escaping) {
    let Message { position, time_ms, value, .. } = message;
    write!(text, "{{\"position\":{position},\"time_ms\":{time_ms},")
        .expect("writing to memory succeeds");
    for (name, bytes) in [("log", message.log().map(|it| &it[..])), ("key", message.key())] {
        if let Some(bytes) = bytes {
            write_field(text, name, bytes, escaping);
            text.push(b',');
        }
    }
    let mut has_headers = false;
    for (name, value) in message.headers() {
        text.extend_from_slice(if has_headers { b",{" } else { b"\"headers\":[{" });
        write_field(text, "name", name.as_bytes(), escaping);
        text.push(b',');
        write_field(text, "value", value, escaping);
        text.push(b'}');
        has_headers = true;
    }
    if has_headers {
        text.extend_from_slice(b"],");
    }
    write_field(text, "value", value, escaping);
    text.push(b'}');
}

/// Returns the message in a line, or says what is wrong with the line.
pub(super) fn parse(line: &[u8]) -> Result<NewMessage, String> {
    let is_object = line.trim_ascii_start().starts_with(b"{");
    let fields =
        is_object.then(|| serde_json::from_slice(line)).ok_or("it is not a JSON object")?;
    message(fields.map_err(|error| error.to_string().replace(" at line 1 column", " at column"))?)
}

/// Like [`parse`], for an object within other JSON.
pub(crate) fn from_object(object: &serde_json::Value) -> Result<NewMessage, String> {
    let names = ["key", "key_hex", "headers", "value", "value_hex", "position", "time_ms", "log"];
    let mut given = object.as_object().into_iter().flat_map(serde_json::Map::keys);
    if let Some(unknown) = given.find(|name| !names.contains(&name.as_str())) {
        return Err(format!("unknown field `{}`", unknown.escape_debug()));
    }
    message(Fields::deserialize(object).map_err(|error| error.to_string())?)
}

fn message(fields: Fields) -> Result<NewMessage, String> {
    let Fields { key, key_hex, headers, value, value_hex } = fields;
    let mut message = NewMessage::new(decode("value", value, value_hex)?);
    if key.is_some() || key_hex.is_some() {
        message = message.key(decode("key", key, key_hex)?);
    }
    for Header { name, value, value_hex } in headers.into_iter().flatten() {
        let value = decode("value", value, value_hex);
        let value = value.map_err(|why| format!("header `{}`: {why}", name.escape_debug()))?;
        message = message.header(name, value);
    }
    Ok(message)
}

/// Returns the bytes in the field `name` or in `name_hex`.
fn decode(name: &str, text: Option<String>, digits: Option<String>) -> Result<Vec<u8>, String> {
    match (text, digits) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(digits)) => (HEXLOWER_PERMISSIVE.decode(digits.as_bytes()))
            .map_err(|error| format!("`{name}_hex` is not hexadecimal: {error}")),
        _ => Err(format!("it must have either `{name}` or `{name}_hex`")),
    }
}

/// Writes `bytes` as the field `name` if they are UTF-8, and otherwise as `name_hex`.
#[inline]
fn write_field(text: &mut Vec<u8>, name: &str, bytes: &[u8], escaping: Escaping) {
    text.push(b'"');
    text.extend_from_slice(name.as_bytes());
    let Ok(value) = str::from_utf8(bytes) else {
        text.extend_from_slice(b"_hex\":\"");
        text.extend_from_slice(HEXLOWER.encode(bytes).as_bytes());
        return text.push(b'"');
    };
    text.extend_from_slice(b"\":");
    match escaping {
        Escaping::Pipe => json_escape_simd::escape_into(value, text),
        Escaping::Terminal => {
            text.extend(escape_json_for_terminal(&json_escape_simd::escape(value)).into_bytes());
        }
    }
}
