//! Probes, which describe a link or its ends and never reach the replica.
//!
//! A probe occupies the last six bytes of a keep-alive's header: its kind (u8), a zero byte, and
//! its value (u32, little-endian). A probe of an unknown kind is ignored, so probes need no
//! negotiation.

use std::fmt;

const PING: u8 = 1;
const PONG: u8 = 2;
const RELEASE: u8 = 3;
const HAS_CLIENTS: u8 = 4;

/// A message between the two ends of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Probe {
    /// Requests a `Pong`. The value is the low 32 bits of the sender's clock, in microseconds.
    Ping(u32),
    /// Returns the value of a `Ping`.
    Pong(u32),
    /// Announces the sender's version, once per link.
    Release(Release),
    /// Announces whether the sender has client connections, which a new link assumes. A leader may
    /// briefly delay the commit index for a node that has none.
    HasClients(bool),
}

/// The version of a node's binary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    pub(crate) major: u8,
    pub(crate) minor: u8,
    pub(crate) patch: u16,
}

impl Probe {
    pub(super) fn encode(self) -> [u8; 6] {
        let (kind, value) = match self {
            Probe::Ping(stamp) => (PING, stamp.to_le_bytes()),
            Probe::Pong(stamp) => (PONG, stamp.to_le_bytes()),
            Probe::Release(Release { major, minor, patch }) => {
                let [low, high] = patch.to_le_bytes();
                (RELEASE, [low, high, minor, major])
            }
            Probe::HasClients(has_clients) => (HAS_CLIENTS, u32::from(has_clients).to_le_bytes()),
        };
        [kind, 0, value[0], value[1], value[2], value[3]]
    }

    pub(super) fn decode([kind, _, value @ ..]: [u8; 6]) -> Option<Probe> {
        match kind {
            PING => Some(Probe::Ping(u32::from_le_bytes(value))),
            PONG => Some(Probe::Pong(u32::from_le_bytes(value))),
            RELEASE => {
                let [low, high, minor, major] = value;
                let patch = u16::from_le_bytes([low, high]);
                Some(Probe::Release(Release { major, minor, patch }))
            }
            HAS_CLIENTS => Some(Probe::HasClients(value != [0; 4])),
            _ => None,
        }
    }
}

impl Release {
    /// The version of this binary.
    pub fn current() -> Release {
        Release {
            major: env!("CARGO_PKG_VERSION_MAJOR").parse().expect("the major version fits in u8"),
            minor: env!("CARGO_PKG_VERSION_MINOR").parse().expect("the minor version fits in u8"),
            patch: env!("CARGO_PKG_VERSION_PATCH").parse().expect("the patch version fits in u16"),
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}
