//! Configuration errors.

use std::fmt;
use std::path::PathBuf;

use support::shell;
use support::text::visible;

/// One error in a configuration. These are user errors, detected before the node starts.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A setting has an invalid value.
    #[error("{origin}: `{}` is not {allowed}", visible(value))]
    Value {
        /// Where the value was set: a flag, an environment variable, or a key in the configuration
        /// file with its line number.
        origin: String,
        /// The invalid value.
        value: String,
        /// A description of the valid values.
        allowed: String,
    },
    /// The file contains a key that is not a setting.
    #[error("{}, line {line}: unknown key `{}`{}", path.display(), visible(key), suggestion(meant.as_ref()))]
    UnknownKey {
        /// The configuration file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The unknown key.
        key: String,
        /// The most similar valid key, suggested to the user. `None` if the unknown key is a
        /// section header.
        meant: Option<String>,
    },
    /// The file contains a setting that no longer exists.
    #[error("{}, line {line}: `{key}` is no longer a setting; remove this line", path.display())]
    RemovedKey {
        /// The configuration file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The setting's key.
        key: String,
    },
    /// A setting appears after `[peers]`, so TOML treats it as part of that table.
    #[error(
        "{}, line {line}: `{key}` is in the [peers] table, which may contain only nodes; move it \
         above [peers]", path.display()
    )]
    BelowPeers {
        /// The configuration file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The misplaced key.
        key: String,
    },
    /// The configuration file cannot be read.
    #[error("--config {}: {source}", path.display())]
    Read {
        /// The configuration file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The configuration file is not valid TOML.
    #[error("--config {}: invalid TOML: {message}", path.display())]
    Syntax {
        /// The configuration file.
        path: PathBuf,
        /// The line number and a description of the error.
        message: String,
    },
    /// The configuration file belongs to etcd or ZooKeeper.
    #[error(
        "--config {file}: this is {format}; translate it with `holdfast config {command} {word}`",
        file = path.display(),
        word = shell::word(path.display())
    )]
    Foreign {
        /// The configuration file.
        path: PathBuf,
        /// A description of the file's format.
        format: &'static str,
        /// The subcommand of `holdfast config` that translates the file.
        command: &'static str,
    },
    /// Individually valid settings conflict with each other.
    #[error("{0}")]
    Conflict(String),
}

/// All errors in a configuration. Never empty. Displays one error per line.
#[derive(Debug)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for ConfigErrors {}

fn suggestion(meant: Option<&String>) -> String {
    match meant {
        Some(key) => format!("; did you mean `{key}`?"),
        None => ": settings belong at the top level of the file, not in a section".to_owned(),
    }
}
