//! What can be wrong with a configuration.

use std::fmt;
use std::path::PathBuf;

use support::text::visible;

/// One mistake. All are the caller's, found before anything was started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A value that its setting does not take.
    #[error("{origin}: `{}` is not {allowed}", visible(value))]
    Value {
        /// The flag, the environment variable, or the key with its file and line.
        origin: String,
        /// What stands there.
        value: String,
        /// What could stand there.
        allowed: String,
    },
    /// A key that no setting has.
    #[error("{}, line {line}: unknown key `{}`{}", path.display(), visible(key), if_meant(meant.as_ref()))]
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// The key.
        key: String,
        /// The setting whose key is most like it, unless the key has a section of its own.
        meant: Option<String>,
    },
    /// A setting below `[peers]`, which takes everything up to the end of the file.
    #[error(
        "{}, line {line}: `{key}` is in the [peers] table, which may contain only nodes; move it \
         above [peers]", path.display()
    )]
    BelowPeers {
        /// The file.
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// The key.
        key: String,
    },
    /// A file that cannot be read.
    #[error("--config {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: std::io::Error,
    },
    /// A file that is not TOML.
    #[error("--config {}: invalid TOML: {message}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Where and what.
        message: String,
    },
    /// Settings that are fine alone and do not fit together.
    #[error("{0}")]
    Conflict(String),
}

/// Everything that is wrong with a configuration: one thing at least, a line each.
#[derive(Debug)]
pub struct Mistakes(pub Vec<ConfigError>);

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for Mistakes {}

fn if_meant(meant: Option<&String>) -> String {
    match meant {
        Some(key) => format!("; did you mean `{key}`?"),
        None => ": settings belong at the top level of the file, not in a section".to_owned(),
    }
}
