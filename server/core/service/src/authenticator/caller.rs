//! Who a client is, and whether its credential is still valid.

use std::sync::Arc;

use state::{ADMINISTRATOR, ADMINISTRATOR_NAME, AccessControl, Credential, Record, State};
use support::password::token_hash;

use crate::jwt::JwtLogin;

/// The authenticated identity of a client.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Caller {
    /// An anonymous client.
    #[default]
    Nobody,
    /// The administrator, authenticated by certificate.
    Administrator,
    /// A named user. The user logged in with a password, token or certificate name, and stays
    /// authenticated only while that credential is valid.
    User {
        /// The user name.
        name: String,
        /// How the user authenticated.
        proof: Proof,
    },
}

/// How a user authenticated: by certificate, password or token. The login stays valid only while
/// the same credential would succeed in a new login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Proof {
    /// A client certificate, verified when the client connected.
    Certificate {
        /// The names in the certificate. The first name that matches a user identifies the client.
        names: Vec<String>,
    },
    /// A client certificate that identifies the client only while exactly one name matches a user.
    SoleName {
        /// The distinct names in the certificate.
        names: Vec<String>,
    },
    /// A password.
    Password {
        /// The revision at which the password was set.
        revision: u64,
    },
    /// An access token.
    Token {
        /// The key of the token's record in the state.
        key: Vec<u8>,
    },
    /// A JWT. The state does not know when it ends, so each connection checks that itself.
    Jwt(Arc<JwtLogin>),
}

impl Caller {
    /// Returns the caller's user ID. Returns 0 if the caller is anonymous, if the user does not
    /// exist, or if the password or token of the login is no longer valid.
    pub fn user_id(&mut self, state: &State) -> u64 {
        let access_control = state.access_control();
        let (name, proof) = match self {
            Caller::Nobody => return 0,
            Caller::Administrator => return ADMINISTRATOR,
            Caller::User { name, proof } => (name, proof),
        };
        let is_valid = match proof {
            Proof::Certificate { names } | Proof::SoleName { names } => {
                if let Some(known) = users_among(names, access_control).next() {
                    name.clone_from(known);
                }
                proof.ambiguity(access_control).is_none()
            }
            Proof::Password { revision } => {
                let user = state.get(&Record::User(name).to_key());
                user.is_some_and(|user| user.mod_revision == *revision)
            }
            Proof::Token { key } => state.get(key).is_some(),
            Proof::Jwt(login) => !login.names_foreign_user(state),
        };
        access_control.user_id(name).filter(|_| is_valid).unwrap_or(0)
    }

    /// Returns the credential to attach to this client's commands. The state machine uses it to
    /// reject the commands after the client's password or token is revoked.
    pub fn credential(&self) -> Credential {
        let Caller::User { name, proof } = self else { return Credential::NONE };
        match proof {
            // The state stores none of these credentials, and checks only that the user exists.
            Proof::Certificate { .. } | Proof::SoleName { .. } | Proof::Jwt(_) => {
                Credential::CERTIFICATE
            }
            Proof::Password { revision } => Credential::of_password(name, *revision),
            Proof::Token { key } => Credential::of_token(key),
        }
    }

    /// Returns the owner of `token`, or `None` if the state has no such token.
    pub fn from_token(token: &str, state: &State) -> Option<Caller> {
        let prefix = [&Record::tokens()[..], &token_hash(token)].concat();
        let key = state.scan(&prefix, None).next()?.0.to_vec();
        match Record::of(&key) {
            Some(Record::Token { user, .. }) if key.starts_with(&prefix) => {
                let name = user.to_owned();
                Some(Caller::User { name, proof: Proof::Token { key } })
            }
            _ => None,
        }
    }

    /// Returns the user that a verified JWT claims, which is never the built-in administrator.
    pub(crate) fn from_jwt(login: Arc<JwtLogin>) -> Caller {
        Caller::User { name: login.user().to_owned(), proof: Proof::Jwt(login) }
    }

    /// Returns the caller's login, if it authenticated with a JWT.
    #[inline]
    pub(crate) fn jwt(&self) -> Option<&Arc<JwtLogin>> {
        if let Caller::User { proof: Proof::Jwt(login), .. } = self { Some(login) } else { None }
    }

    /// Returns the names in the caller's certificate, if it authenticated with one.
    pub(crate) fn certified_names(&self) -> Option<&[String]> {
        let Caller::User { proof, .. } = self else { return None };
        match proof {
            Proof::Certificate { names } | Proof::SoleName { names } => Some(names),
            Proof::Password { .. } | Proof::Token { .. } | Proof::Jwt(_) => None,
        }
    }

    /// Explains the refusal of a certificate that names several users.
    pub(crate) fn ambiguity(&self, access_control: &AccessControl) -> Option<String> {
        let Caller::User { proof, .. } = self else { return None };
        proof.ambiguity(access_control)
    }

    /// Returns the user name, unless the client is anonymous.
    pub(crate) fn user_name(&self) -> Option<&str> {
        (*self != Caller::Nobody).then(|| self.name())
    }

    /// Returns the user name for logs and error messages.
    pub fn name(&self) -> &str {
        match self {
            Caller::Nobody => "nobody",
            Caller::Administrator => ADMINISTRATOR_NAME,
            Caller::User { name, .. } => name,
        }
    }
}

impl Proof {
    fn ambiguity(&self, access_control: &AccessControl) -> Option<String> {
        let Proof::SoleName { names } = self else { return None };
        let mut users = users_among(names, access_control);
        let (one, other) = (users.next()?, users.next()?);
        Some(format!(
            "the client certificate is ambiguous: it names the users {one} and {other}; issue a \
             certificate for one user, or start the nodes with --certificate-names per-port"
        ))
    }
}

/// Iterates over the names that belong to a user.
pub(super) fn users_among<'a>(
    names: &'a [String],
    access_control: &AccessControl,
) -> impl Iterator<Item = &'a String> {
    names.iter().filter(|name| access_control.user_id(name).is_some())
}
