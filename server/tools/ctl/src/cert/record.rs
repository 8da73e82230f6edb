//! The CA's record of what it has issued: a copy of each certificate in `issued/NAME/SERIAL.crt`.
//!
//! `--force` overwrites `NAME.crt`, but the replaced certificate stays valid. Its copy lets the
//! operator revoke it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use support::certificates::{Certificate, USER_SCHEME};
use tls::format_serial;

use super::authority::{Authority, parse, pem};
use crate::outcome::Failure;

const ISSUED: &str = "issued";
/// The CA's revocation list, which is its record of what it has revoked.
pub(super) const LIST: &str = "ca.crl";

/// Records a certificate durably, and returns the path of its copy.
pub(super) fn add(dir: &Path, name: &str, der: &[u8]) -> Result<PathBuf, Failure> {
    let serial = parse(der).map_or_default(|it| format_serial(it.raw_serial()));
    let folder = dir.join(ISSUED).join(name);
    let path = folder.join(format!("{serial}.crt"));
    let write = || {
        fs::create_dir_all(&folder)?;
        replace_public(&path, &pem("CERTIFICATE", der))?;
        [&folder, &dir.join(ISSUED), dir].iter().try_for_each(|it| File::open(it)?.sync_all())
    };
    write().map_err(|error| io_failure(&path, &error))?;
    Ok(path)
}

/// Returns the files of all certificates that `ca` has issued to a user.
pub(super) fn of_user(dir: &Path, name: &str, ca: &Authority) -> Result<Vec<PathBuf>, Failure> {
    let folder = dir.join(ISSUED).join(name);
    let mut files = match fs::read_dir(&folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.and_then(|entries| entries.map(|it| Ok(it?.path())).collect()),
    }
    .map_err(|error| io_failure(&folder, &error))?;
    files.retain(|file| file.extension().is_some_and(|it| it == "crt"));
    files.sort();
    // Earlier releases recorded nothing.
    files.extend(Some(dir.join(format!("{name}.crt"))).filter(|file| file.exists()));
    let (uri, mut found, mut seen) = (format!("{USER_SCHEME}{name}"), Vec::new(), Vec::new());
    for file in files {
        let names = Certificate::read(&file).map_err(|it| Failure::failed(it.to_string()))?.names;
        let der = tls::certificates(&file).map_err(|it| Failure::failed(it.to_string()))?.remove(0);
        // The directory may also have had another CA, or a node of this name.
        if names.contains(&uri) && tls::is_issued_by(&der, &ca.certificate) && !seen.contains(&der)
        {
            seen.push(der);
            found.push(file);
        }
    }
    if found.is_empty() {
        let message = format!("{} has no certificate of the user `{name}`", dir.display());
        return Err(Failure::failed(message).hint(
            "pass the directory in which the certificate was issued with --dir, or pass the \
             certificate's file or --serial",
        ));
    }
    Ok(found)
}

/// Replaces `path`, or the target of that symlink, so that no reader sees a partial file.
#[expect(clippy::disallowed_methods, reason = "the caller syncs the directory")]
pub(super) fn replace_public(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let temporary = path.with_added_extension("tmp");
    let mut file = File::create(&temporary)?;
    // Certificates and lists are public, and nodes run as another user.
    file.set_permissions(fs::Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}

pub(super) fn io_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("{}: {error}", path.display()))
}
