//! The set of revoked certificates: every issuer and serial number that a list has ever named.
//!
//! The set only grows, whichever lists arrive in whichever order. The exception is a certificate on
//! hold, which a newer list of its CA releases by omitting it.
//!
//! An issuer is a public key. The key of an intermediate CA may arrive only with a handshake, so a
//! list is kept whole until some key verifies its signature. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::crl::{Edition, Link, Reason, RevocationList};

pub(crate) mod format;

/// How many unverified lists of one issuer name are kept after they have left the files. Without a
/// limit, the lists of a CA that no client uses would accumulate.
const RETIRED_LISTS_MAX: usize = 8;
/// Limits the cache of keys, because a client with a CA certificate can create any number of them.
const TRIED_KEYS_MAX: usize = 1024;

/// The revoked certificates of all issuers.
#[derive(Default)]
pub(crate) struct RevokedSet {
    /// By the issuer's public key.
    issuers: BTreeMap<Vec<u8>, Issuer>,
    /// The lists whose signer is unknown, oldest first.
    unverified: Vec<Arc<RevocationList>>,
    /// Keys that have signed none of `unverified`.
    tried: BTreeSet<Vec<u8>>,
}

/// The size and the checksum of a [`RevokedSet`].
#[derive(Clone, Copy, Default)]
pub(crate) struct Summary {
    pub(crate) count: usize,
    /// How many of the certificates are in no installed list.
    pub(crate) unlisted: usize,
    /// Equal on nodes that have the same revocations, and 0 without any. It covers the names of the
    /// issuers instead of their keys, which only some of the nodes may have seen.
    pub(crate) checksum: u32,
}

#[derive(Default)]
struct Issuer {
    name: String,
    serials: BTreeMap<Vec<u8>, Status>,
}

enum Status {
    Revoked,
    /// On hold, most recently in this edition of the issuer's list.
    Held(Box<Edition>),
}

impl RevokedSet {
    /// Adds the revocations of the `installed` lists. `keys` may have signed some of them.
    pub(crate) fn add<'a>(
        &mut self,
        installed: &[Arc<RevocationList>],
        keys: impl Iterator<Item = &'a Vec<u8>>,
    ) {
        self.unverified.retain(|old| installed.iter().all(|list| list.der() != old.der()));
        self.unverified.extend_from_slice(installed);
        self.tried.clear();
        let signers = installed.iter().filter_map(|list| list.signer());
        let known: Vec<_> = signers.chain(self.issuers.keys()).cloned().collect();
        for key in known.into_iter().chain(keys.cloned()) {
            self.identify(&key);
        }
        self.prune(installed);
    }

    /// Assigns the unverified lists that `key` has signed to that issuer. Returns whether there
    /// were any.
    pub(crate) fn identify(&mut self, key: &[u8]) -> bool {
        if self.unverified.is_empty() || self.tried.contains(key) {
            return false;
        }
        if self.tried.len() >= TRIED_KEYS_MAX {
            self.tried.clear();
        }
        self.tried.insert(key.to_vec());
        let lists: Vec<_> = self.unverified.extract_if(.., |it| it.is_signed_with(key)).collect();
        if !lists.is_empty() {
            self.issuers.entry(key.to_vec()).or_default().add(&lists);
        }
        !lists.is_empty()
    }

    /// Returns whether a certificate is revoked. Call [`RevokedSet::identify`] with the key of its
    /// issuer first.
    pub(crate) fn contains(&self, link: &Link) -> bool {
        self.issuers.get(&link.issuer_key).is_some_and(|it| it.serials.contains_key(&link.serial))
    }

    /// Adds the revocations of another set. Call [`RevokedSet::add`] afterwards, because the
    /// installed lists may lift its holds.
    pub(crate) fn merge(&mut self, other: RevokedSet) {
        for (key, Issuer { name, serials }) in other.issuers {
            let issuer = self.issuers.entry(key).or_default();
            issuer.name = name;
            for (serial, status) in serials {
                issuer.insert(serial, status);
            }
        }
        self.unverified.retain(|own| other.unverified.iter().all(|it| it.der() != own.der()));
        self.unverified.splice(..0, other.unverified);
        self.tried.clear();
    }

    pub(crate) fn summary(&self, installed: &[Arc<RevocationList>]) -> Summary {
        let unverified: BTreeSet<_> = (self.unverified.iter())
            .flat_map(|list| list.entries.keys().map(|serial| (&list.issuer_name, serial)))
            .collect();
        let verified = (self.issuers.values())
            .flat_map(|issuer| issuer.serials.keys().map(|serial| (&issuer.name, serial)));
        let mut all: Vec<_> = verified.chain(unverified).collect();
        all.sort_unstable();
        let (mut hasher, mut unlisted) = (crc32fast::Hasher::new(), 0);
        for &(name, serial) in &all {
            for part in [name.as_bytes(), serial] {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part);
            }
            let mut lists = installed.iter().filter(|list| list.issuer_name == *name);
            unlisted += usize::from(!lists.any(|list| list.entries.contains_key(serial)));
        }
        Summary { count: all.len(), unlisted, checksum: hasher.finalize() }
    }

    /// Drops the unverified lists that are no longer installed and that a successor repeats.
    fn prune(&mut self, installed: &[Arc<RevocationList>]) {
        let (current, mut retired): (Vec<_>, Vec<_>) = (self.unverified.drain(..))
            .partition(|list| installed.iter().any(|it| Arc::ptr_eq(it, list)));
        retired.retain(|old| !old.entries.is_empty() && !current.iter().any(|it| it.replaces(old)));
        for (at, old) in retired.iter().enumerate() {
            let later = retired[at + 1..].iter().filter(|it| it.issuer_name == old.issuer_name);
            if later.count() < RETIRED_LISTS_MAX {
                self.unverified.push(Arc::clone(old));
            } else {
                tracing::warn!(
                    "dropped an earlier revocation list of `{}`, because this node has never seen \
                     that CA's certificate; add the certificate to the CA file if clients use it",
                    old.issuer_name
                );
            }
        }
        self.unverified.extend(current);
    }
}

impl Issuer {
    /// Adds lists that this issuer has signed.
    fn add(&mut self, lists: &[Arc<RevocationList>]) {
        for list in lists {
            self.name.clone_from(&list.issuer_name);
            for (serial, reason) in &list.entries {
                let status = match reason {
                    Reason::Permanent => Status::Revoked,
                    Reason::Hold => Status::Held(Box::new(list.edition.clone())),
                };
                self.insert(serial.clone(), status);
            }
        }
        self.serials.retain(|serial, status| match status {
            Status::Revoked => true,
            Status::Held(since) => !lists.iter().any(|list| list.lifts(serial, since)),
        });
    }

    fn insert(&mut self, serial: Vec<u8>, status: Status) {
        match (self.serials.get(&serial), &status) {
            (Some(Status::Revoked), _) => {}
            (Some(Status::Held(known)), Status::Held(new)) if known.is_newer_than(new) => {}
            _ => drop(self.serials.insert(serial, status)),
        }
    }
}
