//! The encoding of access control records as reserved keys: users, roles, role assignments, grants,
//! tokens, SCRAM verifiers, and the marker that postpones enforcement. Permissions depend only on
//! keys, never on values. `docs/internals/state-format.md` specifies the layout.

use super::permission::Verb;
use crate::item::INLINE_BYTES_MAX;

/// The start of the reserved key range, which stores users, roles and tokens. Applications are
/// unlikely to use it, because numbers and hashes have at most 32 bytes.
pub const RESERVED_KEYS: &[u8] = &[0xff; 33];

/// The maximum length of a user or role name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// The built-in role that grants every permission.
pub const ADMIN_ROLE: &str = "admin";

const PREPARATION: u8 = b'p';
const IMPORT: u8 = b'i';
const USER: u8 = b'u';
const MEMBER: u8 = b'm';
const ROLE: u8 = b'r';
const GRANT: u8 = b'g';
const TOKEN: u8 = b't';
const AUTH_REVISION: u8 = b'a';
const TOKEN_EPOCH: u8 = b'e';
const QUOTA: u8 = b'q';
const SCRAM: u8 = b's';
const TOKEN_HASH_BYTES: usize = 32;
const SCRAM_PARTS: u8 = 4;

/// An access control record, decoded from a key in the range that is reserved for such records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Record<'a> {
    /// While this key exists, users can be set up without access control being enforced. It has no
    /// effect once a user has the admin role.
    Preparation,
    /// The import marker, which exists while an import is unfinished. The marker has no effect on
    /// access control.
    Import,
    /// Defines a user. The key's value is the password hash, or empty if the user has no password.
    User(&'a str),
    /// Stores a part of a user's SCRAM verifier as its value. Each part is small enough to stay in
    /// memory, so that a login reads no disk. Requires feature level 13.
    Scram {
        /// The number of the part, from 0.
        part: u8,
        /// The name of the user.
        user: &'a str,
    },
    /// Assigns a role to a user.
    Member {
        /// The name of the user.
        user: &'a str,
        /// The name of the role.
        role: &'a str,
    },
    /// Defines a role.
    Role(&'a str),
    /// Grants permissions to a role.
    Grant {
        /// The name of the role.
        role: &'a str,
        /// The granted actions, and the range of keys or locks that they apply to.
        grant: Grant<'a>,
    },
    /// Defines a bearer token that authenticates a user. The key's value is the token's label.
    Token {
        /// The SHA-256 hash of the token.
        hash: [u8; TOKEN_HASH_BYTES],
        /// The name of the user that the token authenticates.
        user: &'a str,
    },
    /// Counts the changes to users and roles that were made through the etcd API. The key's value
    /// is the count in decimal.
    AuthRevision,
    /// Writing this key invalidates all login tokens of the etcd API.
    TokenEpoch,
    /// Defines a quota, whose limits are the key's value. It has no effect on access control.
    Quota {
        /// Whether `name` is a znode's path instead of a key prefix.
        is_znode: bool,
        /// The prefix or the path.
        name: &'a [u8],
    },
}

/// A set of actions, such as read and write, that is granted on a range of keys or locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant<'a> {
    /// The granted actions, such as read and write.
    pub verbs: Verbs,
    /// Whether the range contains keys or lock names.
    pub over: ResourceKind,
    /// The inclusive start of the range.
    pub start: &'a [u8],
    /// The exclusive end of the range; `None` is unbounded.
    pub end: Option<&'a [u8]>,
}

/// The kind of resource that a grant covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResourceKind {
    /// The grant covers a range of keys.
    Keys,
    /// The grant covers a range of lock names.
    Locks,
}

/// A set of actions that a role can grant, such as read, write and watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Verbs(u8);

impl Verbs {
    /// A flag that grants nothing; see [`Verbs::with_explicit_range`].
    const EXPLICIT_RANGE: u8 = 1 << 7;

    /// Collects verbs into a set.
    pub fn of(verbs: impl IntoIterator<Item = Verb>) -> Verbs {
        Verbs(verbs.into_iter().fold(0, |bits, verb| bits | 1 << verb as u8))
    }

    /// Returns whether the set contains `verb`.
    pub fn has(self, verb: Verb) -> bool {
        self.0 & 1 << verb as u8 != 0
    }

    /// Iterates over the verbs in the set.
    pub fn iter(self) -> impl Iterator<Item = Verb> {
        Verb::ALL.into_iter().filter(move |verb| self.has(*verb))
    }

    /// Marks a grant that covers a single key, but was requested as a range. The etcd API
    /// distinguishes the two forms.
    #[must_use]
    pub fn with_explicit_range(self) -> Verbs {
        Verbs(self.0 | Verbs::EXPLICIT_RANGE)
    }

    /// Returns whether the set has the mark of [`Verbs::with_explicit_range`].
    pub fn has_explicit_range(self) -> bool {
        self.0 & Verbs::EXPLICIT_RANGE != 0
    }
}

/// Returns whether `name` is a valid user or role name. Names appear in keys, certificates and
/// command lines, so they exclude whitespace and control characters.
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.chars().any(|letter| letter.is_control() || letter.is_whitespace())
}

impl<'a> Record<'a> {
    /// Encodes the record as a key in the range that is reserved for access control.
    pub fn to_key(self) -> Vec<u8> {
        let (kind, parts): (u8, [&[u8]; 2]) = match &self {
            Record::Preparation => (PREPARATION, [&[], &[]]),
            Record::Import => (IMPORT, [&[], &[]]),
            Record::User(name) => (USER, [name.as_bytes(), &[]]),
            Record::Member { user, role } => (MEMBER, [user.as_bytes(), role.as_bytes()]),
            Record::Scram { part, user } => (SCRAM, [std::slice::from_ref(part), user.as_bytes()]),
            Record::Role(name) => (ROLE, [name.as_bytes(), &[]]),
            Record::Grant { role, .. } => (GRANT, [role.as_bytes(), &[]]),
            Record::Token { hash, user } => (TOKEN, [hash, user.as_bytes()]),
            Record::AuthRevision => (AUTH_REVISION, [&[], &[]]),
            Record::TokenEpoch => (TOKEN_EPOCH, [&[], &[]]),
            Record::Quota { is_znode, name } => {
                (QUOTA, [if *is_znode { b"z" } else { b"k" }, name])
            }
        };
        let [first, second] = parts;
        let mut key = [RESERVED_KEYS, &[kind], first].concat();
        if let Record::Member { .. } | Record::Grant { .. } = self {
            key.push(0);
        }
        key.extend_from_slice(second);
        if let Record::Grant { grant: Grant { verbs, over, start, end }, .. } = self {
            let length = u16::try_from(start.len()).expect("a key is at most 4 KiB");
            key.extend([verbs.0, u8::from(over == ResourceKind::Locks), u8::from(end.is_some())]);
            key.extend(length.to_le_bytes());
            key.extend_from_slice(start);
            key.extend_from_slice(end.unwrap_or_default());
        }
        key
    }

    /// Decodes a key in the range that is reserved for access control. Returns `None` if the key is
    /// not a valid record.
    pub fn of(key: &'a [u8]) -> Option<Record<'a>> {
        let (kind, rest) = key.strip_prefix(RESERVED_KEYS)?.split_first()?;
        let name =
            |bytes: &'a [u8]| std::str::from_utf8(bytes).ok().filter(|name| is_valid_name(name));
        let split = |bytes: &'a [u8]| {
            let end = bytes.iter().position(|byte| *byte == 0)?;
            Some((name(bytes.get(..end)?)?, bytes.get(end + 1..)?))
        };
        Some(match *kind {
            PREPARATION if rest.is_empty() => Record::Preparation,
            AUTH_REVISION if rest.is_empty() => Record::AuthRevision,
            TOKEN_EPOCH if rest.is_empty() => Record::TokenEpoch,
            IMPORT if rest.is_empty() => Record::Import,
            QUOTA => {
                let (scope @ (b'k' | b'z'), name) = rest.split_first()? else { return None };
                Record::Quota { is_znode: *scope == b'z', name }
            }
            USER => Record::User(name(rest)?),
            SCRAM => {
                let (part, user) = rest.split_first().filter(|(part, _)| **part < SCRAM_PARTS)?;
                Record::Scram { part: *part, user: name(user)? }
            }
            ROLE => Record::Role(name(rest)?),
            MEMBER => {
                let (user, role) = split(rest)?;
                Record::Member { user, role: name(role)? }
            }
            GRANT => {
                let (role, grant) = split(rest)?;
                Record::Grant { role, grant: Grant::read(grant)? }
            }
            TOKEN => {
                let (hash, user) = rest.split_first_chunk()?;
                Record::Token { hash: *hash, user: name(user)? }
            }
            _ => return None,
        })
    }

    /// Returns the common prefix of all user keys.
    pub fn users() -> Vec<u8> {
        [RESERVED_KEYS, &[USER]].concat()
    }

    /// Returns the keys of the parts of a user's SCRAM verifier, in order.
    pub fn scram_keys(user: &str) -> impl Iterator<Item = Vec<u8>> {
        (0..SCRAM_PARTS).map(move |part| Record::Scram { part, user }.to_key())
    }

    /// Returns the keys and values that store a user's SCRAM verifier.
    pub fn scram_parts(user: &str, verifier: &[u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let parts = verifier.chunks(INLINE_BYTES_MAX);
        assert_eq!(parts.len(), usize::from(SCRAM_PARTS), "a verifier replaces every part");
        Record::scram_keys(user).zip(parts.map(<[u8]>::to_vec))
    }

    /// Returns the common prefix of the keys that assign roles to `user`.
    pub fn memberships_of(user: &str) -> Vec<u8> {
        [RESERVED_KEYS, &[MEMBER], user.as_bytes(), &[0]].concat()
    }

    /// Returns the common prefix of the keys that grant permissions to `role`.
    pub fn grants_of(role: &str) -> Vec<u8> {
        [RESERVED_KEYS, &[GRANT], role.as_bytes(), &[0]].concat()
    }

    /// Returns the common prefix of the keys that define quotas.
    pub fn quotas() -> Vec<u8> {
        [RESERVED_KEYS, &[QUOTA]].concat()
    }

    /// Returns the common prefix of all token keys.
    pub fn tokens() -> Vec<u8> {
        [RESERVED_KEYS, &[TOKEN]].concat()
    }
}

impl<'a> Grant<'a> {
    fn read(bytes: &'a [u8]) -> Option<Grant<'a>> {
        let ([verbs, over, has_end, low, high], names) = bytes.split_first_chunk()?;
        let (start, end) = names.split_at_checked(u16::from_le_bytes([*low, *high]).into())?;
        let over = match over {
            0 => ResourceKind::Keys,
            1 => ResourceKind::Locks,
            _ => return None,
        };
        let end = match has_end {
            0 if end.is_empty() => None,
            1 => Some(end),
            _ => return None,
        };
        Some(Grant { verbs: Verbs(*verbs), over, start, end })
    }
}
