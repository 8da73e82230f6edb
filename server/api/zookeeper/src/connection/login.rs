//! Handles the `auth` and `sasl` requests of one connection.
//!
//! These requests add identities for ACLs. A `digest` or `token` request may also log the client in
//! as a user of the cluster, which a cluster with an administrator requires.

use protocol::Login;
use znode::jute::{Decoder, Malformed};
use znode::{Identities, Scheme};

use super::Peer;
use crate::auth::{add_digest, add_identity};
use crate::options::Options;
use crate::sasl::Exchange;

/// What a client has proven about itself.
#[derive(Debug)]
pub(super) struct Authentication {
    pub(super) identities: Identities,
    pub(super) sasl: Exchange,
}

/// The result of an `auth` request.
#[derive(Debug)]
pub(super) enum Verdict {
    Accepted,
    Failed,
    /// The credentials may be those of a user of the cluster. If they are not, the request fails
    /// only if `is_required`.
    Check {
        login: Login,
        is_required: bool,
    },
}

impl Authentication {
    pub(super) fn new(peer: &Peer, nonce: &[u8]) -> Authentication {
        let mut identities = Identities::of_address(peer.address.ip());
        if let Some(subject) = &peer.subject {
            add_identity(&mut identities, Scheme::X509, subject);
        }
        Authentication { identities, sasl: Exchange::new(nonce) }
    }

    pub(super) fn has(&self, wanted: Scheme) -> bool {
        self.identities.iter().any(|(scheme, _)| scheme == wanted)
    }

    /// Handles an `auth` request. `needs_user` states whether the client has yet to log in.
    pub(super) fn authenticate(
        &mut self,
        body: &mut Decoder,
        needs_user: bool,
        options: &Options,
    ) -> Result<Verdict, Malformed> {
        let (_type, scheme, credentials) = (body.i32()?, body.string()?, body.string()?);
        let text = String::from_utf8_lossy(&credentials);
        let super_digest = options.super_digest.as_deref();
        Ok(match &scheme[..] {
            b"digest" if add_digest(&mut self.identities, &credentials, super_digest) => match text
                .split_once(':')
                .filter(|_| needs_user)
            {
                Some((user, password)) => {
                    let (user, password) = (user.to_owned(), password.to_owned());
                    Verdict::Check { login: Login::Password { user, password }, is_required: false }
                }
                None => Verdict::Accepted,
            },
            b"token" => {
                Verdict::Check { login: Login::Token(text.trim().to_owned()), is_required: true }
            }
            b"ip" => Verdict::Accepted,
            b"x509" if self.has(Scheme::X509) => Verdict::Accepted,
            _ => Verdict::Failed,
        })
    }

    /// Adds the identities of a user that SASL has proven. Returns `false` if there is no room.
    pub(super) fn add_sasl(&mut self, user: &str, options: &Options) -> bool {
        let is_superuser = options.sasl_superuser.as_deref() == Some(user);
        add_identity(&mut self.identities, Scheme::Sasl, user)
            && (!is_superuser || add_identity(&mut self.identities, Scheme::Super, ""))
    }
}
