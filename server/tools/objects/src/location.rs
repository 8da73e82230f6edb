//! The URL of a store or of an object.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// A directory, or a prefix in a bucket. The path of a URL is taken literally, without percent
/// decoding, as the command lines of the cloud providers do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location(pub(crate) Kind);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Directory(PathBuf),
    Bucket(Bucket),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Bucket {
    pub(crate) provider: Provider,
    pub(crate) name: String,
    /// The path in the bucket, without a leading or trailing slash. May be empty.
    pub(crate) prefix: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

/// Why a text is not a valid location.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LocationError {
    /// The text is empty.
    #[error("expected a path or a URL")]
    Empty,
    /// The scheme is unknown.
    #[error(
        "unsupported URL scheme `{0}`: use s3://, gs://, az:// or file://, and pass the address of \
         a compatible server with --store-endpoint"
    )]
    Scheme(String),
    /// The text starts with a supported scheme, but lacks the two slashes.
    #[error("expected a URL that starts with `{0}://`; for a local path, write `./{0}:…`")]
    Slashes(String),
    /// A `file://` URL has a host or a relative path.
    #[error("a file URL needs an absolute path, as in file:///var/backups")]
    Relative,
    /// The bucket name is empty or has an invalid character.
    #[error(
        "the URL must start with a bucket name of letters, digits, `.`, `-` and `_`, as in \
         s3://bucket/path; credentials and the endpoint do not belong in the URL"
    )]
    Bucket,
    /// The path cannot be the name of an object.
    #[error(
        "the path of the URL has an empty, `.` or `..` segment, a `?`, a `#` or a control character"
    )]
    Path,
}

impl Location {
    /// Returns the location of a directory.
    pub fn directory(path: impl Into<PathBuf>) -> Location {
        Location(Kind::Directory(path.into()))
    }

    /// Returns true if `text` starts with a URL scheme, supported or not. That includes a mistyped
    /// URL such as `s3:/bucket`, which must not be taken for a local path.
    pub fn is_url(text: &str) -> bool {
        split_scheme(text).is_some() || supported_scheme(text).is_some()
    }

    /// Returns the path if the location is in the local file system.
    pub fn as_path(&self) -> Option<&Path> {
        match &self.0 {
            Kind::Directory(path) => Some(path),
            Kind::Bucket(_) => None,
        }
    }

    /// Splits the location into its parent and its last segment. Returns `None` for a root.
    pub fn split(&self) -> Option<(Location, &str)> {
        match &self.0 {
            Kind::Directory(path) => {
                Some((Location::directory(path.parent()?), path.file_name()?.to_str()?))
            }
            Kind::Bucket(bucket) => {
                let (prefix, name) = bucket.prefix.rsplit_once('/').unwrap_or(("", &bucket.prefix));
                let parent = Bucket { prefix: prefix.to_owned(), ..bucket.clone() };
                (!name.is_empty()).then_some((Location(Kind::Bucket(parent)), name))
            }
        }
    }
}

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(text: &str) -> Result<Location, LocationError> {
        let Some((scheme, rest)) = split_scheme(text) else {
            return match supported_scheme(text) {
                Some(scheme) => Err(LocationError::Slashes(scheme.to_owned())),
                None if text.is_empty() => Err(LocationError::Empty),
                None => Ok(Location::directory(text)),
            };
        };
        let provider = match scheme.to_ascii_lowercase().as_str() {
            "file" if rest.starts_with('/') => return Ok(Location::directory(rest)),
            "file" => return Err(LocationError::Relative),
            "s3" => Provider::S3,
            "gs" => Provider::Google,
            "az" => Provider::Azure,
            _ => return Err(LocationError::Scheme(scheme.to_owned())),
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !name.starts_with(|it: char| it.is_ascii_alphanumeric())
            || !name.chars().all(|it| it.is_ascii_alphanumeric() || ".-_".contains(it))
        {
            return Err(LocationError::Bucket);
        }
        let prefix = prefix.trim_end_matches('/');
        if !prefix.is_empty() && (!is_valid_name(prefix) || prefix.contains(['?', '#'])) {
            return Err(LocationError::Path);
        }
        let (name, prefix) = (name.to_owned(), prefix.to_owned());
        Ok(Location(Kind::Bucket(Bucket { provider, name, prefix })))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Directory(path) => path.display().fmt(f),
            Kind::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.provider {
            Provider::S3 => "s3",
            Provider::Google => "gs",
            Provider::Azure => "az",
        };
        write!(f, "{scheme}://{}", join(&self.name, &self.prefix))
    }
}

/// Joins two paths with a slash. Either may be empty.
pub(crate) fn join(parent: &str, child: &str) -> String {
    let is_separated = parent.is_empty() || child.is_empty() || parent.ends_with('/');
    format!("{parent}{}{child}", if is_separated { "" } else { "/" })
}

/// Returns true if `name` is a relative path that stays below its root.
pub(crate) fn is_valid_name(name: &str) -> bool {
    !name.contains(char::is_control) && name.split('/').all(|it| !matches!(it, "" | "." | ".."))
}

fn supported_scheme(text: &str) -> Option<&str> {
    let (scheme, _) = text.split_once(':')?;
    ["s3", "gs", "az", "file"].into_iter().find(|it| it.eq_ignore_ascii_case(scheme))
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once("://").filter(|(scheme, _)| {
        !scheme.is_empty() && scheme.chars().all(|it| it.is_ascii_alphanumeric() || it == '+')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_paths_are_normalized() {
        for (text, shown) in [
            ("s3://bucket", "s3://bucket"),
            ("S3://bucket/", "s3://bucket"),
            ("gs://my.bucket/a b/c/", "gs://my.bucket/a b/c"),
            ("az://container/x.hfb", "az://container/x.hfb"),
            ("file:///var/backups", "/var/backups"),
            ("./s3:/bucket", "./s3:/bucket"),
            ("backups/a://b", "backups/a://b"),
        ] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn malformed_urls_are_rejected() {
        for (text, error) in [
            ("", LocationError::Empty),
            ("https://host/bucket", LocationError::Scheme("https".to_owned())),
            ("file://backups", LocationError::Relative),
            ("s3:/bucket/x", LocationError::Slashes("s3".to_owned())),
            ("gs:bucket", LocationError::Slashes("gs".to_owned())),
            ("s3://", LocationError::Bucket),
            ("s3://../x", LocationError::Bucket),
            ("s3://key:secret@bucket/x", LocationError::Bucket),
            ("s3://bucket//x", LocationError::Path),
            ("s3://bucket/a/../b", LocationError::Path),
            ("s3://bucket/a?region=x", LocationError::Path),
        ] {
            assert_eq!(text.parse::<Location>(), Err(error), "{text}");
        }
    }

    #[test]
    fn split_separates_the_last_segment() {
        let split = |text: &str| {
            let location: Location = text.parse().unwrap();
            location.split().map(|(parent, name)| format!("{parent} {name}"))
        };
        assert_eq!(split("s3://b/a/x.hfb").unwrap(), "s3://b/a x.hfb");
        assert_eq!(split("s3://b/x.hfb").unwrap(), "s3://b x.hfb");
        assert_eq!(split("file:///a/x.hfb").unwrap(), "/a x.hfb");
        assert_eq!(split("s3://b.hfb"), None);
    }
}
