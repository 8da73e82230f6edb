//! The revocation lists that are installed on a node, and warnings about them.
//!
//! | A file has | At startup | On a reload |
//! | --- | --- | --- |
//! | No list, or a part that cannot be used | Error | Its previous lists stay |
//! | A list that no known CA has signed | Warning | Warning |
//! | No list of a trusted CA | Warning | Warning |
//!
//! A list of an unknown CA is kept, because it may be that of an intermediate CA, whose certificate
//! arrives only with a handshake. This module does not know what earlier lists have revoked.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;

use crate::crl::RevocationList;
use crate::der::Fields;
use crate::files::{FileError, certificates, file_error};
use crate::view::{Position, View};

/// The files that revocation depends on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RevocationFiles {
    /// The files with revocation lists.
    pub lists: Vec<PathBuf>,
    /// The CA files of all ports.
    pub cas: Vec<PathBuf>,
    /// The node's own certificate files, which may contain intermediate CAs.
    pub chains: Vec<PathBuf>,
    /// The file that keeps revocations across restarts. `None` keeps them only in memory.
    pub remembered: Option<PathBuf>,
    /// Whether to discard the contents of `remembered`, and to start from `lists` alone.
    pub resets: bool,
}

/// The lists in use.
pub(crate) struct ListFiles {
    pub(crate) files: Vec<ListFile>,
    authorities: Authorities,
    /// Lists that no known CA has signed, and CAs that have no list.
    pub(crate) warnings: Vec<FileError>,
}

/// The lists in use from one file.
pub(crate) struct ListFile {
    pub(crate) path: PathBuf,
    pub(crate) lists: Vec<Arc<RevocationList>>,
    /// Why `lists` differs from the file's current contents.
    pub(crate) error: Option<FileError>,
}

/// The certificates that may have signed a list.
#[derive(Clone)]
struct Authorities {
    trusted: Vec<(PathBuf, Vec<CertificateDer<'static>>)>,
    own: Vec<CertificateDer<'static>>,
}

impl ListFiles {
    pub(crate) fn load(sources: &RevocationFiles) -> Result<ListFiles, FileError> {
        let authorities = Authorities::read(sources)?;
        let load = |path: &PathBuf| {
            let lists = RevocationList::read(path)?.into_iter().map(Arc::new).collect();
            Ok(ListFile { path: path.clone(), lists, error: None })
        };
        let files = sources.lists.iter().map(load).collect::<Result<_, FileError>>()?;
        Ok(ListFiles::new(files, authorities))
    }

    /// Reads the files again. A faulty file does not hold back the others.
    pub(crate) fn reload(&self, sources: &RevocationFiles) -> ListFiles {
        // The reload of the certificates reports a faulty CA file.
        let authorities = Authorities::read(sources).unwrap_or_else(|_| self.authorities.clone());
        let files = self.files.iter().map(ListFile::reload).collect();
        ListFiles::new(files, authorities)
    }

    /// The lists of all files.
    pub(crate) fn lists(&self) -> Vec<Arc<RevocationList>> {
        self.files.iter().flat_map(|file| &file.lists).cloned().collect()
    }

    /// Returns the files with a list that `key` is known to have signed, and those lists.
    pub(crate) fn signed_with(&self, key: &[u8]) -> impl Iterator<Item = (&Path, &RevocationList)> {
        let lists =
            self.files.iter().flat_map(|file| file.lists.iter().map(|it| (&*file.path, &**it)));
        lists.filter(move |(_, list)| list.signer().is_some_and(|signer| signer == key))
    }

    /// Returns whether a certificate of the CA files has this public key.
    pub(crate) fn is_trusted(&self, key: &[u8]) -> bool {
        let mut cas = self.authorities.trusted.iter().flat_map(|(_, cas)| cas);
        cas.any(|ca| Fields::of(ca).is_some_and(|it| it.public_key == key))
    }

    fn new(files: Vec<ListFile>, authorities: Authorities) -> ListFiles {
        let mut warnings = Vec::new();
        for file in &files {
            for list in file.lists.iter().filter(|list| authorities.signer(list).is_none()) {
                let problem = format!(
                    "the list of `{}` is not signed by a trusted CA, and has no effect unless that \
                     is an intermediate CA that clients or peers present",
                    list.issuer_name
                );
                warnings.push(file_error(&file.path, problem));
            }
        }
        let lists = || files.iter().flat_map(|file| &file.lists);
        for (path, cas) in &authorities.trusted {
            let uncovered = cas.iter().zip(1_usize..).filter(|(ca, _)| {
                View::new(ca, Position::Leaf).is_ok_and(|view| !view.is_marked_as_leaf())
                    && !lists().any(|list| list.is_signed_by(ca))
            });
            let numbers: Vec<_> = uncovered.map(|(_, number)| number.to_string()).collect();
            if !numbers.is_empty() {
                let problem = format!(
                    "no revocation list is loaded for CA certificate {} in this file, so this \
                     node does not learn of its revocations",
                    numbers.join(", ")
                );
                warnings.push(file_error(path, problem));
            }
        }
        ListFiles { files, authorities, warnings }
    }
}

impl ListFile {
    fn reload(&self) -> ListFile {
        // An unchanged list keeps its verified signer.
        let reuse = |list: RevocationList| {
            let known = self.lists.iter().find(|known| known.der() == list.der());
            known.map_or_else(|| Arc::new(list), Arc::clone)
        };
        let (lists, error) = match RevocationList::read(&self.path) {
            Ok(lists) => (lists.into_iter().map(reuse).collect(), None),
            Err(error) => {
                let problem = format!("{}; the previous lists remain in use", error.problem);
                (self.lists.clone(), Some(file_error(&self.path, problem)))
            }
        };
        ListFile { path: self.path.clone(), lists, error }
    }
}

impl Authorities {
    fn read(sources: &RevocationFiles) -> Result<Authorities, FileError> {
        let mut authorities = Authorities { trusted: Vec::new(), own: Vec::new() };
        for path in &sources.cas {
            authorities.trusted.push((path.clone(), certificates(path)?));
        }
        for path in &sources.chains {
            authorities.own.extend(certificates(path)?.into_iter().skip(1));
        }
        Ok(authorities)
    }

    fn all(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.trusted.iter().flat_map(|(_, cas)| cas).chain(&self.own)
    }

    fn signer(&self, list: &RevocationList) -> Option<&CertificateDer<'static>> {
        self.all().find(|ca| list.is_signed_by(ca))
    }
}
