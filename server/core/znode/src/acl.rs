//! ACLs, the identities of a client, and the rule that matches them.
//!
//! An encoded ACL is the concatenation of its entries, and the open ACL is empty. An IP address is
//! parsed before it is encoded, so the result of a stored command does not depend on a parser.

use std::iter;
use std::net::IpAddr;
use std::ops::BitOr;

use bytes::{Buf, BufMut, Bytes};

/// The maximum length of the ID in an ACL entry or an identity, in bytes.
const ID_BYTES_MAX: usize = 2_048;

/// The ID of the `world` scheme.
const ANYONE: &str = "anyone";

/// A set of permissions, with ZooKeeper's bit values.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Permissions(pub u32);

/// The way in which a client proves an identity.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Scheme {
    /// Every client.
    World = 1,
    /// The client's IP address.
    Ip = 2,
    /// A name, and the hash of that name and a password.
    Digest = 3,
    /// The subject of the client's certificate.
    X509 = 4,
    /// A user that SASL has authenticated.
    Sasl = 5,
    /// A superuser, whom every ACL permits everything. This scheme cannot occur in an ACL.
    Super = 6,
}

/// Grants permissions to the clients that have an identity.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct AclEntry {
    /// The granted permissions.
    pub permissions: Permissions,
    /// The scheme of the identity.
    pub scheme: Scheme,
    /// The identity within its scheme. For [`Scheme::Ip`], an address with an optional `/bits`.
    pub id: String,
}

/// The encoded identities of a client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Identities(Bytes);

/// An entry of an encoded ACL.
pub(crate) struct EncodedEntry<'a> {
    permissions: Permissions,
    scheme: Scheme,
    id: &'a [u8],
    /// The whole encoding of the entry.
    pub(crate) bytes: &'a [u8],
}

impl Permissions {
    /// Read a znode's data and list its children.
    pub const READ: Permissions = Permissions(1);
    /// Write a znode's data.
    pub const WRITE: Permissions = Permissions(2);
    /// Create children.
    pub const CREATE: Permissions = Permissions(4);
    /// Delete children.
    pub const DELETE: Permissions = Permissions(8);
    /// Change a znode's ACL.
    pub const ADMIN: Permissions = Permissions(16);
    /// All permissions.
    pub const ALL: Permissions = Permissions(31);
}

impl BitOr for Permissions {
    type Output = Permissions;

    fn bitor(self, other: Permissions) -> Permissions {
        Permissions(self.0 | other.0)
    }
}

impl Scheme {
    const ALL: [Scheme; 6] =
        [Scheme::World, Scheme::Ip, Scheme::Digest, Scheme::X509, Scheme::Sasl, Scheme::Super];

    /// Returns the scheme's name in ZooKeeper's protocol.
    pub fn name(self) -> &'static str {
        match self {
            Scheme::World => "world",
            Scheme::Ip => "ip",
            Scheme::Digest => "digest",
            Scheme::X509 => "x509",
            Scheme::Sasl => "sasl",
            Scheme::Super => "super",
        }
    }

    /// The inverse of [`Scheme::name`].
    pub fn from_name(name: &[u8]) -> Option<Scheme> {
        Scheme::ALL.into_iter().find(|scheme| scheme.name().as_bytes() == name)
    }
}

impl AclEntry {
    /// Returns the entry that grants `permissions` to every client.
    pub fn anyone(permissions: Permissions) -> AclEntry {
        AclEntry { permissions, scheme: Scheme::World, id: ANYONE.to_owned() }
    }

    /// Replaces the password hash of a `digest` entry with `x`.
    pub fn mask(&mut self) {
        if self.scheme == Scheme::Digest {
            self.id = format!("{}:x", self.id.split(':').next().unwrap_or_default());
        }
    }

    /// Appends the encoded entry. Returns `None` if its ID is not valid in its scheme.
    fn encode(&self, out: &mut Vec<u8>) -> Option<()> {
        let is_valid = match self.scheme {
            Scheme::World => self.id == ANYONE,
            Scheme::Digest => self.id.trim_end_matches(':').matches(':').count() == 1,
            Scheme::X509 => self.id.is_empty() || self.id.contains('='),
            // An ID with a realm must be a Kerberos name: `service/host@realm` or `user@realm`.
            Scheme::Sasl => self.id.split_once('@').is_none_or(|(name, realm)| {
                name.matches('/').count() <= 1 && !realm.contains(['/', '@'])
            }),
            Scheme::Ip => true,
            Scheme::Super => false,
        };
        let mut id = if self.scheme == Scheme::Ip { parse_network(&self.id)? } else { Vec::new() };
        id.put_slice(self.id.as_bytes());
        out.put_u32_le(self.permissions.0);
        put_identity(self.scheme, &id, out).filter(|()| is_valid)
    }
}

/// Encodes an ACL. Returns `None` if it has no entries, or if an entry is invalid.
pub fn encode_acl(entries: &[AclEntry]) -> Option<Bytes> {
    match entries {
        [] => None,
        [AclEntry { permissions: Permissions::ALL, scheme: Scheme::World, id }] if id == ANYONE => {
            Some(Bytes::new())
        }
        _ => {
            let mut out = Vec::new();
            entries.iter().try_for_each(|entry| entry.encode(&mut out))?;
            Some(out.into())
        }
    }
}

/// The inverse of [`encode_acl`]. Stops at malformed bytes.
pub fn decode_acl(acl: &[u8]) -> Vec<AclEntry> {
    if acl.is_empty() {
        return vec![AclEntry::anyone(Permissions::ALL)];
    }
    let decode = |EncodedEntry { permissions, scheme, id, .. }| {
        let network = split_network(id).filter(|_| scheme == Scheme::Ip);
        let id = String::from_utf8_lossy(network.map_or(id, |(_, _, text)| text)).into_owned();
        AclEntry { permissions, scheme, id }
    };
    entries(acl).map(decode).collect()
}

/// Returns whether an encoded ACL grants one of the `wanted` permissions to a client without any
/// identity.
pub fn permits_anyone(acl: &[u8], wanted: Permissions) -> bool {
    acl.is_empty() || entries(acl).any(|entry| entry.permits(&[], wanted))
}

impl Identities {
    /// Returns the identities of a client that has only its IP address.
    pub fn of_address(address: IpAddr) -> Identities {
        let mut identities = Identities::default();
        identities.add(Scheme::Ip, &octets(address.to_canonical()));
        identities
    }

    /// Adds an identity, unless the client already has it. Returns `false` if `id` is too long.
    pub fn add(&mut self, scheme: Scheme, id: &[u8]) -> bool {
        let mut encoded = self.0.to_vec();
        if self.iter().any(|known| known == (scheme, id)) {
            return true;
        }
        let is_added = put_identity(scheme, id, &mut encoded).is_some();
        self.0 = encoded.into();
        is_added
    }

    /// Iterates over the identities. The ID of an IP address is its 4 or 16 bytes.
    pub fn iter(&self) -> impl Iterator<Item = (Scheme, &[u8])> {
        identities(&self.0)
    }

    /// Returns the encoding that commands carry.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl EncodedEntry<'_> {
    /// Returns whether the entry grants one of the `wanted` permissions to one of the encoded
    /// `client` identities.
    pub(crate) fn permits(&self, client: &[u8], wanted: Permissions) -> bool {
        let matches = |(scheme, id): (Scheme, &[u8])| {
            scheme == self.scheme
                && if scheme == Scheme::Ip { contains(self.id, id) } else { self.id == id }
        };
        self.permissions.0 & wanted.0 != 0
            && (self.scheme == Scheme::World || identities(client).any(matches))
    }
}

/// Returns whether the encoded `client` identities include a superuser.
pub(crate) fn is_superuser(client: &[u8]) -> bool {
    identities(client).any(|(scheme, _)| scheme == Scheme::Super)
}

/// Iterates over the entries of an encoded ACL. Stops at malformed bytes.
pub(crate) fn entries(mut acl: &[u8]) -> impl Iterator<Item = EncodedEntry<'_>> {
    iter::from_fn(move || {
        let before = acl;
        let permissions = Permissions(acl.try_get_u32_le().ok()?);
        let (scheme, id) = take_identity(&mut acl)?;
        Some(EncodedEntry { permissions, scheme, id, bytes: &before[..before.len() - acl.len()] })
    })
}

/// Returns whether `acl` consists of whole entries.
pub fn is_well_formed(acl: &[u8]) -> bool {
    entries(acl).map(|entry| entry.bytes.len()).sum::<usize>() == acl.len()
}

fn identities(mut encoded: &[u8]) -> impl Iterator<Item = (Scheme, &[u8])> {
    iter::from_fn(move || take_identity(&mut encoded))
}

fn put_identity(scheme: Scheme, id: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let length = u16::try_from(id.len()).ok().filter(|_| id.len() <= ID_BYTES_MAX)?;
    out.put_u8(scheme as u8);
    out.put_u16_le(length);
    out.put_slice(id);
    Some(())
}

fn take_identity<'a>(bytes: &mut &'a [u8]) -> Option<(Scheme, &'a [u8])> {
    let (number, length) = (bytes.try_get_u8().ok()?, usize::from(bytes.try_get_u16_le().ok()?));
    let scheme = Scheme::ALL.into_iter().find(|scheme| *scheme as u8 == number)?;
    Some((scheme, bytes.split_off(..length).filter(|_| length <= ID_BYTES_MAX)?))
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Parses `ADDRESS` or `ADDRESS/BITS` into the prefix length, the address length and the address.
fn parse_network(text: &str) -> Option<Vec<u8>> {
    let (address, bits) = text.split_once('/').map_or((text, None), |it| (it.0, Some(it.1)));
    let address = octets(address.parse().ok()?);
    let length = u8::try_from(address.len()).ok()?;
    let bits = bits.map_or(Some(8 * length), |bits| bits.parse().ok())?;
    (bits <= 8 * length).then(|| [&[bits, length], &address[..]].concat())
}

/// Splits the ID of an `ip` entry into the prefix length, the address and the original text.
fn split_network(id: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let ([bits, length], rest) = id.split_first_chunk()?;
    let (address, text) = rest.split_at_checked(usize::from(*length))?;
    Some((*bits, address, text))
}

/// Returns whether the network in the ID of an `ip` entry contains `address`.
fn contains(id: &[u8], address: &[u8]) -> bool {
    let Some((bits, network, _)) = split_network(id) else { return false };
    let mut differences = (0_u32..).step_by(8).zip(network.iter().zip(address));
    network.len() == address.len()
        && differences.all(|(before, (one, other))| {
            one == other || before + (one ^ other).leading_zeros() >= u32::from(bits)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(scheme: Scheme, id: &str) -> AclEntry {
        AclEntry { permissions: Permissions::READ, scheme, id: id.to_owned() }
    }

    fn permits(network: &str, address: &str) -> bool {
        let acl = encode_acl(&[entry(Scheme::Ip, network)]).unwrap();
        let client = Identities::of_address(address.parse().unwrap());
        entries(&acl).any(|entry| entry.permits(client.as_bytes(), Permissions::READ))
    }

    #[test]
    fn ip_entry_matches_the_addresses_of_its_network() {
        assert!(permits("10.1.2.3", "10.1.2.3") && !permits("10.1.2.3", "10.1.2.2"));
        assert!(permits("10.1.0.0/17", "10.1.127.9") && !permits("10.1.0.0/17", "10.1.128.9"));
        assert!(permits("0.0.0.0/0", "::ffff:9.9.9.9") && !permits("0.0.0.0/0", "::1"));
        assert!(permits("fd00::/8", "fd12::1") && !permits("fd00::/8", "fe00::1"));
    }

    #[test]
    fn acl_decodes_to_the_entries_that_were_encoded() {
        let acl = [entry(Scheme::Ip, "10.0.0.1/8"), entry(Scheme::Digest, "ann:hash")];
        for acl in [&acl[..], &[AclEntry::anyone(Permissions::ALL)]] {
            assert_eq!(decode_acl(&encode_acl(acl).unwrap()), acl);
        }
    }

    #[test]
    fn invalid_entries_are_rejected() {
        let long = "a".repeat(ID_BYTES_MAX + 1);
        let invalid = [
            (Scheme::World, "nobody"),
            (Scheme::Ip, "10.0.0.1/33"),
            (Scheme::Ip, "example"),
            (Scheme::Digest, "ann"),
            (Scheme::Digest, "ann:a:b"),
            (Scheme::Sasl, &long),
            (Scheme::Sasl, "ann@REALM/host"),
            (Scheme::Sasl, "ann@ONE@TWO"),
            (Scheme::Super, ""),
        ];
        for (scheme, id) in invalid {
            assert_eq!(encode_acl(&[entry(scheme, id)]), None, "{id}");
        }
        assert_eq!(encode_acl(&[]), None);
    }
}
