//! Describes the fields of each message at run time.

/// A message type that has a [`Schema`].
pub trait Described {
    /// Returns the schema of this message type.
    fn schema() -> &'static Schema;
}

/// The name and the fields of a message type.
#[derive(Debug)]
pub struct Schema {
    /// The message's name in its `.proto` file, without the package.
    pub name: &'static str,
    /// The fields, in ascending order of their numbers.
    pub fields: &'static [Field],
}

impl Schema {
    /// Returns the field with this number, if there is one.
    pub fn field(&self, number: u32) -> Option<&'static Field> {
        self.fields.iter().find(|field| field.number == number)
    }
}

/// One field of a message.
#[derive(Debug)]
pub struct Field {
    /// The field's number on the wire.
    pub number: u32,
    /// The field's name in its `.proto` file.
    pub name: &'static str,
    /// How many values the field has.
    pub label: Label,
    /// The type of the field's values.
    pub kind: Kind,
}

/// How many values a field has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Label {
    /// One value. A scalar with its default value is omitted on the wire.
    Single,
    /// Any number of values. Repeated enums may be packed on the wire.
    Repeated,
    /// A member of the message's `oneof`. It is encoded even if it has the default value.
    Oneof,
}

/// The type of a field's values.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A `bool`.
    Bool,
    /// An `int64`.
    Int64,
    /// A `uint32`.
    Uint32,
    /// A `uint64`.
    Uint64,
    /// A UTF-8 `string`.
    String,
    /// A `bytes` value.
    Bytes,
    /// An enum, with the names of its values. The number of a value is its index.
    Enum(&'static [&'static str]),
    /// A nested message. The function returns its schema, which may be recursive.
    Message(fn() -> &'static Schema),
}

/// Implements [`Described`] from a list of `(number, name, label, kind)`.
macro_rules! schema {
    ($type:ty, $name:literal, [$(($number:literal, $field:literal, $label:ident, $kind:expr),)*]) => {
        impl Described for $type {
            fn schema() -> &'static $crate::schema::Schema {
                static SCHEMA: $crate::schema::Schema = $crate::schema::Schema {
                    name: $name,
                    fields: &[$($crate::schema::Field {
                        number: $number,
                        name: $field,
                        label: $crate::schema::Label::$label,
                        kind: $kind,
                    }),*],
                };
                &SCHEMA
            }
        }
    };
}
pub(crate) use schema;
