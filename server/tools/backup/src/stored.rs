//! Reads the objects of an archive, and checks their headers against their names.
//!
//! An error tells a damaged object, which another base or an overlapping file may replace, from a
//! failure of the store or the keys, which would affect every object.

use bytes::Bytes;
use ctl::outcome::Failure;
use objects::{Download, Store};

use crate::catalog::{Base, ChangeFile, Object, folder};
use crate::format::changes::{
    ChangeError, ChangeHeader, ChangeReader, ChangeWriter, Entry, LogGap,
};
use crate::format::{BackupError, Header, Reader, Record};
use crate::store::store_failure;

/// The objects of one cluster in a store.
#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) store: Store,
    pub(crate) cluster: u128,
}

#[derive(Debug)]
pub(crate) enum ReadError {
    /// The object is missing, truncated or altered. `problem` starts with its URL.
    Damaged { object: Object, problem: String },
    /// The store, the keys or the local disk failed.
    Other(Failure),
}

/// Reads a base, record by record.
pub(crate) struct BaseRecords {
    /// The key prefixes that the base omits.
    pub(crate) excluded: Vec<Bytes>,
    origin: Origin,
    reader: Reader<Download>,
    /// The rest of the current block, or `None` after the trailer.
    block: Option<std::vec::IntoIter<Record>>,
}

/// Reads a change file, block by block.
pub(crate) struct ChangeEntries {
    origin: Origin,
    reader: ChangeReader<Download>,
}

/// The object that an error refers to.
struct Origin {
    object: Object,
    url: String,
}

impl Stored {
    pub(crate) fn base(&self, base: Base) -> Result<BaseRecords, ReadError> {
        let (origin, name) = (self.origin(Object::Base(base)), base.name(self.cluster));
        let excluded = self.exclusions(base)?;
        let download = self.store.get(&name).map_err(|error| origin.store_error(error))?;
        let reader = Reader::open(download).map_err(|error| origin.format_error(&error))?;
        let Header { cluster, revision, created_ms, .. } = *reader.header();
        if (cluster, revision, created_ms) != (self.cluster, base.revision, base.time_ms) {
            let actual = Base { revision, time_ms: created_ms, ..base }.name(cluster);
            return Err(origin.misnamed(&actual));
        }
        Ok(BaseRecords { excluded, origin, reader, block: Some(Vec::new().into_iter()) })
    }

    /// Records the key prefixes that `base` omits, for which a backup has no field. This must
    /// precede the upload of the base, so that the base never appears to be complete.
    pub(crate) fn put_exclusions(
        &self,
        base: Base,
        excluded: &[Bytes],
    ) -> Result<(), objects::Error> {
        if excluded.is_empty() {
            return Ok(());
        }
        let (header, mut contents) = (self.exclusions_header(base, excluded), Vec::new());
        let written = ChangeWriter::default().finish(&header, &[], &mut contents);
        written.expect("writing to a `Vec` cannot fail");
        self.store.put(&base.exclusions_name(self.cluster), &contents)
    }

    /// Opens `files` in order, while the following ones are being downloaded.
    pub(crate) fn changes(
        &self,
        files: Vec<ChangeFile>,
    ) -> impl Iterator<Item = Result<ChangeEntries, ReadError>> {
        let downloads = self.store.get_all(files.iter().map(|it| it.name(self.cluster)).collect());
        files.into_iter().zip(downloads).map(|(file, download)| {
            let origin = self.origin(Object::Changes(file));
            let download = download.map_err(|error| origin.store_error(error))?;
            let reader = ChangeReader::open(download).map_err(|it| origin.change_error(&it))?;
            let ChangeHeader { cluster, first, last, last_ms, .. } = *reader.header();
            let actual = ChangeFile { first, last, time_ms: last_ms, ..file };
            if (cluster, actual) != (self.cluster, file) {
                return Err(origin.misnamed(&actual.name(cluster)));
            }
            Ok(ChangeEntries { origin, reader })
        })
    }

    /// The URL of the cluster's folder.
    pub(crate) fn url(&self) -> String {
        self.store.url(&folder(self.cluster))
    }

    /// Returns the key prefixes that `base` omits.
    pub(crate) fn exclusions(&self, base: Base) -> Result<Vec<Bytes>, ReadError> {
        let name = base.exclusions_name(self.cluster);
        let origin = Origin { object: Object::Base(base), url: self.store.url(&name) };
        let download = match self.store.get(&name) {
            Err(objects::Error::NotFound { .. }) => return Ok(Vec::new()),
            download => download.map_err(|error| origin.store_error(error))?,
        };
        let reader = ChangeReader::open(download).map_err(|it| origin.change_error(&it))?;
        let excluded = reader.header().excluded.clone();
        if *reader.header() != self.exclusions_header(base, &excluded) {
            return Err(origin.damaged("the object belongs to another base"));
        }
        ChangeEntries { origin, reader }.check().map(|_| excluded)
    }

    /// The exclusions of a base are stored as a change file without entries.
    fn exclusions_header(&self, base: Base, excluded: &[Bytes]) -> ChangeHeader {
        let next = base.revision.saturating_add(1);
        ChangeHeader {
            cluster: self.cluster,
            first: next,
            last: next,
            first_ms: base.time_ms,
            last_ms: base.time_ms,
            token: 0,
            excluded: excluded.to_vec(),
        }
    }

    fn origin(&self, object: Object) -> Origin {
        Origin { object, url: self.store.url(&object.name(self.cluster)) }
    }
}

impl BaseRecords {
    pub(crate) fn header(&self) -> &Header {
        self.reader.header()
    }

    /// Returns the next record, or `None` once the trailer has been validated.
    pub(crate) fn next(&mut self) -> Result<Option<Record>, ReadError> {
        while let Some(block) = &mut self.block {
            if let Some(record) = block.next() {
                return Ok(Some(record));
            }
            let block = self.reader.next().map_err(|error| self.origin.format_error(&error))?;
            self.block = block.map(Vec::into_iter);
        }
        Ok(None)
    }

    /// Reads and validates the rest of the base.
    pub(crate) fn check(mut self) -> Result<(), ReadError> {
        while self.next()?.is_some() {}
        Ok(())
    }

    /// Returns the error for a base that the changes after it contradict.
    pub(crate) fn damaged(&self, problem: &str) -> ReadError {
        self.origin.damaged(problem)
    }
}

impl ChangeEntries {
    pub(crate) fn header(&self) -> &ChangeHeader {
        self.reader.header()
    }

    /// Returns the entries of the next block, or `None` once the trailer has been validated.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<Entry>>, ReadError> {
        self.reader.next().map_err(|error| self.origin.change_error(&error))
    }

    /// Reads and validates the rest of the file, and returns its gaps in logs.
    pub(crate) fn check(mut self) -> Result<Vec<LogGap>, ReadError> {
        let mut gaps = Vec::new();
        while let Some(entries) = self.next()? {
            for entry in entries {
                if let Entry::LogGap(gap) = entry {
                    // The name would otherwise keep its whole block in memory.
                    gaps.push(LogGap { log: gap.log.to_vec().into(), ..gap });
                }
            }
        }
        Ok(gaps)
    }
}

impl Origin {
    fn damaged(&self, problem: &str) -> ReadError {
        ReadError::Damaged { object: self.object, problem: format!("{}: {problem}", self.url) }
    }

    fn misnamed(&self, actual: &str) -> ReadError {
        self.damaged(&format!("the object was renamed or replaced: its header is that of {actual}"))
    }

    fn store_error(&self, error: objects::Error) -> ReadError {
        if error.is_damage() || matches!(error, objects::Error::NotFound { .. }) {
            ReadError::Damaged { object: self.object, problem: error.to_string() }
        } else {
            ReadError::Other(store_failure(error))
        }
    }

    fn format_error(&self, error: &BackupError) -> ReadError {
        match error {
            BackupError::Read(cause) => match objects::Error::find(cause) {
                Some(cause) => self.store_error(cause.clone()),
                None => ReadError::Other(Failure::failed(format!("{}: {error}", self.url))),
            },
            BackupError::Version { .. } => self.too_new(error),
            BackupError::NotABackup
            | BackupError::EtcdSnapshot
            | BackupError::Truncated { .. }
            | BackupError::Corrupt { .. } => self.damaged(&error.to_string()),
        }
    }

    fn change_error(&self, error: &ChangeError) -> ReadError {
        match error {
            ChangeError::Invalid(error) => self.format_error(error),
            ChangeError::Version { .. } => self.too_new(error),
            ChangeError::NotAChangeFile => self.damaged(&error.to_string()),
        }
    }

    fn too_new(&self, error: &dyn std::error::Error) -> ReadError {
        let failure = Failure::failed(format!("{}: {error}", self.url));
        ReadError::Other(failure.hint("use the holdfast release that wrote the archive"))
    }
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> ReadError {
        ReadError::Other(failure)
    }
}
