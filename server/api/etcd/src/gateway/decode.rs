//! Transcodes a JSON request to protobuf, by the proto3 JSON mapping.
//!
//! The parser writes protobuf as it reads, without building a tree, so memory stays proportional
//! to the input. It ignores unknown fields, and `serde_json` limits the nesting depth.

use std::fmt;

use etcd_api::schema::{Field, Kind, Label, Schema};
use prost::encoding::{WireType, encode_key, encode_varint};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::scalar::{decode_base64, parse_integer};

/// Returns the protobuf encoding of the JSON object `json`, which has the type `schema`.
pub(super) fn to_protobuf(schema: &'static Schema, json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let message = parser.deserialize_map(Message(schema))?;
    parser.end().map(|()| message)
}

/// Parses an object into a message.
struct Message(&'static Schema);

impl<'de> Visitor<'de> for Message {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a {} object", self.0.name)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Vec<u8>, A::Error> {
        let (mut out, mut seen, mut has_oneof) = (Vec::new(), Vec::new(), false);
        while let Some(name) = map.next_key::<String>()? {
            let Some(field) = self.0.fields.iter().find(|field| is_named(field, &name)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen.contains(&field.number) {
                return Err(Error::duplicate_field(field.name));
            }
            seen.push(field.number);
            let before = out.len();
            let is_list = field.label == Label::Repeated;
            map.next_value_seed(Value { field, is_list, out: &mut out })?;
            let sets_oneof = field.label == Label::Oneof && out.len() > before;
            if sets_oneof && std::mem::replace(&mut has_oneof, true) {
                return Err(Error::custom(format!("field {name} excludes an earlier field")));
            }
        }
        Ok(out)
    }
}

/// Whether `name` is the field's name in the `.proto` file, or that name in lower camel case.
fn is_named(field: &Field, name: &str) -> bool {
    let mut follows_underscore = false;
    let camel_case = field.name.chars().filter_map(|letter| {
        let is_upper = std::mem::replace(&mut follows_underscore, letter == '_');
        (letter != '_').then(|| if is_upper { letter.to_ascii_uppercase() } else { letter })
    });
    field.name == name || camel_case.eq(name.chars())
}

/// Parses the value of a field, and appends its encoding to `out`.
struct Value<'a> {
    field: &'static Field,
    /// Whether the value must be an array of the field's elements.
    is_list: bool,
    out: &'a mut Vec<u8>,
}

impl Value<'_> {
    fn invalid<E: Error>(&self) -> E {
        E::custom(format!("invalid value for field {}", self.field.name))
    }

    /// Returns the field's type, for parsing a single value. Fails if an array is expected instead.
    fn kind<E: Error>(&self) -> Result<Kind, E> {
        if self.is_list { Err(self.invalid()) } else { Ok(self.field.kind) }
    }

    fn put_varint(self, number: u64) {
        encode_key(self.field.number, WireType::Varint, self.out);
        encode_varint(number, self.out);
    }

    fn put_bytes(self, bytes: &[u8]) {
        encode_key(self.field.number, WireType::LengthDelimited, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.extend_from_slice(bytes);
    }

    fn put_integer<E: Error>(self, text: &str) -> Result<(), E> {
        let kind = self.kind()?;
        let word = parse_integer(text).and_then(|number| match kind {
            Kind::Int64 => i64::try_from(number).ok().map(i64::cast_unsigned),
            Kind::Enum(_) => i32::try_from(number).ok().map(|n| i64::from(n).cast_unsigned()),
            Kind::Uint64 => u64::try_from(number).ok(),
            Kind::Uint32 => u32::try_from(number).ok().map(u64::from),
            Kind::Bool | Kind::String | Kind::Bytes | Kind::Message(_) => None,
        });
        let word = word.ok_or_else(|| self.invalid())?;
        self.put_varint(word);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        let takes_number =
            matches!(self.field.kind, Kind::Int64 | Kind::Uint64 | Kind::Uint32 | Kind::Enum(_));
        if self.is_list || !takes_number {
            return parser.deserialize_any(self);
        }
        // Take the text of the value, because the parser would round a number to an `f64`.
        match <&RawValue>::deserialize(parser)?.get() {
            "null" => self.visit_unit(),
            quoted if quoted.starts_with('"') => {
                let text: String = serde_json::from_str(quoted).map_err(|_| self.invalid())?;
                self.visit_str(&text)
            }
            number => self.put_integer(number),
        }
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value for field {}", self.field.name)
    }

    /// `null` leaves a field unset, but is not a valid array element.
    fn visit_unit<E: Error>(self) -> Result<(), E> {
        let is_element = self.field.label == Label::Repeated && !self.is_list;
        if is_element { Err(self.invalid()) } else { Ok(()) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        let Kind::Bool = self.kind()? else { return Err(self.invalid()) };
        self.put_varint(value.into());
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        match self.kind()? {
            Kind::String => self.put_bytes(text.as_bytes()),
            Kind::Bytes => {
                let bytes = decode_base64(text).ok_or_else(|| self.invalid())?;
                self.put_bytes(&bytes);
            }
            // Ignore the name of an unknown enum value, as unknown fields are ignored.
            Kind::Enum(names) => {
                if let Some(number) = names.iter().position(|name| *name == text) {
                    self.put_varint(number as u64);
                }
            }
            Kind::Int64 | Kind::Uint64 | Kind::Uint32 | Kind::Bool | Kind::Message(_) => {
                return self.put_integer(text);
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        if !self.is_list {
            return Err(self.invalid());
        }
        let Value { field, out, .. } = self;
        while elements.next_element_seed(Value { field, is_list: false, out })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let Kind::Message(schema) = self.kind()? else { return Err(self.invalid()) };
        self.put_bytes(&Message(schema()).visit_map(map)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use etcd_api::schema::Described;
    use etcd_api::{RangeRequest, TxnRequest, WatchCreateRequest};

    use super::*;

    fn parse<T: Described + prost::Message + Default>(json: &str) -> Option<T> {
        let bytes = to_protobuf(T::schema(), json.as_bytes()).ok()?;
        Some(T::decode(bytes.as_slice()).unwrap())
    }

    #[test]
    fn every_spelling_of_a_name_and_a_value_is_accepted() {
        let expected = RangeRequest {
            key: vec![0xfb, 0xff].into(),
            range_end: "b".into(),
            limit: 1_000,
            sort_order: 2,
            ..RangeRequest::default()
        };
        for json in [
            r#"{"key":"+/8=","range_end":"Yg==","limit":"1000","sort_order":"DESCEND"}"#,
            r#"{"key":"-_8","rangeEnd":"Y\ng","limit":1e3,"sortOrder":2,"revision":null}"#,
            r#"{"key":"+/8=","rangeEnd":"Yg","limit":1000,"sortOrder":2,"other":[{"a":1}]}"#,
        ] {
            assert_eq!(parse(json).as_ref(), Some(&expected), "{json}");
        }
        let watch: WatchCreateRequest = parse(r#"{"filters":["NOPUT",1],"watch_id":-1}"#).unwrap();
        assert_eq!((watch.filters, watch.watch_id), (vec![0, 1], -1));
    }

    /// Regression test: an integer above 2^53 with a point or an exponent was rejected.
    #[test]
    fn large_integer_keeps_every_digit() {
        let range: RangeRequest =
            parse(r#"{"limit": 9007199254740993.0 ,"revision":"1e18"}"#).unwrap();
        assert_eq!((range.limit, range.revision), (9_007_199_254_740_993, 10_i64.pow(18)));
    }

    #[test]
    fn value_of_the_wrong_type_or_range_is_rejected() {
        for json in [
            "[]",
            r#"{"key":1}"#,
            r#"{"key":"!"}"#,
            r#"{"key":["YQ=="]}"#,
            r#"{"limit":1.5}"#,
            r#"{"limit":1e-400}"#,
            r#"{"limit":[1]}"#,
            r#"{"limit":true}"#,
            r#"{"limit":"9223372036854775808"}"#,
            r#"{"serializable":"true"}"#,
            r#"{"range_end":"","rangeEnd":""}"#,
        ] {
            assert_eq!(parse::<RangeRequest>(json), None, "{json}");
        }
        for json in [r#"{"success":{}}"#, r#"{"success":[null]}"#] {
            assert_eq!(parse::<TxnRequest>(json), None, "{json}");
        }
        assert_eq!(parse::<TxnRequest>(r#"{"compare":[{"version":0,"lease":0}]}"#), None);
    }

    #[test]
    fn deep_nesting_is_rejected() {
        let json = r#"{"success":[{"request_txn":"#.repeat(10_000);
        assert_eq!(parse::<TxnRequest>(&json), None);
    }
}
