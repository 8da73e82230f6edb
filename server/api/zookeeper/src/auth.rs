//! The identities that a client collects, and the validation of the ACLs that it sends.

use std::collections::BTreeSet;
use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64ct::{Base64, Encoding};
use bytes::Bytes;
use znode::codes::Code;
use znode::jute::RawAclEntry;
use znode::{AclEntry, Identities, Permissions, Scheme, encode_acl};

/// The size at which a client gets no further identity. Every write carries all of them.
const IDENTITIES_BYTES_MAX: usize = 8 << 10;
/// The maximum number of entries in an ACL, after the `auth` scheme has been expanded.
const ACL_ENTRIES_MAX: usize = 1_024;

/// Adds an identity. Returns `false` if it is too long, or if the client has too many.
pub(crate) fn add_identity(identities: &mut Identities, scheme: Scheme, id: &str) -> bool {
    let is_known = identities.iter().any(|known| known == (scheme, id.as_bytes()));
    is_known
        || identities.as_bytes().len() < IDENTITIES_BYTES_MAX
            && identities.add(scheme, id.as_bytes())
}

/// Adds the identity that `credentials`, of the form `name:password`, have in the `digest` scheme.
/// Every password yields an identity. Returns `false` if the identity cannot be added.
pub(crate) fn add_digest(
    identities: &mut Identities,
    credentials: &[u8],
    super_digest: Option<&str>,
) -> bool {
    let credentials = String::from_utf8_lossy(credentials);
    let name = credentials.split(':').next().unwrap_or_default();
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, credentials.as_bytes());
    let id = format!("{name}:{}", Base64::encode_string(hash.as_ref()));
    let is_equal = |known: &str| verify_slices_are_equal(known.as_bytes(), id.as_bytes()).is_ok();
    (!super_digest.is_some_and(is_equal) || add_identity(identities, Scheme::Super, ""))
        && add_identity(identities, Scheme::Digest, &id)
}

/// Returns the scheme and the user name of each identity, for `whoAmI`.
pub(crate) fn user_names(identities: &Identities) -> Vec<(Scheme, String)> {
    let name = |(scheme, id): (Scheme, &[u8])| {
        let text = String::from_utf8_lossy(id);
        let name = match scheme {
            Scheme::Ip => address_of(id).map_or_default(|address| address.to_string()),
            Scheme::Digest => text.split(':').next().unwrap_or_default().to_owned(),
            Scheme::World | Scheme::X509 | Scheme::Sasl | Scheme::Super => text.into_owned(),
        };
        (scheme, name)
    };
    identities.iter().map(name).collect()
}

/// Validates and encodes an ACL. Duplicate entries are dropped, and an entry in the `auth` scheme
/// stands for every identity that the client has authenticated.
pub(crate) fn resolve_acl(raw: &[RawAclEntry], identities: &Identities) -> Result<Bytes, Code> {
    let (mut acl, mut seen) = (Vec::new(), BTreeSet::new());
    for entry in raw.iter().filter(|entry| raw.len() == 1 || seen.insert(*entry)) {
        let (permissions, before) = (Permissions(entry.permissions), acl.len());
        let resolved = |(scheme, id): (Scheme, &[u8])| AclEntry {
            permissions,
            scheme,
            id: String::from_utf8_lossy(id).into_owned(),
        };
        if entry.scheme == "auth" {
            let is_proven = |scheme| matches!(scheme, Scheme::Digest | Scheme::X509 | Scheme::Sasl);
            acl.extend(identities.iter().filter(|(scheme, _)| is_proven(*scheme)).map(resolved));
        } else {
            acl.extend(Scheme::from_name(&entry.scheme).map(|it| resolved((it, &entry.id))));
        }
        if acl.len() == before || acl.len() > ACL_ENTRIES_MAX {
            return Err(Code::InvalidAcl);
        }
    }
    encode_acl(&acl).ok_or(Code::InvalidAcl)
}

fn address_of(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `printf super:test | openssl sha1 -binary | base64`
    const SUPER_DIGEST: &str = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";

    #[test]
    fn only_the_configured_digest_makes_a_superuser() {
        for (credentials, count) in [("super:test", 2), ("super:other", 1), ("super", 1)] {
            let mut identities = Identities::default();
            assert!(add_digest(&mut identities, credentials.as_bytes(), Some(SUPER_DIGEST)));
            assert_eq!(identities.iter().count(), count, "{credentials}");
        }
    }

    #[test]
    fn identities_are_limited_in_size() {
        let mut identities = Identities::default();
        let mut add = |number| add_digest(&mut identities, format!("u{number}:p").as_bytes(), None);
        assert!((200..300).contains(&(0..1_000).take_while(|number| add(*number)).count()));
        assert!(add(0), "a known identity needs no room");
    }
}
