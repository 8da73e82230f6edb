//! Transcodes a protobuf response to JSON, as etcd's gateway writes it.
//!
//! Fields have their `.proto` names, and are omitted if they have the default value. 64-bit
//! integers are strings, bytes are base64, and enum values are names.

use std::io::Write;

use base64ct::{Base64, Encoding};
use etcd_api::schema::{Field, Kind, Label, Schema};
use prost::encoding::{WireType, decode_key, decode_varint};

/// One protobuf value on the wire. The schemas have no fixed-width types, and responses have no
/// packed fields.
#[derive(Clone, Copy)]
enum Wire<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
}

/// Appends the JSON object for `message`, which has the type `schema`. Returns `None` if the
/// message does not match the schema, or `out` fails.
pub(super) fn write_message(schema: &Schema, message: &[u8], out: &mut impl Write) -> Option<()> {
    let mut values = split(message)?;
    values.sort_by_key(|(number, _)| *number);
    out.write_all(b"{").ok()?;
    let mut separator = "";
    for values in values.chunk_by(|a, b| a.0 == b.0) {
        let (number, last) = *values.last()?;
        let field = schema.field(number)?;
        if is_omitted(field, last) {
            continue;
        }
        write!(out, "{separator}\"{}\":", field.name).ok()?;
        separator = ",";
        if field.label != Label::Repeated {
            write_value(field.kind, last, out)?;
            continue;
        }
        for (position, (_, value)) in values.iter().enumerate() {
            out.write_all(if position == 0 { b"[" } else { b"," }).ok()?;
            write_value(field.kind, *value, out)?;
        }
        out.write_all(b"]").ok()?;
    }
    out.write_all(b"}").ok()
}

/// Splits a message into its values, each with its field number.
fn split(mut message: &[u8]) -> Option<Vec<(u32, Wire<'_>)>> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let word = decode_varint(&mut message).ok()?;
        let value = match wire_type {
            WireType::Varint => Wire::Varint(word),
            WireType::LengthDelimited => {
                Wire::Bytes(message.split_off(..usize::try_from(word).ok()?)?)
            }
            WireType::SixtyFourBit
            | WireType::ThirtyTwoBit
            | WireType::StartGroup
            | WireType::EndGroup => return None,
        };
        values.push((number, value));
    }
    Some(values)
}

fn is_omitted(field: &Field, value: Wire<'_>) -> bool {
    field.label == Label::Single
        && !matches!(field.kind, Kind::Message(_))
        && matches!(value, Wire::Varint(0) | Wire::Bytes([]))
}

fn write_value(kind: Kind, value: Wire<'_>, out: &mut impl Write) -> Option<()> {
    let written = match (kind, value) {
        (Kind::Bool, Wire::Varint(word)) => write!(out, "{}", word != 0),
        (Kind::Int64, Wire::Varint(word)) => write!(out, "\"{}\"", word.cast_signed()),
        (Kind::Uint64, Wire::Varint(word)) => write!(out, "\"{word}\""),
        (Kind::Uint32, Wire::Varint(word)) => write!(out, "{word}"),
        (Kind::Enum(names), Wire::Varint(word)) => {
            match usize::try_from(word).ok().and_then(|number| names.get(number)) {
                Some(name) => write!(out, "\"{name}\""),
                None => write!(out, "{}", word.cast_signed()),
            }
        }
        (Kind::Bytes, Wire::Bytes(bytes)) => write!(out, "\"{}\"", Base64::encode_string(bytes)),
        (Kind::String, Wire::Bytes(text)) => {
            return serde_json::to_writer(out, &String::from_utf8_lossy(text)).ok();
        }
        (Kind::Message(schema), Wire::Bytes(bytes)) => return write_message(schema(), bytes, out),
        _ => return None,
    };
    written.ok()
}

#[cfg(test)]
mod tests {
    use etcd_api::schema::Described;
    use etcd_api::{Event, HashKvResponse, KeyValue, ResponseHeader, WatchResponse};

    use super::*;

    fn json<T: Described + prost::Message>(message: &T) -> String {
        let mut out = Vec::new();
        write_message(T::schema(), &message.encode_to_vec(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn values_follow_the_json_mapping_and_defaults_are_omitted() {
        let header = Some(ResponseHeader::default());
        let hash = HashKvResponse { header, hash: 7, compact_revision: -1, hash_revision: 0 };
        assert_eq!(json(&hash), r#"{"header":{},"hash":7,"compact_revision":"-1"}"#);

        let kv = Some(KeyValue { key: "a".into(), ..KeyValue::default() });
        let watch = WatchResponse {
            canceled: true,
            cancel_reason: "a \"b\"".to_owned(),
            events: vec![Event::default(), Event { r#type: 1, kv, prev_kv: None }],
            ..WatchResponse::default()
        };
        let events = r#""events":[{},{"type":"DELETE","kv":{"key":"YQ=="}}]"#;
        assert_eq!(
            json(&watch),
            format!(r#"{{"canceled":true,"cancel_reason":"a \"b\"",{events}}}"#)
        );
    }
}
