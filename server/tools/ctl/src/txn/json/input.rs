//! Typed access to JSON values, with the path of each value for error messages.

use std::str::FromStr;

use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use serde_json::{Map, Value};

use super::super::expected;
use super::Result;
use crate::outcome::Failure;

/// A JSON value and its location in the input.
#[derive(Clone, Debug)]
pub(super) struct JsonValue<'a> {
    /// The name of the input, such as a file name or `stdin`.
    name: &'a str,
    /// The value's `jq` path, which is empty for the root.
    path: String,
    pub(super) value: &'a Value,
}

/// The fields of a JSON object. Each field is consumed once, and leftover fields are an error.
pub(super) struct Fields<'a> {
    input: JsonValue<'a>,
    object: &'a Map<String, Value>,
    /// The field names that the parser has looked up so far. The error for a missing field lists
    /// these names as alternatives.
    known: Vec<&'static str>,
    taken: Vec<String>,
}

/// How a JSON string encodes bytes.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Text,
    /// Hex digits, used in fields whose name ends in `_hex`.
    Hex,
}

impl<'a> JsonValue<'a> {
    /// Wraps the root value of the input called `name`.
    pub(super) fn top(name: &'a str, value: &'a Value) -> JsonValue<'a> {
        JsonValue { name, path: String::new(), value }
    }

    /// Builds a parse error for this value. The message gives the value's location, the value, and
    /// `expectation`.
    pub(super) fn expected(&self, expectation: &str) -> Failure {
        let input = format!("{}: {}", self.name, self.path_or_dot());
        expected(&input, &format!("`{}`", self.value), expectation)
    }

    fn path_or_dot(&self) -> &str {
        if self.path.is_empty() { "." } else { &self.path }
    }

    pub(super) fn list(&self) -> Result<Vec<JsonValue<'a>>> {
        let list = self.value.as_array().ok_or_else(|| self.expected("a list"))?;
        let input = |(at, value)| {
            let path = format!("{}[{at}]", self.path_or_dot());
            JsonValue { name: self.name, path, value }
        };
        Ok(list.iter().enumerate().map(input).collect())
    }

    pub(super) fn fields(&self) -> Result<Fields<'a>> {
        let object = self.value.as_object().ok_or_else(|| self.expected("an object"))?;
        Ok(Fields { input: self.clone(), object, known: Vec::new(), taken: Vec::new() })
    }

    pub(super) fn text(&self) -> Result<&'a str> {
        self.value.as_str().ok_or_else(|| self.expected("a string"))
    }

    pub(super) fn boolean(&self) -> Result<bool> {
        self.value.as_bool().ok_or_else(|| self.expected("true or false"))
    }

    /// Parses the value as an integer of type `T`.
    pub(super) fn number<T: FromStr>(&self) -> Result<T> {
        let number = self.value.as_number().and_then(|number| number.to_string().parse().ok());
        number.ok_or_else(|| self.expected("an integer within the range of this field"))
    }

    pub(super) fn bytes(&self, encoding: Encoding) -> Result<Bytes> {
        let text = self.text()?;
        match encoding {
            Encoding::Text => Ok(Bytes::copy_from_slice(text.as_bytes())),
            Encoding::Hex => {
                let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes());
                bytes.map(Bytes::from).map_err(|_| self.expected("two hex digits for each byte"))
            }
        }
    }
}

impl<'a> Fields<'a> {
    pub(super) fn take(&mut self, name: &'static str) -> Option<JsonValue<'a>> {
        self.known.push(name);
        self.find(name.to_owned())
    }

    fn find(&mut self, name: String) -> Option<JsonValue<'a>> {
        let value = self.object.get(&name)?;
        let path = format!("{}.{name}", self.input.path);
        self.taken.push(name);
        Some(JsonValue { name: self.input.name, path, value })
    }

    /// Consumes a required field.
    pub(super) fn required_field(&mut self, name: &'static str) -> Result<JsonValue<'a>> {
        self.take(name).ok_or_else(|| self.missing_field_error())
    }

    /// Consumes a field that holds bytes. The field is either `name` with a text value, or `name`
    /// plus the suffix `_hex` with hex digits.
    pub(super) fn take_bytes(&mut self, name: &'static str) -> Option<(JsonValue<'a>, Encoding)> {
        let text = self.take(name).map(|input| (input, Encoding::Text));
        text.or_else(|| self.find(format!("{name}_hex")).map(|input| (input, Encoding::Hex)))
    }

    /// Consumes a key field. An empty key is rejected: it usually comes from an unset variable, and
    /// could select every key.
    pub(super) fn take_key(&mut self, name: &'static str) -> Result<Option<Bytes>> {
        let Some((input, encoding)) = self.take_bytes(name) else { return Ok(None) };
        let key = input.bytes(encoding)?;
        if key.is_empty() {
            return Err(input.expected("at least one byte (is a variable not set?)"));
        }
        Ok(Some(key))
    }

    /// Builds the error for an object that has none of the expected fields.
    pub(super) fn missing_field_error(&self) -> Failure {
        let is_absent =
            |name: &&&str| !self.taken.iter().any(|taken| taken.trim_end_matches("_hex") == **name);
        let names: Vec<String> =
            self.known.iter().filter(is_absent).map(|name| format!("`{name}`")).collect();
        let names = match &names[..] {
            [most @ .., last] if !most.is_empty() => format!("{} or {last}", most.join(", ")),
            one => one.concat(),
        };
        self.input.expected(&format!("a field {names}"))
    }

    /// Fails if any field has not been consumed.
    pub(super) fn end(mut self) -> Result<()> {
        let left = self.object.keys().find(|name| !self.taken.contains(name)).cloned();
        let Some(input) = left.and_then(|name| self.find(name)) else { return Ok(()) };
        self.taken.pop();
        let taken: Vec<String> = self.taken.iter().map(|name| format!("`{name}`")).collect();
        Err(input.expected(&format!("no field other than {}", taken.join(" and "))))
    }
}
