//! Verifies a local certificate with the same verifier that the remote side runs in a handshake.
//!
//! The remote trust store is unknown. Peers are assumed to use the same CA file as this node.
//! Clients may trust any CA, so for them a defect counts as an error only if it does not depend on
//! the CA.

use std::path::Path;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};

use crate::der::Fields;
use crate::files::{Problem, Severity};
use crate::problem::{Defect, NO_HOST, describe, hosts};
use crate::signature;
use crate::trust::{Purpose, Trust, is_for, verify_name};
use crate::view::Position;

type Certificate = CertificateDer<'static>;

/// The purpose of a certificate, which determines how it is verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Role {
    /// A client certificate, presented to nodes.
    Client,
    /// The certificate that a node presents to clients. The clients may trust a CA that the node
    /// does not know.
    Server {
        /// The host that the node advertises to clients. If the certificate is not valid for it,
        /// that is only a warning, because clients may use another name.
        host: Option<String>,
    },
    /// A node's certificate for its peers.
    Peer {
        /// The host at which peers reach the node, if it is known.
        host: Option<String>,
        /// Whether the node has peers. If so, its certificate must be signed by a CA in its own CA
        /// file.
        has_peers: bool,
    },
}

/// The certificates of one file, and the CAs that they are verified against.
pub(crate) struct Chain<'a> {
    /// The leaf certificate, followed by the rest of the file.
    all: &'a [Certificate],
    roots: &'a Trust,
    /// The leaf certificate and its issuers, in order and without root certificates.
    path: Vec<Certificate>,
    /// True if the CA file appears to contain the issuer of the last certificate in `path`. Only
    /// names are compared, not signatures.
    is_anchored: bool,
}

impl<'a> Chain<'a> {
    pub(crate) fn new(all: &'a [Certificate], roots: &'a Trust) -> Chain<'a> {
        let mut chain = Chain { all, roots, path: vec![all[0].clone()], is_anchored: false };
        while let Some(last) = chain.path.last().and_then(|last| Fields::of(last)) {
            chain.is_anchored = roots.has_subject(last.issuer);
            if chain.is_anchored && verify(&chain.path, roots).is_ok() {
                break;
            }
            let Some(issuer) = chain.issuer_named(last.issuer) else { break };
            chain.path.push(issuer.clone());
        }
        chain
    }

    pub(crate) fn into_path(self) -> Vec<Certificate> {
        self.path
    }

    /// Returns the reasons why the remote side of a handshake would or might reject this chain.
    pub(crate) fn problems(&self, role: &Role, file: &Path, ca: Option<&Path>) -> Vec<Problem> {
        let problems = [self.trust_problem(role, ca), self.name_problem(role)];
        let problems = problems.into_iter().flatten();
        problems.map(|(severity, text)| Problem::new(severity, file, text)).collect()
    }

    /// Finds an intermediate certificate whose subject is `name`, preferring one that is currently
    /// valid.
    fn issuer_named(&self, name: &[u8]) -> Option<&'a Certificate> {
        let candidates = self.all.iter().filter(|certificate| {
            let fields = Fields::of(certificate);
            fields.is_some_and(|it| it.subject == name && it.issuer != name)
                && !self.path.contains(certificate)
        });
        candidates.min_by_key(|certificate| {
            defect(std::slice::from_ref(certificate)).is_some_and(|error| is_out_of_date(&error))
        })
    }

    fn trust_problem(&self, role: &Role, ca: Option<&Path>) -> Option<(Severity, String)> {
        const CHAIN: &str = "the certificate chain";
        let error = verify(self.all, self.roots).err()?;
        let failure = |subject: &str, error: &Error| {
            let severity =
                if is_out_of_date(error) { Severity::OutOfDate } else { Severity::Invalid };
            Some((severity, format!("{subject} {}", describe(error))))
        };
        // Ignore a wrong key usage for a client certificate. `verify` checks for server usage,
        // which a client certificate does not need.
        let applies = |error: &Error| *role != Role::Client || !is_wrong_usage(error);
        if let Some(error) = defect(&self.path[..1]).filter(applies) {
            return failure("the certificate", &error);
        }
        if *role == Role::Client {
            let mut issuer = self.path.iter().skip(1).take(1);
            let error = issuer.find_map(|issuer| defect(std::slice::from_ref(issuer)));
            return failure(CHAIN, &error.filter(is_out_of_date)?);
        }
        // Check only the leaf and its issuer. Clients may trust that issuer directly, so defects
        // higher in the chain may not matter.
        let needed = &self.path[..self.path.len().min(2)];
        if let Some(error) = defect(needed) {
            return failure(CHAIN, &error);
        }
        if let Some(index) = needed.iter().position(|it| !has_supported_signature(it)) {
            let subject = if index == 0 { "the certificate" } else { CHAIN };
            return Some((Severity::Invalid, format!("{subject} {}", Defect::SignatureAlgorithm)));
        }
        if self.is_anchored && !is_untrusted(&error) {
            return failure(CHAIN, &error);
        }
        let unsigned = format!(
            "the certificate is not signed by a CA in {}, or an intermediate certificate is missing",
            ca?.display()
        );
        Some(match role {
            Role::Peer { has_peers: true, .. } => {
                (Severity::Invalid, format!("{unsigned}; peers that use this CA file reject it"))
            }
            Role::Peer { has_peers: false, .. } => return None,
            Role::Client | Role::Server { .. } => (
                Severity::Warning,
                format!("{unsigned}; clients need another CA file to verify it"),
            ),
        })
    }

    fn name_problem(&self, role: &Role) -> Option<(Severity, String)> {
        let (Role::Server { host } | Role::Peer { host, .. }) = role else { return None };
        let leaf = &self.all[0];
        let names = host_names(leaf);
        if names.is_empty() {
            let text = format!(
                "the certificate {NO_HOST}; the common name is not used. With `openssl x509 -req`, \
                 pass `-extfile FILE` with a line such as `subjectAltName=DNS:HOST`"
            );
            return Some((Severity::Invalid, text));
        }
        let host = host.as_ref().filter(|host| !is_for(leaf, host))?;
        let (severity, purpose) = if matches!(role, Role::Peer { .. }) {
            (Severity::Invalid, "this node's address in --peers")
        } else {
            (Severity::Warning, "the address that this node advertises to clients")
        };
        let names = names.join(", ");
        Some((severity, format!("the certificate is not for {host}, {purpose}; it is for {names}")))
    }
}

/// Verifies a newly issued server certificate for each of `hosts`. Runs the same checks as a client
/// that trusts `ca`.
///
/// The error is a phrase that follows "the certificate".
pub fn verify_issued_server(
    certificate: &Certificate,
    ca: &Certificate,
    hosts: &[String],
) -> Result<(), String> {
    verify(std::slice::from_ref(certificate), &root_store(ca)?)
        .map_err(|error| describe(&error))?;
    let Some(host) = hosts.iter().find(|host| !is_for(certificate, &host.replace('*', "a"))) else {
        return Ok(());
    };
    let why = if host.contains('*') {
        "a wildcard must be the whole first label and be followed by at least two labels, as in *.db.example"
    } else {
        "it is not a valid DNS name"
    };
    Err(format!("would never match `{host}`: {why}"))
}

/// Verifies a newly issued client certificate. Runs the same checks as a node that trusts `ca`.
///
/// The error is a phrase that follows "the certificate".
pub fn verify_issued_client(certificate: &Certificate, ca: &Certificate) -> Result<(), String> {
    let result =
        root_store(ca)?.verify(certificate, Position::Leaf, &[], Purpose::Client, UnixTime::now());
    result.map(drop).map_err(|error| describe(&error))
}

fn root_store(ca: &Certificate) -> Result<Trust, String> {
    let mut roots = Trust::empty();
    roots.add(ca.clone()).map_err(|error| format!("has a CA that {}", describe(&error)))?;
    Ok(roots)
}

/// Verifies a certificate for use by a server. `chain` holds the leaf certificate, followed by any
/// intermediate certificates.
fn verify(chain: &[Certificate], roots: &Trust) -> Result<(), Error> {
    roots.verify(&chain[0], Position::Leaf, &chain[1..], Purpose::Server, UnixTime::now()).map(drop)
}

/// Returns a defect that makes the chain invalid whichever CAs are trusted, such as expiry.
/// Verifies against an empty trust store, which works because the verifier reports such defects
/// before an unknown issuer.
fn defect(chain: &[Certificate]) -> Option<Error> {
    verify(chain, &Trust::empty()).err().filter(|error| !is_untrusted(error))
}

/// Returns whether the certificate's signature algorithm is supported. The verifier checks this
/// only after it has found a trusted issuer.
fn has_supported_signature(certificate: &Certificate) -> bool {
    Fields::of(certificate).is_none_or(|it| signature::is_supported(it.signature_algorithm))
}

/// Returns a certificate's host names and IP addresses. Obtains them by provoking a name mismatch
/// error, which lists them.
fn host_names(certificate: &Certificate) -> Vec<String> {
    let unmatched = ServerName::try_from("unmatched").expect("the server name is valid");
    match verify_name(certificate, Position::Leaf, &unmatched) {
        Ok(()) => vec![unmatched.to_str().into_owned()],
        Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) => hosts(&presented).into_iter().map(str::to_owned).collect(),
        Err(_) => Vec::new(),
    }
}

/// Returns whether `error` means that no trusted CA signed the certificate. A CA with the issuer's
/// name but a different key causes a signature error.
fn is_untrusted(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer
                | CertificateError::BadSignature
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
        )
    )
}

fn is_out_of_date(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYetContext { .. }
        )
    )
}

fn is_wrong_usage(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::InvalidPurposeContext { .. }))
}
