//! The names and notation with which tools show znodes to an operator.

use std::fmt::{self, Display, Formatter, Write};

use crate::acl::{AclEntry, Permissions};
use crate::record::{Mode, Stat};

impl Stat {
    /// Returns the name and the value of each field.
    pub fn fields(&self) -> [(&'static str, i64); 11] {
        [
            ("czxid", self.czxid.cast_signed()),
            ("mzxid", self.mzxid.cast_signed()),
            ("pzxid", self.pzxid.cast_signed()),
            ("ctime", self.ctime.cast_signed()),
            ("mtime", self.mtime.cast_signed()),
            ("version", self.version.into()),
            ("cversion", self.cversion.into()),
            ("aversion", self.aversion.into()),
            ("ephemeral_owner", self.ephemeral_owner.cast_signed()),
            ("data_length", self.data_length.into()),
            ("num_children", self.num_children.into()),
        ]
    }
}

impl Mode {
    /// Returns the name of the mode, without its duration.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Persistent => "persistent",
            Mode::Ephemeral => "ephemeral",
            Mode::Container { .. } => "container",
            Mode::Ttl { .. } => "ttl",
        }
    }
}

/// Writes `scheme:id:permissions`, the notation that `zkCli.sh` accepts.
impl Display for AclEntry {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:", self.scheme.name(), self.id)?;
        let letters = [
            (Permissions::CREATE, 'c'),
            (Permissions::DELETE, 'd'),
            (Permissions::READ, 'r'),
            (Permissions::WRITE, 'w'),
            (Permissions::ADMIN, 'a'),
        ];
        let mut granted = letters.into_iter().filter(|(bit, _)| self.permissions.0 & bit.0 != 0);
        granted.try_for_each(|(_, letter)| f.write_char(letter))
    }
}
