//! Transcodes a protobuf response to JSON, as etcd's gateway writes it.
//!
//! Fields have their `.proto` names, and are omitted if they have the default value. 64-bit
//! integers are strings, bytes are base64, and enum values are names.

use std::io::Write;
use std::iter::Peekable;
use std::vec;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use etcd_api::schema::{Field, Kind, Label, Schema};
use prost::encoding::{WireType, decode_key, decode_varint};

/// One protobuf value on the wire. The schemas have no fixed-width types, and responses have no
/// packed fields.
#[derive(Clone, Copy)]
enum Wire<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
}

/// Transcodes a message one value at a time, so that its task can yield during a large response.
pub(super) struct Transcoder<'a> {
    /// The objects that are open, from the outermost to the innermost.
    objects: Vec<Object<'a>>,
}

/// A message whose JSON object is being written.
struct Object<'a> {
    schema: &'static Schema,
    values: Peekable<vec::IntoIter<(u32, Wire<'a>)>>,
    /// The field of the last value that was written.
    field: Option<&'static Field>,
}

impl<'a> Transcoder<'a> {
    /// Begins the JSON object for `message`, which has the type `schema`. Returns `None` if the
    /// message is malformed, or `out` fails.
    pub(super) fn begin(
        schema: &'static Schema,
        message: &'a [u8],
        out: &mut impl Write,
    ) -> Option<Transcoder<'a>> {
        Some(Transcoder { objects: vec![Object::begin(schema, message, out)?] })
    }

    pub(super) fn is_done(&self) -> bool {
        self.objects.is_empty()
    }

    /// Writes the next value, or ends an object. Returns `None` if the message does not match the
    /// schema, or `out` fails.
    pub(super) fn step(&mut self, out: &mut impl Write) -> Option<()> {
        let object = self.objects.last_mut()?;
        let Some((number, value)) = object.values.next() else {
            object.end_field(out)?;
            self.objects.pop();
            return out.write_all(b"}").ok();
        };
        let field = object.schema.field(number)?;
        let is_overridden = field.label != Label::Repeated
            && object.values.peek().is_some_and(|(next, _)| *next == number);
        if is_overridden || is_omitted(field, value) {
            return Some(());
        }
        object.begin_value(field, out)?;
        if let (Kind::Message(schema), Wire::Bytes(bytes)) = (field.kind, value) {
            self.objects.push(Object::begin(schema(), bytes, out)?);
            return Some(());
        }
        write_scalar(field.kind, value, out)
    }
}

impl<'a> Object<'a> {
    fn begin(schema: &'static Schema, message: &'a [u8], out: &mut impl Write) -> Option<Self> {
        let mut values = split(message)?;
        values.sort_by_key(|(number, _)| *number);
        out.write_all(b"{").ok()?;
        Some(Object { schema, values: values.into_iter().peekable(), field: None })
    }

    /// Writes what precedes a value of `field`.
    fn begin_value(&mut self, field: &'static Field, out: &mut impl Write) -> Option<()> {
        if self.field.is_some_and(|last| last.number == field.number) {
            return out.write_all(b",").ok();
        }
        self.end_field(out)?;
        let separator = if self.field.replace(field).is_some() { "," } else { "" };
        let list = if field.label == Label::Repeated { "[" } else { "" };
        write!(out, "{separator}\"{}\":{list}", field.name).ok()
    }

    fn end_field(&self, out: &mut impl Write) -> Option<()> {
        let is_list = self.field.is_some_and(|field| field.label == Label::Repeated);
        if is_list { out.write_all(b"]").ok() } else { Some(()) }
    }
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

fn write_scalar(kind: Kind, value: Wire<'_>, out: &mut impl Write) -> Option<()> {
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
        (Kind::Bytes, Wire::Bytes(bytes)) => {
            write!(out, "\"{}\"", Base64Display::new(bytes, &STANDARD))
        }
        (Kind::String, Wire::Bytes(text)) => {
            return serde_json::to_writer(out, &String::from_utf8_lossy(text)).ok();
        }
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
        let (message, mut out) = (message.encode_to_vec(), Vec::new());
        let mut transcoder = Transcoder::begin(T::schema(), &message, &mut out).unwrap();
        while !transcoder.is_done() {
            transcoder.step(&mut out).unwrap();
        }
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
