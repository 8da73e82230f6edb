//! Converts between the names that etcd clients use and the names that the cluster stores.
//!
//! Most names are stored unchanged. A name that holdfast cannot store is percent-encoded behind the
//! prefix `etcd:`, so `a b` becomes `etcd:a%20b`. The role `admin` is treated the same way: in etcd
//! it is an ordinary role, and must not gain the permissions of holdfast's built-in role.
//!
//! Invariant: two different names never share a stored name.

use std::borrow::Cow;
use std::fmt::Write;

use state::{ADMIN_ROLE, is_valid_name};

/// The name of etcd's administrator role, and of the user who must have that role.
pub const ROOT: &str = "root";

/// The name under which etcd clients see holdfast's built-in role `admin`.
pub const NATIVE_ADMIN_ROLE: &str = "holdfast:admin";

const ESCAPED_PREFIX: &str = "etcd:";

/// The kind of a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Namespace {
    /// User names.
    Users,
    /// Role names.
    Roles,
}

impl Namespace {
    /// Returns the stored form of a name from an etcd client. The result is a valid name, unless it
    /// is too long.
    pub fn to_stored(self, name: &str) -> Cow<'_, str> {
        if self == Namespace::Roles && name == NATIVE_ADMIN_ROLE {
            ADMIN_ROLE.into()
        } else if self.needs_escape(name) {
            escape(name).into()
        } else {
            name.into()
        }
    }

    /// Returns the name that etcd clients see for a stored name.
    pub fn to_visible(self, stored: &str) -> String {
        if self == Namespace::Roles && stored == ADMIN_ROLE {
            return NATIVE_ADMIN_ROLE.to_owned();
        }
        self.unescape(stored).unwrap_or_else(|| stored.to_owned())
    }

    fn needs_escape(self, name: &str) -> bool {
        !is_valid_name(name)
            || self == Namespace::Roles && name == ADMIN_ROLE
            || self.unescape(name).is_some()
    }

    /// Returns the name whose escaped form is `stored`, if there is one.
    fn unescape(self, stored: &str) -> Option<String> {
        let mut parts = stored.strip_prefix(ESCAPED_PREFIX)?.split('%');
        let mut bytes = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend_from_slice(rest.as_bytes());
        }
        let name = String::from_utf8(bytes).ok()?;
        (escape(&name) == stored && self.needs_escape(&name)).then_some(name)
    }
}

fn escape(name: &str) -> String {
    let mut escaped = ESCAPED_PREFIX.to_owned();
    for letter in name.chars() {
        if letter == '%' || letter.is_control() || letter.is_whitespace() {
            for byte in letter.encode_utf8(&mut [0; 4]).bytes() {
                write!(escaped, "%{byte:02X}").expect("writing to a string cannot fail");
            }
        } else {
            escaped.push(letter);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_distinct_valid_stored_forms_and_round_trip() {
        for (namespace, name, stored) in [
            (Namespace::Users, "größe%", "größe%"),
            (Namespace::Users, "admin", "admin"),
            (Namespace::Users, "a b%\0\u{a0}", "etcd:a%20b%25%00%C2%A0"),
            (Namespace::Users, "etcd:a%20b", "etcd:etcd:a%2520b"),
            (Namespace::Users, "etcd:plain", "etcd:plain"),
            (Namespace::Users, "etcd:%é", "etcd:%é"),
            (Namespace::Roles, "admin", "etcd:admin"),
            (Namespace::Roles, "etcd:admin", "etcd:etcd:admin"),
            (Namespace::Roles, NATIVE_ADMIN_ROLE, "admin"),
        ] {
            assert_eq!(namespace.to_stored(name), stored);
            assert_eq!(namespace.to_visible(stored), name);
            assert!(is_valid_name(stored));
        }
    }
}
