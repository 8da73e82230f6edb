//! Opens one backup for reading: a file, stdin or an object, encrypted or not.

use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::builder::{OsStringValueParser, TryMapValueParser, TypedValueParser, ValueParserFactory};
use ctl::outcome::Failure;
use objects::{Decryptor, Keys, Location, LocationError, Store};

use crate::format::{BackupError, Reader};
use crate::store::{StoreArgs, store_failure};

/// The suffix that tells the URL of one backup from the URL of an archive.
pub(crate) const BACKUP_SUFFIX: &str = ".hfb";

/// What a path or a URL on the command line refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Place {
    /// One backup in a file, or `-` for stdin or stdout.
    File(PathBuf),
    /// One backup in a bucket.
    Object(Location),
    /// The bases and change files of `backup follow`.
    Archive(Location),
}

/// The decrypted bytes of a backup.
pub(crate) type Input = Box<dyn Read + Send>;

/// An open backup.
pub(crate) struct Source {
    origin: Origin,
    /// The name of the source in error messages.
    name: String,
}

enum Origin {
    /// `start` is the offset of the backup in a regular file, and `None` for a stream. Redirected
    /// stdin may start at a nonzero offset.
    File {
        file: File,
        start: Option<u64>,
        keys: Option<Keys>,
    },
    Object {
        store: Store,
        name: String,
    },
}

impl Place {
    /// A URL that ends in `.hfb` is one backup, and any other URL is an archive. A path is an
    /// archive if it is a directory.
    fn parse(argument: OsString) -> Result<Place, LocationError> {
        if let Some(url) = argument.to_str().filter(|it| it.is_empty() || Location::is_url(it)) {
            let location: Location = url.parse()?;
            if !url.ends_with(BACKUP_SUFFIX) || location.split().is_none() {
                return Ok(Place::Archive(location));
            }
            let file = location.as_path().map(|path| Place::File(path.to_owned()));
            return Ok(file.unwrap_or(Place::Object(location)));
        }
        let path = PathBuf::from(argument);
        let is_archive = path != Path::new("-") && path.is_dir();
        Ok(if is_archive { Place::Archive(Location::directory(path)) } else { Place::File(path) })
    }
}

impl ValueParserFactory for Place {
    type Parser =
        TryMapValueParser<OsStringValueParser, fn(OsString) -> Result<Place, LocationError>>;

    fn value_parser() -> Self::Parser {
        OsStringValueParser::new().try_map(Place::parse)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::File(path) => path.display().fmt(f),
            Place::Object(location) | Place::Archive(location) => location.fmt(f),
        }
    }
}

impl Source {
    /// Opens the backup at `place`, which must not be an archive.
    pub(crate) fn open(place: &Place, args: &StoreArgs) -> Result<Source, Failure> {
        let path = match place {
            Place::File(path) => path,
            Place::Object(location) => {
                let (parent, name) = location.split().expect("an object has a name");
                let origin = Origin::Object { store: args.open(&parent)?, name: name.to_owned() };
                return Ok(Source { origin, name: location.to_string() });
            }
            Place::Archive(location) => return Err(not_one_backup(location)),
        };
        let keys = args.keys()?;
        let (name, opened) = if path == Path::new("-") {
            ("stdin".to_owned(), io::stdin().as_fd().try_clone_to_owned().map(File::from))
        } else {
            (path.display().to_string(), File::open(path))
        };
        let origin = opened.and_then(|mut file| {
            let start = file.metadata()?.is_file().then(|| file.stream_position()).transpose()?;
            Ok(Origin::File { file, start, keys })
        });
        match origin {
            Ok(origin) => Ok(Source { origin, name }),
            Err(error) => Err(Failure::failed(format!("cannot read {name}: {error}"))),
        }
    }

    /// Wraps a temporary file that holds a backup, encrypted with `keys`.
    pub(crate) fn temporary(file: File, keys: Option<Keys>, name: String) -> Source {
        Source { origin: Origin::File { file, start: Some(0), keys }, name }
    }

    /// Returns false for a stream, which can be read only once.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self.origin, Origin::File { start: None, .. })
    }

    /// Returns a reader at the start of the backup. Earlier readers must no longer be used.
    pub(crate) fn reader(&self) -> Result<Reader<Input>, Failure> {
        let input: Input = match &self.origin {
            Origin::File { file, start, keys } => {
                let decryptor = file.try_clone().and_then(|mut file| {
                    start.map(|start| file.seek(SeekFrom::Start(start))).transpose()?;
                    Decryptor::new(file, keys.as_ref(), None)
                });
                let error = |error| store_failure(objects::Error::from_io(&self.name, error));
                Box::new(decryptor.map_err(error)?)
            }
            Origin::Object { store, name } => {
                Box::new(store.get_unbound(name).map_err(store_failure)?)
            }
        };
        Reader::open(input).map_err(|error| self.failure(&error))
    }

    /// Converts an error from reading this backup.
    pub(crate) fn failure(&self, error: &BackupError) -> Failure {
        let failure = Failure::failed(format!("{}: {error}", self.name));
        match error {
            BackupError::NotABackup => failure.hint(
                "if the file is compressed, decompress it: `zstd -dc FILE | holdfast \
                     backup verify -`",
            ),
            BackupError::EtcdSnapshot => {
                failure.hint("`holdfast import etcd FILE` loads it into an empty cluster")
            }
            BackupError::Version { .. } => {
                failure.hint("use the holdfast release that wrote the backup")
            }
            BackupError::Truncated { .. } | BackupError::Corrupt { .. } => {
                failure.hint("use another copy of this backup, or an older backup")
            }
            BackupError::Read(error) => {
                objects::Error::cause(&self.name, error).map_or(failure, store_failure)
            }
        }
    }
}

/// The failure of a command that needs one backup and was given an archive.
pub(crate) fn not_one_backup(archive: &Location) -> Failure {
    Failure::failed(format!("{archive} is a directory or an archive, not a backup file"))
        .hint(format!("add a file name; the URL of one backup ends in `{BACKUP_SUFFIX}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suffix_tells_a_backup_from_an_archive() {
        let place = |text: &str| Place::parse(text.into()).unwrap();
        assert!(matches!(place("s3://bucket/daily/monday.hfb"), Place::Object(_)));
        assert_eq!(place("file:///backups/monday.hfb"), Place::File("/backups/monday.hfb".into()));
        for file in ["-", "no/such/file"] {
            assert_eq!(place(file), Place::File(file.into()));
        }
        for archive in ["s3://bucket/daily", "s3://bucket.hfb", "gs://b/x.hfb/", "file:///x", "/"] {
            assert!(matches!(place(archive), Place::Archive(_)), "{archive}");
        }
    }
}
