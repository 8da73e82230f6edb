//! Derives the user from a client certificate, for every port.
//!
//! | rule | port | names that count | several users match | `holdfast:admin` |
//! | --- | --- | --- | --- | --- |
//! | unified | native, admin | all | refused | built-in administrator |
//! | unified | etcd, ZooKeeper | all | refused | the ordinary user `admin` |
//! | per-port | native, admin, ZooKeeper | alternative names | the first | built-in administrator |
//! | per-port | etcd | common name | not possible | ignored |

use std::fmt;
use std::str::FromStr;

use etcd_auth::Namespace;
use state::{ADMINISTRATOR_NAME, AccessControl};
use support::certificates::{Names, USER_SCHEME};
use tls::CertificateDer;

use super::caller::{Caller, Proof, users_among};
use crate::api::source::Api;

/// The bits of an incarnation that hold the mark of [`CertificateRule::mark_unified`], and their
/// value.
const MARK_BITS: u128 = 0xffff_ffff << 48;
const UNIFIED_MARK: u128 = 0x756e_6966 << 48;

/// The names in a client certificate that the TLS handshake has verified.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientCertificate {
    /// The subject alternative names.
    pub alternative_names: Vec<String>,
    /// The common name (CN) in the subject.
    pub common_name: Option<String>,
    /// The whole subject, which is an identity in ZooKeeper's `x509` scheme.
    pub subject: Option<String>,
}

/// Which names in a client certificate identify its user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CertificateRule {
    /// The etcd port reads the common name, and the other ports read the alternative names.
    PerPort,
    /// Every port reads all names, and refuses a certificate that names several users.
    #[default]
    Unified,
}

impl ClientCertificate {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn parse(der: &CertificateDer<'_>) -> Option<ClientCertificate> {
        let Names { alternative, common, subject } = Names::parse(der)?;
        Some(ClientCertificate { alternative_names: alternative, common_name: common, subject })
    }

    /// Returns the users that the certificate names in any field.
    pub(crate) fn users(&self, access_control: &AccessControl) -> Vec<String> {
        let names = distinct(self.common().chain(self.alternatives()));
        let builtin = self.is_administrator().then(|| ADMINISTRATOR_NAME.to_owned());
        distinct(users_among(&names, access_control).cloned().chain(builtin))
    }

    fn is_administrator(&self) -> bool {
        let mut names = self.alternative_names.iter();
        names.any(|name| name.strip_prefix(USER_SCHEME) == Some(ADMINISTRATOR_NAME))
    }

    fn alternatives(&self) -> impl Iterator<Item = String> {
        let names = self.alternative_names.iter();
        names.map(|name| name.strip_prefix(USER_SCHEME).unwrap_or(name).to_owned())
    }

    /// The common name may contain spaces, which a stored user name escapes.
    fn common(&self) -> impl Iterator<Item = String> {
        self.common_name.iter().map(|name| Namespace::Users.to_stored(name).into_owned())
    }
}

impl CertificateRule {
    /// Marks the random incarnation of a new data directory. After a rollback, 0.1.6 defaults to
    /// [`Unified`](CertificateRule::Unified) only if all initial members have this mark.
    pub fn mark_unified(incarnation: u128) -> u128 {
        incarnation & !MARK_BITS | UNIFIED_MARK
    }

    /// Returns who a client of `api` with this certificate claims to be.
    pub fn caller(self, api: Api, certificate: &ClientCertificate) -> Caller {
        let has_administrator = match api {
            Api::Native | Api::Admin => true,
            Api::ZooKeeper => self == CertificateRule::PerPort,
            Api::Etcd | Api::Kafka => false,
        };
        if has_administrator && certificate.is_administrator() {
            return Caller::Administrator;
        }
        let (common, alternatives) = (certificate.common(), certificate.alternatives());
        let names = match (self, api) {
            (CertificateRule::PerPort, Api::Etcd) => distinct(common),
            (CertificateRule::PerPort, _) => distinct(alternatives),
            // The order decides only which name the messages show if none belongs to a user.
            (CertificateRule::Unified, Api::Etcd) => distinct(common.chain(alternatives)),
            (CertificateRule::Unified, _) => distinct(alternatives.chain(common)),
        };
        let Some(name) = names.first().cloned() else { return Caller::Nobody };
        let proof = match self {
            CertificateRule::PerPort => Proof::Certificate { names },
            CertificateRule::Unified => Proof::SoleName { names },
        };
        Caller::User { name, proof }
    }
}

impl FromStr for CertificateRule {
    type Err = String;

    fn from_str(text: &str) -> Result<CertificateRule, String> {
        let mut rules = [CertificateRule::Unified, CertificateRule::PerPort].into_iter();
        rules.find(|rule| rule.to_string() == text).ok_or_else(|| "unified or per-port".to_owned())
    }
}

impl fmt::Display for CertificateRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CertificateRule::PerPort => "per-port",
            CertificateRule::Unified => "unified",
        })
    }
}

fn distinct(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut distinct = Vec::new();
    for name in names {
        if !distinct.contains(&name) {
            distinct.push(name);
        }
    }
    distinct
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_keeps_the_other_bits_of_an_incarnation() {
        let marked = CertificateRule::mark_unified(u128::MAX);
        assert_eq!(marked, 0xffff_ffff_ffff_756e_6966_ffff_ffff_ffff);
    }
}
