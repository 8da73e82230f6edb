//! Generates private keys and certificates, and writes them to files.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use support::certificates::USER_SCHEME;
use support::clock::Clock;
use tls::CertificateDer;

use super::authority::{Authority, pem};
use super::record;
use crate::outcome::Failure;

/// How far a new certificate is backdated, so that it is valid on a machine whose clock is behind.
pub(super) const BACKDATE: Duration = Duration::from_hours(1);
pub(super) const DAY: Duration = Duration::from_hours(24);
/// Loopback names that are added to node certificates, so that local clients can connect.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The subject of a certificate.
pub(super) enum Subject {
    /// A node with these host names and IP addresses.
    Node(Vec<String>),
    /// A client that authenticates as this user.
    User(String),
    /// A client that has this name as its common name and as a DNS name, as cert-manager issues it.
    Client(String),
}

/// A certificate and its key, in PEM.
pub(super) struct Issued {
    pub(super) cert: String,
    pub(super) key: String,
    /// The certificate for the CA's record. `None` for the CA's own certificate.
    der: Option<CertificateDer<'static>>,
    /// The reason why the certificate fails verification, if it does.
    pub(super) defect: Option<String>,
}

/// The paths of a certificate and its private key.
pub(super) struct Files {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    /// The CA's copy of the certificate that `cert` held before.
    pub(super) replaced: Option<PathBuf>,
}

/// Creates a self-signed CA certificate and its key.
pub(super) fn authority(days: u32) -> Result<Issued, Failure> {
    let key = KeyPair::generate().map_err(failed)?;
    let mut params = params(days, "holdfast authority")?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let cert = params.self_signed(&key).map_err(failed)?;
    let issued = Issued { cert: cert.pem(), key: key.serialize_pem(), der: None, defect: None };
    // Test the new CA: sign a trial certificate and check that it passes verification.
    let trial = sign(&Authority::new(cert.into(), key), &Subject::User("trial".to_owned()), 1)?;
    trial.defect.map_or(Ok(issued), |defect| Err(Failure::failed(defect)))
}

/// Generates a key and a certificate, and verifies the certificate as a TLS handshake would.
pub(super) fn sign(ca: &Authority, kind: &Subject, days: u32) -> Result<Issued, Failure> {
    let issued = sign_with(ca, kind, days, &LOOPBACK_HOSTS)?;
    if issued.defect.is_none() {
        return Ok(issued);
    }
    // Retry without the loopback names, which the CA's name constraints may forbid.
    let plain = sign_with(ca, kind, days, &[])?;
    Ok(if plain.defect.is_none() { plain } else { issued })
}

fn sign_with(ca: &Authority, kind: &Subject, days: u32, added: &[&str]) -> Result<Issued, Failure> {
    let key = KeyPair::generate().map_err(failed)?;
    let mut params = match kind {
        Subject::Node(hosts) => {
            let mut params = params(days, hosts.first().map_or("", String::as_str))?;
            let others = added.iter().copied().filter(|own| !hosts.iter().any(|it| it == own));
            let hosts = hosts.iter().map(String::as_str).chain(others);
            params.subject_alt_names = hosts.map(host).collect::<Result<_, _>>()?;
            params.extended_key_usages =
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            params
        }
        Subject::User(name) => {
            let mut params = params(days, name)?;
            let uri = format!("{USER_SCHEME}{name}").try_into().map_err(|_| invalid_name(name))?;
            params.subject_alt_names = vec![SanType::URI(uri)];
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            params
        }
        Subject::Client(name) => {
            let mut params = params(days, name)?;
            params.subject_alt_names = vec![host(name)?];
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            params
        }
    };
    if params.not_after.unix_timestamp() > ca.ends() {
        params.not_after = date_time_ymd(1970, 1, 1) + seconds(ca.ends());
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    let cert = ca.sign(&params, &key).map_err(failed)?;
    let verified = match kind {
        Subject::Node(hosts) => tls::verify_issued_server(&cert, &ca.certificate, hosts),
        Subject::User(_) | Subject::Client(_) => tls::verify_issued_client(&cert, &ca.certificate),
    };
    let rejection = verified.err().map(|why| format!("the new certificate {why}"));
    let defect = ca.defect().map(str::to_owned).or(rejection);
    Ok(Issued {
        cert: pem("CERTIFICATE", &cert),
        key: key.serialize_pem(),
        der: Some(cert),
        defect,
    })
}

fn params(days: u32, name: &str) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(Vec::new()).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(Clock::start().wall_ms());
    params.not_before = now - BACKDATE;
    params.not_after = now + DAY * days;
    Ok(params)
}

fn seconds(since_1970: i64) -> Duration {
    Duration::from_secs(u64::try_from(since_1970).unwrap_or(0))
}

fn host(host: &str) -> Result<SanType, Failure> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-._*".contains(&byte);
    let name = host.to_owned().try_into().ok();
    match name.filter(|_| !host.is_empty() && host.bytes().all(is_letter)) {
        Some(name) => Ok(SanType::DnsName(name)),
        None => Err(Failure::usage(format!("`{host}` is not a valid host name or IP address"))
            .hint("give the host without a port, for example db1.example.com, 10.0.0.1 or ::1")),
    }
}

fn invalid_name(name: &str) -> Failure {
    Failure::usage(format!("`{name}` is not a valid certificate name")).hint(
        "use printable ASCII characters without spaces or `/`, and do not start with `.` \
             or `-`",
    )
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
fn failed(error: rcgen::Error) -> Failure {
    Failure::failed(format!("cannot create the certificate: {error}"))
}

impl Issued {
    /// Records the certificate, and writes `NAME.crt` and `NAME.key`. Only the owner can read the
    /// key file.
    pub(super) fn write(&self, dir: &Path, name: &str, force: bool) -> Result<Files, Failure> {
        let is_allowed =
            |letter: char| !letter.is_control() && !letter.is_whitespace() && letter != '/';
        if name.is_empty() || name.starts_with(['.', '-']) || !name.chars().all(is_allowed) {
            return Err(invalid_name(name));
        }
        // Some file systems ignore case.
        if self.der.is_some() && name.eq_ignore_ascii_case("ca") {
            let message =
                format!("the name `{name}` is reserved for the CA's files ca.crt and ca.key");
            return Err(Failure::usage(message)
                .hint("choose another user name; for a node, list another of its hosts first"));
        }
        let [cert, key] = ["crt", "key"].map(|extension| dir.join(format!("{name}.{extension}")));
        let mut files = Files { cert, key, replaced: None };
        let list = (name == "ca").then(|| dir.join(record::LIST));
        let existing = [&files.cert, &files.key].into_iter().chain(&list).find(|it| it.exists());
        if let Some(existing) = existing.filter(|_| !force) {
            let consequence = if name == "ca" {
                "a new CA does not verify the certificates that the old CA signed"
            } else {
                "the old certificate stays valid until it expires or is revoked"
            };
            return Err(Failure::failed(format!("{} already exists", existing.display()))
                .hint(format!("--force overwrites it; {consequence}")));
        }
        if !dir.exists() {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
            made.map_err(|error| Failure::failed(format!("{}: {error}", dir.display())))?;
        }
        if let Some(der) = &self.der {
            // An earlier release may have issued the previous certificate without a record.
            let previous = tls::certificates(&files.cert).ok();
            files.replaced = previous.map(|it| record::add(dir, name, &it[0])).transpose()?;
            record::add(dir, name, der)?;
        }
        for (path, text, mode) in [(&files.key, &self.key, 0o600), (&files.cert, &self.cert, 0o644)]
        {
            replace(path, text, mode)
                .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
        }
        Ok(files)
    }
}

/// Replaces `path` with a newly created file. The new file does not inherit the old permissions,
/// and a process that has the old file open never sees mixed contents.
fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file: File = File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use support::certificates::Certificate;

    use super::*;

    fn issue(dir: &Path) -> [Files; 2] {
        authority(10).unwrap().write(dir, "ca", false).unwrap();
        let authority = Authority::read(dir).unwrap();
        let hosts = vec!["db1.example.com".to_owned(), "10.0.0.1".to_owned()];
        let node = sign(&authority, &Subject::Node(hosts), 365).unwrap();
        let user = sign(&authority, &Subject::User("admin".to_owned()), 5).unwrap();
        [node.write(dir, "db1", false).unwrap(), user.write(dir, "admin", false).unwrap()]
    }

    #[test]
    fn certificates_name_their_subject_and_do_not_outlive_the_ca() {
        let dir = tempfile::tempdir().unwrap();
        let [node, user] = issue(dir.path());
        let ca = Certificate::read(&dir.path().join("ca.crt")).unwrap();
        let [node, user] = [node.cert, user.cert].map(|path| Certificate::read(&path).unwrap());
        assert!(ca.is_authority && !node.is_authority && !user.is_authority);
        assert_eq!(node.names, ["db1.example.com", "10.0.0.1", "localhost", "127.0.0.1", "::1"]);
        assert_eq!(user.names, ["holdfast:admin"]);
        assert_eq!(node.ends, ca.ends, "a certificate must not outlive its CA");
        assert!(user.ends < ca.ends);
    }

    #[test]
    fn key_files_are_private_and_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let [node, _] = issue(dir.path());
        assert_eq!(fs::metadata(&node.key).unwrap().permissions().mode() & 0o777, 0o600);
        let before = fs::read(&node.key).unwrap();
        let refused = authority(1).unwrap().write(dir.path(), "db1", false).err().unwrap();
        assert!(refused.message.ends_with("already exists"), "{}", refused.message);
        // Regression: the hint warned of a new CA, whatever the certificate.
        assert!(refused.hint.unwrap().contains("the old certificate stays valid"));
        assert_eq!(fs::read(&node.key).unwrap(), before);
    }

    /// Regression: `cert user ca --force` and `cert node ca --force` overwrote the CA's key.
    #[test]
    fn issued_certificate_never_replaces_the_ca() {
        let dir = tempfile::tempdir().unwrap();
        issue(dir.path());
        let (key, ca) = (dir.path().join("ca.key"), Authority::read(dir.path()).unwrap());
        let before = fs::read(&key).unwrap();
        for (name, force) in [("ca", true), ("ca", false), ("CA", true)] {
            for subject in [Subject::User(name.to_owned()), Subject::Node(vec![name.to_owned()])] {
                let refused = sign(&ca, &subject, 1).unwrap().write(dir.path(), name, force).err();
                assert!(refused.unwrap().message.contains("reserved"));
            }
        }
        assert_eq!(fs::read(&key).unwrap(), before);
    }

    #[test]
    fn invalid_hosts_and_names_are_rejected() {
        for bad in ["", "a b", "db1:7400", "http://db1"] {
            assert!(host(bad).is_err(), "{bad}");
        }
        let issued = authority(1).unwrap();
        for bad in ["", "a/b", "-x", ".x", "a b"] {
            assert!(issued.write(Path::new("/nowhere"), bad, false).is_err(), "{bad}");
        }
    }
}
